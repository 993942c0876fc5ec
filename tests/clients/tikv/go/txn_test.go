package clients

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// withThreeRegions returns a client of a new cluster with the keys a to f, and boundaries at c and e.
func withThreeRegions(t *testing.T) (*cluster, *txnkv.Client) {
	c := startCluster(t, "--stores=1")
	c.ctl(nil, "split", "c")
	c.ctl(nil, "split", "e")
	client := c.txnClient()
	require.NoError(t, begin(t, client, "a=1", "b=2", "c=3", "d=4", "e=5", "f=6").Commit(ctx))
	requireRows(t, client, "a=1 b=2 c=3 d=4 e=5 f=6")
	return c, client
}

// begin returns a transaction that has set rows of the form key=value.
func begin(t *testing.T, client *txnkv.Client, rows ...string) *txnkv.KVTxn {
	txn, err := client.Begin()
	require.NoError(t, err)
	for _, row := range rows {
		key, value, _ := strings.Cut(row, "=")
		require.NoError(t, txn.Set([]byte(key), []byte(value)))
	}
	return txn
}

func scan(snapshot *txnkv.KVSnapshot, low, high string, reverse bool) (rows []string, err error) {
	var cursor tikv.Iterator
	if reverse {
		cursor, err = snapshot.IterReverse([]byte(high), []byte(low))
	} else {
		cursor, err = snapshot.Iter([]byte(low), []byte(high))
	}
	for ; err == nil && cursor.Valid(); err = cursor.Next() {
		rows = append(rows, fmt.Sprintf("%s=%s", cursor.Key(), cursor.Value()))
	}
	return rows, err
}

func requireRows(t *testing.T, client *txnkv.Client, expected string) {
	t.Helper()
	rows, err := scan(begin(t, client).GetSnapshot(), "", "", false)
	require.NoError(t, err)
	require.Equal(t, expected, strings.Join(rows, " "))
}

// prewrite leaves locks that expire immediately, like a crashed client. The first key is the primary.
func prewrite(t *testing.T, client *txnkv.Client, rows ...string) transaction.CommitterProbe {
	committer, err := transaction.TxnProbe{KVTxn: begin(t, client, rows...)}.NewCommitter(0)
	require.NoError(t, err)
	committer.SetLockTTL(1)
	require.NoError(t, committer.PrewriteAllMutations(ctx))
	committer.SetCommitTS(begin(t, client).StartTS())
	return committer
}

// The client puts the prewrites of all these keys into few messages, whatever their size is.
func TestATransactionWithLargeValues(t *testing.T) {
	client := startCluster(t, "--stores=1").txnClient()
	var rows []string
	for key := range 40 {
		rows = append(rows, fmt.Sprintf("%02d=%s", key, strings.Repeat("v", 1<<20)))
	}
	require.NoError(t, begin(t, client, rows...).Commit(ctx))
	found, err := scan(begin(t, client).GetSnapshot(), "", "", false)
	require.NoError(t, err)
	require.True(t, slices.Equal(rows, found))
}

func TestScans(t *testing.T) {
	_, client := withThreeRegions(t)
	for _, c := range []struct {
		low, high        string
		reverse, keyOnly bool
		expected         string
	}{
		{"b", "f", false, false, "b=2 c=3 d=4 e=5"},
		{"b", "f", true, false, "e=5 d=4 c=3 b=2"},
		{"c", "e", true, false, "d=4 c=3"},
		{"", "z", true, true, "f= e= d= c= b= a="},
		{"d", "", false, true, "d= e= f="},
	} {
		snapshot := begin(t, client).GetSnapshot()
		snapshot.SetScanBatchSize(2)
		snapshot.SetKeyOnly(c.keyOnly)
		rows, err := scan(snapshot, c.low, c.high, c.reverse)
		require.NoError(t, err, c)
		require.Equal(t, c.expected, strings.Join(rows, " "), c)
	}
}

// The client interprets a short page as the end of a region.
func TestAScanOfLargeValuesIsComplete(t *testing.T) {
	client := startCluster(t, "--stores=1").txnClient()
	for number := range 20 {
		require.NoError(t, begin(t, client, fmt.Sprint(number, "=", strings.Repeat("x", 1<<20))).Commit(ctx))
	}
	rows, err := scan(begin(t, client).GetSnapshot(), "", "", false)
	require.NoError(t, err)
	require.Equal(t, 20, len(rows))
}

func TestInserts(t *testing.T) {
	_, client := withThreeRegions(t)
	insert := func(key string, thenDelete bool) error {
		txn := begin(t, client)
		require.NoError(t, txn.GetMemBuffer().SetWithFlags([]byte(key), []byte("new"), kv.SetPresumeKeyNotExists))
		if thenDelete {
			// The client then sends CheckNotExists.
			require.NoError(t, txn.Delete([]byte(key)))
			require.NoError(t, txn.Set([]byte("f"), []byte(key)))
		}
		return txn.Commit(ctx)
	}
	require.NoError(t, insert("g", false))
	require.NoError(t, insert("h", true))
	require.ErrorAs(t, insert("a", false), new(*tikverr.ErrKeyExist))
	require.ErrorAs(t, insert("e", true), new(*tikverr.ErrKeyExist))
	requireRows(t, client, "a=1 b=2 c=3 d=4 e=5 f=h g=new")
}

func TestReadersResolveAbandonedLocks(t *testing.T) {
	c, client := withThreeRegions(t)
	require.NoError(t, prewrite(t, client, "a=yes", "c=yes", "e=yes", "g=yes").CommitMutations(ctx))
	late := prewrite(t, client, "b=no", "d=no", "f=no")
	found, err := begin(t, client).BatchGet(ctx, words("c d missing"))
	require.NoError(t, err)
	require.Equal(t, map[string]kv.ValueEntry{"c": {Value: []byte("yes")}, "d": {Value: []byte("4")}}, found)
	ours, err := c.http("GET", "/v1/keys/g", "")
	require.NoError(t, err)
	require.Equal(t, "yes", string(ours))
	// JuiceFS retries a transaction only if the error contains this word.
	require.ErrorContains(t, late.CommitMutations(ctx), "TxnLockNotFound")
	requireRows(t, client, "a=yes b=2 c=yes d=4 e=yes f=6 g=yes")
}

func TestAHeartbeatExtendsALock(t *testing.T) {
	_, client := withThreeRegions(t)
	start := prewrite(t, client, "a=new").GetStartTS()
	ttl, err := tikv.StoreProbe{KVStore: client.KVStore}.SendTxnHeartbeat(ctx, []byte("a"), start, 60_000)
	require.NoError(t, err)
	require.EqualValues(t, 60_000, ttl)
	// A get at the largest timestamp does not wait for a primary lock.
	latest, err := client.GetSnapshot(math.MaxUint64).Get(ctx, []byte("a"))
	require.NoError(t, err)
	require.Equal(t, "1", string(latest.Value))
}

func TestADeadlockEndsOneTransaction(t *testing.T) {
	_, client := withThreeRegions(t)
	txns, keys := []*txnkv.KVTxn{begin(t, client), begin(t, client)}, words("a f")
	for i, txn := range txns {
		txn.SetPessimistic(true)
		_, err := lock(client, txn, keys[i], kv.LockNoWait)
		require.NoError(t, err)
	}
	results := make(chan error)
	for i, txn := range txns {
		go func() {
			_, err := lock(client, txn, keys[1-i], patience.Milliseconds())
			results <- errors.Join(err, txn.Rollback())
		}()
	}
	first, second := <-results, <-results
	require.ErrorAs(t, errors.Join(first, second), new(*tikverr.ErrDeadlock))
	require.True(t, first == nil || second == nil, "%v, %v", first, second)
}

func TestRangeDeletes(t *testing.T) {
	_, client := withThreeRegions(t)
	_, err := client.DeleteRange(ctx, []byte("b"), []byte("d"), 1)
	require.NoError(t, err)
	requireRows(t, client, "a=1 d=4 e=5 f=6")
	require.NoError(t, client.UnsafeDestroyRange(ctx, []byte("d"), []byte("f")))
	requireRows(t, client, "a=1 f=6")
}

func TestSplitAndScatter(t *testing.T) {
	c := startCluster(t)
	client := c.txnClient()
	ids, err := client.SplitRegions(ctx, words("b c d"), true, nil)
	require.NoError(t, err)
	require.Len(t, ids, 3)
	for _, id := range ids {
		require.NoError(t, client.WaitScatterRegionFinish(ctx, id, int(patience.Milliseconds())))
	}
	waitUntil(t, "the scheduler knows four regions", func() bool { return len(c.regions()) == 4 })
	require.NoError(t, begin(t, client, "a=1", "b=2", "c=3", "d=4").Commit(ctx))
	requireRows(t, client, "a=1 b=2 c=3 d=4")
}

func TestStoresFollowTheSafePointOfAClient(t *testing.T) {
	_, client := withThreeRegions(t)
	old := begin(t, client).StartTS()
	require.NoError(t, prewrite(t, client, "a=yes", "e=yes").CommitMutations(ctx))
	prewrite(t, client, "b=no", "f=no")
	_, err := client.GC(ctx, begin(t, client).StartTS())
	require.NoError(t, err)
	waitUntil(t, "the store rejects an old read", func() bool {
		_, err := client.GetSnapshot(old).Get(ctx, []byte("a"))
		return err != nil && strings.Contains(err.Error(), "safe point")
	})
	requireRows(t, client, "a=yes b=2 c=3 d=4 e=yes f=6")
}

func TestAServiceSafePointKeepsOldVersions(t *testing.T) {
	c, client := withThreeRegions(t)
	old := begin(t, client).StartTS()
	require.NoError(t, begin(t, client, "a=new").Commit(ctx))
	readAfterCollection := func(seconds int64) (kv.ValueEntry, error) {
		_, err := client.GetPDClient().UpdateServiceGCSafePoint(ctx, "report", seconds, old)
		require.NoError(t, err)
		c.ctl(nil, "gc", "--keep", "0s")
		return client.GetSnapshot(old).Get(ctx, []byte("a"))
	}
	entry, err := readAfterCollection(600)
	require.NoError(t, err)
	require.Equal(t, "1", string(entry.Value))
	_, err = readAfterCollection(0)
	require.ErrorContains(t, err, "safe point")
}

func TestStaleAndFollowerReadsAreRejected(t *testing.T) {
	client := startCluster(t).txnClient()
	stale, follower := begin(t, client).GetSnapshot(), begin(t, client).GetSnapshot()
	stale.SetIsStalenessReadOnly(true)
	_, err := stale.Get(ctx, []byte("a"))
	require.ErrorContains(t, err, "stale")
	follower.SetReplicaRead(kv.ReplicaReadFollower)
	_, err = follower.Get(ctx, []byte("a"))
	require.ErrorContains(t, err, "follower")
}
