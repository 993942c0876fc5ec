//! A client of several etcd members. All requests go to one member until it fails, and then to the next.
//!
//! A member that has stopped rejects connections immediately. If the requests were spread over all members, a part
//! of them would fail until that member is back. But a new leader needs several successful requests in a row.
//!
//! A failed request is not retried here. etcd may have executed it, and only the caller knows whether it can be
//! repeated.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use security::Connector;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Code, Status};

use crate::error::NodeError;
use crate::url::without_scheme;

/// Timeout for a new connection, and interval and timeout of keepalive pings.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Connections to all members of an etcd cluster.
#[derive(Clone)]
pub struct Endpoints {
    members: Vec<Channel>,
    /// The member that is ready for the next request.
    chosen: usize,
    /// The member that all clones use until it fails.
    current: Arc<AtomicUsize>,
}

impl Endpoints {
    /// Creates connections to these URLs, which are encrypted if a URL begins with `https`. `timeout` limits each
    /// request.
    pub fn new(
        urls: &[String],
        connector: &Connector,
        timeout: Option<Duration>,
    ) -> Result<Self, NodeError> {
        let member = |url: &String| {
            let endpoint = Endpoint::try_from(url.clone())
                .map_err(|error| NodeError::Etcd(format!("{url}: {error}")))?
                .connect_timeout(CONNECTION_TIMEOUT)
                .http2_keep_alive_interval(CONNECTION_TIMEOUT)
                .keep_alive_timeout(CONNECTION_TIMEOUT);
            let endpoint = match timeout {
                Some(timeout) => endpoint.timeout(timeout),
                None => endpoint,
            };
            if url.starts_with("unix:") {
                return Ok(endpoint.connect_lazy());
            }
            Ok(endpoint.connect_with_connector_lazy(connector.clone()))
        };
        let members = urls.iter().map(member).collect::<Result<Vec<_>, NodeError>>()?;
        assert!(!members.is_empty(), "there must be at least one etcd endpoint");
        Ok(Endpoints { members, chosen: 0, current: Arc::default() })
    }

    /// Sends further requests to the next member.
    pub fn switch_member(&self) {
        let next = (self.current.load(Ordering::Relaxed) + 1) % self.members.len();
        self.current.store(next, Ordering::Relaxed);
    }
}

impl Service<http::Request<Body>> for Endpoints {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = BoxFuture<Self::Response, Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.chosen = self.current.load(Ordering::Relaxed);
        self.members[self.chosen].poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let chosen = self.chosen;
        let current = Arc::clone(&self.current);
        let next = (chosen + 1) % self.members.len();
        let called = self.members[chosen].call(request);
        Box::pin(async move {
            let outcome = called.await;
            if outcome.as_ref().map_or(true, is_unavailable) {
                // If several requests fail at the same time, only one of them switches to the next member.
                let _ =
                    current.compare_exchange(chosen, next, Ordering::Relaxed, Ordering::Relaxed);
            }
            outcome
        })
    }
}

/// Returns whether the member asks the client to try another member.
fn is_unavailable(response: &http::Response<Body>) -> bool {
    let status = Status::from_header_map(response.headers());
    status.is_some_and(|status| status.code() == Code::Unavailable)
}

/// After this time without a connection, a process counts as stopped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the first URL at which a process accepts connections.
pub(crate) async fn first_listening<'a>(urls: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    for url in urls {
        let connecting = tokio::net::TcpStream::connect(without_scheme(url).unwrap_or(url));
        if matches!(tokio::time::timeout(PROBE_TIMEOUT, connecting).await, Ok(Ok(_))) {
            return Some(url);
        }
    }
    None
}
