//! The client port of a scheduler that still waits for etcd. It serves only the diagnostics, by which the founders of
//! a cluster agree, and `status` explains an outage.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use proto::tinykvext::ServerInfoResponse;
use security::{Guard, Security};
use server_common::Diagnostics;
use server_common::incoming::Incoming;
use server_common::limiter::{Limiter, peer_layer};
use slog::Logger;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Bytes, Service, StdError, http};
use tonic::transport::Server;

use super::limits::limited;

/// How long the connections may take to close.
const DRAIN_MAX: Duration = Duration::from_millis(200);

/// Reports what a starting scheduler waits for.
pub(crate) fn set_activity(diagnostics: &Diagnostics, activity: &str, is_blank: bool) {
    let info = ServerInfoResponse { activity: activity.to_owned(), is_blank, ..Default::default() };
    diagnostics.set_source(move || info.clone());
}

/// The temporary server.
pub(crate) struct Starting {
    stop: oneshot::Sender<()>,
    task: JoinSet<Result<(), tonic::transport::Error>>,
}

impl Starting {
    pub(crate) fn serve(
        transport: Server,
        listener: &TcpListener,
        diagnostics: &Diagnostics,
        security: &Security,
        limiter: &Arc<Limiter>,
        logger: &Logger,
    ) -> io::Result<Self> {
        let listener = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
        let incoming = Incoming::new(listener, security.acceptor(logger.clone()), limiter);
        let service = OnlyDiagnostics(limited(diagnostics.server(), limiter));
        let server = transport.layer(peer_layer()).layer(Guard::new(security, logger.clone()));
        let (stop, stopped) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(server.serve_with_incoming_shutdown(service, incoming, async {
            let _ = stopped.await;
        }));
        Ok(Starting { stop, task })
    }

    /// Closes the connections, so that clients reconnect to the real server.
    pub(crate) async fn finish(mut self) {
        drop(self.stop);
        let _ = tokio::time::timeout(DRAIN_MAX, self.task.join_next()).await;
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
        Box::pin(async {
            Ok(Status::unavailable("the scheduler waits for the others").into_http())
        })
    }
}
