// Package compare sends the same requests to us and to etcd, and expects the same responses and events.
package compare

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// A pair has etcd at index 0, and us at index 1.
type pair struct {
	t           *testing.T
	connections [2]*grpc.ClientConn
	generator
	// ours has our revision for each one of etcd.
	ours      []int64
	compacted int64
	// outcomes counts the kinds of responses, so that a run shows what it has reached.
	outcomes map[string]int
}

// visit calls back with each revision of a message, and whether it is a key's.
func visit(message any, each func(revision *int64, isExact bool)) {
	pairs := func(pairs ...*mvccpb.KeyValue) {
		for _, kv := range pairs {
			if kv != nil {
				each(&kv.CreateRevision, true)
				each(&kv.ModRevision, true)
			}
		}
	}
	if with, ok := message.(interface{ GetHeader() *pb.ResponseHeader }); ok && with.GetHeader() != nil {
		header := with.GetHeader()
		*header = pb.ResponseHeader{Revision: header.Revision}
		each(&header.Revision, false)
	}
	switch m := message.(type) {
	case *pb.RangeRequest:
		for _, revision := range []*int64{&m.Revision, &m.MinModRevision, &m.MaxModRevision, &m.MinCreateRevision, &m.MaxCreateRevision} {
			each(revision, true)
		}
	case *pb.CompactionRequest:
		each(&m.Revision, true)
	case *pb.TxnRequest:
		for _, compare := range m.Compare {
			switch operand := compare.TargetUnion.(type) {
			case *pb.Compare_CreateRevision:
				each(&operand.CreateRevision, true)
			case *pb.Compare_ModRevision:
				each(&operand.ModRevision, true)
			}
		}
		for _, operation := range slices.Concat(m.Success, m.Failure) {
			if request := operation.GetRequestRange(); request != nil {
				visit(request, each)
			} else if nested := operation.GetRequestTxn(); nested != nil {
				visit(nested, each)
			}
		}
	case *pb.RangeResponse:
		pairs(m.GetKvs()...)
		for _, kv := range m.GetKvs() {
			// Since version 3.7, etcd leaves out the lease with the value, for some requests with keys_only.
			if len(kv.Value) == 0 {
				kv.Lease = 0
			}
		}
	case *pb.PutResponse:
		pairs(m.GetPrevKv())
	case *pb.DeleteRangeResponse:
		pairs(m.GetPrevKvs()...)
	case *pb.TxnResponse:
		for _, operation := range m.GetResponses() {
			if nested := operation.GetResponseTxn(); nested != nil {
				// etcd leaves this header empty.
				nested.Header = nil
			}
			for _, inner := range []any{operation.GetResponseRange(), operation.GetResponsePut(), operation.GetResponseDeleteRange(), operation.GetResponseTxn()} {
				visit(inner, each)
			}
		}
	case *mvccpb.Event:
		pairs(m.Kv, m.PrevKv)
	case *pb.LeaseGrantResponse:
		// We subtract the whole seconds that the grant has taken, so compare the minutes.
		m.TTL = (m.TTL + 59) / 60
	case *pb.LeaseTimeToLiveResponse:
		m.TTL = min(m.TTL, 1)
		slices.SortFunc(m.Keys, bytes.Compare)
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(m.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	}
}

// toOurs replaces a revision of etcd.
func (p *pair) toOurs(revision *int64, _ bool) {
	if *revision != future {
		*revision = p.ours[*revision]
	}
}

// toRank replaces one of our revisions. That of a header may lie between two writes.
func (p *pair) toRank(revision *int64, isExact bool) {
	if rank, found := slices.BinarySearch(p.ours, *revision); found {
		*revision = int64(rank)
	} else if !isExact {
		*revision = int64(rank - 1)
	}
}

func keep(*int64, bool) {}

// both sends a request to both servers. It returns whether it has succeeded.
func both[Response any, R interface {
	*Response
	GetHeader() *pb.ResponseHeader
}](p *pair, method string, request any) bool {
	text := fmt.Sprint(request)
	var responses [2]Response
	var errors [2]error
	for side, connection := range p.connections {
		errors[side] = connection.Invoke(p.t.Context(), "/etcdserverpb."+method, request, &responses[side])
		if side == 0 {
			visit(request, p.toOurs)
		}
	}
	theirs, ours := R(&responses[0]), R(&responses[1])
	if theirs.GetHeader().GetRevision() > p.revision {
		p.revision++
		p.ours = append(p.ours, ours.GetHeader().GetRevision())
	}
	visit(theirs, keep)
	visit(ours, p.toRank)
	p.expectEqual(method+" "+text, fmt.Sprint(theirs, errors[0]), fmt.Sprint(ours, errors[1]))
	p.outcomes[strings.TrimSpace(method+" "+status.Convert(errors[0]).Message())]++
	return errors[0] == nil
}

func (p *pair) expectEqual(what, theirs, ours string) {
	if theirs != ours {
		p.t.Fatalf("%s\netcd: %s\nours: %s", what, theirs, ours)
	}
}

func (p *pair) request() {
	switch kind := p.IntN(100); {
	case kind < 22:
		both[pb.RangeResponse](p, "KV/Range", p.rangeRequest())
	case kind < 50:
		both[pb.PutResponse](p, "KV/Put", p.put())
	case kind < 54:
		both[pb.DeleteRangeResponse](p, "KV/DeleteRange", p.delete())
	case kind < 90:
		both[pb.TxnResponse](p, "KV/Txn", p.txn(0))
	case kind < 95:
		both[pb.LeaseGrantResponse](p, "Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: p.lease(), TTL: 36000 + p.sometimes(20, future)})
	case kind < 97:
		both[pb.LeaseRevokeResponse](p, "Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: p.lease()})
	case kind < 99:
		both[pb.LeaseTimeToLiveResponse](p, "Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: p.lease(), Keys: p.oneIn(2)})
	default:
		both[pb.LeaseLeasesResponse](p, "Lease/LeaseLeases", &pb.LeaseLeasesRequest{})
	}
}

// A watch is a stream to one of the servers.
type watch struct {
	*pair
	side   int
	stream pb.Watch_WatchClient
}

// create returns the response, and whether the watcher exists.
func (w watch) create(request pb.WatchCreateRequest) (string, bool) {
	if w.side == 1 {
		w.toOurs(&request.StartRevision, true)
	}
	cluster.Must(w.t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &request}}))
	response, err := w.stream.Recv()
	cluster.Must(w.t, err)
	response.Header = nil
	return response.String(), !response.Canceled
}

// drain returns the events up to now, or how the watcher has ended. etcd orders those of one revision by their
// operations, and we order them by their keys.
func (w watch) drain() string {
	rank := keep
	if w.side == 1 {
		rank = w.toRank
	}
	responses := make(chan *pb.WatchResponse)
	go func() {
		defer close(responses)
		for {
			response, err := w.stream.Recv()
			if err != nil {
				return
			}
			responses <- response
			if len(response.Events) == 0 {
				return
			}
		}
	}()
	var events []*mvccpb.Event
	for start := time.Now(); time.Since(start) < cluster.Patience; {
		select {
		case <-time.After(20 * time.Millisecond):
			// etcd ignores the request while a watcher is catching up.
			cluster.Must(w.t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
		case response := <-responses:
			for _, event := range response.Events {
				visit(event, rank)
				events = append(events, event)
			}
			if len(response.Events) > 0 {
				continue
			}
			if !slices.IsSortedFunc(events, func(a, b *mvccpb.Event) int { return cmp.Compare(a.Kv.ModRevision, b.Kv.ModRevision) }) {
				w.t.Fatalf("the events are out of order: %v", events)
			}
			slices.SortFunc(events, func(a, b *mvccpb.Event) int {
				return cmp.Or(cmp.Compare(a.Kv.ModRevision, b.Kv.ModRevision), bytes.Compare(a.Kv.Key, b.Kv.Key))
			})
			w.outcomes["event"] += w.side * len(events)
			if response.Canceled {
				w.outcomes["compacted watcher"] += w.side
				response.Header = nil
			}
			visit(response, rank)
			rank(&response.CompactRevision, true)
			return fmt.Sprint(events, response)
		}
	}
	w.t.Fatal("there is no response to a progress request")
	return ""
}

// whileWatching compares the events of a watcher. It is created before work.
func (p *pair) whileWatching(request *pb.WatchCreateRequest, work func()) {
	var watches [2]watch
	var results [2]string
	var exists bool
	ctx, cancel := context.WithCancel(p.t.Context())
	defer cancel()
	for side, connection := range p.connections {
		stream, err := pb.NewWatchClient(connection).Watch(ctx)
		cluster.Must(p.t, err)
		watches[side] = watch{p, side, stream}
		results[side], exists = watches[side].create(*request)
	}
	p.expectEqual(request.String(), results[0], results[1])
	work()
	if exists {
		p.expectEqual(request.String(), watches[0].drain(), watches[1].drain())
	}
}

func TestRandomRequests(t *testing.T) {
	seed := cluster.Seed(t)
	c := cluster.Start(t, cluster.Options{})
	c.MustCtl("split", cluster.Records+"a0")
	c.MustCtl("split", cluster.Records+"d")
	p := &pair{t: t, generator: generator{rand.New(rand.NewPCG(seed, 0)), 1}, outcomes: map[string]int{}}
	p.connections[0] = cluster.Connect(t, cluster.StartEtcd(t, 1, "--unsafe-no-fsync")...).ActiveConnection()
	client := cluster.Connect(t, c.Endpoints...)
	p.connections[1] = client.ActiveConnection()
	empty, err := client.Get(t.Context(), "a")
	cluster.Must(t, err)
	p.ours = []int64{0, empty.Header.Revision}

	const round = 250
	for range cluster.Size(100_000, 5000) / round {
		everything := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true}
		p.whileWatching(everything, func() {
			for range round {
				p.request()
			}
		})
		old := p.watch()
		// At the compacted revision itself, etcd has no previous values.
		if old.StartRevision = max(1, p.revision-p.Int64N(round)); old.StartRevision != p.compacted {
			p.whileWatching(old, func() {})
		}
		for range 2 {
			if revision := p.anyRevision(); both[pb.CompactionResponse](p, "KV/Compact", &pb.CompactionRequest{Revision: revision}) {
				p.compacted = revision
			}
		}
	}
	report, _ := json.MarshalIndent(p.outcomes, "", " ")
	t.Logf("%s", report)
	for _, outcome := range []string{"event", "compacted watcher", "KV/Txn", "KV/Compact", "Lease/LeaseRevoke",
		"KV/Txn etcdserver: duplicate key given in txn request", "KV/Range etcdserver: mvcc: required revision has been compacted"} {
		if p.outcomes[outcome] == 0 {
			t.Errorf("the run has not reached %q", outcome)
		}
	}
}

// withoutRevisions removes what differs between the servers from a JSON value.
func withoutRevisions(value any) any {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			withoutRevisions(element)
		}
	case map[string]any:
		for name, field := range value {
			withoutRevisions(field)
			if name == "header" || name == "rev" || strings.HasSuffix(name, "_revision") {
				value[name] = fmt.Sprintf("%T", field)
			}
		}
		// Older clients need these.
		delete(value, "error")
		delete(value, "grpc_code")
		delete(value, "http_code")
	}
	return value
}

func TestJSON(t *testing.T) {
	endpoints := [2]string{cluster.StartEtcd(t, 1)[0], cluster.Start(t, cluster.Options{}).Endpoints[0]}
	for _, request := range []string{
		`lease/grant {"TTL": 600, "ID": "7"}`,
		`lease/grant {"TTL": 0, "ID": 8}`,
		`lease/keepalive {"ID": 7}`,
		`lease/keepalive {"ID": 9}`,
		`kv/put {"key": "YQ==", "value": "MQ==", "lease": 7, "unknown": 1}`,
		`kv/put {"key": "YQ==", "value": "Mg==", "prevKv": true}`,
		`kv/put {"key": "Yg==", "lease": 9}`,
		`kv/put {}`,
		`kv/range {"key": "YQ==", "range_end": "AA==", "sort_order": "DESCEND", "sort_target": 1}`,
		`kv/txn {"compare": [{"key": "Yg==", "target": "CREATE", "create_revision": 0}], "success": [{"request_put": {"key": "Yg=="}}]}`,
		`kv/deleterange {"key": "YQ==", "prev_kv": true}`,
		`kv/range {"key": "YQ==", "revision": "4611686018427387904"}`,
		`watch {"create_request": {"key": "YQ=="}}`,
		`lock/lock {"name": "bG9jaw==", "lease": 7}`,
		`lock/lock {"name": "bG9jaw==", "lease": 9}`,
		`lock/unlock {"key": "bG9jay83"}`,
		`election/leader {"name": "ZQ=="}`,
		`election/campaign {"name": "ZQ==", "lease": 7, "value": "bWU="}`,
		`election/leader {"name": "ZQ=="}`,
		`election/observe {"name": "ZQ=="}`,
		`election/proclaim {"leader": {"name": "ZQ==", "key": "ZS83", "rev": 1, "lease": 7}}`,
		`election/resign {}`,
		`kv/lease/revoke {"ID": 7}`,
		`lease/timetolive {"ID": 7}`,
		`maintenance/alarm {}`,
	} {
		path, body, _ := strings.Cut(request, " ")
		var results [2]string
		for side, endpoint := range endpoints {
			response, err := http.Post(endpoint+"/v3/"+path, "application/json", strings.NewReader(body))
			cluster.Must(t, err)
			var value any
			if err := json.NewDecoder(response.Body).Decode(&value); err != io.EOF {
				cluster.Must(t, err)
			}
			response.Body.Close()
			results[side] = fmt.Sprint(response.StatusCode, withoutRevisions(value))
		}
		if results[0] != results[1] {
			t.Errorf("%s\netcd: %s\nours: %s", request, results[0], results[1])
		}
	}
}
