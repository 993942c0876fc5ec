// Package faults checks etcd's guarantees through its Go client, while processes are killed and paused.
package faults

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// A state has the values of two keys, which may be in different regions. An empty one is a missing key.
type state [2]string

// An operation writes one key if the other has an expected value, and reads both afterwards.
type operation struct {
	group, key int
	// expected is "*" for no condition.
	expected string
	// value is "*" for no write, and empty for a delete.
	value string
}

// An outcome is nil if it is unknown.
type outcome = *state

func apply(s state, o operation) state {
	if o.value != "*" && (o.expected == "*" || o.expected == s[1-o.key]) {
		s[o.key] = o.value
	}
	return s
}

// An operation with an unknown outcome ends after all others, so it may also never take effect.
var model = porcupine.Model{
	Init: func() any { return state{} },
	Step: func(before, input, output any) (bool, any) {
		after := apply(before.(state), input.(operation))
		return output.(outcome) == nil || *output.(outcome) == after, after
	},
	Partition: func(history []porcupine.Operation) (groups [][]porcupine.Operation) {
		for _, entry := range history {
			for len(groups) <= entry.Input.(operation).group {
				groups = append(groups, nil)
			}
			group := &groups[entry.Input.(operation).group]
			*group = append(*group, entry)
		}
		return groups
	},
}

type run struct {
	t     *testing.T
	start time.Time
	// active ends with the faults.
	active context.Context

	mutex   sync.Mutex
	history []porcupine.Operation
	// written has the value of each acknowledged put, by its revision.
	written map[int64]string

	values, holders, expiries atomic.Int64
}

func (r *run) timeout() (context.Context, context.CancelFunc) {
	return context.WithTimeout(r.t.Context(), 8*time.Second)
}

// group changes every two seconds, because each unknown outcome doubles the search of the checker.
func (r *run) group() int { return int(time.Since(r.start) / (2 * time.Second)) }

func name(group, key int) string { return fmt.Sprintf("r/%04d/%d", group, key) }

func (r *run) useRegisters(client *clientv3.Client) {
	var last state
	for r.active.Err() == nil {
		o := operation{group: r.group(), key: rand.IntN(2), expected: "*", value: "*"}
		var conditions []clientv3.Cmp
		var writes []clientv3.Op
		if kind := rand.IntN(8); kind < 4 {
			o.value = fmt.Sprint(r.values.Add(1))
			writes = append(writes, clientv3.OpPut(name(o.group, o.key), o.value))
		} else if kind == 4 {
			o.value = ""
			writes = append(writes, clientv3.OpDelete(name(o.group, o.key)))
		}
		if other := name(o.group, 1-o.key); rand.IntN(2) == 0 {
			o.expected = last[1-o.key]
			conditions = append(conditions, clientv3.Compare(clientv3.Value(other), "=", o.expected))
			if o.expected == "" {
				conditions[0] = clientv3.Compare(clientv3.Version(other), "=", 0)
			}
		}
		read := clientv3.OpGet(name(o.group, 0), clientv3.WithRange(name(o.group, 2)))
		entry := porcupine.Operation{Input: o, Call: int64(time.Since(r.start)), Output: outcome(nil), Return: math.MaxInt64}
		ctx, cancel := r.timeout()
		response, err := client.Txn(ctx).If(conditions...).Then(append(writes, read)...).Else(read).Commit()
		cancel()
		r.mutex.Lock()
		if err == nil {
			found := state{}
			for _, kv := range response.Responses[len(response.Responses)-1].GetResponseRange().Kvs {
				found[kv.Key[len(kv.Key)-1]-'0'] = string(kv.Value)
			}
			last = found
			entry.Output, entry.Return = &found, int64(time.Since(r.start))
			if response.Succeeded && o.value != "*" && o.value != "" {
				r.written[response.Header.Revision] = o.value
			}
		}
		if err == nil || o.value != "*" {
			r.history = append(r.history, entry)
		}
		r.mutex.Unlock()
	}
}

// useMutex increments a counter without a condition on its value. Only the lock keeps two holders apart.
func (r *run) useMutex(client *clientv3.Client, byService bool) {
	for r.active.Err() == nil {
		ctx, cancel := r.timeout()
		if session, err := concurrency.NewSession(client, concurrency.WithTTL(3), concurrency.WithContext(r.t.Context())); err == nil {
			for ctx.Err() == nil && r.active.Err() == nil && r.increment(ctx, session, byService) == nil {
			}
			// The next candidates then depend on an expiry.
			session.Orphan()
		}
		cancel()
	}
}

func (r *run) increment(ctx context.Context, session *concurrency.Session, byService bool) error {
	client := session.Client()
	var key string
	if byService {
		request := &v3lockpb.LockRequest{Name: []byte("mutex"), Lease: int64(session.Lease())}
		response, err := v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, request)
		if err != nil {
			return err
		}
		key = string(response.Key)
	} else {
		mutex := concurrency.NewMutex(session, "mutex")
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		key = mutex.Key()
	}
	read, err := client.Get(ctx, "counter")
	if err != nil {
		return err
	}
	count, _ := strconv.Atoi(string(read.Kvs[0].Value))
	written, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), ">", 0)).
		Then(clientv3.OpPut("counter", fmt.Sprint(count+1), clientv3.WithPrevKV()), clientv3.OpDelete(key)).Commit()
	if err != nil || !written.Succeeded {
		return fmt.Errorf("the lock is lost: %v", err)
	}
	if previous := written.Responses[0].GetResponsePut().PrevKv; previous.ModRevision != read.Kvs[0].ModRevision {
		r.t.Errorf("two holders of the mutex: %v became %v", read.Kvs[0], previous)
	}
	r.holders.Add(1)
	return nil
}

// useLease renews a lease for a while, and then waits for its end. Its two keys must last for the TTL, and go together.
func (r *run) useLease(client *clientv3.Client, prefix string) {
	for round := 0; r.active.Err() == nil; round++ {
		ctx, cancel := context.WithTimeout(r.t.Context(), cluster.Patience)
		r.leaseOnce(ctx, client, fmt.Sprintf("%s/%d/", prefix, round))
		cancel()
	}
}

func (r *run) leaseOnce(ctx context.Context, client *clientv3.Client, prefix string) {
	lease, err := client.Grant(ctx, 2)
	if err != nil {
		return
	}
	put := func(key string) clientv3.Op { return clientv3.OpPut(key, "", clientv3.WithLease(lease.ID)) }
	// The other workloads have keys between these two.
	first, second := "a"+prefix, "z"+prefix
	if _, err := client.Txn(ctx).Then(put(first), put(second)).Commit(); err != nil {
		return
	}
	var guaranteed time.Time
	for renewals := rand.IntN(80); ctx.Err() == nil; renewals-- {
		if renewals > 0 && rand.IntN(20) == 0 {
			sent := time.Now()
			if renewed, err := client.KeepAliveOnce(ctx, lease.ID); err == nil {
				guaranteed = sent.Add(time.Duration(renewed.TTL) * time.Second)
			}
		}
		time.Sleep(50 * time.Millisecond)
		found, err := client.Txn(ctx).Then(clientv3.OpGet(first), clientv3.OpGet(second)).Commit()
		if err != nil {
			continue
		}
		switch found.Responses[0].GetResponseRange().Count + found.Responses[1].GetResponseRange().Count {
		case 1:
			r.t.Errorf("only one key of the lease %x is gone", lease.ID)
		case 0:
			if early := time.Until(guaranteed); early > 0 {
				r.t.Errorf("the lease %x has expired %v early", lease.ID, early)
			}
			r.expiries.Add(1)
			return
		}
	}
	r.t.Errorf("the lease %x does not expire", lease.ID)
}

// follow returns the puts of the registers by revision, up to the key "r/end". Each event must continue the last of its key.
func (r *run) follow(events clientv3.WatchChan) map[int64]string {
	seen := map[int64]string{}
	revisions := map[string]int64{}
	var position int64
	for response := range events {
		if response.Err() != nil {
			r.t.Errorf("the watch has ended: %v", response.Err())
		}
		if response.IsProgressNotify() {
			if response.Header.Revision < position {
				r.t.Errorf("the progress %d is before the event %d", response.Header.Revision, position)
			}
			position = response.Header.Revision
		}
		for _, event := range response.Events {
			key, revision := string(event.Kv.Key), event.Kv.ModRevision
			var previous int64
			if event.PrevKv != nil {
				previous = event.PrevKv.ModRevision
			}
			if revision <= position || previous != revisions[key] {
				r.t.Errorf("%v does not follow the revisions %d and %d", event, position, revisions[key])
			}
			position, revisions[key], seen[revision] = revision, revision, string(event.Kv.Value)
			if event.Type == clientv3.EventTypeDelete {
				delete(revisions, key)
			}
			if key == "r/end" {
				return seen
			}
		}
	}
	r.t.Error("the watch has not reached the end")
	return seen
}

func TestGuaranteesUnderFaults(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Gateways: 3, Scheduler: []string{"gc.life-time=40s", "gc.period=5s"}})
	connect := func() *clientv3.Client { return cluster.Connect(t, c.Endpoints...) }
	client := connect()
	first, err := client.Put(t.Context(), "counter", "0")
	cluster.Must(t, err)
	duration := time.Duration(cluster.Size(180, 30)) * time.Second
	active, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	r := &run{t: t, start: time.Now(), active: active, written: map[int64]string{}}

	watching, cancel := context.WithTimeout(t.Context(), duration+2*cluster.Patience)
	defer cancel()
	var workers, watchers sync.WaitGroup
	var seen [3]map[int64]string
	for i := range seen {
		// Watchers of other ranges share the stream, and so its progress responses.
		client := connect()
		events := client.Watch(watching, "r/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(first.Header.Revision))
		client.Watch(watching, "idle")
		watchers.Go(func() { seen[i] = r.follow(events) })
		workers.Go(func() {
			for ; active.Err() == nil; time.Sleep(100 * time.Millisecond) {
				_ = client.RequestProgress(watching)
			}
		})
	}
	for i := range 4 {
		client := connect()
		workers.Go(func() { r.useRegisters(client) })
		workers.Go(func() { r.useMutex(client, i%2 == 0) })
		workers.Go(func() { r.useLease(client, fmt.Sprint(i)) })
	}
	stop := c.InjectFaults(3*time.Second, func() string { return name(r.group()+rand.IntN(4), 1) })
	<-active.Done()
	stop()
	workers.Wait()
	cluster.WaitUntil(t, "a put succeeds", func() bool {
		_, err := client.Put(t.Context(), "r/end", "")
		return err == nil
	})
	watchers.Wait()

	for revision, value := range r.written {
		for _, events := range seen {
			if events[revision] != value {
				t.Fatalf("a watcher has missed the value %s at %d", value, revision)
			}
		}
	}
	result := porcupine.CheckOperationsTimeout(model, r.history, cluster.Patience)
	t.Logf("%d operations: %s; %d holders of the mutex, %d expiries", len(r.history), result, r.holders.Load(), r.expiries.Load())
	if result != porcupine.Ok || len(r.written) == 0 || r.holders.Load() == 0 || r.expiries.Load() == 0 {
		t.Fail()
	}
}
