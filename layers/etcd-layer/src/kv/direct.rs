//! Executes the most common writes as one atomic operation, instead of a timestamp, a read and a prewrite.
//!
//! These are a plain Put, and the Txn with which Kubernetes updates a key. The operation covers only the usual case. If one
//! of its conditions fails it has written nothing, and the request runs as a transaction.

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, PutRequest, PutResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use tinykv_client::error::Cause;
use tinykv_client::{Atomic, Environment, Timestamp};

use crate::revision::{revision, timestamp};
use crate::{Layer, Result, keys};

impl<E: Environment> Layer<E> {
    /// Returns `None` if nothing is written, and a valid Txn has to run as a transaction.
    pub(super) async fn put_directly(&self, request: &TxnRequest) -> Result<Option<TxnResponse>> {
        let Some(put) = plain_put(request) else { return Ok(None) };
        let stored = keys::record(&put.key);
        let atomic = match &request.compare[..] {
            [] => Atomic::new(),
            [compare] if let Some(version) = expected_version(compare, put) => {
                Atomic::new().if_version(&stored, version)
            }
            _ => return Ok(None),
        };
        let pair = KeyValue { value: put.value.clone(), version: 1, ..KeyValue::default() };
        // A key with a lease would also lose its attachment.
        let atomic = atomic.if_missing_or_part(&stored, keys::LEASE_OFFSET, &[0; 8][..]);
        let executed =
            match self.client.atomic(atomic.put_counted(stored, keys::encode(&pair))).await {
                Ok(executed) if executed.failed.is_none() => executed,
                Ok(_) => return Ok(None),
                // Nothing was written. The transaction meets the same obstacle, and reports it in etcd's terms.
                Err(error) if matches!(error.cause(), Cause::Rejected(_)) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
        let header = Some(self.header(executed.version)?);
        let response = Some(Response::ResponsePut(PutResponse { header, prev_kv: None }));
        Ok(Some(TxnResponse { header, succeeded: true, responses: vec![ResponseOp { response }] }))
    }
}

/// Returns the only operation of the success branch, if that is a Put without options.
fn plain_put(request: &TxnRequest) -> Option<&PutRequest> {
    let [RequestOp { request: Some(Request::RequestPut(put)) }] = &request.success[..] else {
        return None;
    };
    let PutRequest { key: _, value: _, lease, prev_kv, ignore_value, ignore_lease } = put;
    (*lease == 0 && !prev_kv && !ignore_value && !ignore_lease).then_some(put)
}

/// Returns the version that the key of a put must have, if a compare requires one mod revision of that key.
fn expected_version(compare: &Compare, put: &PutRequest) -> Option<Timestamp> {
    let Some(TargetUnion::ModRevision(expected)) = compare.target_union else { return None };
    let is_equal =
        compare.target() == CompareTarget::Mod && compare.result() == CompareResult::Equal;
    let is_same_key = compare.key == put.key && compare.range_end.is_empty();
    let version = timestamp(expected);
    let is_exact = expected == 0 || (!version.is_zero() && revision(version) == expected);
    (is_equal && is_same_key && is_exact).then_some(version)
}
