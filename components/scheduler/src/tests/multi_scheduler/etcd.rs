//! A model of the etcd features that schedulers use: transactions, create revisions and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, PutResponse, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use proto::mvccpb::KeyValue;
use tonic::Status;
use util::clock::Instant;

/// The shortest lease that etcd grants with its default election timeout, in seconds.
const TTL_MIN: i64 = 2;

#[derive(Default)]
pub(super) struct EtcdModel {
    revision: i64,
    keys: BTreeMap<Bytes, KeyValue>,
    /// The time to live and the expiry of each lease.
    leases: BTreeMap<i64, (i64, Instant)>,
    last_lease: i64,
}

impl EtcdModel {
    pub(super) fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let succeeded = request.compare.iter().all(|compare| self.compare(compare));
        let operations = if succeeded { request.success } else { request.failure };
        let mut writes = false;
        for operation in &operations {
            if let Some(Request::RequestPut(put)) = &operation.request {
                if put.lease != 0 && !self.leases.contains_key(&put.lease) {
                    return Err(Status::not_found("etcdserver: requested lease not found"));
                }
                writes = true;
            }
        }
        self.revision += i64::from(writes);
        let responses = operations.into_iter().map(|operation| self.execute(operation));
        let responses = responses.collect();
        let header = ResponseHeader { revision: self.revision, ..ResponseHeader::default() };
        Ok(TxnResponse { header: Some(header), succeeded, responses })
    }

    fn compare(&self, compare: &Compare) -> bool {
        let kv = self.keys.get(&compare.key);
        match (compare.result(), &compare.target_union) {
            (CompareResult::Equal, Some(TargetUnion::CreateRevision(revision))) => {
                kv.map_or(0, |kv| kv.create_revision) == *revision
            }
            (CompareResult::Equal, Some(TargetUnion::Value(value))) => {
                kv.is_some_and(|kv| kv.value == value)
            }
            _ => panic!("the model does not support {compare:?}"),
        }
    }

    fn execute(&mut self, operation: RequestOp) -> ResponseOp {
        let response = match operation.request {
            Some(Request::RequestRange(range)) => {
                let contains =
                    |key: &Bytes| *key == range.key || (range.key < *key && *key < range.range_end);
                let kvs = self.keys.values().filter(|kv| contains(&kv.key)).cloned().collect();
                Response::ResponseRange(RangeResponse { kvs, ..RangeResponse::default() })
            }
            Some(Request::RequestPut(put)) => {
                let created = KeyValue {
                    key: put.key.clone(),
                    create_revision: self.revision,
                    ..KeyValue::default()
                };
                let kv = self.keys.entry(put.key).or_insert(created);
                kv.value = put.value;
                kv.lease = put.lease;
                Response::ResponsePut(PutResponse::default())
            }
            other => panic!("the model does not support {other:?}"),
        };
        ResponseOp { response: Some(response) }
    }

    /// Returns the id and the time to live of a new lease.
    pub(super) fn grant(&mut self, ttl: i64, now: Instant) -> (i64, i64) {
        self.last_lease += 1;
        self.leases.insert(self.last_lease, (ttl.max(TTL_MIN), now));
        (self.last_lease, self.renew(self.last_lease, now))
    }

    /// Returns the time to live, which is 0 if the lease is gone.
    pub(super) fn renew(&mut self, lease: i64, now: Instant) -> i64 {
        let Some((ttl, expiry)) = self.leases.get_mut(&lease).filter(|(_, expiry)| now <= *expiry)
        else {
            return 0;
        };
        *expiry = now + Duration::from_secs(ttl.unsigned_abs());
        *ttl
    }

    pub(super) fn revoke(&mut self, lease: i64) {
        if self.leases.remove(&lease).is_some() {
            self.keys.retain(|_, kv| kv.lease != lease);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.leases.retain(|_, (_, expiry)| now < *expiry);
        self.keys.retain(|_, kv| kv.lease == 0 || self.leases.contains_key(&kv.lease));
    }
}
