//! The port of etcd's API, with gRPC and its JSON form.
//!
//! ```text
//!   HTTP/2 ────► roles ─────────────┐
//!   HTTP/1.1 ──► guard ──► json ────┴─► applications ──► limits ──► grpc ──► etcd_layer
//!                      └─► pages: version, health and metrics
//! ```

mod applications;
mod grpc;
mod json;
mod pages;
mod read_ahead;
mod rpcs;
mod status;

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use axum::middleware::{from_fn, from_fn_with_state};
use etcd_layer::{Layer, Member, Warning};
use futures_util::future::BoxFuture;
use rpc::Cluster as _;
use rpc::dial::with_sources;
use security::{Security, Watched};
use server_common::http::{self, Mode};
use server_common::incoming::Incoming;
use server_common::limiter::peer_layer;
use server_common::{Listener, Transport};
use slog::{Logger, warn};
use tinykv_client::Client;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tower::util::MapRequestLayer;
use util::metrics::Registry;
use util::shutdown::Stopping;

use self::applications::Applications;
use self::grpc::Service;
use crate::config::Config;
use crate::data::caller::{Callers, Shares};
use crate::guard::{Guard, guard};
use crate::heartbeat::{Peers, etcd_urls};
use crate::server::GatewayError;
use crate::tokens::Tokens;
use crate::unread::discard_unread_body;

/// The version of etcd that the port reports. Kubernetes sends progress requests only to recent ones.
const VERSION: &str = "3.6.0";

/// A client that renews thousands of leases fills the window of its stream with frames of 14 bytes.
const TRANSPORT: Transport =
    Transport { streams: 4096, stream_window: 128 << 10, small_frames: 16 << 10 };

/// How long the requests in progress may take after a signal. Watches and keep-alives do not end by themselves.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the candidates for locks may take to withdraw after that. Their keys otherwise end with their leases.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The open port, the limits that it shares with the HTTP port, and the other gateways for its member list.
pub struct EtcdPort {
    pub(crate) listener: TcpListener,
    pub(crate) shares: Arc<Shares>,
    pub(crate) peers: Arc<Peers>,
}

impl EtcdPort {
    /// Returns the port of a process that does not register as a gateway, such as the playground.
    pub fn alone(listener: TcpListener, shares: Arc<Shares>) -> Self {
        EtcdPort { listener, shares, peers: Arc::default() }
    }
}

/// Serves etcd's API, and expires leases, until the process is asked to stop.
pub fn serve_etcd<'a>(
    port: EtcdPort,
    client: Client,
    config: &'a Config,
    security: &'a Security,
    stopping: &'a Stopping,
    logger: &'a Logger,
) -> BoxFuture<'a, Result<(), GatewayError>> {
    // Without the box, the playground would compile the whole port a second time.
    Box::pin(serve(port, client, config, security, stopping, logger))
}

async fn serve(
    EtcdPort { listener, shares, ref peers }: EtcdPort,
    client: Client,
    config: &Config,
    security: &Security,
    stopping: &Stopping,
    logger: &Logger,
) -> Result<(), GatewayError> {
    let address = listener.local_addr()?;
    let limiter = Arc::clone(&shares.limiter);
    let urls = etcd_urls(config, address);
    let member =
        Member { cluster_id: client.scheduler().cluster_id(), member_id: member_id(&urls[0]) };
    let layer = Layer::new(client.clone(), member);
    let applications = Applications {
        layer: layer.clone(),
        for_keep_alives: client.fork(),
        callers: Callers::new(shares, client),
    };
    let tokens = Tokens::new(security.clone());
    let registry = Registry::new("tinygateway");
    let services =
        Service::new(tokens.clone(), urls, Arc::clone(peers), stopping.clone(), &registry)
            .routes(&limiter);

    let guarding = Guard::new(address, config, tokens, stopping.clone(), logger.clone());
    let routes = json::routes(&services, &applications)
        .merge(pages::routes(layer.clone(), registry, Arc::clone(&limiter)))
        .layer(from_fn_with_state(guarding, guard))
        .layer(from_fn(discard_unread_body));
    let listener = Listener::new(listener, security.mixed_acceptor(logger.clone()), limiter);
    let (for_grpc, for_http, accepting) = listener.split();
    let grpc = TRANSPORT
        .server()
        .layer(peer_layer())
        .layer(security::Guard::new(security, logger.clone()).with_classes(rpcs::class))
        .layer(MapRequestLayer::new(move |mut request: Request<Watched<Body>>| {
            let uri = request.uri().clone();
            let mut caller = applications.identify(uri.path(), request.extensions_mut());
            // All clients that have not signed in yet would otherwise share one quota.
            if uri.path() == rpcs::AUTHENTICATE {
                request.extensions_mut().insert(caller.exempt());
            }
            request
        }))
        .add_routes(services)
        .serve_with_incoming_shutdown(Incoming::from(for_grpc), stopping.asked());
    let http =
        http::serve(for_http, json::with_old_paths(routes), Mode::KeepAlive, stopping.clone());
    let late = async {
        tokio::select! {
            never = accepting => match never {},
            () = stopping.asked() => sleep(DRAIN_TIMEOUT).await,
        }
    };
    let on_warning = |warning| match warning {
        Warning::RepairFailed(error) => {
            warn!(logger, "cannot repair etcd's leases after a recovery, so they may not expire; trying again";
                "error" => with_sources(&error));
        }
        Warning::RevokeFailed(error) => {
            warn!(logger, "cannot revoke one of etcd's leases, so it expires late; trying again";
                "error" => with_sources(&error));
        }
    };
    let served = tokio::select! {
        (served, ()) = async { tokio::join!(grpc, http) } => served,
        () = late => Ok(()),
        never = Box::pin(layer.run(on_warning)) => match never {},
    };
    let _ = timeout(WITHDRAWAL_TIMEOUT, layer.await_withdrawals()).await;
    served.map_err(|error| GatewayError::Failed(error.to_string()))
}

/// Returns the same id for a URL at every gateway.
fn member_id(url: &str) -> u64 {
    util::Rng::new(0).fork(url).next_u64().max(1)
}
