//! A cluster with a CA, a server that responds to every request, and clients.

use std::convert::Infallible;
use std::error::Error as _;
use std::future::{Ready, poll_fn, ready};
use std::io::{self, IoSlice};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use slog::Logger;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::tokio_stream::Stream;
use tonic::server::NamedService;
use tonic::transport::Endpoint;
use tonic::transport::server::Connected;
use tower::Service;
use util::clock::{Clock as _, ManualClock};
use util::log::{Capture, Level};

use crate::ca::{CertificateAuthority, CertificateFiles};
use crate::{Accepted, Acceptor, Bearer, Config, Guard, Peer, Role, Security};

/// A request that reads data.
pub(super) const GET: &str = "/tinykvpb.TinyKv/KvGet";

pub(super) const DAY: Duration = Duration::from_hours(24);

/// A CA of the cluster `shop`, and a log.
pub(super) struct Fixture {
    pub(super) home: TempDir,
    pub(super) ca: CertificateAuthority,
    pub(super) clock: ManualClock,
    pub(super) log: Logger,
    pub(super) capture: Capture,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        let ca = CertificateAuthority::create(home.path(), "shop", clock.wall()).unwrap();
        let (log, capture) = Capture::open(Level::Info, 1000, Arc::new(clock.clone()));
        Fixture { home, ca, clock, log, capture }
    }

    /// Settings with a certificate and the CA in a directory.
    pub(super) fn config(directory: &Path, made: CertificateFiles) -> Config {
        let CertificateFiles { certificate, key } = made;
        Config { ca: directory.join("ca.pem"), certificate, key, ..Config::default() }
    }

    pub(super) fn store(&self) -> Config {
        let made = self.ca.store(&[], self.clock.wall()).unwrap();
        Self::config(self.home.path(), made)
    }

    pub(super) fn client(&self, role: Role) -> Config {
        let made = self.ca.client("ada", role, self.clock.wall()).unwrap();
        Self::config(self.home.path(), made)
    }

    pub(super) fn server_security(&self, config: &Config) -> Security {
        let clock = Arc::new(self.clock.clone());
        Security::of_server(config, clock, self.log.clone()).unwrap()
    }

    pub(super) fn client_security(&self, config: &Config) -> Security {
        self.client_security_at(config, &self.clock)
    }

    /// A client on a machine with another clock.
    pub(super) fn client_security_at(&self, config: &Config, clock: &ManualClock) -> Security {
        Security::of_client(config, Arc::new(clock.clone()), self.log.clone()).unwrap()
    }

    pub(super) async fn serve(&self, config: &Config) -> Server {
        let security = self.server_security(config);
        self.serve_with(&security, security.acceptor(self.log.clone())).await
    }

    pub(super) async fn serve_with(&self, security: &Security, acceptor: Acceptor) -> Server {
        let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = tonic::transport::Server::builder();
        let mut server = server.layer(Guard::new(security, self.log.clone()));
        let serving =
            server.add_service(NameService).serve_with_incoming(Incoming { listener, acceptor });
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { serving.await.unwrap() });
        Server { port, _tasks: tasks }
    }

    /// The next warning in the log, which must be the only one. The task of the server may write it after the client
    /// has returned.
    pub(super) async fn warning(&self) -> String {
        loop {
            let mut warnings = self.warnings();
            match warnings.len() {
                0 => tokio::task::yield_now().await,
                1 => return warnings.remove(0),
                _ => panic!("more than one line: {warnings:?}"),
            }
        }
    }

    /// The warnings in the log since the last time, each with its error.
    pub(super) fn warnings(&self) -> Vec<String> {
        let entries = self.capture.take().into_iter().filter(|entry| entry.level == Level::Warn);
        let text = |entry: util::log::Entry| {
            let error = entry.values.get("error").cloned().unwrap_or_default();
            format!("{}: {error}", entry.message)
        };
        entries.map(text).collect()
    }
}

/// A server that runs until it is dropped.
pub(super) struct Server {
    pub(super) port: u16,
    _tasks: JoinSet<()>,
}

impl Server {
    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
}

/// Makes a request over a new connection. Returns the name by which the server knows the client, or the whole error.
pub(super) async fn call(security: &Security, url: &str, path: &str) -> Result<String, String> {
    let whole = |error: tonic::transport::Error| {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(error) = source {
            text = format!("{text}: {error}");
            source = error.source();
        }
        text
    };
    let endpoint = Endpoint::from_shared(url.to_owned()).unwrap();
    let connected = endpoint.connect_with_connector(security.connector()).await;
    let mut channel = Bearer::new(connected.map_err(whole)?, security);
    poll_fn(|context| Service::<http::Request<Body>>::poll_ready(&mut channel, context))
        .await
        .map_err(whole)?;
    let request = http::Request::post(path).body(Body::empty()).unwrap();
    let response = channel.call(request).await.map_err(whole)?;
    let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
    match header("grpc-status") {
        Some("0") => Ok(header("name").unwrap_or_default().to_owned()),
        code => Err(format!("{}: {}", code.unwrap(), header("grpc-message").unwrap_or_default())),
    }
}

/// Responds to every request with the name of the client.
#[derive(Clone)]
struct NameService;

impl NamedService for NameService {
    const NAME: &'static str = "tinykvpb.TinyKv";
}

impl Service<http::Request<Body>> for NameService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let peer = request.extensions().get::<Peer>().unwrap();
        assert!(peer.is_identified(), "the guard has permitted the request");
        let identity = peer.identity().unwrap();
        let response = http::Response::builder().header("content-type", "application/grpc");
        let response = response.header("grpc-status", "0").header("name", identity.name());
        ready(Ok(response.body(Body::empty()).unwrap()))
    }
}

/// The connections of a port.
struct Incoming {
    listener: TcpListener,
    acceptor: Acceptor,
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let accepted = std::task::ready!(self.listener.poll_accept(context));
        let connection = |(stream, address)| Connection(self.acceptor.accept(stream, address));
        Poll::Ready(Some(accepted.map(connection)))
    }
}

struct Connection(Accepted);

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.0.peer().clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
