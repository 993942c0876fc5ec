package applications

import (
	"net/http"
	"strconv"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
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
	t.Run("a revision of 0.4.0 is an error", func(t *testing.T) {
		// These revisions were whole timestamps, like those of the HTTP API.
		old, err := strconv.ParseInt(web{url: c.Sites[0]}.find(t, "GET /v1/keys?prefix=a", `"at":"(\d+)"`), 10, 64)
		cluster.Must(t, err)
		for _, operation := range []clientv3.Op{
			clientv3.OpGet("old", clientv3.WithRev(old)),
			clientv3.OpGet("old", clientv3.WithMaxCreateRev(old)),
			clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision("old"), "<", old)}, nil, nil),
			clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision("old"), "=", old)}, nil, nil),
		} {
			_, err := client.Do(t.Context(), operation)
			rejects(t, err, "restart the client")
		}
		put(t, client, "old", "")
		if response := <-client.Watch(patient(t), "old", clientv3.WithRev(old)); response.Err() != rpctypes.ErrCompacted {
			t.Errorf("a watcher gets %v", response)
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
