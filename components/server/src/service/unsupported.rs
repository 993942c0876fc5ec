//! Features that TiKV's clients can request, and that a store does not support.
//!
//! A store that ignored these fields would give a request another meaning. So it rejects the request before the
//! handler runs, with a text that names the feature.

use std::future::{Ready, ready};

use proto::kvrpcpb::Context;
use proto::tikvpb::Op;
use proto::{kvrpcpb, tikvpb, tinykvext};
use server_common::limiter::Permit;

use super::Service;
use crate::respond::{Protocol, RequestError};

const PIPELINING: &str = "pipelined transactions are not supported; use an ordinary transaction";

/// TiKV needs this variant of API V1 for a time to live. Here both are the same.
const API_V1_TTL: i32 = 1;

/// The isolation level at which reads ignore locks.
pub(super) const READ_COMMITTED: i32 = 1;

/// Returns why a request with this context is rejected.
pub(super) fn in_context(context: &Context) -> Option<&'static str> {
    if !matches!(context.api_version, 0 | API_V1_TTL) {
        Some("API V2 is not supported; use API V1, without a keyspace")
    } else if context.stale_read {
        Some("stale reads are not supported; read from the leader")
    } else if context.replica_read {
        Some("follower reads are not supported; read from the leader")
    } else if !matches!(context.isolation_level, 0 | READ_COMMITTED) {
        Some("this isolation level is not supported; use snapshot isolation or read committed")
    } else {
        None
    }
}

/// A request whose own fields may ask for a missing feature.
pub(super) trait Features {
    /// Whether the handler depends on the dialect of the caller, or logs its name.
    const NEEDS_CALLER: bool = false;

    /// Returns why the request is rejected.
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        None
    }
}

impl Features for tikvpb::PrewriteRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        in_mutations(&self.mutations)
    }
}

impl Features for tikvpb::PessimisticLockRequest {
    const NEEDS_CALLER: bool = true;

    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        in_mutations(&self.mutations)
    }
}

fn in_mutations(mutations: &[tikvpb::Mutation]) -> Option<&'static str> {
    let is_shared =
        |it: &tikvpb::Mutation| matches!(it.op(), Op::SharedLock | Op::SharedPessimisticLock);
    mutations
        .iter()
        .any(is_shared)
        .then_some("shared locks are not supported; take exclusive locks")
}

impl Service {
    pub(super) fn kv_flush(
        &self,
        _: tikvpb::FlushRequest,
        _: &Permit,
    ) -> Ready<Result<tikvpb::FlushResponse, RequestError>> {
        ready(self.reject(PIPELINING).map_err(RequestError::from))
    }

    pub(super) fn kv_buffer_batch_get(
        &self,
        _: tikvpb::BufferBatchGetRequest,
        _: &Permit,
    ) -> Ready<Result<tikvpb::BufferBatchGetResponse, RequestError>> {
        ready(self.reject(PIPELINING).map_err(RequestError::from))
    }
}

impl Features for proto::coprocessor::Request {
    fn unsupported(&self, protocol: Protocol) -> Option<&'static str> {
        let why = "TiDB's coprocessor is not supported, so TiDB cannot run here; use TinySQL";
        (protocol == Protocol::Tikv).then_some(why)
    }
}

impl Features for kvrpcpb::ScanRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        (self.sample_step != 0).then_some("sampling is not supported; scan without a sample step")
    }
}

impl Features for tinykvext::ScanChangesRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        // Such a client would take a deferred value for an empty one.
        let is_old_watch = self.all_versions && self.list_until == 0;
        is_old_watch.then_some("watches of version 0.3.0 are not supported; upgrade the client")
    }
}

impl Features for kvrpcpb::GetRequest {}
impl Features for kvrpcpb::PrewriteRequest {}
impl Features for kvrpcpb::CommitRequest {}
impl Features for kvrpcpb::CheckTxnStatusRequest {}
impl Features for kvrpcpb::BatchRollbackRequest {}
impl Features for kvrpcpb::ResolveLockRequest {}
impl Features for kvrpcpb::RawGetRequest {}
impl Features for kvrpcpb::RawPutRequest {}
impl Features for kvrpcpb::RawDeleteRequest {}
impl Features for kvrpcpb::RawScanRequest {}
impl Features for tikvpb::BatchGetRequest {}
impl Features for tikvpb::CommitRequest {}
impl Features for tikvpb::CheckSecondaryLocksRequest {}
impl Features for tikvpb::CleanupRequest {}
impl Features for tikvpb::ScanLockRequest {}
impl Features for tikvpb::FlushRequest {}
impl Features for tikvpb::BufferBatchGetRequest {}
impl Features for tikvpb::PessimisticRollbackRequest {}
impl Features for tikvpb::TxnHeartBeatRequest {}
impl Features for tikvpb::SplitRegionRequest {}
impl Features for tikvpb::RawBatchGetRequest {}
impl Features for tikvpb::RawBatchPutRequest {}
impl Features for tikvpb::RawCasRequest {}
impl Features for tikvpb::RawGetKeyTtlRequest {}
impl Features for tikvpb::RawBatchDeleteRequest {}
impl Features for tikvpb::RawScanRequest {}
impl Features for tikvpb::RawBatchScanRequest {}
impl Features for tinykvext::ReadValuesRequest {}
impl Features for tinykvext::AwaitChangesRequest {}

impl Features for tikvpb::DeleteRangeRequest {
    const NEEDS_CALLER: bool = true;
}

impl Features for tikvpb::UnsafeDestroyRangeRequest {
    const NEEDS_CALLER: bool = true;
}

impl Features for tikvpb::RawDeleteRangeRequest {
    const NEEDS_CALLER: bool = true;
}

impl Features for tikvpb::CheckTxnStatusRequest {
    const NEEDS_CALLER: bool = true;
}
