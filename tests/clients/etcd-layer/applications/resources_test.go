package applications

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tinykv/tests/clients/etcd-layer/cluster"
)

const limitMiB = 64

var (
	memoryLimit = fmt.Sprintf("limits.bytes=%dMiB", limitMiB)
	streams     = cluster.Size(16_384, 400)
	streamLimit = fmt.Sprint("etcd.streams=", streams)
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
	} {
		t.Run(name, func(t *testing.T) {
			const connections = 10
			endpoint := startMeasured(t)
			writer := cluster.Connect(t, endpoint)
			put(t, writer, "election/leader", "")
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
