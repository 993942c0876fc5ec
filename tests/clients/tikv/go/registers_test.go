package clients

// Raw gets, puts and compare-and-swaps must be linearizable.
//
// The client sends a request again after a lost connection, so one call can write twice. The history therefore records
// attempts, below the client's retries:
//
//	a response                   happened once, between request and response
//	a region error               did not happen, and is left out
//	another error, no response   unknown: may happen at any time after the request, or never

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/stretchr/testify/require"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
)

const (
	get  = tikvrpc.CmdRawGet
	put  = tikvrpc.CmdRawPut
	swap = tikvrpc.CmdRawCompareAndSwap
)

// An attempt is one request to one store. The empty string stands for a missing key.
type attempt struct {
	kind                   tikvrpc.CmdType
	expected, value, found string
	swapped, unknown       bool
	start, end             int64
}

// step returns the values that a register can have after the attempt; none if the response is impossible.
func (a attempt) step(before string) []any {
	after := before
	if a.kind == put || a.kind == swap && a.expected == before {
		after = a.value
	}
	switch {
	case a.unknown:
		return []any{before, after}
	case a.kind != put && a.found != before, a.kind == swap && a.swapped != (a.expected == before):
		return nil
	}
	return []any{after}
}

func judge(history []attempt) porcupine.CheckResult {
	lastSeen := map[string]int64{}
	for _, a := range history {
		lastSeen[a.found] = max(lastSeen[a.found], a.end)
	}
	// A swap with an unknown outcome implicitly reads its expected value, up to the last read of its new value.
	for changed := true; changed; {
		changed = false
		for _, a := range history {
			if a.unknown && a.kind == swap && lastSeen[a.expected] < lastSeen[a.value] {
				lastSeen[a.expected], changed = lastSeen[a.value], true
			}
		}
	}
	var operations []porcupine.Operation
	for _, a := range history {
		// A write whose value is never read again is equivalent to no write. Without this bound, each unknown attempt
		// would double the search for the rest of the history.
		if a.unknown {
			a.end = lastSeen[a.value]
		}
		if a.start <= a.end {
			operations = append(operations, porcupine.Operation{Input: a, Call: a.start, Return: a.end})
		}
	}
	model := porcupine.NondeterministicModel{
		Init: func() []any { return []any{""} },
		Step: func(state, input, _ any) []any { return input.(attempt).step(state.(string)) },
	}
	return porcupine.CheckOperationsTimeout(model.ToModel(), operations, patience)
}

// A recorder is the client's transport, and keeps the history of each key.
type recorder struct {
	tikv.Client
	load      *workload
	clock     atomic.Int64
	mutex     sync.Mutex
	histories map[string][]attempt
}

func (r *recorder) SendRequest(
	ctx context.Context, address string, request *tikvrpc.Request, timeout time.Duration,
) (*tikvrpc.Response, error) {
	a := attempt{kind: request.Type, start: r.clock.Add(1)}
	response, err := r.Client.SendRequest(ctx, address, request, timeout)
	a.end = r.clock.Add(1)
	var body any
	if err == nil {
		if rejection, _ := response.GetRegionError(); rejection != nil {
			r.load.note("rejected")
			return response, nil
		}
		body = response.Resp
	}
	r.record(a, request.Req, body)
	return response, err
}

func (r *recorder) record(a attempt, request, response any) {
	switch request := request.(type) {
	case *kvrpcpb.RawPutRequest:
		a.value = string(request.Value)
	case *kvrpcpb.RawCASRequest:
		a.expected, a.value = string(request.PreviousValue), string(request.Value)
	}
	event := "put"
	switch response := response.(type) {
	case *kvrpcpb.RawGetResponse:
		event, a.found = "get", string(response.Value)
	case *kvrpcpb.RawCASResponse:
		event, a.found, a.swapped = "not swapped", string(response.PreviousValue), response.Succeed
		if a.swapped {
			event = "swapped"
		}
	}
	if response == nil {
		event, a.unknown = "no response", true
	} else if response.(interface{ GetError() string }).GetError() != "" {
		event, a.unknown = "unknown outcome", true
	}
	if a.unknown && a.kind == get {
		return
	}
	r.load.note(event)
	key := string(request.(interface{ GetKey() []byte }).GetKey())
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.histories[key] = append(r.histories[key], a)
}

func TestRegistersAreLinearizable(t *testing.T) {
	c := startCluster(t)
	client, load := c.rawClient(), newWorkload(t)
	transport := tikv.NewRPCClient(tikv.WithCodec(tikv.NewCodecV1(tikv.ModeRaw)))
	r := &recorder{Client: transport, load: load, histories: map[string][]attempt{}}
	rawkv.ClientProbe{Client: client}.SetRPCClient(r)
	for worker := range 12 {
		// Workers with short timeouts reach the new leader while the others still wait for the old leader.
		timeout := []time.Duration{500 * time.Millisecond, patience}[worker%2]
		load.repeat(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			key, value := fmt.Append(nil, "r", rand.N(6)), fmt.Append(nil, r.clock.Add(1))
			// The recorder has the outcomes.
			if rand.N(3) == 0 {
				_ = client.Put(ctx, key, value)
			} else if old, err := client.Get(ctx, key); err == nil {
				_, _, _ = client.CompareAndSwap(ctx, key, old, value)
			}
		})
	}
	for range *rounds {
		c.disturb(func() { load.await("get", "put", "swapped", "not swapped") }, "--raw", "r3")
	}
	load.stop()
	for key, history := range r.histories {
		require.Equal(t, porcupine.Ok, judge(history), "%d attempts on %s", len(history), key)
	}
	require.Positive(t, load.count("no response"), "no fault hit a write")
	require.Positive(t, load.count("rejected"))
}

func TestTheJudgeOfRegisters(t *testing.T) {
	a, b := attempt{kind: put, value: "a"}, attempt{kind: put, value: "b"}
	maybeA, seeA := attempt{kind: put, value: "a", unknown: true}, attempt{kind: get, found: "a"}
	aToC := attempt{kind: swap, expected: "a", value: "c", found: "a", swapped: true}
	maybeAToC := attempt{kind: swap, expected: "a", value: "c", unknown: true}
	check := func(name string, expected porcupine.CheckResult, history ...attempt) {
		for i := range history {
			history[i].start, history[i].end = int64(2*i+1), int64(2*i+2)
		}
		require.Equal(t, expected, judge(history), name)
	}
	check("a late write", porcupine.Ok, maybeA, a, b, seeA)
	check("a late write under a swap", porcupine.Ok, maybeA, b, maybeAToC, attempt{kind: get, found: "c"})
	check("a stale read", porcupine.Illegal, a, b, seeA)
	check("one attempt writes twice", porcupine.Illegal, maybeA, seeA, b, seeA)
	check("two swaps win", porcupine.Illegal, a, aToC, aToC)
	check("a rejected write happened", porcupine.Illegal, seeA)
}
