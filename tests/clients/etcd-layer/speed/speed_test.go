// Package speed measures us and three members of etcd with the same client. It needs release binaries, and an idle machine.
package speed

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"tinykv/tests/clients/etcd-layer/cluster"
)

const (
	clients = 256
	keys    = 100_000
	rounds  = 3
)

var value = string(make([]byte, 100))

func key(number int) string { return fmt.Sprintf("key/%08d", number) }

// rate returns the operations per second of all clients. Each of them has an operation of its own.
func rate(t *testing.T, clients int, duration time.Duration, operation func(client int) func() error) float64 {
	var count atomic.Int64
	var workers sync.WaitGroup
	start := time.Now()
	for client := range clients {
		workers.Go(func() {
			for next := operation(client); time.Since(start) < duration; count.Add(1) {
				if err := next(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	workers.Wait()
	return float64(count.Load()) / time.Since(start).Seconds()
}

// fill writes the keys from first to before end, several in a request.
func fill(t *testing.T, client *clientv3.Client, first, end, bytes int) {
	const step = 64
	var next atomic.Int64
	next.Store(int64(first))
	var workers sync.WaitGroup
	for range 8 {
		workers.Go(func() {
			for from := int(next.Add(step)) - step; from < end && !t.Failed(); from = int(next.Add(step)) - step {
				var puts []clientv3.Op
				for number := from; number < min(end, from+step); number++ {
					puts = append(puts, clientv3.OpPut(key(number), random(bytes)))
				}
				if _, err := client.Txn(t.Context()).Then(puts...).Commit(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	workers.Wait()
}

func random(bytes int) string {
	buffer := make([]byte, bytes)
	_, _ = rand.Read(buffer)
	return string(buffer)
}

func median(figures []float64) float64 {
	slices.Sort(figures)
	return figures[len(figures)/2]
}

// eventDelay returns the median time in milliseconds from the start of a put to its event at each of its watchers.
func eventDelay(t *testing.T, client *clientv3.Client, distinct int) float64 {
	const watchers = 1000
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	arrivals := make(chan time.Time, watchers)
	for i := range watchers {
		events := client.Watch(ctx, fmt.Sprint("watched/", i%distinct), clientv3.WithCreatedNotify())
		<-events
		go func() {
			for range events {
				arrivals <- time.Now()
			}
		}()
	}
	var delays []float64
	for range 200 {
		time.Sleep(10 * time.Millisecond)
		start := time.Now()
		_, err := client.Put(ctx, fmt.Sprint("watched/", mathrand.IntN(distinct)), value)
		cluster.Must(t, err)
		for range watchers / distinct {
			delays = append(delays, (<-arrivals).Sub(start).Seconds()*1000)
		}
	}
	return median(delays)
}

// list reads all keys in pages of 500, as Kubernetes does, and returns the keys per second.
func list(t *testing.T, client *clientv3.Client) float64 {
	start := time.Now()
	from, revision := "key/", int64(0)
	for left := int64(keys); left > 0; {
		page, err := client.Get(t.Context(), from, clientv3.WithRange("key0"), clientv3.WithLimit(500), clientv3.WithRev(revision))
		if cluster.Must(t, err); page.Count != left {
			t.Fatalf("a page counts %d keys instead of %d", page.Count, left)
		}
		left -= int64(len(page.Kvs))
		from, revision = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", cmp.Or(revision, page.Header.Revision)
	}
	return keys / time.Since(start).Seconds()
}

// A side is one of the two systems.
type side struct {
	endpoints []string
	processes []*cluster.Process
}

func startSides(t *testing.T, options cluster.Options) [2]side {
	options.IsMeasured = true
	c := cluster.Start(t, options)
	endpoints, members := cluster.StartEtcdProcesses(t, 3)
	return [2]side{{c.Endpoints, slices.Concat(c.Stores, c.Gateways, []*cluster.Process{c.Scheduler})}, {endpoints, members}}
}

func (s side) sum(of func(*cluster.Process) float64) (sum float64) {
	for _, process := range s.processes {
		sum += of(process)
	}
	return sum
}

func (s side) mib() float64 {
	return s.sum(func(p *cluster.Process) float64 { return float64(p.ResidentMiB()) })
}

// cores returns the number of cores that the servers keep busy for a while.
func (s side) cores(duration time.Duration) float64 {
	seconds := func(p *cluster.Process) float64 { return p.CPUTime().Seconds() }
	before := s.sum(seconds)
	time.Sleep(duration)
	return (s.sum(seconds) - before) / duration.Seconds()
}

func TestIdle(t *testing.T) {
	// Only the last step needs these limits.
	sides := startSides(t, cluster.Options{Gateway: []string{"limits.streams=65536"}, Store: []string{"limits.bytes=1GiB"}})
	// An idle watcher has work to do every ten seconds, and some more every thirty.
	const period = 30 * time.Second
	t.Logf("ours without clients: %.3f cores", sides[0].cores(period/2))
	t.Logf("MiB: ours %.0f, etcd %.0f, ratio %.2f", sides[0].mib(), sides[1].mib(), sides[0].mib()/sides[1].mib())
	client := cluster.Connect(t, sides[0].endpoints...)
	var watchers []clientv3.WatchChan
	for _, count := range []int{8000, 30_000} {
		for len(watchers) < count {
			watchers = append(watchers, client.Watch(t.Context(), key(len(watchers)), clientv3.WithCreatedNotify()))
			created := <-watchers[len(watchers)-1]
			cluster.Must(t, created.Err())
		}
		cores := sides[0].cores(period)
		var delays []float64
		for range 100 {
			number, start := mathrand.IntN(count), time.Now()
			_, err := client.Put(t.Context(), key(number), value)
			cluster.Must(t, err)
			<-watchers[number]
			delays = append(delays, time.Since(start).Seconds()*1000)
		}
		t.Logf("%d watchers of a key each: %.3f cores, %.0f MiB, %.1f ms from a put to its event", count, cores, sides[0].mib(), median(delays))
	}
}

func TestBesideEtcd(t *testing.T) {
	ctx := t.Context()
	systems := startSides(t, cluster.Options{Gateways: 2})
	sides := [2]*clientv3.Client{cluster.Connect(t, systems[0].endpoints[0]), cluster.Connect(t, systems[1].endpoints...)}
	for _, client := range sides {
		fill(t, client, 0, keys, len(value))
	}
	// Our cluster is not new.
	var commits atomic.Int64
	for commits.Load() < int64(cluster.Size(1_000_000, 0)) && !t.Failed() {
		rate(t, clients, time.Second, func(int) func() error {
			return func() error {
				commits.Add(1)
				_, err := sides[0].Put(ctx, key(mathrand.IntN(keys)), value)
				return err
			}
		})
	}
	duration := time.Duration(cluster.Size(5, 2)) * time.Second
	compare := func(name string, measure func(*clientv3.Client) float64) {
		var figures [2][]float64
		for range rounds {
			for side, client := range sides {
				figures[side] = append(figures[side], measure(client))
			}
		}
		ours, theirs := median(figures[0]), median(figures[1])
		t.Logf("%s: ours %.1f, etcd %.1f, ratio %.2f; all rounds %.1f", name, ours, theirs, ours/theirs, figures)
	}
	compare("puts/s", func(client *clientv3.Client) float64 {
		return rate(t, clients, duration, func(int) func() error {
			return func() error {
				_, err := client.Put(ctx, key(mathrand.IntN(keys)), value)
				return err
			}
		})
	})
	compare("conditional updates/s", func(client *clientv3.Client) float64 {
		return rate(t, clients, duration, func(number int) func() error {
			own := key(number * (keys / clients))
			var revision int64
			return func() error {
				response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(own), "=", revision)).
					Then(clientv3.OpPut(own, value)).Else(clientv3.OpGet(own)).Commit()
				if err == nil && response.Succeeded {
					revision = response.Header.Revision
				} else if err == nil {
					revision = response.Responses[0].GetResponseRange().Kvs[0].ModRevision
				}
				return err
			}
		})
	})
	compare("gets/s", func(client *clientv3.Client) float64 {
		return rate(t, clients, duration, func(int) func() error {
			return func() error {
				_, err := client.Get(ctx, key(mathrand.IntN(keys)))
				return err
			}
		})
	})
	hotKeys := func(client *clientv3.Client) float64 {
		return rate(t, 32, duration, func(number int) func() error {
			return func() error {
				_, err := client.Put(ctx, fmt.Sprint("hot/", number%2), value)
				return err
			}
		})
	}
	compare("puts/s, 32 clients on two keys", hotKeys)
	compare("keys/s of a list in pages", func(client *clientv3.Client) float64 { return list(t, client) })
	compare("ms to an event, 1,000 watchers of one key", func(client *clientv3.Client) float64 { return eventDelay(t, client, 1) })
	compare("ms to an event, watchers of 1,000 keys", func(client *clientv3.Client) float64 { return eventDelay(t, client, 1000) })
	sides[0] = cluster.Connect(t, systems[0].endpoints...)
	compare("through two gateways: puts/s, 32 clients on two keys", hotKeys)
	compare("through two gateways: keys/s of a list in pages", func(client *clientv3.Client) float64 { return list(t, client) })
}

// The values are as large as those of Kubernetes, and do not compress. This needs about 45 GB of disk.
func TestWithMuchData(t *testing.T) {
	const bytes = 4 << 10
	c := cluster.Start(t, cluster.Options{IsMeasured: true, Store: []string{"memory=1GiB"}})
	client := cluster.Connect(t, c.Endpoints...)
	written := 0
	var medians []float64
	for _, mib := range []int{100, cluster.Size(10<<10, 500)} {
		count := mib << 20 / bytes
		start := time.Now()
		fill(t, client, written, count, bytes)
		written = count
		regions, err := c.Ctl("regions")
		cluster.Must(t, err)
		t.Logf("filled to %d MiB in %v; %d regions", mib, time.Since(start).Round(time.Second), strings.Count(regions, "\n")-1)
		var figures []float64
		for range rounds {
			figures = append(figures, rate(t, clients, 8*time.Second, func(int) func() error {
				value := random(bytes)
				return func() error {
					_, err := client.Put(t.Context(), key(mathrand.IntN(count)), value)
					return err
				}
			}))
		}
		medians = append(medians, median(figures))
		t.Logf("puts/s with %d MiB: %.0f", mib, figures)
	}
	t.Logf("ratio %.2f", medians[1]/medians[0])
}
