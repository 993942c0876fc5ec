//! Starts and stops a gateway.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use futures_util::future::{LocalBoxFuture, OptionFuture, try_join};
use rpc::Cluster as _;
use security::{CredentialsError, Security};
use server_common::http::{self, Mode};
use server_common::limiter::Limiter;
use server_common::{
    About, Failure, ListenError, Listener, async_runtime, cores, listen, listen_address,
    listen_to_signals, stop_on_panic,
};
use slog::{Logger, info, warn};
use tinykv_client::Client;
use tokio::net::TcpListener;
use util::clock::SystemClock;
use util::fatal::Fatal;
use util::shutdown::{Stop, Stopping};

use crate::config::Config;
use crate::data::caller::Shares;
use crate::etcd_port::{EtcdPort, serve_etcd};
use crate::guard::{Guard, guard};
use crate::login;
use crate::tokens::Tokens;
use crate::unread::discard_unread_body;
use crate::{console, data, heartbeat};

/// The delay between two attempts to connect to the scheduler.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The number of large requests that a gateway sends to one store at a time. No budget counts their copies in the transport.
const UNARY_MAX: usize = 8;

/// How long the requests in progress may take after a signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a gateway stopped.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The gateway cannot listen on its address.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificates(#[from] CredentialsError),
    /// Other machines would reach the port without TLS.
    #[error("{0}")]
    Exposed(security::ExposureError),
    /// The cluster rejects the client.
    #[error(transparent)]
    Client(#[from] tinykv_client::Error),
    /// A thread or a signal handler could not be started.
    #[error("the process cannot run: {0}")]
    System(#[from] io::Error),
    /// An internal error stopped the gateway.
    #[error("the gateway had to stop: {0}")]
    Failed(String),
}

impl From<GatewayError> for Fatal {
    fn from(error: GatewayError) -> Self {
        error.to_string().into()
    }
}

/// Runs a gateway until a signal or an error stops it.
pub fn run(config: &Config, _about: &About, logger: &Logger) -> Result<(), GatewayError> {
    let addr = listen_address(&config.addr).expect("the settings were validated");
    let etcd_addr = listen_address(&config.etcd.addr);
    for addr in std::iter::once(addr).chain(etcd_addr) {
        config.security.check_exposure(addr).map_err(GatewayError::Exposed)?;
        if !config.security.is_on() && !addr.ip().is_loopback() {
            warn!(logger, "every process that reaches this port has full access"; "addr" => %addr);
        }
    }
    // For stores the gateway is a client, so its certificate must not be that of a store.
    let security = Security::of_client(&config.security, Arc::new(SystemClock), logger.clone())?;
    let stop = Stop::new();
    listen_to_signals(stop.trigger(), logger.clone())?;
    let failure = Arc::new(Failure::new(stop.trigger()));
    stop_on_panic(Arc::clone(&failure));
    let served = async_runtime(cores(config.cores))?.block_on(async {
        let (listener, addr) = listen(addr, "-addr").await?;
        let etcd = OptionFuture::from(etcd_addr.map(|addr| listen(addr, "-etcd-addr")));
        let (etcd, etcd_addr) = etcd.await.transpose()?.unzip();
        let stopping = stop.stopping();
        let Some(client) = connect(config, &security, &stopping, logger).await? else {
            return Ok(());
        };
        if let Some(addr) = etcd_addr {
            info!(logger, "etcd port open"; "addr" => %addr);
        }
        info!(logger, "serving"; "addr" => %addr);
        let shares = Shares::new(config);
        let routes = data::routes(client.clone(), config, Arc::clone(&shares))
            .merge(console::routes(client.clone(), None));
        let http = serve(listener, routes, config, &security, stopping.clone(), logger);
        let peers = Arc::default();
        let etcd = async {
            let Some(listener) = etcd else { return Ok(()) };
            let port = EtcdPort { listener, shares, peers: Arc::clone(&peers) };
            // Only this port fails fast, because its clients try another gateway by themselves.
            serve_etcd(port, client.fork(), config, &security, &stopping, logger).await
        };
        let record = heartbeat::record(config, addr, etcd_addr);
        let scheduler = client.scheduler();
        tokio::select! {
            served = try_join(http, etcd) => served.map(drop),
            never = scheduler.follow_tokens(&security, logger) => match never {},
            never = heartbeat::run(record, &peers, scheduler, &security, logger) => match never {},
        }
    });
    if let Some(reason) = failure.reason() {
        return Err(GatewayError::Failed(reason.to_string()));
    }
    served?;
    info!(logger, "stopped");
    Ok(())
}

/// Serves the console of a cluster, without its data, until the process is asked to stop. `scheduler` is the address of
/// a scheduler.
pub fn serve_console<'a>(
    listener: TcpListener,
    scheduler: &'a str,
    security: &'a Security,
    stopping: &'a Stopping,
    logger: &'a Logger,
) -> LocalBoxFuture<'a, Result<(), Box<dyn Error>>> {
    Box::pin(async move {
        let config = Config { scheduler: scheduler.to_owned(), ..Config::default() };
        let Some(client) = connect(&config, security, stopping, logger).await? else {
            return Ok(());
        };
        let routes = console::routes(client.clone(), None).merge(data::no_routes());
        tokio::select! {
            served = serve(listener, routes, &config, security, stopping.clone(), logger) => Ok(served?),
            never = client.scheduler().follow_tokens(security, logger) => match never {},
        }
    })
}

/// Tries to connect until it succeeds. Returns `None` after a signal.
async fn connect(
    config: &Config,
    security: &Security,
    stopping: &Stopping,
    logger: &Logger,
) -> Result<Option<Client>, GatewayError> {
    let attempts = async {
        loop {
            let settings = tinykv_client::Config {
                security: security.clone(),
                unary_max: UNARY_MAX,
                ..tinykv_client::Config::default()
            };
            match Client::connect_with(&config.scheduler, settings).await {
                Err(error) if error.is_retryable() => {
                    warn!(logger, "the scheduler cannot be reached; trying again"; "error" => %error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                connected => return connected,
            }
        }
    };
    tokio::select! {
        connected = attempts => {
            let client = connected?;
            info!(logger, "connected to the scheduler"; "cluster" => client.scheduler().cluster_id());
            Ok(Some(client))
        }
        () = stopping.asked() => Ok(None),
    }
}

/// Serves routes until the process is asked to stop, and then completes the requests in progress.
pub(crate) async fn serve(
    listener: TcpListener,
    routes: Router,
    config: &Config,
    security: &Security,
    stopping: Stopping,
    logger: &Logger,
) -> Result<(), GatewayError> {
    let address = listener.local_addr()?;
    let tokens = Tokens::new(security.clone());
    let guarding = Guard::new(address, config, tokens.clone(), stopping.clone(), logger.clone());
    let routes = routes
        .merge(login::routes(tokens))
        .layer(from_fn_with_state(guarding, guard))
        .layer(from_fn(discard_unread_body));
    let limiter = Limiter::of_connections(config.limits.connections as usize);
    let listener = Listener::new(listener, security.http_acceptor(logger.clone()), limiter);
    let late = async {
        stopping.asked().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        () = http::serve(listener, routes, Mode::KeepAlive, stopping.clone()) => {}
        () = late => {
            warn!(logger, "some requests did not finish in time"; "waited" => ?DRAIN_TIMEOUT);
        }
    }
    Ok(())
}
