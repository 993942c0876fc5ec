//! Applies the limits to the requests of a gRPC service.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::Full;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

use super::arriving::{Arriving, PrefixFirst, receive};
use super::encoding::replace_body;
use super::sending::Sending;
use super::{ConnectionQuota, Limiter, Origin, Permit};

/// The errors for a request that exceeds the limits.
#[derive(Clone, Copy, Debug)]
pub struct RpcPolicy {
    /// For a request with too many bytes.
    pub too_much: fn() -> Status,
    /// For a request that has stopped arriving.
    pub stalled: fn() -> Status,
    /// For a complete request that gets no slot. `None` if the service itself acquires the slot.
    pub no_slot: Option<fn() -> Status>,
}

/// How an RPC is admitted. The server decides this before it reads the request. The service finds the permit in the
/// extensions of the request, and charges the memory of its response to it.
///
/// Request bytes are charged as they arrive, and a stalled request times out.
pub enum Admission {
    /// A streaming RPC, whose service receives one message after the other. The memory of a message is released
    /// when the service has received it.
    Stream(Permit, RpcPolicy),
    /// A unary RPC. The service receives it when the request is complete.
    Unary(Permit, RpcPolicy),
    /// The service receives an empty request without a permit, and returns an error in its response.
    Busy,
    /// The RPC fails with this status.
    Rejected(Status),
}

/// The admission of a server that rejects each RPC beyond its limits with a status.
#[derive(Clone, Copy, Debug)]
pub struct RpcLimits {
    /// The paths of the RPCs that count as streams.
    pub streams: &'static [&'static str],
    /// The paths of those among them that are vital.
    pub vital: &'static [&'static str],
    /// The error for a stream beyond the limit.
    pub too_many_streams: fn() -> Status,
    /// The error for a unary RPC beyond the limit.
    pub too_many_rpcs: fn() -> Status,
    /// See [`RpcPolicy::too_much`].
    pub too_much: fn() -> Status,
    /// See [`RpcPolicy::stalled`].
    pub stalled: fn() -> Status,
}

impl RpcLimits {
    /// Returns a service that applies the limits to its requests.
    pub fn apply<S>(self, service: S, limiter: &Arc<Limiter>) -> Bounded<S> {
        let RpcLimits { streams, vital, too_many_streams, too_many_rpcs, too_much, stalled } = self;
        let policy = RpcPolicy { too_much, stalled, no_slot: Some(too_many_rpcs) };
        let limiter = Arc::clone(limiter);
        Bounded::new(service, move |path, quota| {
            let admitted = if streams.contains(&path) {
                let acquire = if vital.contains(&path) {
                    Limiter::acquire_vital_stream
                } else {
                    Limiter::acquire_stream
                };
                let permit = acquire(&limiter, quota).ok_or_else(too_many_streams);
                permit.map(|permit| Admission::Stream(permit, policy))
            } else {
                let permit = limiter.admit_rpc(quota).ok_or_else(too_many_rpcs);
                permit.map(|permit| Admission::Unary(permit, policy))
            };
            admitted.unwrap_or_else(Admission::Rejected)
        })
    }
}

type Admit = dyn Fn(&str, Option<&Arc<ConnectionQuota>>) -> Admission + Send + Sync;

/// A service with limits on its requests.
#[derive(Clone)]
pub struct Bounded<S> {
    service: S,
    admit: Arc<Admit>,
}

impl<S> Bounded<S> {
    /// Limits the requests of a service. `admit` decides by the path of a request, and gets the quota of its
    /// connection. A request with a quota in its extensions counts against that one instead.
    pub fn new(
        service: S,
        admit: impl Fn(&str, Option<&Arc<ConnectionQuota>>) -> Admission + Send + Sync + 'static,
    ) -> Self {
        Bounded { service, admit: Arc::new(admit) }
    }
}

impl<S: NamedService> NamedService for Bounded<S> {
    const NAME: &'static str = S::NAME;
}

/// An empty, uncompressed gRPC message.
const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

impl<S> Service<http::Request<Body>> for Bounded<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Error: Send + 'static,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Self::Response, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let connection = request.extensions().get::<Origin>().map(|origin| &origin.quota);
        let share = request.extensions().get::<Arc<ConnectionQuota>>();
        let both =
            connection.zip(share).map(|(connection, share)| Arc::new(connection.charging(share)));
        let quota = both.as_ref().or(share).or(connection);
        let (permit, policy, is_stream) = match (self.admit)(request.uri().path(), quota) {
            Admission::Stream(permit, policy) => (Arc::new(permit), policy, true),
            Admission::Unary(permit, policy) => (Arc::new(permit), policy, false),
            Admission::Busy => {
                let empty = request.map(|_| Body::new(Full::new(EMPTY_MESSAGE)));
                return Box::pin(self.service.call(empty));
            }
            Admission::Rejected(status) => {
                return Box::pin(std::future::ready(Ok(status.into_http())));
            }
        };
        request.extensions_mut().insert(Arc::clone(&permit));
        // The future needs a service of its own, and must use the one that is ready.
        let next = self.service.clone();
        let mut service = std::mem::replace(&mut self.service, next);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let lists = proto::lists::of_rpc(head.uri.path());
            let body = if is_stream {
                Body::new(Arriving::new(body, Arc::clone(&permit), policy, lists))
            } else {
                match receive(body, &permit, policy, lists).await {
                    Ok(body) => body,
                    Err(status) => return Ok(status.into_http()),
                }
            };
            let body = Body::new(PrefixFirst::new(body));
            let mut response = service.call(http::Request::from_parts(head, body)).await?;
            replace_body(&mut response);
            Ok(response.map(|body| Body::new(Sending::new(body, permit))))
        })
    }
}
