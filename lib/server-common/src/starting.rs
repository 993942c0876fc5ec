//! The port of a scheduler that waits for etcd. It serves only the
//! diagnostics, by which the founders of a cluster agree, and `status` explains an outage.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use proto::tinykvext::diagnostics_server::DiagnosticsServer;
use security::{Guard, Security};
use slog::Logger;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Bytes, Service, StdError, http};
use tonic::transport::Server;

use crate::Diagnostics;
use crate::incoming::Incoming;
use crate::limiter::{Bounded, Limiter, peer_layer};

/// How long the connections may take to close.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The temporary server.
pub struct Starting {
    stop: oneshot::Sender<()>,
    task: JoinSet<Result<(), tonic::transport::Error>>,
}

impl Starting {
    /// Accepts the connections of `listener` until [`finish`](Self::finish).
    pub fn serve(
        transport: Server,
        listener: &TcpListener,
        diagnostics: Bounded<DiagnosticsServer<Diagnostics>>,
        security: &Security,
        limiter: &Arc<Limiter>,
        logger: &Logger,
    ) -> io::Result<Self> {
        let listener = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
        let incoming = Incoming::new(listener, security.acceptor(logger.clone()), limiter);
        let service = OnlyDiagnostics(diagnostics);
        let server = transport.layer(peer_layer()).layer(Guard::new(security, logger.clone()));
        let (stop, stopped) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(server.serve_with_incoming_shutdown(service, incoming, async {
            let _ = stopped.await;
        }));
        Ok(Starting { stop, task })
    }

    /// Closes the connections, so that clients reconnect to the real server.
    pub async fn finish(mut self) {
        drop(self.stop);
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.task.join_next()).await;
    }
}

/// Rejects all other RPCs with a status after which clients retry.
#[derive(Clone)]
struct OnlyDiagnostics<S>(S);

impl<S, B> Service<http::Request<B>> for OnlyDiagnostics<S>
where
    B: tonic::codegen::Body<Data = Bytes, Error: Into<StdError>> + Send + 'static,
    S: Service<http::Request<Body>, Response = http::Response<Body>, Future: Send + 'static>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        if request.uri().path().starts_with("/tinykvext.Diagnostics/") {
            return Box::pin(self.0.call(request.map(Body::new)));
        }
        Box::pin(async { Ok(Status::unavailable("the server is starting").into_http()) })
    }
}
