package applications

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// The default of limits.bytes.
const randomLimitMiB = 256

// A family is a set of keys with one prefix, whose values have one size. Each spans two regions.
type family struct {
	prefix     string
	keys, size int
}

// The values of the last family are too large for etcd's API.
var families = []family{{"medium/", 500, 60_000}, {"large/", 30, 1_400_000}, {"huge/", 4, 6_000_000}}

func (f family) key(number int) string { return fmt.Sprintf("%s%04d", f.prefix, number%f.keys) }

var errBusy = errors.New("busy")

// A tenant draws and sends requests.
type tenant struct {
	*rand.Rand
	ctx            context.Context
	etcd           *clientv3.Client
	site, endpoint string
	lease          clientv3.LeaseID
	// isModest limits the requests to those that fit into the memory of an idle gateway.
	isModest bool
}

// family draws one of the first families.
func (c tenant) family(choices int) family {
	if c.isModest {
		return families[0]
	}
	return families[c.IntN(choices)]
}

// keys draws up to this many different keys of a family.
func (c tenant) keys(f family, most int) (keys []string) {
	first := c.IntN(f.keys)
	for i := range 1 + c.IntN(min(most, f.keys)) {
		keys = append(keys, f.key(first+i))
	}
	return keys
}

func (c tenant) key(choices int) string { return c.keys(c.family(choices), 1)[0] }

func (c tenant) pick(choices ...string) string { return choices[c.IntN(len(choices))] }

// value returns a value of a family. JSON needs six bytes for each byte of some of them.
func (c tenant) value(f family) string {
	return strings.Repeat(c.pick("v", "v", "\xff", "\x01"), f.size)
}

// scratch returns a key that no other request depends on.
func (c tenant) scratch() string { return fmt.Sprint(c.pick("a", "z"), "/", c.IntN(8)) }

// open fails unless the gateway has executed the request.
func (c tenant) open(ctx context.Context, method, url, body string, header ...string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if len(header) > 0 {
		request.Header.Set(header[0], header[1])
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode < 300 || response.StatusCode == http.StatusPreconditionFailed {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	if strings.Contains(string(text), `"busy"`) || strings.Contains(string(text), "free memory") {
		return nil, errBusy
	}
	return nil, fmt.Errorf("%s: %.300s", response.Status, text)
}

func (c tenant) send(method, url, body string, header ...string) error {
	response, err := c.open(c.ctx, method, url, body, header...)
	if err != nil {
		return err
	}
	defer response.Close()
	_, err = io.Copy(io.Discard, response)
	return err
}

// list returns the query of some kind of list.
func (c tenant) list() string {
	f := c.family(3)
	if c.IntN(3) == 0 {
		return "?keys=" + strings.Join(c.keys(f, 100), "&keys=")
	}
	return "?limit=1000&prefix=" + f.prefix + c.pick("", "&reverse=true", "&keys_only=true")
}

// inTransaction does some work in a transaction over HTTP, which it then ends in the given way.
func (c tenant) inTransaction(end string, work func(keys string) error) error {
	response, err := c.open(c.ctx, "POST", c.site+"/v1/txns?serializable="+c.pick("true", "false"), "")
	if err != nil {
		return err
	}
	defer response.Close()
	var begun struct{ ID string }
	if err := json.NewDecoder(response).Decode(&begun); err != nil {
		return err
	}
	txn := c.site + "/v1/txns/" + begun.ID
	if err := work(txn + "/keys"); err != nil {
		return errors.Join(err, c.send("POST", txn+"/rollback", ""))
	}
	return c.send("POST", txn+"/"+end, "")
}

// conditions runs an atomic operation with a condition of this form on each of many keys.
func (c tenant) conditions(form, writes string) error {
	var conditions []string
	for _, key := range c.keys(c.family(3), 999) {
		conditions = append(conditions, fmt.Sprintf(`{"key": %q, %s}`, key, form))
	}
	return c.send("POST", c.site+"/v1/txn", `{"if": [`+strings.Join(conditions, ",")+`]`+writes+`}`)
}

func (c tenant) commit(compares []clientv3.Cmp, operations ...clientv3.Op) error {
	_, err := c.etcd.Txn(c.ctx).If(compares...).Then(operations...).Commit()
	return err
}

// rangeOptions returns the options of some kind of Range.
func (c tenant) rangeOptions() []clientv3.OpOption {
	options := []clientv3.OpOption{clientv3.WithKeysOnly(), clientv3.WithLimit(20), clientv3.WithMinModRev(1),
		clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend)}
	return append(slices.DeleteFunc(options, func(clientv3.OpOption) bool { return c.IntN(3) > 0 }), clientv3.WithPrefix())
}

// briefly returns a context for a stream, whose client goes away after a moment.
func (c tenant) briefly() (context.Context, context.CancelFunc) {
	if c.isModest {
		return context.WithCancel(c.ctx)
	}
	return context.WithTimeout(c.ctx, time.Duration(c.Int64N(int64(3*time.Second))))
}

// The kinds of requests. Those that write keep the families as large as they are.
var kinds = map[string]func(tenant) error{
	"http get":   func(c tenant) error { return c.send("GET", c.site+c.pick("/v1/keys/", "/v1/raw/")+c.key(3), "") },
	"http list":  func(c tenant) error { return c.send("GET", c.site+"/v1/keys"+c.list(), "") },
	"http raw":   func(c tenant) error { return c.send("GET", c.site+"/v1/raw"+c.list(), "") },
	"http count": func(c tenant) error { return c.send("GET", c.site+"/v1/keys?count=true", "") },
	"http put": func(c tenant) error {
		return c.send("PUT", c.site+c.pick("/v1/keys/", "/v1/raw/")+c.scratch(), c.value(c.family(3)))
	},
	"http delete": func(c tenant) error { return c.send("DELETE", c.site+c.pick("/v1/keys/", "/v1/raw/")+c.scratch(), "") },
	"http put with a condition": func(c tenant) error {
		header := [][]string{{"If-None-Match", "*"}, {"If-Match", `"1", "2"`}}[c.IntN(2)]
		return c.send("PUT", c.site+c.pick("/v1/keys/", "/v1/raw/")+c.key(3), c.value(families[0])+c.value(families[0]), header...)
	},
	"http exists": func(c tenant) error {
		return c.conditions(`"exists": true`, c.pick("", `, "delete": [{"key": "z/0"}]`))
	},
	"http compare": func(c tenant) error { return c.conditions(`"value": "other"`, "") },
	"http transaction that reads": func(c tenant) error {
		return c.inTransaction("commit", func(keys string) error {
			return errors.Join(c.send("GET", keys+c.list(), ""), c.send("GET", keys+"/"+c.key(3), ""))
		})
	},
	"http transaction that counts": func(c tenant) error {
		return c.inTransaction("rollback", func(keys string) error {
			for _, key := range c.keys(c.family(3), 30) {
				if err := c.send("DELETE", keys+"/"+key, "", "If-Match", "*"); err != nil {
					return err
				}
			}
			return c.send("GET", keys+"?count=true", "")
		})
	},
	"http transaction that writes": func(c tenant) error {
		return c.inTransaction(c.pick("commit", "rollback", "rollback"), func(keys string) error {
			for range 4 {
				if err := c.send("PUT", keys+"/"+c.scratch(), c.value(c.family(3))); err != nil {
					return err
				}
			}
			return c.send("GET", keys+"?prefix=a/", "")
		})
	},
	"http watch that nobody reads": func(c tenant) error {
		ctx, cancel := c.briefly()
		defer cancel()
		events, err := c.open(ctx, "GET", c.site+"/v1/watch?previous="+c.pick("true", "false"), "")
		if err != nil {
			return err
		}
		if !c.isModest {
			<-ctx.Done()
		}
		return events.Close()
	},
	"etcd get":   func(c tenant) error { return c.commit(nil, clientv3.OpGet(c.key(2))) },
	"etcd range": func(c tenant) error { return c.commit(nil, clientv3.OpGet(c.family(2).prefix, c.rangeOptions()...)) },
	"etcd put":   func(c tenant) error { return c.commit(nil, clientv3.OpPut(c.scratch(), c.value(c.family(2)))) },
	"etcd put that keeps the value": func(c tenant) error {
		return c.commit(nil, clientv3.OpPut(c.key(2), "", clientv3.WithIgnoreValue(), clientv3.WithPrevKV()))
	},
	"etcd delete": func(c tenant) error {
		return c.commit(nil, clientv3.OpDelete(c.pick("a/", "z/"), clientv3.WithPrefix(), clientv3.WithPrevKV()))
	},
	"etcd compares and gets": func(c tenant) error {
		var compares []clientv3.Cmp
		var gets []clientv3.Op
		for _, key := range c.keys(c.family(2), 100) {
			compares = append(compares, clientv3.Compare(clientv3.Value(key), "!=", ""))
			gets = append(gets, clientv3.OpGet(key))
		}
		return c.commit(append(compares, clientv3.Compare(clientv3.Version("large/"), ">", 0).WithPrefix()), gets...)
	},
	"etcd gets of its own put": func(c tenant) error {
		key := c.scratch()
		gets := slices.Repeat([]clientv3.Op{clientv3.OpGet(key)}, 1+c.IntN(127))
		return c.commit(nil, append([]clientv3.Op{clientv3.OpPut(key, c.value(c.family(2)))}, gets...)...)
	},
	"etcd json": func(c tenant) error {
		prefix := c.pick(c.family(2).prefix, "tiny/")
		body := fmt.Sprintf(`{"key": <%s>, "range_end": <%s>, "limit": %s}`, prefix, clientv3.GetPrefixRangeEnd(prefix), c.pick("3", "100"))
		if !c.isModest && c.IntN(2) == 0 {
			body = strings.Replace(body, `"limit"`, `"unlimited"`, 1)
		}
		return c.send("POST", c.endpoint+"/v3/kv/range", encode(body))
	},
	"etcd lease": func(c tenant) error {
		lease, err := c.etcd.Grant(c.ctx, 5)
		if err != nil {
			return err
		}
		err = c.commit(nil, clientv3.OpPut(c.scratch(), c.value(c.family(2)), clientv3.WithLease(lease.ID)))
		_, listErr := c.etcd.Leases(c.ctx)
		_, keysErr := c.etcd.TimeToLive(c.ctx, c.lease, clientv3.WithAttachedKeys())
		_, revokeErr := c.etcd.Revoke(c.ctx, lease.ID)
		return errors.Join(err, listErr, keysErr, revokeErr)
	},
	"etcd watch": func(c tenant) error {
		ctx, cancel := c.briefly()
		defer cancel()
		for response := range c.etcd.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify()) {
			if c.isModest {
				return response.Err()
			}
		}
		return nil
	},
	"etcd lock": func(c tenant) error {
		locks := v3lockpb.NewLockClient(c.etcd.ActiveConnection())
		held, err := locks.Lock(c.ctx, &v3lockpb.LockRequest{Name: fmt.Append(nil, "lock", c.Uint64()), Lease: int64(c.lease)})
		if err == nil {
			_, err = locks.Unlock(c.ctx, &v3lockpb.UnlockRequest{Key: held.Key})
		}
		return err
	},
	"etcd election": func(c tenant) error {
		ctx, cancel := c.briefly()
		defer cancel()
		elections, name := v3electionpb.NewElectionClient(c.etcd.ActiveConnection()), []byte("election")
		_, err := elections.Campaign(ctx, &v3electionpb.CampaignRequest{Name: name, Lease: int64(c.lease), Value: []byte(c.value(c.family(2)))})
		_, leaderErr := elections.Leader(ctx, &v3electionpb.LeaderRequest{Name: name})
		leaders, observeErr := elections.Observe(ctx, &v3electionpb.LeaderRequest{Name: name})
		if observeErr == nil {
			_, observeErr = leaders.Recv()
		}
		return errors.Join(err, leaderErr, observeErr)
	},
}

// fillFamilies writes the families in all three key spaces, and many tiny keys of one lease.
func fillFamilies(t *testing.T, c *cluster.Cluster, writer tenant) {
	for _, f := range families {
		c.MustCtl("split", f.key(f.keys/2))
		c.MustCtl("split", cluster.Records+f.key(f.keys/2))
		for number := range f.keys {
			key, value := f.key(number), writer.value(f)
			cluster.Must(t, writer.send("PUT", writer.site+"/v1/keys/"+key, value))
			cluster.Must(t, writer.send("PUT", writer.site+"/v1/raw/"+key, value))
			if f.size < len(large) {
				put(t, writer.etcd, key, value)
			}
		}
	}
	for first := 0; first < 5000; first += 125 {
		var puts []clientv3.Op
		for i := range 125 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("tiny/", first+i), "", clientv3.WithLease(writer.lease)))
		}
		cluster.Must(t, writer.commit(nil, puts...))
	}
}

// First many tenants send one kind of request at once, for each kind. Then they send all kinds, in any order.
func TestMemoryOfRandomRequests(t *testing.T) {
	seed := cluster.Seed(t)
	c := cluster.Start(t, cluster.Options{})
	idle := c.Gateways[0].PeakMiB()
	var clients []*clientv3.Client
	for range 8 {
		clients = append(clients, cluster.Connect(t, c.Endpoints[0]))
	}
	lease := grant(t, clients[0])
	newTenant := func(ctx context.Context, number int) tenant {
		return tenant{Rand: rand.New(rand.NewPCG(seed, uint64(number))), ctx: ctx, etcd: clients[number%len(clients)],
			site: c.Sites[0], endpoint: c.Endpoints[0], lease: lease}
	}
	fillFamilies(t, c, newTenant(t.Context(), 0))

	names := slices.Sorted(maps.Keys(kinds))
	for number, name := range names {
		alone := newTenant(patient(t), number)
		alone.isModest = true
		if err := kinds[name](alone); err != nil {
			t.Errorf("%s fails at an idle gateway: %v", name, err)
		}
	}

	var outcomes struct {
		sync.Mutex
		served, busy, failed int
	}
	storm := func(t *testing.T, tenants int, duration time.Duration, draw func(tenant) string) {
		// The requests in progress are canceled a little later, at whichever step they are.
		ctx, cancel := context.WithTimeout(t.Context(), duration+3*time.Second)
		defer cancel()
		var running sync.WaitGroup
		for number := range tenants {
			running.Go(func() {
				sender := newTenant(ctx, number)
				for start := time.Now(); time.Since(start) < duration; {
					err := kinds[draw(sender)](sender)
					outcomes.Lock()
					switch {
					case err == nil:
						outcomes.served++
					case errors.Is(err, errBusy) || status.Code(err) == codes.ResourceExhausted:
						outcomes.busy++
					default:
						outcomes.failed++
					}
					outcomes.Unlock()
				}
			})
		}
		running.Wait()
		grown := c.Gateways[0].PeakMiB() - idle
		t.Logf("so far at most %d MiB above idle; %d served, %d busy, %d failed or canceled", grown, outcomes.served, outcomes.busy, outcomes.failed)
		if grown > 2*randomLimitMiB {
			t.Errorf("the gateway has grown by more than twice its limit of %d MiB", randomLimitMiB)
		}
	}
	seconds := func(full, quick int) time.Duration { return time.Duration(cluster.Size(full, quick)) * time.Second }
	for _, name := range names {
		t.Run(name, func(t *testing.T) { storm(t, 100, seconds(10, 2)/4, func(tenant) string { return name }) })
	}
	t.Run("all kinds", func(t *testing.T) { storm(t, 300, seconds(60, 10), func(c tenant) string { return c.pick(names...) }) })
	if outcomes.served == 0 || outcomes.busy == 0 {
		t.Error("the requests have not reached the limit")
	}

	// Some transactions are still open, because their rollback was canceled.
	for _, client := range clients {
		client.Close()
	}
	if os.Getenv("QUICK") == "" {
		awaitUnused(t, c.Endpoints[0])
	}
}
