//! A request in progress, with the memory of its body and of its response.
//!
//! A request counts the bytes of its body as they arrive, and those of its response until the client has received
//! them. If the limit is reached, the request is rejected, and nothing is written.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use futures_util::StreamExt as _;
use serde::Serialize;
use server_common::limiter::Permit;
use tokio::time::timeout;
use util::memory::Charged;

use crate::memory::Buffer;
use crate::problem::Problem;

/// How long the gateway waits for the next part of a body.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A request in progress.
pub(crate) struct ActiveRequest(Arc<Permit>);

impl ActiveRequest {
    /// Starts a request without a body.
    pub(crate) fn start(permit: Arc<Permit>) -> Result<Self, Problem> {
        if permit.acquire_slot() { Ok(ActiveRequest(permit)) } else { Err(Problem::busy()) }
    }

    /// Starts a request, and receives its body of at most `max` bytes.
    pub(crate) async fn receive(
        permit: Arc<Permit>,
        body: Body,
        max: usize,
    ) -> Result<(Self, Bytes), Problem> {
        let mut received = Buffer::new(&permit);
        let mut parts = body.into_data_stream();
        loop {
            let part = match timeout(STALL_TIMEOUT, parts.next()).await {
                Ok(None) => break,
                Ok(Some(Ok(part))) => part,
                Ok(Some(Err(_))) | Err(_) => {
                    let detail = "the body has stopped arriving; send the request again";
                    return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "incomplete", detail));
                }
            };
            if received.len() + part.len() > max {
                return Err(Problem::too_large("the body", max));
            }
            received.write_all(&part).map_err(|_| Problem::busy())?;
        }
        let received = received.into_bytes();
        // A client that sends slowly must not take a slot from the others, so this comes last.
        Ok((ActiveRequest::start(permit)?, received))
    }

    /// Charges bytes until the end of the request.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), Problem> {
        if self.0.acquire_bytes(bytes) { Ok(()) } else { Err(Problem::busy()) }
    }

    /// Returns the body of the response for a value, which the client has charged already. The request ends when the
    /// application has received it.
    pub(crate) fn respond_with(self, value: Bytes) -> Bytes {
        Bytes::from_owner(Charged::new(value, self))
    }

    /// The same for a response in JSON.
    pub(crate) fn respond_with_json(self, content: &impl Serialize) -> Result<Bytes, Problem> {
        let mut text = Buffer::new(&self.0);
        serde_json::to_writer(&mut text, content).map_err(|_| Problem::busy())?;
        let text = text.into_bytes();
        Ok(self.respond_with(text))
    }
}

#[cfg(test)]
mod tests {
    use server_common::limiter::Limiter;

    use super::*;
    use crate::memory::SMALL_BYTES;

    #[tokio::test]
    async fn bodies_and_responses_count_until_they_are_dropped() {
        let limiter = Limiter::new(1, 2000);
        let admit = || Arc::new(limiter.admit_rpc(None).unwrap());
        let receive = async |bytes: usize, max| {
            ActiveRequest::receive(admit(), Body::from(vec![7; SMALL_BYTES + bytes]), max).await
        };
        let (request, body) = receive(500, 5000).await.unwrap();
        assert_eq!(body, vec![7; SMALL_BYTES + 500]);
        assert_eq!((limiter.bytes(), limiter.requests()), (500, 1));
        let second = ActiveRequest::start(admit());
        assert_eq!(second.err(), Some(Problem::busy()), "there is only one slot");

        let response = request.respond_with_json(&"a".repeat(1000)).unwrap();
        assert_eq!(response, format!("\"{}\"", "a".repeat(1000)));
        assert!(limiter.bytes() >= 500 + response.len() - SMALL_BYTES);
        drop(response);
        assert_eq!((limiter.bytes(), limiter.requests()), (0, 0));

        let escaped = ActiveRequest::start(admit()).unwrap().respond_with_json(&"\0".repeat(1000));
        assert_eq!(escaped, Err(Problem::busy()));
        let too_large = receive(1, SMALL_BYTES).await.err().unwrap();
        assert_eq!(too_large.status, StatusCode::PAYLOAD_TOO_LARGE);
        assert_eq!((receive(2001, 5000).await.err(), limiter.bytes()), (Some(Problem::busy()), 0));
    }
}
