package applications

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tinykv/tests/clients/etcd-layer/cluster"
)

const limitMiB = 64

var (
	memoryLimit = fmt.Sprintf("limits.bytes=%dMiB", limitMiB)
	streams     = cluster.Size(16_384, 400)
	streamLimit = fmt.Sprint("limits.streams=", streams)
	large       = strings.Repeat("v", 1_500_000)
)

// startMeasured returns the endpoint of a gateway. The test fails if its resident memory grows by over twice its limit.
func startMeasured(t *testing.T) string {
	c := cluster.Start(t, cluster.Options{Gateway: []string{memoryLimit}})
	idle := c.Gateways[0].PeakMiB()
	t.Cleanup(func() {
		grown := c.Gateways[0].PeakMiB() - idle
		t.Logf("the gateway has grown by %d MiB, with %s", grown, memoryLimit)
		if grown > 2*limitMiB {
			t.Fail()
		}
	})
	return c.Endpoints[0]
}

func TestMemoryOfSmallResults(t *testing.T) {
	t.Parallel()
	client := cluster.Connect(t, startMeasured(t))
	put(t, client, "key/1", "small")
	put(t, client, "key/2", large)
	// The gateway reads the large value, too, in order to know whether there are more keys.
	first := clientv3.OpGet("key/", clientv3.WithPrefix(), clientv3.WithLimit(1))
	// One list may have only 128 operations.
	const perList = 32
	nested := clientv3.OpTxn(nil, slices.Repeat([]clientv3.Op{first}, perList), nil)
	_, err := client.Txn(patient(t)).Then(slices.Repeat([]clientv3.Op{nested}, cluster.Size(1024, 192)/perList)...).Commit()
	cluster.Must(t, err)
}

func TestMemoryOfManyReceivers(t *testing.T) {
	t.Parallel()
	for name, subscribe := range map[string]func(*testing.T, *clientv3.Client) (receive func()){
		"observers": func(t *testing.T, client *clientv3.Client) func() {
			stream := observe(t, client, "election")
			return func() {
				if response, err := stream.Recv(); err != nil || string(response.Kv.Value) != large {
					t.Errorf("an observer has missed the value: %v", err)
				}
			}
		},
		"watchers": func(t *testing.T, client *clientv3.Client) func() {
			stream := watch(t, client, "election/leader")
			return func() {
				if response, err := stream.Recv(); len(response.GetEvents()) != 1 || string(response.Events[0].Kv.Value) != large {
					t.Errorf("a watcher has missed the value: %v", err)
				}
			}
		},
		"watchers of the previous value": func(t *testing.T, client *clientv3.Client) func() {
			events := client.Watch(patient(t), "election/leader", clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
			<-events
			return func() {
				if response := <-events; len(response.Events) != 1 || len(response.Events[0].PrevKv.Value) != len(large) {
					t.Errorf("a watcher has missed the value: %v", response.Err())
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			const connections = 10
			endpoint := startMeasured(t)
			writer := cluster.Connect(t, endpoint)
			put(t, writer, "election/leader", strings.ToUpper(large))
			var receivers sync.WaitGroup
			t.Cleanup(receivers.Wait)
			for range connections {
				client := cluster.Connect(t, endpoint)
				for range cluster.Size(1000, 150) / connections {
					receivers.Go(subscribe(t, client))
				}
			}
			put(t, writer, "election/leader", large)
			receivers.Wait()
		})
	}
}

// A burst sends many requests at once. The gateway may reject them, as long as it keeps its limit.
func TestMemoryOfBursts(t *testing.T) {
	t.Parallel()
	const keys = 40
	// The first one is the key of the lease 1 in the lock "key".
	key := func(i int) string { return fmt.Sprint("key/", 1+i%keys) }
	commit := func(client *clientv3.Client, compare []clientv3.Cmp, operations ...clientv3.Op) error {
		_, err := client.Txn(t.Context()).If(compare...).Then(operations...).Commit()
		return err
	}
	type burst struct {
		size int
		send func(t *testing.T, client *clientv3.Client, i int) error
	}
	bursts := map[string]burst{
		"ranges": {30, func(_ *testing.T, client *clientv3.Client, _ int) error {
			return commit(client, nil, clientv3.OpGet("key/", clientv3.WithPrefix(), clientv3.WithKeysOnly()))
		}},
		"compares": {300, func(_ *testing.T, client *clientv3.Client, i int) error {
			exists := func(key string) clientv3.Cmp { return clientv3.Compare(clientv3.Version(key), ">", 0) }
			return commit(client, []clientv3.Cmp{exists(key(i)), exists(key(i + 1))})
		}},
		"JSON": {100, func(t *testing.T, client *clientv3.Client, i int) error {
			response := web{url: client.Endpoints()[0]}.open(t, `POST /v3/kv/range {"key": <`+key(i)+`>}`)
			defer response.Body.Close()
			if _, err := io.Copy(io.Discard, response.Body); err != nil || response.StatusCode == http.StatusOK {
				return err
			}
			return errors.New(response.Status)
		}},
		"puts that keep the value": {300, func(t *testing.T, client *clientv3.Client, i int) error {
			return commit(client, nil, clientv3.OpPut(key(i), "", clientv3.WithIgnoreValue(), clientv3.WithIgnoreLease()))
		}},
		"revokes": {keys, func(t *testing.T, client *clientv3.Client, i int) error {
			_, err := client.Revoke(t.Context(), 1)
			return err
		}},
		"watchers of long keys": {100, func(t *testing.T, client *clientv3.Client, i int) error {
			stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(t.Context())
			for j := 0; err == nil && j < 20; j++ {
				_, err = addWatcher(stream, fmt.Sprintf("%d/%07000d", i, j))
			}
			return err
		}},
		"candidates with an old value": {cluster.Size(600, 20), func(t *testing.T, client *clientv3.Client, _ int) error {
			// Each candidate reads all large values, so on a busy machine the first one wins only after minutes.
			_, err := v3lockpb.NewLockClient(client.ActiveConnection()).Lock(t.Context(), &v3lockpb.LockRequest{Name: []byte("key"), Lease: 1})
			return err
		}},
		"candidates that give up": {500, func(t *testing.T, client *clientv3.Client, i int) error {
			for j := range cluster.Size(100, 30) {
				ctx, cancel := context.WithTimeout(t.Context(), 150*time.Millisecond)
				_, _ = v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, &v3lockpb.LockRequest{Name: fmt.Append(nil, i, "-", j), Lease: 1})
				cancel()
			}
			return nil
		}},
		"renewals": {100, func(t *testing.T, client *clientv3.Client, _ int) error {
			stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(t.Context())
			// The gateway would take more than 16,384 unread messages on one connection for a flood, and close it.
			for sent := 0; err == nil && sent < cluster.Size(160, 20); sent++ {
				err = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1})
			}
			if err == nil {
				_, err = stream.Recv()
			}
			return err
		}},
	}
	for name, burst := range bursts {
		t.Run(name, func(t *testing.T) {
			client := cluster.Connect(t, startMeasured(t))
			_, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseGrant(patient(t), &pb.LeaseGrantRequest{ID: 1, TTL: 3600})
			cluster.Must(t, err)
			for i := range keys {
				put(t, client, key(i), large, clientv3.WithLease(1))
			}
			var requests sync.WaitGroup
			results := make([]error, burst.size)
			for i := range results {
				requests.Go(func() { results[i] = burst.send(t, client, i) })
			}
			if requests.Wait(); !slices.Contains(results, nil) {
				t.Errorf("no request was served; the first has failed with: %v", results[0])
			}
		})
	}
}

func TestMemoryOfManyWrites(t *testing.T) {
	t.Parallel()
	// It takes minutes to fill a lease with short keys.
	for _, length := range []int{8000, 8}[:cluster.Size(2, 1)] {
		t.Run(fmt.Sprint("keys of ", length, " bytes"), func(t *testing.T) {
			client := cluster.Connect(t, startMeasured(t))
			var leases []clientv3.LeaseID
			for number := range cluster.Size(8, 2) {
				leases = append(leases, grant(t, client))
				var err error
				for first := 0; err == nil; first += 125 {
					var puts []clientv3.Op
					for i := range 125 {
						puts = append(puts, clientv3.OpPut(fmt.Sprintf("%d/%0*d", number, length-2, first+i), "", clientv3.WithLease(leases[number])))
					}
					_, err = client.Txn(patient(t)).Then(puts...).Commit()
				}
				rejects(t, err, "grant another lease")
			}
			var requests sync.WaitGroup
			for range 4 {
				for _, lease := range leases {
					// The gateway may reject these, but no lease may survive.
					requests.Go(func() { _, _ = client.Revoke(patient(t), lease) })
				}
				requests.Go(func() { _, _ = client.Delete(patient(t), "0", clientv3.WithPrefix()) })
			}
			requests.Wait()
			cluster.WaitUntil(t, "all keys are gone", func() bool {
				left, err := client.Get(patient(t), "", clientv3.WithPrefix(), clientv3.WithCountOnly())
				return err == nil && left.Count == 0
			})
		})
	}
}

// takeAllWatchers fills one new connection after the other with watchers, until a connection does not even get a stream.
func takeAllWatchers(t *testing.T, config clientv3.Config, endpoint string) {
	for taken := 0; taken <= streams; {
		stream, err := pb.NewWatchClient(cluster.ConnectWith(t, config, endpoint).ActiveConnection()).Watch(t.Context())
		cluster.Must(t, err)
		for ; taken <= streams; taken++ {
			response, err := addWatcher(stream, "key")
			if status.Code(err) == codes.ResourceExhausted && taken > streams/2 {
				t.Logf("%d watchers, with %s", taken, streamLimit)
				return
			}
			if cluster.Must(t, err); response.Canceled {
				break
			}
		}
	}
	t.Fatal("the watchers have no limit")
}

func TestKeepAlivesGetThroughWithoutTLS(t *testing.T) {
	t.Parallel()
	endpoint := cluster.Start(t, cluster.Options{Gateway: []string{streamLimit}}).Endpoints[0]
	client := cluster.Connect(t, endpoint)
	lease := grant(t, client)
	takeAllWatchers(t, clientv3.Config{}, endpoint)
	if _, err := client.KeepAliveOnce(patient(t), lease); err != nil {
		t.Error(err)
	}
	web{url: endpoint}.find(t, fmt.Sprintf(`POST /v3/lease/keepalive {"ID": "%d"}`, lease), `"TTL":"([1-9]\d*)"`)
}

func TestKeepAlivesDoNotQueueBehindLargeReads(t *testing.T) {
	t.Parallel()
	const reads = 400
	endpoint := cluster.Start(t, cluster.Options{}).Endpoints[0]
	reader, holder := cluster.Connect(t, endpoint), cluster.Connect(t, endpoint)
	put(t, reader, "key", large)
	lease := grant(t, holder)
	var requests sync.WaitGroup
	var done atomic.Int32
	for range reads {
		requests.Go(func() {
			_, _ = reader.Get(patient(t), "key", clientv3.WithKeysOnly())
			done.Add(1)
		})
	}
	defer requests.Wait()
	cluster.WaitUntil(t, "the reads are under way", func() bool { return done.Load() > 0 })
	_, err := holder.KeepAliveOnce(patient(t), lease)
	if cluster.Must(t, err); done.Load() > reads*3/4 {
		t.Errorf("the keep-alive has waited for %d reads", done.Load())
	}
}

func TestAnIdentityCannotTakeAllWatchers(t *testing.T) {
	t.Parallel()
	c := cluster.StartSecure(t, streamLimit)
	takeAllWatchers(t, clientv3.Config{TLS: c.As("client-eve")}, c.Endpoint)
	ada := cluster.ConnectWith(t, clientv3.Config{TLS: c.As("client-ada")}, c.Endpoint)
	for range 20 {
		watch(t, ada, "key")
	}
}

func TestAnIdentityCannotTakeAllMemory(t *testing.T) {
	t.Parallel()
	c := cluster.StartSecure(t, memoryLimit)
	for range 120 {
		// Nobody reads this stream.
		watch(t, cluster.ConnectWith(t, clientv3.Config{TLS: c.As("client-eve")}, c.Endpoint), "key")
	}
	ada := cluster.ConnectWith(t, clientv3.Config{TLS: c.As("client-ada")}, c.Endpoint)
	metrics := web{url: c.Endpoint, tls: c.As("viewer-bob")}
	cluster.WaitUntil(t, "the watchers get no more memory", func() bool {
		put(t, ada, "key", large)
		return metrics.find(t, "GET /metrics", `limit_rejected_total{limit="memory"} (\d+)`) != "0"
	})
	for range cluster.Size(100, 8) {
		put(t, ada, "key", large)
	}
}

func TestABurstOfKeepAlives(t *testing.T) {
	t.Parallel()
	// Each is a frame of its own, and the transport limits those.
	const burst = 6000
	client := cluster.Connect(t, cluster.Start(t, cluster.Options{}).Endpoints...)
	lease, err := client.Grant(patient(t), 3600)
	cluster.Must(t, err)
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(patient(t))
	cluster.Must(t, err)
	for range burst {
		cluster.Must(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}))
	}
	for range burst {
		_, err := stream.Recv()
		cluster.Must(t, err)
	}
}

// The commits of clients that have given up go on in the background, until the stores respond again.
func TestAbandonedCommitsKeepTheirSlots(t *testing.T) {
	t.Parallel()
	const slots = 20
	c := cluster.Start(t, cluster.Options{Gateway: []string{fmt.Sprint("limits.requests=", slots)}})
	c.MustCtl("split", "m")
	const txn = `{"put": [{"key": "a", "value": "1"}, {"key": "z", "value": "1"}]}`
	// This also fills the gateway's cache of regions.
	web{url: c.Sites[0]}.find(t, "POST /v1/txn "+txn, `"held":(true)`)
	for _, store := range c.Stores {
		store.Signal(syscall.SIGSTOP)
		defer store.Signal(syscall.SIGCONT)
	}
	impatient := http.Client{Timeout: 50 * time.Millisecond}
	cluster.WaitUntil(t, "the gateway is busy", func() bool {
		response, err := impatient.Post(c.Sites[0]+"/v1/txn", "application/json", strings.NewReader(txn))
		return err == nil && response.Body.Close() == nil && used(t, c.Endpoints[0], "calls") == slots
	})
}

func TestRequestsThatWaitInAStreamAreCharged(t *testing.T) {
	t.Parallel()
	endpoint := startMeasured(t)
	// With a fixed window, the client takes only the beginning of a large event until it is asked for the event.
	client := cluster.ConnectWith(t, clientv3.Config{DialOptions: []grpc.DialOption{grpc.WithInitialWindowSize(1 << 16)}}, endpoint)
	stream := watch(t, client, "key")
	put(t, client, "key", large)
	cluster.WaitUntil(t, "the event waits for the client", func() bool { return used(t, endpoint, "memory") >= len(large) })
	create := &pb.WatchCreateRequest{Key: []byte(strings.Repeat("k", 15_000))}
	// This is far more than the window of the stream, so it ends only if the gateway keeps reading.
	const requests = 300
	for range requests {
		cluster.Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	}
	cluster.WaitUntil(t, "the requests are charged", func() bool { return used(t, endpoint, "memory") > requests*len(create.Key) })
}

// Each range has a feed of its own, and each feed reads the previous values of all changed keys.
func TestMemoryOfManyFeeds(t *testing.T) {
	t.Parallel()
	client := cluster.Connect(t, startMeasured(t))
	var watchers []clientv3.WatchChan
	for i := range cluster.Size(2000, 700) {
		events := client.Watch(patient(t), "w", clientv3.WithRange(fmt.Sprint("x", i)), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
		<-events
		watchers = append(watchers, events)
	}
	var puts []clientv3.Op
	for i := range 64 {
		puts = append(puts, clientv3.OpPut(fmt.Sprint("w", i), ""))
	}
	_, err := client.Txn(patient(t)).Then(puts...).Commit()
	cluster.Must(t, err)
	for _, events := range watchers {
		if response := <-events; len(response.Events) != len(puts) {
			t.Fatalf("a watcher has %d events: %v", len(response.Events), response.Err())
		}
	}
}
