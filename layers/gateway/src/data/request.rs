//! A request in progress, and its share of the gateway's memory.
//!
//! A request counts the bytes of its body as they arrive, and those of its response until the client has received
//! them. If the limit is reached, the request is rejected, and nothing is written.
//!
//! The size of a value is known only when it has arrived from the store. So each request may need one value more than
//! the limit allows, and the limit on the number of requests also bounds the memory.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::StatusCode;
use server_common::limiter::Permit;
use tokio::time::timeout;

use super::caller::Caller;
use crate::problem::Problem;

/// How long the gateway waits for the next part of a body.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How much of an oversized body the gateway reads and discards. Most clients read the response only after they
/// have sent the whole body.
const SKIPPED_MAX: usize = 64 << 20;

/// The memory overhead of a buffered key or value.
const KEPT_BYTES: usize = 128;

/// A request in progress.
pub(crate) struct ActiveRequest(Permit);

impl ActiveRequest {
    /// Starts a request without a body.
    pub(crate) fn start(caller: &Caller) -> Result<Self, Problem> {
        let permit = caller.admit_request().ok().filter(Permit::acquire_slot);
        Ok(ActiveRequest(permit.ok_or_else(Problem::busy)?))
    }

    /// Starts a request, and receives its body of at most `max` bytes.
    pub(crate) async fn receive(
        caller: &Caller,
        mut body: Body,
        max: usize,
    ) -> Result<(Self, Bytes), Problem> {
        let permit = caller.admit_request()?;
        let mut received = Vec::new();
        let mut skipped = 0;
        loop {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
            let frame = match timeout(STALL_TIMEOUT, frame).await {
                Ok(None) => break,
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(_))) | Err(_) => {
                    let detail = "the body has stopped arriving; send the request again";
                    return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "incomplete", detail));
                }
            };
            let Ok(part) = frame.into_data() else { continue };
            if skipped == 0 && received.len() + part.len() <= max {
                acquire(&permit, part.len())?;
                received.extend_from_slice(&part);
                continue;
            }
            received = Vec::new();
            permit.release_bytes();
            skipped += part.len();
            if skipped > SKIPPED_MAX {
                break;
            }
        }
        if skipped > 0 {
            return Err(Problem::too_large("the body", max));
        }
        if !permit.acquire_slot() {
            return Err(Problem::busy());
        }
        Ok((ActiveRequest(permit), received.into()))
    }

    /// Charges bytes that the gateway needs for the response, until the end of the request.
    pub(crate) fn count(&self, bytes: usize) -> Result<(), Problem> {
        acquire(&self.0, bytes)
    }

    /// Charges the bytes of the response. The request ends when the client has received them.
    pub(crate) fn charge(self, bytes: impl Into<Bytes>) -> Result<Bytes, Problem> {
        let bytes = bytes.into();
        self.count(bytes.len())?;
        Ok(self.0.attach_to(bytes))
    }
}

/// Charges bytes until they are dropped, even after the end of their request.
pub(crate) fn keep(caller: &Caller, bytes: Bytes) -> Result<Bytes, Problem> {
    let permit = caller.admit_request()?.for_memory();
    acquire(&permit, bytes.len() + KEPT_BYTES)?;
    Ok(permit.attach_to(bytes))
}

/// Charges bytes to a permit. Fails at the memory limit.
fn acquire(permit: &Permit, bytes: usize) -> Result<(), Problem> {
    if permit.acquire_bytes(bytes) { Ok(()) } else { Err(Problem::busy()) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use server_common::limiter::Limiter;

    use super::*;

    #[tokio::test]
    async fn bodies_and_responses_count_until_they_are_dropped() {
        let limiter = Limiter::new(1, 10);
        let caller = Caller::new(Arc::clone(&limiter), None);
        let (request, body) =
            ActiveRequest::receive(&caller, Body::from("12345"), 5).await.unwrap();
        assert_eq!((body.as_ref(), limiter.bytes(), limiter.requests()), (&b"12345"[..], 5, 1));
        assert_eq!(
            ActiveRequest::start(&caller).err(),
            Some(Problem::busy()),
            "there is only one slot"
        );
        assert_eq!(request.count(6), Err(Problem::busy()));
        let response = request.charge("abcde").unwrap();
        assert_eq!((response.as_ref(), limiter.bytes()), (&b"abcde"[..], 10));
        drop(response);
        assert_eq!((limiter.bytes(), limiter.requests()), (0, 0));
        let too_large =
            ActiveRequest::receive(&caller, Body::from("123456"), 5).await.err().unwrap();
        assert_eq!(too_large.status, StatusCode::PAYLOAD_TOO_LARGE);
        let busy = ActiveRequest::receive(&caller, Body::from("12345678901"), 20).await.err();
        assert_eq!((busy, limiter.bytes()), (Some(Problem::busy()), 0));
    }
}
