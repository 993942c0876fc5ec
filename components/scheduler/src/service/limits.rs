//! Global and per-connection limits on unary requests and streams.
//!
//! A unary request stays in memory until its response is complete. The limits therefore count the requests, their
//! bytes, and the bytes of their responses until the clients have received them. A stream lasts as long as its client
//! wants, and the scheduler handles its messages sequentially. Streams have a separate limit, so that idle streams do
//! not block unary requests.
//!
//! Beyond a limit, the scheduler rejects a request immediately, with a status that tells the client to try again.

use std::sync::Arc;

use server_common::limiter::{Limiter, RpcLimits};

use super::respond::{stalled, too_many_rpcs, too_many_streams, too_much};
use crate::config;

/// The admission of all services.
pub const LIMITS: RpcLimits =
    RpcLimits { streams: &STREAMS, vital: &[], too_many_streams, too_many_rpcs, too_much, stalled };

/// The streaming RPCs.
const STREAMS: [&str; 5] = [
    "/pdpb.PD/Tso",
    "/pdpb.PD/QueryRegion",
    "/schedulerpb.Scheduler/Tso",
    "/schedulerpb.Scheduler/RegionHeartbeat",
    "/grpc.health.v1.Health/Watch",
];

/// Creates the limiter from the settings.
pub fn limiter(limits: &config::Limits) -> Arc<Limiter> {
    let config::Limits { requests, bytes, streams } = *limits;
    Limiter::with_streams(requests as usize, bytes.as_usize(), streams as usize)
}
