package applications

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/emptypb"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// A level says what a token may do. A request in the tables must succeed from its level on, and be denied below it.
type level int

const (
	reader level = iota // of the prefix a/
	writer              // of the prefix a/
	unlimited
)

// etcdRequests are in the JSON form, and are also sent with gRPC. The lease OWN belongs to the prefix a/, and OTHER to b/.
// MIXED belongs to a/, but an unlimited client has attached a key of b/. UNLIMITED belongs to that client.
var etcdRequests = [][]string{
	reader: {
		`kv/range {"key": <a/key>}`,
		`kv/range {"key": <a/>, "range_end": <a0>}`,
		`kv/txn {"compare": [{"key": <a/key>}], "failure": [{"request_txn": {"success": [{"request_range": {"key": <a/key>}}]}}]}`,
		`watch {"create_request": {"key": <a/>, "range_end": <a0>}}`,
		`lease/timetolive {"ID": OWN, "keys": true}`,
		`election/leader {"name": <a>}`,
		`election/observe {"name": <a>}`,
		`maintenance/status {}`,
	},
	writer: {
		`kv/put {"key": <a/new>, "lease": OWN}`,
		`kv/deleterange {"key": <a/new>, "range_end": <a0>}`,
		`kv/txn {"success": [{"request_txn": {"success": [{"request_put": {"key": <a/new>}}]}}]}`,
		`lease/grant {"TTL": 3600}`,
		`lease/keepalive {"ID": OWN}`,
		`lock/lock {"name": <a/lock>, "lease": OWN}`,
		`lock/unlock {"key": <a/lock/1>}`,
		`election/campaign {"name": <a/election>, "lease": OWN}`,
		`election/resign {"leader": {"key": <a/election/1>}}`,
	},
	unlimited: {
		`kv/range {"key": <b/key>}`,
		`kv/range {"key": <a>, "range_end": <a0>}`,
		`kv/range {"key": <a/>, "range_end": <a00>, "count_only": true}`,
		// An end of one zero byte stands for the end of all keys.
		`kv/range {"key": <a/>, "range_end": "AA=="}`,
		`kv/deleterange {"key": <a/>, "range_end": "AA=="}`,
		`watch {"create_request": {"key": <a/>, "range_end": "AA=="}}`,
		`watch {"create_request": {"key": <b/key>}}`,
		`watch {"create_request": {}}`,
		`kv/put {"key": <b/key>}`,
		`kv/txn {"compare": [{"key": <b/key>}]}`,
		`kv/txn {"success": [{"request_txn": {"compare": [{"key": <a/>, "range_end": <c>}]}}]}`,
		`kv/txn {"success": [{"request_txn": {"success": [{"request_range": {"key": <b/key>}}]}}]}`,
		`kv/txn {"failure": [{"request_txn": {"failure": [{"request_delete_range": {"key": <b/key>}}]}}]}`,
		`kv/compaction {"revision": 2}`,
		`kv/put {"key": <a/new>, "lease": OTHER}`,
		`lease/grant {"TTL": 3600, "ID": 7}`,
		`lease/keepalive {"ID": OTHER}`,
		`lease/timetolive {"ID": OTHER, "keys": true}`,
		`lease/timetolive {"ID": MIXED, "keys": true}`,
		`lease/revoke {"ID": OTHER}`,
		`lease/revoke {"ID": MIXED}`,
		`lease/revoke {"ID": UNLIMITED}`,
		`lock/lock {"name": <b/lock>, "lease": OWN}`,
		`lock/lock {"name": <a/free>, "lease": OTHER}`,
		`lock/unlock {"key": <b/key>}`,
		`election/campaign {"name": <b/election>, "lease": OWN}`,
		`election/leader {"name": <b>}`,
		`election/observe {"name": <b>}`,
		`election/proclaim {"leader": {"name": <a>, "key": <b/new>}}`,
		`election/resign {"leader": {"name": <a>, "key": <b/key>}}`,
	},
}

// httpRequests go to the HTTP API. KEYS stands for each of /v1/keys, /v1/raw and the keys of an open transaction.
var httpRequests = [][]string{
	reader: {
		`GET KEYS/a/key`, `GET KEYS?prefix=a/`, `GET KEYS?start=a/&end=a0&reverse=true`, `GET KEYS?keys=a/key`,
		`GET /v1/watch?prefix=a/`,
		`POST /v1/txn {"if": [{"key": "a/key", "exists": true}]}`,
	},
	writer: {
		`PUT KEYS/a/new`, `DELETE KEYS?key=a/new`,
		`POST /v1/txn {"put": [{"key": "a/new", "value": ""}]}`,
		`POST /v1/txn {"delete": [{"key": "a/new"}]}`,
		`POST /v1/txn {"add": [{"key": "a/sum", "by": 1}]}`,
	},
	unlimited: {
		`GET KEYS/b/key`, `PUT KEYS/b/key`, `DELETE KEYS/b/key`, `GET KEYS?key=b/key`, `PUT KEYS?key_base64=Yi9i`,
		`GET KEYS`, `GET KEYS?prefix=a`, `GET KEYS?start=a/`, `GET KEYS?end=a0&reverse=true`, `GET KEYS?keys=a/key&keys=b/key`,
		`GET /v1/keys?prefix=b/&count=true`, `GET /v1/watch`, `GET /v1/watch?start=a/&end=c`,
		`POST /v1/txn {"if": [{"key": "b/key", "exists": false}]}`,
		`POST /v1/txn {"put": [{"key": "a/new", "value": ""}, {"key": "b/key", "value": ""}]}`,
		`POST /v1/txn {"delete": [{"key": "b/key"}]}`,
		`POST /v1/txn {"add": [{"key": "b/sum", "by": 1}]}`,
		// The layer's reserved keys, even those that store the token's own prefix.
		`GET KEYS/%FFtinykv-etcd/ka/key`, `PUT KEYS/%FFtinykv-etcd/ka/key`, `GET KEYS?prefix=%FF`, `GET /v1/watch?prefix=%FF`,
		`GET /`, `GET /console/events`, `GET /console/region?key=a/key`, `GET /console/heat`,
	},
}

// rpcs has the gRPC method for each path of the JSON form.
var rpcs = map[string]struct {
	method  string
	request protoadapt.MessageV1
}{
	"kv/range":           {"/etcdserverpb.KV/Range", &pb.RangeRequest{}},
	"kv/put":             {"/etcdserverpb.KV/Put", &pb.PutRequest{}},
	"kv/deleterange":     {"/etcdserverpb.KV/DeleteRange", &pb.DeleteRangeRequest{}},
	"kv/txn":             {"/etcdserverpb.KV/Txn", &pb.TxnRequest{}},
	"kv/compaction":      {"/etcdserverpb.KV/Compact", &pb.CompactionRequest{}},
	"watch":              {"/etcdserverpb.Watch/Watch", &pb.WatchRequest{}},
	"lease/grant":        {"/etcdserverpb.Lease/LeaseGrant", &pb.LeaseGrantRequest{}},
	"lease/keepalive":    {"/etcdserverpb.Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{}},
	"lease/timetolive":   {"/etcdserverpb.Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{}},
	"lease/revoke":       {"/etcdserverpb.Lease/LeaseRevoke", &pb.LeaseRevokeRequest{}},
	"maintenance/status": {"/etcdserverpb.Maintenance/Status", &pb.StatusRequest{}},
	"lock/lock":          {"/v3lockpb.Lock/Lock", &v3lockpb.LockRequest{}},
	"lock/unlock":        {"/v3lockpb.Lock/Unlock", &v3lockpb.UnlockRequest{}},
	"election/campaign":  {"/v3electionpb.Election/Campaign", &v3electionpb.CampaignRequest{}},
	"election/leader":    {"/v3electionpb.Election/Leader", &v3electionpb.LeaderRequest{}},
	"election/observe":   {"/v3electionpb.Election/Observe", &v3electionpb.LeaderRequest{}},
	"election/proclaim":  {"/v3electionpb.Election/Proclaim", &v3electionpb.ProclaimRequest{}},
	"election/resign":    {"/v3electionpb.Election/Resign", &v3electionpb.ResignRequest{}},
}

// An application has a token, and a client for each interface of the gateway.
type application struct {
	*clientv3.Client
	name, token string
	json, site  web
}

func signIn(t *testing.T, c *cluster.Secure, name, token string) application {
	site := web{url: c.Site, tls: c.Anonymous(), authorization: "Bearer " + token}
	cluster.WaitUntil(t, "the gateway knows the token", func() bool { return site.status(t, "GET /v1/keys/a") != http.StatusUnauthorized })
	json := web{url: c.Endpoint, tls: c.Anonymous()}
	json.authorization = json.find(t, fmt.Sprintf(`POST /v3/auth/authenticate {"name": "any", "password": %q}`, token), `"token":"(.+?)"`)
	client := cluster.ConnectWith(t, clientv3.Config{TLS: c.Anonymous(), Username: "any", Password: token}, c.Endpoint)
	return application{client, name, token, json, site}
}

// overGRPC returns the error of a request, or the reason why its watcher is canceled.
func (a application) overGRPC(t *testing.T, request string) error {
	path, body, _ := strings.Cut(request, " ")
	rpc := rpcs[path]
	cluster.Must(t, protojson.Unmarshal([]byte(encode(body)), protoadapt.MessageV2Of(rpc.request)))
	// On the wire, a unary RPC is a stream with one response.
	stream, err := a.ActiveConnection().NewStream(patient(t), &grpc.StreamDesc{ServerStreams: true}, rpc.method)
	cluster.Must(t, err)
	cluster.Must(t, stream.SendMsg(rpc.request))
	if path != "watch" {
		return stream.RecvMsg(&emptypb.Empty{})
	}
	var response pb.WatchResponse
	if err := stream.RecvMsg(&response); !response.Canceled {
		return err
	}
	return fmt.Errorf("canceled: %s", response.CancelReason)
}

// overJSON is like overGRPC. A stream has the status 200 even if its first line is an error.
func (a application) overJSON(t *testing.T, request string) error {
	response := a.json.open(t, "POST "+request)
	defer response.Body.Close()
	line, _ := bufio.NewReader(response.Body).ReadString('\n')
	if !strings.Contains(line, `"header"`) || strings.Contains(line, `"canceled"`) {
		return fmt.Errorf("%s: %s", response.Status, line)
	}
	return nil
}

func (a application) checkEtcd(t *testing.T, request string, isAllowed bool) {
	for way, err := range map[string]error{"gRPC": a.overGRPC(t, request), "v3": a.overJSON(t, "/v3/"+request), "v3beta": a.overJSON(t, "/v3beta/"+request)} {
		if isAllowed && err != nil || !isAllowed && !strings.Contains(fmt.Sprint(err), "etcdserver: permission denied") {
			t.Errorf("%s sends %s over %s: %v", a.name, request, way, err)
		}
	}
}

func (a application) checkHTTP(t *testing.T, request string, isAllowed bool) {
	if status := a.site.status(t, request); isAllowed && status/100 != 2 || !isAllowed && status != http.StatusForbidden {
		t.Errorf("%s sends %s: %d", a.name, request, status)
	}
}

// begin returns the path of the keys in a new transaction.
func (a application) begin(t *testing.T) string {
	return "/v1/txns/" + a.site.find(t, "POST /v1/txns", `"id":"(.+?)"`) + "/keys"
}

// forge replaces the range of a cursor, which follows the nine bytes of its timestamp and direction.
func forge(t *testing.T, cursor, start, end string) string {
	genuine, err := base64.URLEncoding.DecodeString(cursor)
	cluster.Must(t, err)
	return base64.URLEncoding.EncodeToString(append(binary.BigEndian.AppendUint32(genuine[:9], uint32(len(start))), start+end...))
}

func TestTokensWithAPrefix(t *testing.T) {
	t.Parallel()
	c := cluster.StartSecure(t)
	tokens := map[string]string{}
	for name, flags := range map[string]string{"reader": "--prefix a/ --read-only", "writer": "--prefix a/", "other": "--prefix b/", "revoked": "--prefix c/", "root": ""} {
		token, err := c.Ctl(strings.Fields("token create " + name + " " + flags)...)
		cluster.Must(t, err)
		tokens[name] = strings.TrimSpace(token)
	}
	as := func(name string) application { return signIn(t, c, name, tokens[name]) }
	limited, other, root := map[level]application{reader: as("reader"), writer: as("writer")}, as("other"), as("root")
	for _, path := range []string{"keys/a/key", "keys/a/key2", "keys/b/key", "raw/a/key", "raw/a/key2", "raw/b/key"} {
		root.checkHTTP(t, "PUT /v1/"+path, true)
	}

	t.Run("etcd", func(t *testing.T) {
		ctx, owner := patient(t), limited[writer].Client
		own, mixed, others := grant(t, owner), grant(t, owner), grant(t, other.Client)
		leases := strings.NewReplacer("OWN", fmt.Sprint(own), "MIXED", fmt.Sprint(mixed), "OTHER", fmt.Sprint(others),
			"UNLIMITED", fmt.Sprint(grant(t, root.Client)))
		put(t, owner, "a/key", "", clientv3.WithLease(own))
		put(t, other.Client, "b/key", "secret", clientv3.WithLease(others))
		put(t, root.Client, "b/mixed", "secret", clientv3.WithLease(mixed))
		before, err := other.Get(ctx, "b/", clientv3.WithPrefix())
		cluster.Must(t, err)
		for has, a := range limited {
			for needed, requests := range etcdRequests {
				for _, request := range requests {
					a.checkEtcd(t, leases.Replace(request), has >= level(needed))
				}
			}
		}
		after, err := other.Get(ctx, "b/", clientv3.WithPrefix())
		if cluster.Must(t, err); !reflect.DeepEqual(before.Kvs, after.Kvs) {
			t.Errorf("the keys of the other application are now %v", after.Kvs)
		}
		listed, err := other.Leases(ctx)
		if cluster.Must(t, err); len(listed.Leases) != 1 || listed.Leases[0].ID != others {
			t.Errorf("the other application lists %v", listed.Leases)
		}
		limited[reader].checkEtcd(t, leases.Replace(`lease/revoke {"ID": OWN}`), false)

		session, err := concurrency.NewSession(owner)
		cluster.Must(t, err)
		cluster.Must(t, concurrency.NewMutex(session, "a/mutex").Lock(ctx))
		cluster.Must(t, session.Close())
	})
	t.Run("signing in", func(t *testing.T) {
		_, err := root.Authenticate(t.Context(), "root", "wrong")
		rejects(t, err, "authentication failed")
		// The certificate would permit everything, while its owner relies on the prefix.
		certified := cluster.ConnectWith(t, clientv3.Config{TLS: c.As("client-ada")}, c.Endpoint)
		_, err = certified.Authenticate(t.Context(), "any", tokens["reader"])
		rejects(t, err, "without a client certificate")
		for config, expected := range map[*tls.Config]int{c.Anonymous(): http.StatusUnauthorized, c.As("viewer-bob"): http.StatusForbidden} {
			if status := (web{url: c.Endpoint, tls: config}).status(t, `POST /v3beta/kv/range {"key": <a/key>}`); status != expected {
				t.Errorf("without a token, expected %d, got %d", expected, status)
			}
		}
	})
	t.Run("HTTP", func(t *testing.T) {
		for has, a := range limited {
			for _, keys := range []string{"/v1/keys", "/v1/raw", a.begin(t)} {
				for needed, requests := range httpRequests {
					for _, request := range requests {
						a.checkHTTP(t, strings.Replace(request, "KEYS", keys, 1), has >= level(needed))
					}
				}
				cursor := a.site.find(t, "GET "+keys+"?prefix=a/&limit=1", `"next":"(.+?)"`)
				for span, isAllowed := range map[[2]string]bool{{"a/", "a0"}: true, {"a/", ""}: false, {"", "a0"}: false, {"b/", "b0"}: false} {
					a.checkHTTP(t, "GET "+keys+"?cursor="+forge(t, cursor, span[0], span[1]), isAllowed)
				}
			}
			if status := a.site.status(t, "GET "+root.begin(t)+"/a/key"); status != http.StatusNotFound {
				t.Errorf("%s reads in the transaction of another token: %d", a.name, status)
			}
		}
	})
	t.Run("the session of a browser", func(t *testing.T) {
		browser := application{name: "a browser", site: web{url: c.Site, tls: c.Anonymous()}}
		browser.site.cookie, _, _ = strings.Cut(browser.site.open(t, "POST /login token="+tokens["writer"]).Header.Get("Set-Cookie"), ";")
		for path, isAllowed := range map[string]bool{"/v1/keys/a/key": true, "/v1/keys/b/key": false, "/console/events": false} {
			browser.checkHTTP(t, "GET "+path, isAllowed)
		}
	})
	t.Run("a revoked token", func(t *testing.T) {
		revoked := as("revoked")
		holder, err := v3lockpb.NewLockClient(root.ActiveConnection()).Lock(patient(t), &v3lockpb.LockRequest{Name: []byte("c/lock")})
		cluster.Must(t, err)
		watcher, observer := watch(t, revoked.Client, "c/key"), observe(t, revoked.Client, "c/lock")
		waiter := make(chan error, 1)
		go func() {
			_, err := v3lockpb.NewLockClient(revoked.ActiveConnection()).Lock(patient(t), &v3lockpb.LockRequest{Name: []byte("c/lock")})
			waiter <- err
		}()
		awaitCandidates := func(count int64) {
			cluster.WaitUntil(t, fmt.Sprint("the lock has ", count, " candidates"), func() bool {
				found, err := root.Get(patient(t), "c/lock/", clientv3.WithPrefix())
				return err == nil && found.Count == count && string(holder.Key) == string(found.Kvs[0].Key)
			})
		}
		awaitCandidates(2)
		c.MustCtl("token", "revoke", "revoked")
		_, watchErr := watcher.Recv()
		_, observeErr := observer.Recv()
		for way, err := range map[string]error{"Watch": watchErr, "Observe": observeErr} {
			if status.Code(err) != codes.Unauthenticated {
				t.Errorf("%s has ended with %v", way, err)
			}
		}
		// The client tries to sign in again.
		rejects(t, <-waiter, "authentication failed")
		awaitCandidates(1)
	})
	t.Run("native ports", func(t *testing.T) {
		ctl := func(token string) error {
			file := filepath.Join(t.TempDir(), "token")
			cluster.Must(t, os.WriteFile(file, []byte(token), 0o600))
			_, err := c.Ctl("--ca", c.File("ca"), "--token", file, "get", "a/key")
			return err
		}
		// The scheduler already stops tinykv-ctl, so a store needs a request of its own.
		store, err := grpc.NewClient(c.StoreAddresses[0], grpc.WithTransportCredentials(credentials.NewTLS(c.Anonymous())))
		cluster.Must(t, err)
		defer store.Close()
		get := func(token string) (err error) {
			ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)
			cluster.WaitUntil(t, "the store knows the token", func() bool {
				err = store.Invoke(ctx, "/tikvpb.Tikv/RawGet", &emptypb.Empty{}, &emptypb.Empty{})
				return status.Code(err) != codes.Unauthenticated
			})
			return err
		}
		for _, try := range []func(string) error{get, ctl} {
			cluster.WaitUntil(t, "an unlimited token works", func() bool { return try(root.token) == nil })
			for _, a := range limited {
				rejects(t, try(a.token), "works only at a gateway")
			}
		}
	})
}
