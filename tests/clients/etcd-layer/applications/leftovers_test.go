package applications

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// used returns how much of a limit is in use at a gateway, on both ports together.
func used(t *testing.T, endpoint, limit string) int {
	text := web{url: endpoint}.find(t, "GET /metrics", `limit_used{limit="`+limit+`"} (\d+)`)
	amount, err := strconv.Atoi(text)
	cluster.Must(t, err)
	return amount
}

func awaitUnused(t *testing.T, endpoint string) {
	for _, limit := range []string{"opened_calls", "streams", "store_streams", "memory"} {
		cluster.WaitUntil(t, "the gateway has released all "+limit, func() bool { return used(t, endpoint, limit) == 0 })
	}
}

func ctlShows(t *testing.T, c *cluster.Cluster, command, text string) bool {
	output, err := c.Ctl(strings.Fields(command)...)
	cluster.Must(t, err)
	return strings.Contains(output, text)
}

func beginTransaction(t *testing.T, site web) (path string) {
	return "/v1/txns/" + site.find(t, "POST /v1/txns", `"id":"(.+?)"`)
}

// stall sends some text to a port, and then neither sends nor reads until the end of the test.
func stall(t *testing.T, url, text string) {
	connection, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
	cluster.Must(t, err)
	t.Cleanup(func() { connection.Close() })
	_, err = connection.Write([]byte(text))
	cluster.Must(t, err)
}

// Each client here leaves something behind. No further request reaches the gateways, except for their metrics.
func TestNothingOutlivesItsClient(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, cluster.Options{Gateways: 2, Gateway: []string{"limits.transaction-idle=20s"},
		Scheduler: []string{"gc.life-time=2s", "gc.period=1s"}})
	endpoint, site := c.Endpoints[0], web{url: c.Sites[0]}
	for i := range 6 {
		site.status(t, fmt.Sprintf("PUT /v1/keys/large/%d %s", i, large))
	}

	// A cursor is only in the hands of its client.
	site.find(t, "GET /v1/keys?prefix=large/&limit=1&keys_only=true", `"next":"(.+?)"`)
	// An open transaction has memory and a safe point. The safe point of the second one also outlives its gateway.
	site.status(t, "PUT "+beginTransaction(t, site)+"/keys/key "+large)
	beginTransaction(t, web{url: c.Sites[1]})
	cluster.WaitUntil(t, "both gateways hold the safe point", func() bool {
		output, err := c.Ctl("safe-point", "list")
		return err == nil && strings.Count(output, "transaction-") == 2
	})
	c.Gateways[1].Kill()

	// These two clients hang, in the middle of a request and of a response.
	stall(t, site.url, "PUT /v1/keys/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2000000\r\n\r\n"+large)
	stall(t, site.url, "GET /v1/keys?prefix=large/ HTTP/1.1\r\nHost: localhost\r\n\r\n")

	// This one has a lease with a key, a lock, a wait for that lock, and streams of all kinds.
	client := cluster.Connect(t, endpoint)
	locks := v3lockpb.NewLockClient(client.ActiveConnection())
	var leases []int64
	for range 2 {
		lease, err := client.Grant(patient(t), 10)
		cluster.Must(t, err)
		_, err = client.KeepAlive(patient(t), lease.ID)
		cluster.Must(t, err)
		put(t, client, "leased", "", clientv3.WithLease(lease.ID))
		leases = append(leases, int64(lease.ID))
	}
	_, err := locks.Lock(patient(t), &v3lockpb.LockRequest{Name: []byte("lock"), Lease: leases[0]})
	cluster.Must(t, err)
	go locks.Lock(context.Background(), &v3lockpb.LockRequest{Name: []byte("lock"), Lease: leases[1]})
	countKeys := func(client *clientv3.Client) int64 {
		response, err := client.Get(patient(t), "", clientv3.WithPrefix(), clientv3.WithCountOnly())
		cluster.Must(t, err)
		return response.Count
	}
	cluster.WaitUntil(t, "the second candidate waits", func() bool { return countKeys(client) == 3 })
	watch(t, client, "leased")
	observe(t, client, "lock")
	events := site.open(t, "GET /v1/watch")
	if streams, memory := used(t, endpoint, "streams"), used(t, endpoint, "memory"); streams < 5 || memory < len(large) {
		t.Errorf("the clients hold only %d streams and %d bytes", streams, memory)
	}
	client.Close()
	events.Body.Close()

	cluster.WaitUntil(t, "status warns of the safe point", func() bool {
		// The exit status reports the gateway that was killed.
		output, _ := c.Ctl("status")
		return strings.Contains(output, "Warning:") && strings.Contains(output, "transaction-")
	})
	awaitUnused(t, endpoint)
	cluster.WaitUntil(t, "the safe points are gone", func() bool { return !ctlShows(t, c, "safe-point list", "transaction-") })
	cluster.WaitUntil(t, "the leases have expired", func() bool {
		return web{url: endpoint}.find(t, "GET /metrics", `\ntinygateway_etcd_leases (\d+)`) == "0"
	})
	if left := countKeys(cluster.Connect(t, endpoint)); left != 0 {
		t.Errorf("%d keys are left", left)
	}
}

func TestABusyTransactionEndsAtItsMaximumAge(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, cluster.Options{Gateway: []string{"limits.transaction-age=3s"}})
	site := web{url: c.Sites[0]}
	txn := beginTransaction(t, site)
	cluster.WaitUntil(t, "the transaction has ended", func() bool { return site.status(t, "PUT "+txn+"/keys/key 1") == http.StatusConflict })
	site.find(t, "POST "+txn+"/commit", `"code":"(rolled-back)"`)
	site.find(t, "GET /v1/keys/key", `"code":"(not-found)"`)
}
