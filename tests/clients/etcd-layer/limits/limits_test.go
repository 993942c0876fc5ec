// Package limits sends bad and huge requests. Each must get a clear error, with nothing half done, while others go on.
package limits

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// gatewayMiB bounds the memory of a gateway with the default of limits.bytes, which is 256 MiB.
const gatewayMiB = 768

type fixture struct {
	*testing.T
	*clientv3.Client
	cluster *cluster.Cluster
}

// start returns a cluster on which a bystander writes. The test fails if it is held up, or a gateway takes too much memory.
func start(t *testing.T, options cluster.Options) fixture {
	c := cluster.Start(t, options)
	bystander := cluster.Connect(t, c.Endpoints[0])
	var done sync.WaitGroup
	var slowest time.Duration
	done.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
			sent := time.Now()
			if _, err := bystander.Put(t.Context(), "bystander", ""); err != nil && t.Context().Err() == nil {
				t.Errorf("the bystander: %v", err)
			}
			slowest = max(slowest, time.Since(sent))
		}
	})
	t.Cleanup(func() {
		done.Wait()
		peak := c.Gateways[0].PeakMiB()
		t.Logf("the bystander has waited up to %v; the gateway has taken %d MiB", slowest.Round(time.Millisecond), peak)
		if peak > gatewayMiB || slowest > 10*time.Second {
			t.Fail()
		}
	})
	return fixture{t, cluster.Connect(t, c.Endpoints...), c}
}

func (f fixture) rejects(err error, text string) {
	f.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		f.Errorf("expected an error with %q, got %v", text, err)
	}
}

func (f fixture) fill(prefix string, count int, value string, options ...clientv3.OpOption) {
	step := min(100, 1_100_000/(1+len(value)))
	for first := 0; first < count; first += step {
		var puts []clientv3.Op
		for i := first; i < min(count, first+step); i++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%06d", prefix, i), value, options...))
		}
		_, err := f.Txn(f.Context()).Then(puts...).Commit()
		cluster.Must(f, err)
	}
}

func (f fixture) count(prefix string) int {
	response, err := f.Get(f.Context(), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	cluster.Must(f, err)
	return int(response.Count)
}

func TestBadRequests(t *testing.T) {
	f := start(t, cluster.Options{})
	ctx := t.Context()
	_, err := f.Put(ctx, strings.Repeat("k", 8001), "")
	f.rejects(err, "the limit is 8000")
	_, err = f.Put(ctx, "key", strings.Repeat("v", 1600<<10))
	f.rejects(err, rpctypes.ErrRequestTooLarge.Error())
	_, err = f.Put(ctx, "key", strings.Repeat("v", 8<<20))
	f.rejects(err, "too large")
	deep := clientv3.OpPut("key", "")
	for depth := 1; depth <= 1000; depth++ {
		deep = clientv3.OpTxn(nil, []clientv3.Op{deep}, nil)
	}
	_, err = f.Do(ctx, deep)
	f.rejects(err, "")
	_, err = f.Txn(ctx).Then(clientv3.OpPut("key", ""), clientv3.OpPut("other", "", clientv3.WithLease(7))).Commit()
	f.rejects(err, rpctypes.ErrLeaseNotFound.Error())
	if f.count("key") != 0 {
		t.Error("a rejected request has written")
	}
	_, err = f.UserList(ctx)
	f.rejects(err, "use certificates")
	_, err = f.SnapshotWithVersion(ctx)
	f.rejects(err, "tinykv-ctl backup")
	_, err = f.MemberRemove(ctx, 1)
	f.rejects(err, "start more gateways")

	for path, body := range map[string]string{
		"kv/put":           strings.Repeat("{}", 1_000_000),
		"watch":            strings.Repeat("{}", 1_000_000),
		"election/observe": `{"name": "` + strings.Repeat("eHh4", 10_000) + `"}`,
	} {
		response, err := http.Post(f.cluster.Endpoints[0]+"/v3/"+path, "", strings.NewReader(body))
		if cluster.Must(t, err); response.StatusCode == http.StatusOK {
			t.Errorf("%s accepts a huge body", path)
		}
	}

	// A page in a browser may send this without asking.
	request, _ := http.NewRequest("POST", f.cluster.Endpoints[0]+"/v3/kv/put", strings.NewReader(`{"key": "a2V5"}`))
	request.Header.Set("Origin", "https://example.org")
	response, err := http.DefaultClient.Do(request)
	if cluster.Must(t, err); response.StatusCode != http.StatusForbidden {
		t.Errorf("a foreign page gets %s", response.Status)
	}
}

func TestLargeRanges(t *testing.T) {
	f := start(t, cluster.Options{})
	ctx := t.Context()
	f.fill("large/", 600, strings.Repeat("v", 500<<10))
	byValue := clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend)
	for _, operation := range []clientv3.Op{
		clientv3.OpGet("large/", clientv3.WithPrefix()),
		clientv3.OpGet("large/", clientv3.WithPrefix(), byValue, clientv3.WithKeysOnly()),
		clientv3.OpDelete("large/", clientv3.WithPrefix(), clientv3.WithPrevKV()),
	} {
		_, err := f.Txn(ctx).Then(clientv3.OpPut("key", ""), operation).Commit()
		f.rejects(err, "exceeds the free memory")
	}
	first, err := f.Get(ctx, "large/", clientv3.WithPrefix(), byValue, clientv3.WithLimit(2))
	if cluster.Must(t, err); first.Count != 600 || len(first.Kvs) != 2 || f.count("key") != 0 {
		t.Errorf("%d of %d keys", len(first.Kvs), first.Count)
	}

	f.fill("many/", 100_001, "")
	_, err = f.Delete(ctx, "many/", clientv3.WithPrefix())
	f.rejects(err, "delete the range in parts")
	deleted, err := f.Delete(ctx, "many/000001", clientv3.WithRange("many0"))
	if cluster.Must(t, err); deleted.Deleted != 100_000 || f.count("many/") != 1 {
		t.Errorf("%d keys are deleted", deleted.Deleted)
	}
}

func TestADeleteDoesNotStarve(t *testing.T) {
	f := start(t, cluster.Options{Gateways: 2})
	f.fill("busy/", 2000, "")
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	var puts atomic.Int64
	for writer := range 16 {
		writers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				if _, err := f.Put(t.Context(), fmt.Sprint("busy/", writer, "/", i), ""); err != nil {
					t.Error(err)
				}
				puts.Add(1)
			}
		})
	}
	var deleted int64
	for range 3 {
		before := puts.Load()
		cluster.WaitUntil(t, "the writers go on", func() bool { return puts.Load() > before+100 })
		sent := time.Now()
		response, err := f.Delete(t.Context(), "busy/", clientv3.WithPrefix())
		if err != nil {
			t.Error(err)
			break
		}
		t.Logf("%d keys are deleted after %v", response.Deleted, time.Since(sent).Round(time.Millisecond))
		deleted += response.Deleted
	}
	cancel()
	writers.Wait()
	if left := int64(f.count("busy/")); deleted+left != 2000+puts.Load() {
		t.Errorf("%d puts, %d deleted, %d left", puts.Load(), deleted, left)
	}
}

func TestAFullLeaseEndsAtOneRevision(t *testing.T) {
	f := start(t, cluster.Options{})
	lease, err := f.Grant(t.Context(), 3600)
	cluster.Must(t, err)
	f.fill("leased/", 10_000, "", clientv3.WithLease(lease.ID))
	f.cluster.MustCtl("split", cluster.Records+"leased/005")
	_, err = f.Put(t.Context(), "leased/more", "", clientv3.WithLease(lease.ID))
	f.rejects(err, "grant another lease")
	events := f.Watch(t.Context(), "leased/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	<-events
	revoked, err := f.Revoke(t.Context(), lease.ID)
	cluster.Must(t, err)
	if response := <-events; len(response.Events) != 10_000 || response.Header.Revision != revoked.Header.Revision {
		t.Errorf("%d events: %v", len(response.Events), response.Err())
	}
}

func TestLeasesExpireInTimeDespitePuts(t *testing.T) {
	f := start(t, cluster.Options{Gateways: 2})
	for range cluster.Size(10, 2) {
		lease, err := f.Grant(t.Context(), 2)
		cluster.Must(t, err)
		granted := time.Now()
		var writers sync.WaitGroup
		for writer := range 20 {
			writers.Go(func() {
				for i := 0; time.Since(granted) < cluster.Patience; i++ {
					if _, err := f.Put(t.Context(), fmt.Sprint("leased/", writer, i%10), "", clientv3.WithLease(lease.ID)); err != nil {
						f.rejects(err, rpctypes.ErrLeaseNotFound.Error())
						return
					}
				}
			})
		}
		writers.Wait()
		late := time.Since(granted) - 2*time.Second
		t.Logf("%v late", late.Round(time.Millisecond))
		if late < 0 || late > 2*time.Second || f.count("leased/") != 0 {
			t.Fail()
		}
	}
}

// fillLeased writes keys that each have a lease of their own until the same time.
func (f fixture) fillLeased(prefix string, total int64, end time.Time) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range 64 {
		workers.Go(func() {
			for i := next.Add(1); i <= total; i = next.Add(1) {
				lease, err := f.Grant(f.Context(), int64(time.Until(end).Seconds()))
				if err == nil {
					_, err = f.Put(f.Context(), fmt.Sprint(prefix, i), "", clientv3.WithLease(lease.ID))
				}
				if err != nil {
					f.Error(err)
					return
				}
			}
		})
	}
	workers.Wait()
}

func TestManyLeasesExpireAtOnce(t *testing.T) {
	f := start(t, cluster.Options{Gateways: 2})
	total := int64(cluster.Size(100_000, 2000))
	// All grants must come before the common end, however fast this machine is.
	const samples, margin = 20, 3
	began := time.Now()
	f.fillLeased("sample/", total/samples, began.Add(time.Hour))
	end := time.Now().Add(5*time.Second + time.Since(began)*samples*margin)
	f.fillLeased("leased/", total, end)
	left := f.count("leased/")
	t.Logf("%d leases, %v before their end", left, time.Until(end).Round(time.Second))
	if int64(left) != total {
		t.Fatal("some leases have expired before the last grant")
	}
	for time.Sleep(time.Until(end)); left > 0; {
		before := left
		cluster.WaitUntil(t, "more leases expire", func() bool {
			time.Sleep(time.Second)
			left = f.count("leased/")
			return left < before
		})
	}
	t.Logf("the last one has expired %v late", time.Since(end).Round(time.Second))
}

func TestWatchersThatDoNotRead(t *testing.T) {
	f := start(t, cluster.Options{})
	for i := range 20 {
		stream, err := pb.NewWatchClient(cluster.Connect(t, f.cluster.Endpoints...).ActiveConnection()).Watch(t.Context())
		cluster.Must(t, err)
		create := &pb.WatchCreateRequest{Key: []byte("large/"), RangeEnd: fmt.Append(nil, "large0", i), PrevKv: true}
		cluster.Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	}
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()
	events := f.Watch(ctx, "large/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithFragment(), clientv3.WithCreatedNotify())
	<-events
	for range 3 {
		f.fill("large/", 200, strings.Repeat("v", 500<<10))
		for received := 0; received < 200; {
			response, isOpen := <-events
			if received += len(response.Events); !isOpen || response.Err() != nil {
				t.Fatalf("the watcher that reads has ended: %v", response.Err())
			}
		}
	}
}

func TestOneConnectionCannotTakeAllWatchers(t *testing.T) {
	f := start(t, cluster.Options{Gateway: []string{"limits.streams=1000"}})
	stream, err := pb.NewWatchClient(cluster.Connect(t, f.cluster.Endpoints...).ActiveConnection()).Watch(t.Context())
	cluster.Must(t, err)
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("key")}}
	for response := new(pb.WatchResponse); !response.Canceled; {
		cluster.Must(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
		response, err = stream.Recv()
		cluster.Must(t, err)
	}
	if response := <-f.Watch(t.Context(), "key", clientv3.WithCreatedNotify()); !response.Created || response.Canceled {
		t.Errorf("another connection: %v", response.Err())
	}
}

func TestGarbageCollectionCompacts(t *testing.T) {
	f := start(t, cluster.Options{Scheduler: []string{"gc.life-time=2s", "gc.period=1s"}})
	ctx := t.Context()
	old, err := f.Put(ctx, "idle", "")
	cluster.Must(t, err)
	cluster.WaitUntil(t, "the revision is compacted", func() bool {
		_, err := f.Get(ctx, "idle", clientv3.WithRev(old.Header.Revision+1))
		return err == rpctypes.ErrCompacted
	})
	from := clientv3.WithRev(old.Header.Revision + 1)
	if response := <-f.Watch(ctx, "idle", clientv3.WithPrefix(), from); response.CompactRevision <= old.Header.Revision {
		t.Errorf("a range: %v", response)
	}
	// The single key has not changed, so its watcher has missed nothing.
	events := f.Watch(ctx, "idle", from, clientv3.WithProgressNotify())
	if response := <-events; !response.IsProgressNotify() {
		t.Errorf("a key: %v", response)
	}
}

func TestOtherInterfacesSpareTheKeys(t *testing.T) {
	f := start(t, cluster.Options{})
	f.fill("kept/", 3, "")
	_, err := f.cluster.Ctl("put", cluster.Records+"kept/000000", "other")
	f.rejects(err, "etcd's API")
	_, err = f.cluster.Ctl("delete-range", cluster.Records, cluster.Records+"z", "--yes")
	f.rejects(err, "all of them, or none")
	f.cluster.MustCtl("delete-range", "a", `\xff\xff`, "--yes")
	if f.count("kept/") != 3 {
		t.Error("a range delete has removed keys")
	}
	response, err := http.Get(f.cluster.Endpoints[0] + "/metrics")
	cluster.Must(t, err)
	if text, _ := io.ReadAll(response.Body); !strings.Contains(string(text), `tinygateway_etcd_request_seconds_count{rpc="Txn"} 1`) {
		t.Errorf("the metrics:\n%s", text)
	}
}

func TestARestoreDropsLeasesAndCompacts(t *testing.T) {
	f := start(t, cluster.Options{})
	ctx := t.Context()
	session, err := concurrency.NewSession(f.Client)
	cluster.Must(t, err)
	cluster.Must(t, concurrency.NewMutex(session, "mutex").Lock(ctx))
	f.fill("kept/", 3, "first")
	f.fill("kept/", 2, "second")
	old, err := f.Put(ctx, "leased later", "")
	cluster.Must(t, err)
	dir := t.TempDir()
	full, incremental := filepath.Join(dir, "full"), filepath.Join(dir, "incremental")
	f.cluster.MustCtl("backup", full)
	_, err = f.Put(ctx, "leased later", "", clientv3.WithLease(session.Lease()))
	cluster.Must(t, err)
	f.cluster.MustCtl("backup", incremental, "--since", full)

	target := cluster.Start(t, cluster.Options{})
	report, err := target.Ctl("restore", incremental)
	cluster.Must(t, err)
	for key, isDropped := range map[string]bool{"mutex/": true, "leased later": true, "kept/": false} {
		if strings.Contains(report, "dropped, because it has a lease of etcd's API: "+key) != isDropped {
			t.Errorf("the restore is wrong about %q:\n%s", key, report)
		}
	}
	restored := fixture{t, cluster.Connect(t, target.Endpoints...), target}
	kept, err := restored.Get(ctx, "kept/", clientv3.WithPrefix())
	if cluster.Must(t, err); kept.Count != 3 || kept.Kvs[0].Version != 2 || string(kept.Kvs[0].Value) != "second" {
		t.Errorf("the restored keys: %v", kept.Kvs)
	}
	leases, err := restored.Leases(ctx)
	if cluster.Must(t, err); len(leases.Leases)+restored.count("mutex")+restored.count("leased") != 0 {
		t.Error("a lease or one of its keys is restored")
	}
	if response := <-restored.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(old.Header.Revision)); response.Err() != rpctypes.ErrCompacted {
		t.Errorf("a watcher from before the restore: %v", response)
	}

	f.cluster.MustCtl("revert", "--prefix=", "--to-backup", full, "--yes")
	if f.count("mutex") != 1 {
		t.Error("a revert has taken a lock from its holder")
	}
}

func TestCandidatesWithdraw(t *testing.T) {
	f := start(t, cluster.Options{Gateways: 2})
	lock := func(ctx context.Context) error {
		request, _ := http.NewRequestWithContext(ctx, "POST", f.cluster.Endpoints[1]+"/v3/lock/lock", strings.NewReader(`{"name": "bG9jaw=="}`))
		_, err := http.DefaultClient.Do(request)
		return err
	}
	cluster.Must(t, lock(t.Context()))
	for _, stopsGateway := range []bool{false, true} {
		ctx, cancel := context.WithCancel(t.Context())
		go lock(ctx)
		cluster.WaitUntil(t, "the second candidate waits", func() bool { return f.count("lock/") == 2 })
		if stopsGateway {
			f.cluster.Gateways[1].End(syscall.SIGTERM)
		}
		cancel()
		canceled := time.Now()
		cluster.WaitUntil(t, "it has withdrawn", func() bool { return f.count("lock/") < 2 })
		if time.Since(canceled) > 30*time.Second {
			t.Error("its key has only expired")
		}
	}
}
