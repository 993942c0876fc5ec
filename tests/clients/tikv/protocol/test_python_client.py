"""The Python client wraps an older crate, which resolves locks with KvCleanup."""

import unittest

from tikv_client import RawClient, TransactionClient

from protos import SCHEDULER, call, only_region


class PythonClient(unittest.TestCase):
    def setUp(self):
        self.client = TransactionClient.connect([SCHEDULER])

    def snapshot(self):
        return self.client.snapshot(self.client.current_timestamp(), pessimistic=False)

    def send(self, method, **fields):
        store, context = only_region()
        self.assertEqual(str(call(store, f"tikvpb.Tikv.{method}", context=context, **fields)), "")

    def abandon(self, *keys):
        """Leaves expired locks, and returns their start timestamp."""
        start = self.client.current_timestamp()
        mutations = [{"key": key, "value": b"new"} for key in keys]
        self.send("KvPrewrite", mutations=mutations, primary_lock=keys[0], start_version=start, lock_ttl=1)
        return start

    def test_a_reader_rolls_an_abandoned_transaction_back(self):
        self.abandon(b"a1", b"a2")
        self.assertIsNone(self.snapshot().get(b"a2"))

    def test_a_reader_completes_a_committed_transaction(self):
        start = self.abandon(b"b1", b"b2")
        self.send("KvCommit", keys=[b"b1"], start_version=start, commit_version=self.client.current_timestamp())
        self.assertEqual(self.snapshot().scan(b"b", b"c", 10), [(b"b1", b"new"), (b"b2", b"new")])

    def test_a_pessimistic_transaction_reads_a_later_commit(self):
        txn, other = self.client.begin(pessimistic=True), self.client.begin()
        other.insert(b"c", b"1")
        other.commit()
        txn.put(b"c", txn.get_for_update(b"c") + b"2")
        txn.commit()
        self.assertEqual(dict(self.snapshot().batch_get([b"c", b"d"])), {b"c": b"12"})

    def test_raw_batches_and_ranges(self):
        client = RawClient.connect([SCHEDULER])
        client.batch_put({b"k1": b"1", b"k2": b"2", b"k3": b"3", b"k4": b"4"})
        client.batch_delete([b"k1"])
        client.delete_range(b"k3", b"k4")
        self.assertEqual(client.scan(b"k", b"l", 10), [(b"k2", b"2"), (b"k4", b"4")])
        self.assertEqual(dict(client.batch_get([b"k1", b"k2"])), {b"k2": b"2"})
