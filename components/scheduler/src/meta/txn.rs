//! Writes: puts, deletions, transactions and leases.
//!
//! Each request is checked completely before the first key changes. So a transaction is executed as a whole or
//! not at all, and nothing has to be rolled back.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use util::Rng;
use util::clock::Instant;

use super::error::MetaError;
use super::key_range::KeyRange;
use super::lease::{Leases, TTL_CROWDED};
use super::range::{self, CheckedRange};
use super::space::{KeySpace, WriteTxn};

/// An operation of a transaction that has been checked, so that the transaction cannot fail halfway.
enum CheckedOperation {
    Range(CheckedRange),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
}

impl KeySpace {
    /// Writes a key.
    pub fn execute_put(&mut self, request: PutRequest) -> Result<PutResponse, MetaError> {
        check_put(&request)?;
        self.check_quota(request.key.len() + request.value.len())?;
        // A single put checks its lease first, and a put in a transaction checks its key first. etcd does the
        // same.
        self.check_lease(request.lease)?;
        self.check_references(&request)?;
        let mut txn = self.begin();
        Ok(self.put_checked(&mut txn, request))
    }

    /// Deletes a range.
    pub fn execute_delete(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, MetaError> {
        check_delete(request)?;
        let mut txn = self.begin();
        Ok(self.delete_checked(&mut txn, request))
    }

    /// Evaluates the comparisons, and executes one of the two lists of operations at one revision.
    pub fn execute_txn(&mut self, request: TxnRequest) -> Result<TxnResponse, MetaError> {
        self.check_txn(&request)?;
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let chosen = if succeeded { request.success } else { request.failure };
        let checked = chosen.into_iter().map(|operation| self.check_now(operation));
        let checked = checked.collect::<Result<Vec<_>, _>>()?;
        let mut txn = self.begin();
        let responses = checked.into_iter().map(|one| self.execute(&mut txn, one)).collect();
        Ok(TxnResponse { header: Some(self.header()), succeeded, responses })
    }

    /// Checks an operation against the present state of the key space.
    fn check_now(&self, operation: RequestOp) -> Result<CheckedOperation, MetaError> {
        Ok(match operation.request.ok_or(MetaError::NoOperation)? {
            Request::RequestRange(read) => CheckedOperation::Range(CheckedRange::new(self, read)?),
            Request::RequestPut(put) => {
                self.check_quota(put.key.len() + put.value.len())?;
                self.check_references(&put)?;
                CheckedOperation::Put(put)
            }
            Request::RequestDeleteRange(delete) => CheckedOperation::Delete(delete),
            Request::RequestTxn(_) => return Err(MetaError::Nested),
        })
    }

    fn execute(&mut self, txn: &mut WriteTxn, operation: CheckedOperation) -> ResponseOp {
        let response = match operation {
            CheckedOperation::Range(read) => Response::ResponseRange(read.run(self)),
            CheckedOperation::Put(put) => Response::ResponsePut(self.put_checked(txn, put)),
            CheckedOperation::Delete(delete) => {
                Response::ResponseDeleteRange(self.delete_checked(txn, &delete))
            }
        };
        ResponseOp { response: Some(response) }
    }

    fn put_checked(&mut self, txn: &mut WriteTxn, request: PutRequest) -> PutResponse {
        let PutRequest { key, mut value, mut lease, prev_kv, ignore_value, ignore_lease } = request;
        if let Some(old) = self.newest(&key) {
            if ignore_value {
                value = old.value.clone();
            }
            if ignore_lease {
                lease = old.lease;
            }
        }
        // The request's bytes are slices of a larger network buffer. Copies do not keep that buffer in memory.
        let kept = (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value));
        let prev = self.put(txn, kept, lease);
        let prev_kv = prev.filter(|_| prev_kv).map(|kv| kv.as_ref().clone());
        PutResponse { header: Some(self.header()), prev_kv }
    }

    fn delete_checked(
        &mut self,
        txn: &mut WriteTxn,
        request: &DeleteRangeRequest,
    ) -> DeleteRangeResponse {
        let range = KeyRange::new(&request.key, &request.range_end);
        let gone = self.delete(txn, &range);
        let deleted = i64::try_from(gone.len()).unwrap_or(i64::MAX);
        let prev_kvs = gone.iter().filter(|_| request.prev_kv).map(|kv| kv.as_ref().clone());
        DeleteRangeResponse { header: Some(self.header()), deleted, prev_kvs: prev_kvs.collect() }
    }

    /// Returns whether a comparison is true. In a range it must be true for every key. A key that does not
    /// exist has the revision, version and lease 0, but its value is not equal to any value.
    fn holds(&self, compare: &Compare) -> Result<bool, MetaError> {
        let result = CompareResult::try_from(compare.result).map_err(|_| MetaError::InvalidSort)?;
        let target = CompareTarget::try_from(compare.target).map_err(|_| MetaError::InvalidSort)?;
        let found = self.at(&KeyRange::new(&compare.key, &compare.range_end), i64::MAX);
        let holds = |kv: &KeyValue| match result {
            CompareResult::Equal => ordering(kv, target, compare) == Ordering::Equal,
            CompareResult::NotEqual => ordering(kv, target, compare) != Ordering::Equal,
            CompareResult::Greater => ordering(kv, target, compare) == Ordering::Greater,
            CompareResult::Less => ordering(kv, target, compare) == Ordering::Less,
        };
        if found.is_empty() {
            return Ok(target != CompareTarget::Value && holds(&KeyValue::default()));
        }
        Ok(found.iter().all(|kv| holds(kv)))
    }

    fn check_quota(&self, more: usize) -> Result<(), MetaError> {
        if more > self.limits.request_bytes {
            return Err(MetaError::TooLarge);
        }
        let is_room = self.bytes() + more <= self.limits.bytes;
        if is_room { Ok(()) } else { Err(MetaError::NoSpace) }
    }

    /// Checks that the lease of a put exists, and the key whose value or lease the put keeps.
    fn check_references(&self, put: &PutRequest) -> Result<(), MetaError> {
        if (put.ignore_value || put.ignore_lease) && self.newest(&put.key).is_none() {
            return Err(MetaError::KeyNotFound);
        }
        self.check_lease(put.lease)
    }

    fn check_lease(&self, lease: i64) -> Result<(), MetaError> {
        let is_there = lease == 0 || self.leases.contains(lease);
        if is_there { Ok(()) } else { Err(MetaError::LeaseNotFound) }
    }

    /// Checks the parts of a transaction that do not depend on the keys.
    pub(super) fn check_txn(&self, request: &TxnRequest) -> Result<(), MetaError> {
        let lists = [request.success.as_slice(), request.failure.as_slice()];
        let longest = request.compare.len().max(lists[0].len()).max(lists[1].len());
        if longest > self.limits.txn_ops {
            return Err(MetaError::TooManyOps);
        }
        if prost::Message::encoded_len(request) > self.limits.request_bytes {
            return Err(MetaError::TooLarge);
        }
        if request.compare.iter().any(|compare| compare.key.is_empty()) {
            return Err(MetaError::EmptyKey);
        }
        // First each operation, then each list as a whole: etcd returns the errors in this order.
        lists.into_iter().flatten().try_for_each(check_operation)?;
        lists.into_iter().try_for_each(check_writes_once)
    }

    /// Grants a lease. A request without an id gets a random one.
    pub fn grant(
        &mut self,
        request: LeaseGrantRequest,
        rng: &mut Rng,
        now: Instant,
    ) -> Result<LeaseGrantResponse, MetaError> {
        let mut id = request.id;
        while id == 0 || (request.id == 0 && self.leases.contains(id)) {
            id = i64::try_from(rng.next_u64() >> 1).expect("63 bits fit");
        }
        let ttl = Leases::granted_ttl(id, request.ttl)?;
        if self.leases.contains(id) {
            return Err(MetaError::LeaseExists);
        }
        let leases = self.leases.len();
        let max = self.limits.leases;
        if leases >= max {
            return Err(MetaError::TooManyLeases);
        }
        let ttl = if leases > max / 2 { ttl.min(TTL_CROWDED) } else { ttl };
        self.leases.insert(id, ttl, now);
        self.save_lease(&LeaseGrantRequest { id, ttl });
        let header = Some(self.header());
        Ok(LeaseGrantResponse { header, id, ttl, error: String::new() })
    }

    /// Revokes a lease, and deletes its keys at one revision.
    pub fn revoke(
        &mut self,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, MetaError> {
        let keys = self.leases.remove(request.id).ok_or(MetaError::LeaseNotFound)?;
        self.delete_lease(request.id);
        let mut txn = self.begin();
        for key in keys {
            self.delete(&mut txn, &KeyRange::new(&key, &Bytes::new()));
        }
        Ok(LeaseRevokeResponse { header: Some(self.header()) })
    }

    /// Revokes at most `limit` expired leases.
    pub fn expire(&mut self, now: Instant, limit: usize) {
        for id in self.leases.expired(now, limit) {
            let revoked = self.revoke(LeaseRevokeRequest { id });
            assert!(revoked.is_ok(), "E3: a lease that ended is a lease");
        }
    }
}

fn ordering(kv: &KeyValue, target: CompareTarget, compare: &Compare) -> Ordering {
    let given = compare.target_union.as_ref();
    // A field that is missing counts as 0, as in etcd.
    match target {
        CompareTarget::Version => kv.version.cmp(&match given {
            Some(TargetUnion::Version(version)) => *version,
            Some(_) | None => 0,
        }),
        CompareTarget::Create => kv.create_revision.cmp(&match given {
            Some(TargetUnion::CreateRevision(revision)) => *revision,
            Some(_) | None => 0,
        }),
        CompareTarget::Mod => kv.mod_revision.cmp(&match given {
            Some(TargetUnion::ModRevision(revision)) => *revision,
            Some(_) | None => 0,
        }),
        CompareTarget::Lease => kv.lease.cmp(&match given {
            Some(TargetUnion::Lease(lease)) => *lease,
            Some(_) | None => 0,
        }),
        CompareTarget::Value => match given {
            Some(TargetUnion::Value(value)) => kv.value.cmp(value),
            Some(_) | None => kv.value.cmp(&Bytes::new()),
        },
    }
}

fn check_put(put: &PutRequest) -> Result<(), MetaError> {
    if put.key.is_empty() {
        return Err(MetaError::EmptyKey);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(MetaError::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(MetaError::LeaseProvided);
    }
    Ok(())
}

fn check_delete(delete: &DeleteRangeRequest) -> Result<(), MetaError> {
    if delete.key.is_empty() { Err(MetaError::EmptyKey) } else { Ok(()) }
}

fn check_operation(operation: &RequestOp) -> Result<(), MetaError> {
    match operation.request.as_ref().ok_or(MetaError::NoOperation)? {
        Request::RequestRange(read) => range::check(read).map(|_| ()),
        Request::RequestPut(put) => check_put(put),
        Request::RequestDeleteRange(delete) => check_delete(delete),
        Request::RequestTxn(_) => Err(MetaError::Nested),
    }
}

/// Checks that no key is written twice, or written and deleted.
fn check_writes_once(operations: &[RequestOp]) -> Result<(), MetaError> {
    let mut puts = BTreeSet::new();
    let mut deleted = Vec::new();
    for operation in operations {
        match &operation.request {
            Some(Request::RequestPut(put)) => {
                if !puts.insert(&put.key) {
                    return Err(MetaError::DuplicateKey);
                }
            }
            Some(Request::RequestDeleteRange(delete)) => {
                deleted.push(KeyRange::new(&delete.key, &delete.range_end));
            }
            Some(Request::RequestRange(_) | Request::RequestTxn(_)) | None => {}
        }
    }
    let is_deleted = |key: &&Bytes| deleted.iter().any(|range| range.contains(key));
    if puts.iter().any(is_deleted) { Err(MetaError::DuplicateKey) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{Faults, Faulty, Layout};
    use proto::etcdserverpb::RangeRequest;
    use proto::etcdserverpb::range_request::SortTarget;

    use super::*;
    use crate::meta::{Identity, Limits};

    fn space() -> KeySpace {
        let engine = Faulty::new(Layout::Raft, Arc::new(Faults::default()));
        KeySpace::open(&engine, Identity::default(), Limits::default(), Instant::default()).unwrap()
    }

    fn put(key: &'static str, value: &'static str) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
    }

    fn all() -> RangeRequest {
        let zero = Bytes::from_static(b"\0");
        RangeRequest { key: zero.clone(), range_end: zero, ..RangeRequest::default() }
    }

    #[test]
    fn a_transaction_that_is_rejected_has_changed_nothing() {
        let last = [
            Request::RequestRange(RangeRequest { sort_order: 7, ..all() }),
            Request::RequestRange(RangeRequest { sort_target: -1, ..all() }),
            Request::RequestRange(RangeRequest { revision: 99, ..all() }),
            Request::RequestPut(PutRequest { lease: 5, ..put("b", "") }),
            Request::RequestPut(PutRequest { ignore_value: true, ..put("b", "") }),
        ];
        for last in last {
            let mut space = space();
            let requests = [Request::RequestPut(put("a", "1")), last];
            let operation = |request: Request| RequestOp { request: Some(request) };
            let success = requests.into_iter().map(operation).collect();
            let request = TxnRequest { success, ..TxnRequest::default() };
            assert!(space.execute_txn(request.clone()).is_err(), "{request:?}");
            assert_eq!((space.revision(), space.is_dirty()), (1, false), "{request:?}");
        }
    }

    /// The three keys have values in another order. etcd takes one key more than the limit, sorts, and then
    /// applies the limit.
    #[test]
    fn without_an_order_a_range_is_cut_like_etcds() {
        let mut space = space();
        for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
            space.execute_put(put(key, value)).unwrap();
        }
        let notified = |limit: i64| {
            let sort_target = SortTarget::Value.into();
            let found = range::range(&space, RangeRequest { limit, sort_target, ..all() }).unwrap();
            let keys = found.kvs.iter().map(|kv| char::from(kv.key[0])).collect::<String>();
            (keys, found.more)
        };
        let expected = [("b", true), ("cb", true), ("cba", false)];
        let expected = expected.map(|(keys, more)| (keys.to_owned(), more));
        assert_eq!([1, 2, 3].map(notified), expected);
    }
}
