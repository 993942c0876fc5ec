package compare

import (
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// With more than twelve keys, the order of equal ones in etcd's sort is arbitrary.
var keys = []string{"\x00", "a", "a\x00", "a/1", "a/2", "a0", "b", "b/1", "c", "d", "\xff", "\xff\xff"}

// future is after all revisions of both servers.
const future = int64(1) << 62

// A generator makes random requests with etcd's revisions.
type generator struct {
	*rand.Rand
	// revision is etcd's current one.
	revision int64
}

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *generator) key() []byte {
	if g.oneIn(500) {
		return nil
	}
	return []byte(keys[g.IntN(len(keys))])
}

func (g *generator) rangeEnd() []byte {
	if g.oneIn(2) {
		return nil
	}
	return g.key()
}

func (g *generator) value() []byte {
	if g.oneIn(50) {
		return fmt.Appendf(nil, "%02000d", g.IntN(3))
	}
	return []byte("xyz"[:g.IntN(4)])
}

func (g *generator) lease() int64 { return []int64{1, 2, 3, -4}[g.IntN(4)] }

func (g *generator) anyRevision() int64 {
	switch g.IntN(12) {
	case 0:
		return future
	case 1:
		return 1 + g.Int64N(g.revision)
	default:
		return max(1, g.revision-g.Int64N(12))
	}
}

// sometimes returns a number in one of n cases, and otherwise zero.
func (g *generator) sometimes(n int, number int64) int64 {
	if g.oneIn(n) {
		return number
	}
	return 0
}

func (g *generator) rangeRequest() *pb.RangeRequest {
	request := &pb.RangeRequest{
		Key: g.key(), RangeEnd: g.rangeEnd(),
		Limit:      g.sometimes(2, g.Int64N(6)-1),
		Revision:   g.sometimes(4, g.anyRevision()),
		SortOrder:  pb.RangeRequest_SortOrder(g.sometimes(2, g.Int64N(3)) + g.sometimes(500, 3)),
		SortTarget: pb.RangeRequest_SortTarget(g.sometimes(2, g.Int64N(5))),
		KeysOnly:   g.oneIn(5), CountOnly: g.oneIn(8), Serializable: g.oneIn(8),
		MinModRevision: g.sometimes(10, g.anyRevision()), MaxModRevision: g.sometimes(10, g.anyRevision()),
		MinCreateRevision: g.sometimes(10, g.anyRevision()), MaxCreateRevision: g.sometimes(10, g.anyRevision()),
	}
	// Without an order, etcd applies the limit before it sorts.
	if request.SortOrder == pb.RangeRequest_NONE && request.SortTarget != pb.RangeRequest_KEY {
		request.Limit = 0
	}
	return request
}

func (g *generator) put() *pb.PutRequest {
	put := &pb.PutRequest{Key: g.key(), PrevKv: g.oneIn(2), IgnoreValue: g.oneIn(12), IgnoreLease: g.oneIn(12)}
	if !put.IgnoreValue || g.oneIn(20) {
		put.Value = g.value()
	}
	if !put.IgnoreLease || g.oneIn(20) {
		put.Lease = g.sometimes(4, g.lease())
	}
	return put
}

func (g *generator) delete() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: g.key(), RangeEnd: g.rangeEnd(), PrevKv: g.oneIn(2)}
}

func (g *generator) compare() *pb.Compare {
	compare := &pb.Compare{Key: g.key(), Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	if g.oneIn(3) {
		compare.RangeEnd = g.rangeEnd()
	}
	operand := compare.Target
	if g.oneIn(30) {
		operand = pb.Compare_CompareTarget(g.IntN(6))
	}
	switch operand {
	case pb.Compare_VERSION:
		compare.TargetUnion = &pb.Compare_Version{Version: g.Int64N(4)}
	case pb.Compare_CREATE:
		compare.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: g.sometimes(2, g.anyRevision())}
	case pb.Compare_MOD:
		compare.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.sometimes(2, g.anyRevision())}
	case pb.Compare_VALUE:
		compare.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		compare.TargetUnion = &pb.Compare_Lease{Lease: g.sometimes(2, g.lease())}
	}
	return compare
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: g.operations(depth), Failure: g.operations(depth)}
	for range g.IntN(3) {
		txn.Compare = append(txn.Compare, g.compare())
	}
	return txn
}

// etcd misses two kinds of overlap between a put and a delete, which we reject: a delete without an end, and a nested
// delete after a nested put. So there are no such deletes here.
func (g *generator) operations(depth int) (operations []*pb.RequestOp) {
	hasNested := false
	for range g.IntN(4) {
		operation := &pb.RequestOp{}
		switch kind := g.IntN(8); {
		case kind < 3:
			operation.Request = &pb.RequestOp_RequestRange{RequestRange: g.rangeRequest()}
		case kind == 3 && depth < 2 && !hasNested:
			hasNested = true
			operation.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth + 1)}
		case kind == 4:
			request := g.delete()
			if string(request.RangeEnd) <= string(request.Key) {
				request.RangeEnd = nil
			}
			operation.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: request}
		default:
			operation.Request = &pb.RequestOp_RequestPut{RequestPut: g.put()}
		}
		operations = append(operations, operation)
	}
	return operations
}

func (g *generator) watch() *pb.WatchCreateRequest {
	watch := &pb.WatchCreateRequest{Key: g.key(), RangeEnd: g.rangeEnd(), PrevKv: g.oneIn(2), WatchId: g.sometimes(3, 1+g.Int64N(3))}
	if g.oneIn(3) {
		watch.Filters = append(watch.Filters, pb.WatchCreateRequest_FilterType(g.IntN(2)))
	}
	return watch
}
