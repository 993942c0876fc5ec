//! Bearer tokens on RPCs, at both ends.
//!
//! ```text
//!   client:  Bearer ──── adds the token to each RPC
//!   server:  Watched ─── fails the request stream when the token expires, and then ends the response stream
//! ```
//!
//! A stream may be open for days. Without the server part, it would outlive the revocation of its token. Responses
//! get a grace period, so that the client learns the outcome of its last requests.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use http_body::{Body, Frame, SizeHint};
use pin_project_lite::pin_project;
use tokio::time::{Instant, Interval, interval_at};
use tower::Service;

use crate::guard::{GRPC_STATUS, UNAUTHENTICATED, status};
use crate::{Identity, Security};

/// How often a server rechecks the token of an open RPC.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The grace period of responses, as a number of checks.
const GRACE_CHECKS: u32 = 3;

const REVOKED: &str = "the token has expired, or was revoked";

/// A client connection that sends the token of its process, if there is one.
#[derive(Clone, Debug)]
pub struct Bearer<S> {
    connection: S,
    security: Security,
}

impl<S> Bearer<S> {
    /// Sends the token of `security` with each RPC over a connection.
    pub fn new(connection: S, security: &Security) -> Self {
        Bearer { connection, security: security.clone() }
    }
}

impl<S: Service<http::Request<B>>, B> Service<http::Request<B>> for Bearer<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.connection.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> S::Future {
        if let Some(token) = self.security.token() {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        self.connection.call(request)
    }
}

/// The token that authorized an RPC.
#[derive(Clone, Debug)]
pub(crate) struct Permission {
    pub(crate) security: Security,
    pub(crate) owner: Arc<Identity>,
    /// The hash of the token.
    pub(crate) hash: Vec<u8>,
}

/// A body that fails once its token, if it has one, has expired or was revoked.
#[derive(Debug)]
pub struct Watched<B> {
    body: B,
    watch: Option<Watch>,
}

#[derive(Debug)]
struct Watch {
    permission: Permission,
    checks: Interval,
    side: Side,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Side {
    Request,
    Response {
        /// How many more checks the body survives without a valid token.
        grace: u32,
    },
}

impl Watch {
    fn is_revoked(&self) -> bool {
        !self.permission.security.is_valid(&self.permission.hash)
    }

    /// Returns how the body ends, if it must end now.
    fn poll_end<D>(&mut self, context: &mut Context<'_>) -> Option<io::Result<Frame<D>>> {
        while self.checks.poll_tick(context).is_ready() {
            if !self.is_revoked() {
                continue;
            }
            match &mut self.side {
                Side::Request => {
                    return Some(Err(io::Error::new(io::ErrorKind::PermissionDenied, REVOKED)));
                }
                Side::Response { grace: 0 } => return Some(Ok(revoked())),
                Side::Response { grace } => *grace -= 1,
            }
        }
        None
    }
}

fn revoked<D>() -> Frame<D> {
    Frame::trailers(status(UNAUTHENTICATED, REVOKED))
}

fn is_failure(trailers: &HeaderMap) -> bool {
    trailers.get(GRPC_STATUS).is_some_and(|code| code != "0")
}

impl<B> Watched<B> {
    pub(crate) fn new(body: B, permission: Option<Permission>, side: Side) -> Self {
        let checks = || interval_at(Instant::now() + CHECK_PERIOD, CHECK_PERIOD);
        let watch = |permission| Watch { permission, checks: checks(), side };
        Watched { body, watch: permission.map(watch) }
    }
}

impl<B: Default> Default for Watched<B> {
    fn default() -> Self {
        Watched::new(B::default(), None, Side::Request)
    }
}

impl<B> Body for Watched<B>
where
    B: Body + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = B::Data;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Self::Error>>> {
        if let Some(end) = self.watch.as_mut().and_then(|watch| watch.poll_end(context)) {
            return Poll::Ready(Some(end.map_err(Into::into)));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        // A service whose request stream has failed does not know why.
        let is_revoked = || self.watch.as_ref().is_some_and(Watch::is_revoked);
        let explain = |frame: Frame<B::Data>| {
            if frame.trailers_ref().is_some_and(is_failure) && is_revoked() {
                revoked()
            } else {
                frame
            }
        };
        Poll::Ready(frame.map(|frame| frame.map(explain).map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

pin_project! {
    /// An RPC in progress, whose response may depend on a token.
    #[derive(Debug)]
    pub struct ResponseFuture<F> {
        #[pin]
        future: F,
        permission: Option<Permission>,
    }
}

impl<F> ResponseFuture<F> {
    pub(crate) fn new(future: F, permission: Option<Permission>) -> Self {
        ResponseFuture { future, permission }
    }
}

impl<F, R, E> Future for ResponseFuture<F>
where
    F: Future<Output = Result<http::Response<R>, E>>,
{
    type Output = Result<http::Response<Watched<R>>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let response = ready!(this.future.poll(context))?;
        let permission = this.permission.take();
        let side = Side::Response { grace: GRACE_CHECKS };
        Poll::Ready(Ok(response.map(|body| Watched::new(body, permission, side))))
    }
}
