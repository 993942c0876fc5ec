package applications

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// watchInAllWays watches the election with this name through a gateway. Each of the returned functions waits for the next
// change or error of one stream, and returns it as text.
func watchInAllWays(t *testing.T, c *cluster.Cluster, gateway int, name string) map[string]func() string {
	client, key := cluster.Connect(t, c.Endpoints[gateway]), name+"/leader"
	put(t, client, key, "")
	watcher, observer := watch(t, client, key), observe(t, client, name)
	lines := bufio.NewReader(web{url: c.Endpoints[gateway]}.open(t, `POST /v3/watch {"create_request": {"key": <`+key+`>}}`).Body)
	if line, err := lines.ReadString('\n'); !strings.Contains(line, `"created":true`) {
		t.Fatal(line, err)
	}
	events := bufio.NewScanner(web{url: c.Sites[gateway]}.open(t, "GET /v1/watch?prefix="+key).Body)
	return map[string]func() string{
		"Watch":   func() string { return fmt.Sprint(watcher.Recv()) },
		"Observe": func() string { return fmt.Sprint(observer.Recv()) },
		// This does not skip empty lines, because etcd3gw fails at them.
		"JSON": func() string { return fmt.Sprint(lines.ReadString('\n')) },
		"HTTP": func() string {
			for events.Scan() {
				if line := events.Text(); strings.HasPrefix(line, "data:") && !strings.Contains(line, `"changes":[]`) {
					return line
				}
			}
			return fmt.Sprint("the end: ", events.Err())
		},
	}
}

func TestOnlyStaleWatchesEnd(t *testing.T) {
	t.Parallel()
	const cutOff, healthy = 0, 1
	c := cluster.Start(t, cluster.Options{Gateways: 2, Proxies: true})
	writer := cluster.Connect(t, c.Endpoints[healthy])
	stale, idle := watchInAllWays(t, c, cutOff, "stale"), watchInAllWays(t, c, healthy, "idle")
	// More than twice the 30 s after which a stale watch ends.
	longIdle := time.After(65 * time.Second)

	// The client learns of the healthy gateway only when its watcher is at the other one.
	client := cluster.Connect(t, c.Endpoints[cutOff])
	events := client.Watch(patient(t), "key", clientv3.WithCreatedNotify())
	<-events
	client.SetEndpoints(c.Endpoints...)
	receive := func(t *testing.T, revisions ...int64) {
		for len(revisions) > 0 {
			response, isOpen := <-events
			if !isOpen || response.Err() != nil {
				t.Fatalf("the watcher has not received %v: %v", revisions, response.Err())
			}
			for _, event := range response.Events {
				if len(revisions) == 0 || event.Kv.ModRevision != revisions[0] {
					t.Fatalf("expected %v, got %v", revisions, event)
				}
				revisions = revisions[1:]
			}
		}
	}
	receive(t, put(t, writer, "key", ""))
	// A candidate has written its key, so its error must not say that nothing was written.
	locks := v3lockpb.NewLockClient(cluster.Connect(t, c.Endpoints[cutOff]).ActiveConnection())
	put(t, writer, "lock/holder", "")
	stale["Lock"] = sync.OnceValue(func() string {
		return fmt.Sprint(locks.Lock(patient(t), &v3lockpb.LockRequest{Name: []byte("lock")}))
	})
	go stale["Lock"]()
	cluster.WaitUntil(t, "the candidate waits", func() bool {
		found, err := writer.Get(patient(t), "lock/", clientv3.WithPrefix())
		return err == nil && found.Count == 2
	})
	c.Cut(cutOff, 0, 1, 2)
	missed := []int64{put(t, writer, "key", ""), put(t, writer, "key", "")}
	ends := map[string]chan string{}
	for way, next := range stale {
		end := make(chan string, 1)
		ends[way] = end
		go func() { end <- next() }()
	}
	<-longIdle

	t.Run("stale streams have ended", func(t *testing.T) {
		for way, expected := range map[string]string{"Watch": "code = Unavailable", "Observe": "code = Unavailable", "Lock": "request timed out",
			"JSON": `"code":14`, "HTTP": `"code":"unavailable"`} {
			if len(ends[way]) == 0 {
				t.Errorf("%s is silent", way)
			} else if end := <-ends[way]; !strings.Contains(end, expected) {
				t.Errorf("%s: %q", way, end)
			}
		}
	})
	t.Run("idle streams go on", func(t *testing.T) {
		put(t, writer, "idle/leader", "awake")
		// The HTTP API has a separate key space.
		web{url: c.Sites[healthy]}.status(t, "PUT /v1/keys/idle/leader awake")
		for way, next := range idle {
			if text := next(); !strings.Contains(text, "awake") && !strings.Contains(text, encode("<awake>")) {
				t.Errorf("%s: %q", way, text)
			}
		}
	})
	t.Run("a client resumes without a gap", func(t *testing.T) {
		receive(t, missed...)
		receive(t, put(t, writer, "key", ""))
	})
}

// Without this, a client would keep sending every second request to the gateway that is cut off, and wait there.
func TestAGatewayThatIsCutOffSendsRequestsElsewhere(t *testing.T) {
	t.Parallel()
	const cutOff = 0
	c := cluster.Start(t, cluster.Options{Gateways: 2, Proxies: true})
	direct, both := cluster.Connect(t, c.Endpoints[cutOff]), cluster.Connect(t, c.Endpoints...)
	put(t, direct, "key", "")
	// The gateway's own watch for intents is in the first region, and must not find the outage for the requests.
	c.MustCtl("split", cluster.Records+"l")
	put(t, direct, "other", "")
	readiness := web{url: c.Endpoints[cutOff]}

	heal := c.Cut(cutOff, 0, 1, 2)
	// These requests end before any timeout of the gateway, which must find the outage nevertheless. etcd's client would hide the rejection.
	plain, err := grpc.NewClient(strings.TrimPrefix(c.Endpoints[cutOff], "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	cluster.Must(t, err)
	defer plain.Close()
	cluster.WaitUntil(t, "the gateway rejects requests at once", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := pb.NewKVClient(plain).Range(ctx, &pb.RangeRequest{Key: []byte("other")})
		return strings.Contains(fmt.Sprint(err), "there is no connection available")
	})
	cluster.WaitUntil(t, "the gateway names the reason", func() bool {
		return strings.Contains(readiness.find(t, "GET /readyz", `"reason":"(.+)"`), "is unreachable")
	})
	const puts = 50
	for range puts {
		put(t, both, "key", "")
	}
	found, err := both.Get(patient(t), "key")
	if cluster.Must(t, err); found.Kvs[0].Version != 1+puts {
		t.Errorf("after %d more puts, the key is %v", puts, found.Kvs[0])
	}

	heal()
	cluster.WaitUntil(t, "the gateway is ready again", func() bool { return readiness.status(t, "GET /readyz") == http.StatusOK })
	put(t, direct, "key", "")
}
