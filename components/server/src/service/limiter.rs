//! Global and per-connection limits on requests in progress.
//!
//! A request acquires its bytes as they arrive, and then a slot. A read also acquires the bytes of its response, row by
//! row while it collects them. Both are released when the client has received the response or has disconnected.
//!
//! ```text
//!   RPC  ──► bytes of the request? ──no──► RESOURCE_EXHAUSTED, not executed
//!              │yes
//!            slot? ──no──► busy, not executed
//!              │yes
//!            execute ──► bytes of the response? ──no──► busy (only reads)
//!              │yes
//!            send ──► release everything
//! ```
//!
//! A write gets its response whatever the limit says: after the write, *busy* would be wrong, and the response is
//! short. Streams between stores have limits of their own. In a stream of batches each request acquires a slot, as a
//! unary request does; see [`server_common::limiter`]. Administrative RPCs have no field for *busy* in their response,
//! so a rejected one ends with `RESOURCE_EXHAUSTED`.

use std::sync::Arc;

use server_common::limiter::{Admission, Bounded, Limiter, RpcPolicy};

use crate::respond::{stalled, too_many_bytes, too_many_rpcs, too_many_streams};

/// A request without a slot gets a response with the region error *busy*, which the handler creates.
const POLICY: RpcPolicy = RpcPolicy { too_much: too_many_bytes, stalled, no_slot: None };

/// Other RPCs have no field for this error.
const STATUS_POLICY: RpcPolicy = RpcPolicy { no_slot: Some(too_many_rpcs), ..POLICY };

/// Limits the requests of a service. The handler of a read or write finds the permit in the extensions of the request,
/// and acquires the slot. It rejects a request without a permit.
pub fn bounded<S>(service: S, limiter: Arc<Limiter>) -> Bounded<S> {
    Bounded::new(service, move |path, quota| match path {
        // Clients must not be able to use up the streams that replication needs.
        "/tinykvpb.TinyKv/Raft"
        | "/tinykvext.TinyKvExt/BatchRaft"
        | "/tinykvpb.TinyKv/Snapshot" => {
            let permit = limiter.acquire_vital_stream(quota);
            let rejected = || Admission::Rejected(too_many_streams());
            permit.map_or_else(rejected, |permit| Admission::Stream(permit, POLICY))
        }
        "/tikvpb.Tikv/BatchCommands" => {
            let permit = limiter.acquire_stream(quota);
            permit.map_or(Admission::Busy, |permit| Admission::Stream(permit, POLICY))
        }
        "/tikvpb.Tikv/KvAwaitChanges" => {
            let permit = limiter.admit_wait(quota);
            permit.map_or(Admission::Busy, |permit| Admission::Unary(permit, POLICY))
        }
        "/grpc.health.v1.Health/Watch" => {
            let permit = limiter.acquire_stream(quota);
            let rejected = || Admission::Rejected(too_many_streams());
            permit.map_or_else(rejected, |permit| Admission::Stream(permit, STATUS_POLICY))
        }
        _ if path.starts_with("/tinykvpb.TinyKv/") || path.starts_with("/tikvpb.Tikv/") => {
            let permit = limiter.admit_rpc(quota);
            permit.map_or(Admission::Busy, |permit| Admission::Unary(permit, POLICY))
        }
        _ => {
            let permit = limiter.admit_rpc(quota);
            let rejected = || Admission::Rejected(too_many_rpcs());
            permit.map_or_else(rejected, |permit| Admission::Unary(permit, STATUS_POLICY))
        }
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use bytes::Bytes;
    use http_body::Body as _;
    use http_body_util::Full;
    use server_common::limiter::Permit;
    use tonic::Status;
    use tonic::body::Body;
    use tonic::codegen::{BoxFuture, Service, http};

    use super::*;

    /// Reports whether the request got a slot, and its length.
    #[derive(Clone)]
    struct Recorder;

    impl Service<http::Request<Body>> for Recorder {
        type Response = http::Response<Body>;
        type Error = Status;
        type Future = BoxFuture<Self::Response, Status>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
            Box::pin(async move {
                let mut length = 0;
                while let Some(frame) =
                    poll_fn(|context| Pin::new(request.body_mut()).poll_frame(context)).await
                {
                    length += frame?.data_ref().map_or(0, Bytes::len);
                }
                let permit = request.extensions().get::<Arc<Permit>>();
                let has_permit = permit.is_some_and(|permit| permit.acquire_slot());
                let mut response =
                    http::Response::new(Body::new(Full::<Bytes>::from("a response")));
                response.extensions_mut().insert((has_permit, length));
                Ok(response)
            })
        }
    }

    /// Returns a request with an empty message, and more bytes behind it.
    fn request(length: usize) -> http::Request<Body> {
        let mut request = http::Request::new(Body::new(Full::<Bytes>::from(vec![0; length])));
        *request.uri_mut() = "/tinykvpb.TinyKv/RawGet".parse().unwrap();
        request
    }

    #[test]
    fn request_and_byte_limits_are_enforced() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let limiter = Limiter::new(2, 10);
            let mut bounded = bounded(Recorder, Arc::clone(&limiter));
            let found = |response: &http::Response<Body>| {
                *response.extensions().get::<(bool, usize)>().unwrap()
            };
            let first = bounded.call(request(6)).await.unwrap();
            assert_eq!(found(&first), (true, 6));
            let too_long = bounded.call(request(5)).await.unwrap();
            let status = Status::from_header_map(too_long.headers()).unwrap();
            assert_eq!(status.code(), tonic::Code::ResourceExhausted);
            assert_eq!(
                (limiter.requests(), limiter.bytes()),
                (1, 6),
                "a rejected request must hold no bytes"
            );
            let second = bounded.call(request(4)).await.unwrap();
            let third = bounded.call(request(0)).await.unwrap();
            assert_eq!(found(&third), (false, 0), "two requests are in progress");
            let mut stream = request(1000);
            *stream.uri_mut() = "/tinykvpb.TinyKv/Raft".parse().unwrap();
            let received = bounded.call(stream).await.unwrap();
            assert_eq!(found(&received), (true, 1000), "streams of stores have their own limits");
            drop((first, second));
            assert_eq!((limiter.requests(), limiter.bytes()), (0, 0));
        });
    }
}
