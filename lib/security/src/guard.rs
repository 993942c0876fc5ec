//! Rejects requests that neither the certificate nor the token of a client permits.
//!
//! The guard is a layer in front of all services of a port, so a service cannot forget it:
//!
//! ```text
//! Server::builder().layer(Guard::new(&security, log)).add_service(..)
//! ```
//!
//! It needs a [`Peer`] in the extensions of each request, which `tonic` puts there if `Peer` is the
//! `Connected::ConnectInfo` of the connections. Without it, the guard rejects every request. If a token permits a
//! request, the guard adds the [`Identity`] of its owner to the extensions.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use http::{HeaderMap, HeaderValue};
use slog::{Logger, info, warn};
use tower::{Layer, Service};

use crate::Security;
use crate::acceptor::Peer;
use crate::bearer::{Permission, ResponseFuture, Side, Watched};
use crate::identity::{Class, Identity};
use crate::permissions::class;
use crate::token::hash;
use crate::tokens::bearer_token;

/// The gRPC status codes that a guard responds with.
const PERMISSION_DENIED: u8 = 7;
const UNIMPLEMENTED: u8 = 12;
pub(crate) const UNAUTHENTICATED: u8 = 16;

pub(crate) const GRPC_STATUS: &str = "grpc-status";

/// The error for an unauthenticated client.
const UNAUTHENTICATED_TEXT: &str =
    "present a certificate, or a token that `tinykv-ctl token create` makes";

/// The error for an invalid token.
const UNKNOWN_TOKEN: &str =
    "the token is unknown, has expired, or was revoked; a new one works after ten seconds";

/// The error for a TiKV client in API V2 mode, which looks up its keyspace before it contacts a store.
const NO_KEYSPACES: &str = "API V2 is not supported; connect without a keyspace";

/// The authorization layer.
#[derive(Clone, Debug)]
pub struct Guard {
    security: Security,
    classes: Classes,
    log: Logger,
}

/// Returns the class of an RPC by its path, or why the port does not serve it.
type Classes = fn(&str) -> Result<Class, &'static str>;

fn class_in_cluster(path: &str) -> Result<Class, &'static str> {
    let is_v2 = path.starts_with("/keyspacepb.");
    class(path).ok_or(if is_v2 { NO_KEYSPACES } else { "there is no such RPC" })
}

impl Guard {
    /// A guard that logs rejected requests and administrative requests.
    pub fn new(security: &Security, log: Logger) -> Self {
        Guard { security: security.clone(), classes: class_in_cluster, log }
    }

    /// Replaces the table of [permissions](crate::permissions), for a port that is neither a store's nor a scheduler's.
    #[must_use]
    pub fn with_classes(self, classes: Classes) -> Self {
        Guard { classes, ..self }
    }

    /// Checks a request. Returns the status code and the message for the client if the request is not permitted, and
    /// the permission if it depends on a token.
    fn check<B>(&self, call: &http::Request<B>) -> Result<Option<Permission>, (u8, String)> {
        let path = call.uri().path();
        let class = (self.classes)(path).map_err(|why| (UNIMPLEMENTED, why.to_owned()))?;
        let peer = call.extensions().get::<Peer>();
        let address = peer.map(Peer::address);
        let identity = peer.and_then(Peer::identity);
        let token =
            bearer_token(call.headers()).filter(|_| !identity.is_some_and(|one| one.may(class)));
        let owner = token.and_then(|token| self.security.owner_of(token));
        let caller = owner.as_deref().or(identity);
        let name = caller.map_or("unknown", |caller| caller.name());
        if caller.is_some_and(|caller| caller.may(class)) {
            if matches!(class, Class::Administration | Class::Splits) {
                info!(self.log, "administrative request";
                    "name" => path, "identity" => name, "address" => address);
            }
            if let (Some(peer), Some(_)) = (peer, token) {
                peer.note_token();
            }
            let permission = |(token, owner)| Permission {
                security: self.security.clone(),
                owner,
                hash: hash(token),
            };
            return Ok(token.zip(owner).map(permission));
        }
        if caller.is_some_and(Identity::is_anonymous) {
            // A separate message: the log rate-limits each message, and unauthenticated clients must not suppress the
            // next one.
            warn!(self.log, "request of an unauthenticated client"; "name" => path, "address" => address);
        } else {
            warn!(self.log, "request not permitted";
                "name" => path, "identity" => name, "address" => address);
        }
        if token.is_some() && owner.is_none() {
            return Err((UNAUTHENTICATED, UNKNOWN_TOKEN.to_owned()));
        }
        if caller.and_then(Identity::prefix).is_some() {
            return Err((
                PERMISSION_DENIED,
                "a token with a prefix works only at a gateway".to_owned(),
            ));
        }
        let roles = caller.map_or(&[][..], |caller| caller.roles());
        if roles.is_empty() {
            return Err((UNAUTHENTICATED, UNAUTHENTICATED_TEXT.to_owned()));
        }
        let roles: Vec<_> = roles.iter().map(|role| role.as_str()).collect();
        let what = if owner.is_some() { "token" } else { "certificate" };
        let roles = roles.join(", ");
        Err((PERMISSION_DENIED, format!("the {what} does not permit {class}; its roles: {roles}")))
    }
}

impl<S> Layer<S> for Guard {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded { guard: self.clone(), inner }
    }
}

/// Services with a guard.
#[derive(Clone, Debug)]
pub struct Guarded<S> {
    guard: Guard,
    inner: S,
}

impl<S, B, R> Service<http::Request<B>> for Guarded<S>
where
    S: Service<http::Request<Watched<B>>, Response = http::Response<R>>,
    R: Default,
{
    type Response = http::Response<Watched<R>>;
    type Error = S::Error;
    type Future = Either<ResponseFuture<S::Future>, Ready<Result<Self::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        match self.guard.check(&request) {
            Ok(permission) => {
                if let Some(Permission { owner, .. }) = &permission {
                    request.extensions_mut().insert(Arc::clone(owner));
                }
                let request =
                    request.map(|body| Watched::new(body, permission.clone(), Side::Request));
                Either::Left(ResponseFuture::new(self.inner.call(request), permission))
            }
            Err((code, message)) => Either::Right(ready(Ok(rejection(code, &message)))),
        }
    }
}

/// A trailers-only gRPC response.
fn rejection<R: Default>(code: u8, message: &str) -> http::Response<R> {
    let mut response = http::Response::new(R::default());
    let headers = response.headers_mut();
    *headers = status(code, message);
    headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Returns the trailers with a gRPC status.
pub(crate) fn status(code: u8, message: &str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(GRPC_STATUS, u16::from(code).into());
    let message = HeaderValue::from_str(message).expect("the text is from here, and is ASCII");
    trailers.insert("grpc-message", message);
    trailers
}
