package applications

import (
	"fmt"
	"net/http"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"tinykv/tests/clients/etcd-layer/cluster"
)

func TestWhatClientsExpect(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, cluster.Options{})
	client := cluster.Connect(t, c.Endpoints...)

	t.Run("revisions fit into a double", func(t *testing.T) {
		written := put(t, client, "key", "")
		read, err := client.Get(t.Context(), "key")
		cluster.Must(t, err)
		if kv := read.Kvs[0]; max(written, read.Header.Revision) >= 1<<53 || kv.CreateRevision != written || kv.ModRevision != written {
			t.Errorf("written at %d, and read as %v", written, read)
		}
	})
	t.Run("the database has a size", func(t *testing.T) {
		status, err := client.Status(t.Context(), c.Endpoints[0])
		if cluster.Must(t, err); status.DbSize == 0 {
			t.Error("etcdctl would divide by zero")
		}
	})
	t.Run("a member has a peer URL", func(t *testing.T) {
		list, err := client.MemberList(t.Context())
		if cluster.Must(t, err); len(list.Members[0].PeerURLs) == 0 {
			t.Error(list.Members)
		}
	})
	t.Run("v3beta is served", func(t *testing.T) {
		if status := (web{url: c.Endpoints[0]}).status(t, `POST /v3beta/kv/put {"key": <beta>}`); status != http.StatusOK {
			t.Error(status)
		}
	})
	t.Run("a user name is ignored without TLS", func(t *testing.T) {
		put(t, cluster.ConnectWith(t, clientv3.Config{Username: "root", Password: "any"}, c.Endpoints...), "user", "")
	})
}

// A gateway remembers the count of a list, and a client may ask any gateway for the next page.
func TestEachPageCountsTheRestOfItsList(t *testing.T) {
	t.Parallel()
	const keys, perTxn, perPage = 3000, 100, 170
	c := cluster.Start(t, cluster.Options{Gateways: 2})
	gateways := []*clientv3.Client{cluster.Connect(t, c.Endpoints[0]), cluster.Connect(t, c.Endpoints[1])}
	key := func(number int) string { return fmt.Sprintf("key/%04d", number) }
	var revision int64
	for first := 0; first < keys; first += perTxn {
		var puts []clientv3.Op
		for number := range perTxn {
			puts = append(puts, clientv3.OpPut(key(first+number), ""))
		}
		response, err := gateways[0].Txn(patient(t)).Then(puts...).Commit()
		cluster.Must(t, err)
		revision = response.Header.Revision
	}
	for _, order := range []clientv3.SortOrder{clientv3.SortAscend, clientv3.SortDescend} {
		start, end := "key/", "key0"
		for page, left := 0, int64(keys); left > 0; page++ {
			// The list must not see this key.
			put(t, gateways[0], key(page*perPage)+"/later", "")
			response, err := gateways[page%3%2].Get(patient(t), start, clientv3.WithRange(end), clientv3.WithRev(revision),
				clientv3.WithLimit(perPage), clientv3.WithSort(clientv3.SortByKey, order))
			if cluster.Must(t, err); response.Count != left {
				t.Fatalf("page %d counts %d keys instead of %d", page, response.Count, left)
			}
			left -= int64(len(response.Kvs))
			if last := string(response.Kvs[len(response.Kvs)-1].Key); order == clientv3.SortAscend {
				start = last + "\x00"
			} else {
				end = last
			}
		}
	}
}
