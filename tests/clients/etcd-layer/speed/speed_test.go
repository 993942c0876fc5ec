// Package speed measures us and three members of etcd with the same client. It needs release binaries, and an idle machine.
package speed

import (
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
func rate(t *testing.T, duration time.Duration, operation func(client int) func() error) float64 {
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

func TestBesideEtcd(t *testing.T) {
	ctx := t.Context()
	sides := [2]*clientv3.Client{
		cluster.Connect(t, cluster.Start(t, cluster.Options{}).Endpoints...),
		cluster.Connect(t, cluster.StartEtcd(t, 3)...),
	}
	for _, client := range sides {
		fill(t, client, 0, keys, len(value))
	}
	duration := time.Duration(cluster.Size(8, 2)) * time.Second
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
		return rate(t, duration, func(int) func() error {
			return func() error {
				_, err := client.Put(ctx, key(mathrand.IntN(keys)), value)
				return err
			}
		})
	})
	compare("conditional updates/s", func(client *clientv3.Client) float64 {
		return rate(t, duration, func(number int) func() error {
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
		return rate(t, duration, func(int) func() error {
			return func() error {
				_, err := client.Get(ctx, key(mathrand.IntN(keys)))
				return err
			}
		})
	})
	compare("ms to an event, 1,000 watchers of one key", func(client *clientv3.Client) float64 { return eventDelay(t, client, 1) })
	compare("ms to an event, watchers of 1,000 keys", func(client *clientv3.Client) float64 { return eventDelay(t, client, 1000) })
}

// The values are as large as those of Kubernetes, and do not compress. This needs about 45 GB of disk.
func TestWithMuchData(t *testing.T) {
	const bytes = 4 << 10
	c := cluster.Start(t, cluster.Options{Store: []string{"memory=1GiB"}})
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
			figures = append(figures, rate(t, 8*time.Second, func(int) func() error {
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
