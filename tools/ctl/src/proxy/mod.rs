//! A local TLS proxy, for applications that do not support TLS.
//!
//! TinySQL, for example, supports neither TLS nor certificates. It learns the addresses of schedulers and stores from
//! the scheduler's responses. So the proxy replaces the addresses in these responses by its own:
//!
//! ```text
//!   client ─── plain, port 2379 ───► RPCs, one by one ───── TLS ──► the leader of the schedulers
//!      ▲                                    │
//!      └── "store 4 is at 127.0.0.1:41234" ─┘ [responses]
//!      └── plain, port 41234 ──────► bytes ─────────────── TLS ──► store 4                       [tunnels]
//! ```
//!
//! - All schedulers are behind one port. The proxy finds their leader, so an application never needs another address,
//!   also after a restart of the proxy.
//! - RPCs and streams pass through unchanged: their metadata, deadlines, trailers, cancellation and flow control.
//! - New connections use the current certificate files.
//!
//! # Limitations
//!
//! The proxy accepts connections even while a store is down, and then closes them. So an application cannot always see
//! that its request was not sent: a raw write then has an unknown outcome.

mod command;
mod responses;
#[cfg(test)]
mod tests;
mod tunnels;

use std::convert::Infallible;
use std::sync::Arc;

use http::header::HeaderName;
use http::{Request, Response};
use rpc::SchedulerClient;
use security::Security;
use server_common::incoming::Incoming;
use server_common::limiter::Limiter;
use slog::Logger;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Error, Server};

pub use command::Proxy;
pub(crate) use command::run;
use responses::{Endpoints, rewriter};
use tunnels::Tunnels;

/// The header with which a client accepts compressed responses.
const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");

/// Serves a cluster to the applications that reach `listener`, which must have a loopback address. Every such
/// application gets the rights of the certificate in `security`. Serves until the future is dropped.
async fn serve(
    listener: TcpListener,
    scheduler: SchedulerClient,
    security: &Security,
    log: &Logger,
) -> Result<(), Error> {
    let address = listener.local_addr().expect("it listens");
    assert!(
        address.ip().is_loopback(),
        "other machines must not get the rights of the certificate"
    );
    let tunnels = Tunnels::new(address.ip(), security.connector(), log.clone());
    let endpoints = Arc::new(Endpoints { scheduler: address, tunnels });
    let serve = tower::service_fn(move |request| {
        let scheduler = scheduler.clone();
        let endpoints = Arc::clone(&endpoints);
        async move { Ok::<_, Infallible>(forward(request, &scheduler, &endpoints).await) }
    });
    Server::builder().serve_with_incoming(serve, accept_plain(listener, log)).await
}

/// Accepts any number of unencrypted connections.
fn accept_plain(listener: TcpListener, log: &Logger) -> Incoming {
    let acceptor = Security::default().acceptor(log.clone());
    Incoming::new(listener, acceptor, &Limiter::of_connections(usize::MAX))
}

/// Forwards a request to the scheduler, and replaces the addresses in its response.
async fn forward(
    mut request: Request<Body>,
    scheduler: &SchedulerClient,
    endpoints: &Endpoints,
) -> Response<Body> {
    let Some(rewriter) = rewriter(request.uri().path()) else {
        return scheduler.forward(request).await;
    };
    request.headers_mut().remove(ACCEPT_ENCODING);
    let response = scheduler.forward(request).await;
    let rewritten = responses::rewrite(response, rewriter, endpoints).await;
    rewritten.unwrap_or_else(|error| Status::unavailable(format!("proxy: {error}")).into_http())
}
