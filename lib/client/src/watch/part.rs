//! Divides a range among the regions that the client knows.

use bytes::Bytes;
use proto::region::is_before_end;
use rpc::keys::{encode, first_key};

use super::{NAME, Range};
use rpc::Environment;
use rpc::Route;
use rpc::error::{Cause, Result};
use rpc::request::{Operation, Requests};

/// The part of a range in one region.
#[derive(Clone, PartialEq)]
pub(super) struct Part {
    pub(super) route: Route,
    pub(super) start: Bytes,
    pub(super) end: Bytes,
}

/// Returns the parts in key order.
pub(super) async fn parts<E: Environment>(
    requests: &Requests<E>,
    range: Range,
) -> Result<Vec<Part>> {
    requests
        .run(NAME, async |operation: &mut Operation| divide(requests, operation, range).await)
        .await
}

async fn divide<E: Environment>(
    requests: &Requests<E>,
    operation: &mut Operation,
    (mut start, end): Range,
) -> Result<Vec<Part>, Cause> {
    let mut parts = Vec::new();
    while is_before_end(&start, &end) {
        let route = requests.locate(operation, &encode(&start)).await?;
        let next = first_key(&route.region.end_key);
        if next.is_empty() || !is_before_end(&next, &end) {
            parts.push(Part { route, start, end });
            break;
        }
        parts.push(Part { route, start, end: next.clone() });
        start = next;
    }
    Ok(parts)
}
