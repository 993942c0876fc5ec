"""Each field and each value of an enum that the two services can carry has TiKV's number, name and type."""

import unittest

from protos import OURS, THEIRS

# Fields from this number on are our own.
OWN_FIELDS = 1000

# Known differences: our field, and after the colon TiKV's field with that number.
KNOWN = {
    # Newer than the crate. The tests with client-go use them.
    "pdpb.PD.AdvanceTxnSafePoint",
    "pdpb.PD.GetGCState",
    "pdpb.PD.QueryRegion",
    # Newer than the crate, too.
    "kvrpcpb.Context.cluster_id = 35: unused",
    "kvrpcpb.GetRequest.need_commit_ts = 4: unused",
    "kvrpcpb.GetResponse.commit_ts = 7: unused",
    "kvrpcpb.KvPair.commit_ts = 4: unused",
    "tikvpb.BatchGetRequest.need_commit_ts = 4: unused",
    "tikvpb.BatchedRequest.buffer_batch_get = 38: unused",
    "tikvpb.BatchedRequest.flush = 37: unused",
    "tikvpb.BatchedResponse.buffer_batch_get = 38: unused",
    "tikvpb.BatchedResponse.flush = 37: unused",
    "tikvpb.Op.SharedLock = 7: unused",
    "tikvpb.Op.SharedPessimisticLock = 8: unused",
    "tikvpb.Tikv.KvBufferBatchGet",
    "tikvpb.Tikv.KvFlush",
    # Our own, and stored on disk with these numbers.
    "metapb.Region.merge = 100: unused",
    "metapb.Region.learners = 101: unused",
    "metapb.Region.replacement = 102: unused",
    "metapb.Store.is_drained = 100: unused",
    "metapb.Store.format = 101: unused",
    "metapb.Store.zone = 120: unused",
    "metapb.Store.host = 121: unused",
    "metapb.Store.epoch = 122: unused",
    # Our own, in the heartbeats of stores.
    "schedulerpb.StoreStats.is_slow = 110: unused",
    "schedulerpb.StoreStats.fitness = 111: unused",
    "schedulerpb.StoreStats.cpu = 122: unused",
    "schedulerpb.StoreStats.is_damaged = 123: unused",
    # Our own, to tell an overloaded store from a region that does not work.
    "errorpb.Error.is_overloaded = 120: unused",
    # Our own, in the response to the registration of a store.
    "schedulerpb.ErrorType.STORE_OUTDATED = 100: unused",
    # Our own, for watches and the time to live.
    "schedulerpb.TsoResponse.expiry_time = 110: unused",
    "kvrpcpb.RawGetResponse.ttl = 100: unused",
    "tikvpb.Tikv.KvAwaitChanges",
    "tikvpb.Tikv.KvReadValues",
    "tikvpb.Tikv.KvScanChanges",
    # Our own, for atomic operations, versions and serializable transactions.
    "kvrpcpb.ScanRequest.need_commit_ts = 100: unused",
    "tikvpb.Tikv.KvAtomic",
    "tikvpb.Tikv.KvCount",
    "tikvpb.Tikv.KvValidate",
    # Our own, to limit the memory of a scan.
    "kvrpcpb.ScanRequest.page_bytes = 101: unused",
    # PD has dropped or renamed these since the course copied them.
    "schedulerpb.GetRegionResponse.slaves = 4: unused",
    "schedulerpb.ScanRegionsResponse.regions = 2: region_metas",
    # Clients only ask whether a lock is pessimistic.
    "kvrpcpb.LockType.Prewrite = 0: Put",
    "kvrpcpb.LockType.Pessimistic = 5: PessimisticLock",
}


def shape(field):
    # An int32 stands for an enum of which only zero is served.
    kind = field.TYPE_INT32 if field.enum_type else field.type
    return field.name.replace("_", "").lower(), kind, field.is_repeated


def differences(ours, theirs, seen):
    if (ours, theirs) in seen:
        return
    seen.add((ours, theirs))
    for field in ours.fields:
        other = theirs.fields_by_number.get(field.number)
        if other is None:
            if field.number < OWN_FIELDS:
                yield f"{field.full_name} = {field.number}: unused"
            continue
        if shape(field) != shape(other):
            yield f"{field.full_name} = {field.number}: {other.name}"
        if field.message_type and other.message_type:
            yield from differences(field.message_type, other.message_type, seen)
        if field.enum_type and other.enum_type:
            names = {value.number: value.name for value in other.enum_type.values}
            for value in field.enum_type.values:
                if names.get(value.number) != value.name:
                    yield f"{field.enum_type.full_name}.{value.name} = {value.number}: {names.get(value.number, 'unused')}"


class Numbers(unittest.TestCase):
    def test_only_the_known_differences_exist(self):
        found, seen = set(OURS.keys() - THEIRS.keys()), set()
        for name in OURS.keys() & THEIRS.keys():
            ours, theirs = OURS[name], THEIRS[name]
            self.assertEqual(ours.client_streaming, theirs.client_streaming, name)
            self.assertEqual(ours.server_streaming, theirs.server_streaming, name)
            found.update(differences(ours.input_type, theirs.input_type, seen))
            found.update(differences(ours.output_type, theirs.output_type, seen))
        self.assertSetEqual(found, KNOWN)

    def test_the_prewrite_of_the_course_is_seen_to_differ(self):
        name = "tikvpb.Tikv.KvPrewrite"
        course = OURS[name].input_type.file.pool.FindMessageTypeByName("kvrpcpb.PrewriteRequest")
        self.assertIn("kvrpcpb.Op.Lock = 3: Rollback", differences(course, THEIRS[name].input_type, set()))
