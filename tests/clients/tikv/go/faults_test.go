package clients

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var rounds = flag.Int("rounds", 3, "how often each fault happens")

// A workload repeats operations concurrently, and counts their outcomes.
type workload struct {
	t       *testing.T
	workers sync.WaitGroup
	stopped atomic.Bool
	mutex   sync.Mutex
	counts  map[string]int
}

func newWorkload(t *testing.T) *workload {
	w := &workload{t: t, counts: map[string]int{}}
	t.Cleanup(func() {
		w.stop()
		t.Log(w.counts)
	})
	return w
}

func (w *workload) repeat(operation func()) {
	w.workers.Go(func() {
		for !w.stopped.Load() {
			operation()
		}
	})
}

func (w *workload) stop() {
	w.stopped.Store(true)
	w.workers.Wait()
}

func (w *workload) note(event string) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.counts[event]++
}

func (w *workload) count(event string) int {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.counts[event]
}

// await waits until each event has happened twenty more times.
func (w *workload) await(events ...string) {
	w.t.Helper()
	goals := map[string]int{}
	for _, event := range events {
		goals[event] = w.count(event) + 20
	}
	for event, goal := range goals {
		waitUntil(w.t, "more of: "+event, func() bool { return w.count(event) >= goal })
	}
}

// disturb splits the only region, injects three kinds of leader faults, and merges the regions again. It calls progress
// after each step, so that each fault hits requests in flight.
func (c *cluster) disturb(progress func(), split ...string) {
	progress()
	c.ctl(nil, append([]string{"split"}, split...)...)
	progress()
	for i, fault := range [][2]string{{"kill", "restart"}, {"pause", "resume"}, {"cut-off", "connect"}} {
		c.failLeader(i%2, fault[0], fault[1])
		progress()
	}
	c.merge(c.regions()[1].Region)
	require.Len(c.t, c.regions(), 1)
	progress()
}

// merge waits until the stores are fit again after their faults, because the scheduler rejects a merge before that.
func (c *cluster) merge(region uint64) {
	const recovery = time.Minute
	waitAtMost(c.t, recovery+patience, "no store is slow", func() bool {
		output, err := program("tinykv-ctl", "--scheduler", c.scheduler, "merge", fmt.Sprint(region)).CombinedOutput()
		if err != nil {
			require.Contains(c.t, string(output), "is slow or full")
		}
		return err == nil
	})
}

// failLeader injects a fault into a leader's store, and keeps it until other stores lead all regions.
func (c *cluster) failLeader(index int, fault, repair string) {
	var store uint64
	waitUntil(c.t, "the region has a leader", func() bool {
		store = c.regions()[index].Leader
		return store != 0
	})
	act := func(action string) {
		_, err := c.http("POST", fmt.Sprintf("/console/stores/%d/%s", store, action), "")
		require.NoError(c.t, err, action)
	}
	act(fault)
	defer act(repair)
	waitUntil(c.t, "other stores lead after "+fault, func() bool {
		return !slices.ContainsFunc(c.regions(), func(r region) bool { return r.Leader == store || r.Leader == 0 })
	})
}
