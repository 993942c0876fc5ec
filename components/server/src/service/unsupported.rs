//! Features that TiKV's clients can request, and that a store does not support.
//!
//! A store that ignored these fields would give a request another meaning. So it rejects the request before the
//! handler runs, with a text that names the feature.

use proto::kvrpcpb::Context;
use proto::tikvpb::{self, Op};
use server_common::limiter::Permit;

use super::{Handler, Service};
use crate::respond::RequestError;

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

/// Returns why a request with these mutations is rejected.
pub(super) fn in_mutations(mutations: &[tikvpb::Mutation]) -> Option<&'static str> {
    let is_shared =
        |it: &tikvpb::Mutation| matches!(it.op(), Op::SharedLock | Op::SharedPessimisticLock);
    mutations
        .iter()
        .any(is_shared)
        .then_some("shared locks are not supported; take exclusive locks")
}

impl Handler for tikvpb::FlushRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<tikvpb::FlushResponse, RequestError> {
        Ok(service.reject(PIPELINING)?)
    }
}

impl Handler for tikvpb::BufferBatchGetRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<tikvpb::BufferBatchGetResponse, RequestError> {
        Ok(service.reject(PIPELINING)?)
    }
}
