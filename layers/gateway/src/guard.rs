//! Authorizes requests.
//!
//! With TLS, the role of the client's certificate or token decides. Without it, every process that reaches the port
//! has full access; on a loopback address these are the local processes. A browser is a local process that runs
//! untrusted code, so two more rules apply:
//!
//! - CSRF: other sites can send some requests. Browsers then name the site in the header `Origin`, or say in
//!   `Sec-Fetch-Site` that it is another one. The gateway rejects such requests, except for a link to the console. It
//!   sends no CORS headers, so browsers send no other requests.
//! - DNS rebinding: a page can point its own name to 127.0.0.1, and then has the same origin as the gateway. So
//!   without TLS, a loopback address serves only requests to an IP address or to `localhost`. A container's
//!   port may be published on such an address, so the same holds for a gateway that knows its own name, apart from that name.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::http::header::{HOST, HeaderName, HeaderValue, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use rpc::dial;
use security::{Class, Identity, Peer};
use server_common::http::is_local;
use slog::{Logger, warn};
use util::shutdown::Stopping;

use crate::config::Config;
use crate::login;
use crate::problem::Problem;
use crate::tokens::{Credential, Tokens};

/// The header that blocks cross-origin reads of responses.
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// The access rules of a port.
#[derive(Clone)]
pub(crate) struct Guard {
    /// The only name besides `localhost` under which plain requests are served. `None` permits all names.
    own_name: Option<Arc<str>>,
    tokens: Tokens,
    stopping: Stopping,
    logger: Logger,
}

/// The paths of streams of events, which continue for as long as their client reads them.
const EVENTS: [&str; 4] = ["/console/events", "/v1/watch", "/v3/watch", "/v3/election/observe"];

/// The paths of the etcd port for probes, which have no certificate.
const PROBES: [&str; 4] = ["/livez", "/readyz", "/health", "/version"];

impl Guard {
    /// Returns the guard of a port.
    pub(crate) fn new(
        address: SocketAddr,
        config: &Config,
        tokens: Tokens,
        stopping: Stopping,
        logger: Logger,
    ) -> Self {
        let is_restricted = address.ip().is_loopback() || !config.advertise_host.is_empty();
        let own_name = is_restricted.then(|| config.advertise_host.as_str().into());
        Guard { own_name, tokens, stopping, logger }
    }

    /// Returns the credential, if the request is permitted because of it. On an encrypted connection, adds the
    /// permitted identity to the request.
    fn check(&self, peer: &Peer, request: &mut Request) -> Result<Option<Credential>, Problem> {
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        let identity = peer.identity().expect("it is known before the first request");
        let is_own = |host| {
            is_local(host)
                || self
                    .own_name
                    .as_ref()
                    .is_none_or(|own| own.eq_ignore_ascii_case(dial::host(host)))
        };
        if identity.is_plain() && !host.is_none_or(is_own) {
            let detail = "without TLS, the URL must have an IP address, localhost, or the name in advertise-host (for a playground, in --expose)";
            return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, "wrong-host", detail));
        }
        let origin =
            request.headers().get(ORIGIN).map(|origin| origin.to_str().unwrap_or_default());
        let is_foreign =
            origin.is_some_and(|origin| !is_own_origin(origin, host, identity.is_plain()));
        if is_foreign || is_from_foreign_page(request) {
            let detail = "pages of other sites may not use the gateway; send the request from a \
                          script, or from the server of the page";
            return Err(Problem::new(StatusCode::FORBIDDEN, "wrong-origin", detail));
        }
        let class = class(request.uri().path());
        let Some(class) = class.filter(|_| !identity.is_plain()) else { return Ok(None) };
        if identity.may(class) {
            request.extensions_mut().insert(Arc::new(identity.clone()));
            return Ok(None);
        }
        let token = Credential::read(request.headers());
        let owner = self.check_token(identity, token.as_ref(), class)?;
        peer.note_token();
        request.extensions_mut().insert(owner);
        Ok(token)
    }

    /// Checks the token of a client whose certificate does not permit the request. Returns the token's owner.
    fn check_token(
        &self,
        identity: &Identity,
        token: Option<&Credential>,
        class: Class,
    ) -> Result<Arc<Identity>, Problem> {
        let unidentified = |why| Problem::new(StatusCode::UNAUTHORIZED, "not-identified", why);
        let Some(token) = token else {
            if identity.roles().is_empty() {
                let why = "present a certificate, or a token that `tinykv-ctl token create` makes";
                return Err(unidentified(why));
            }
            warn!(self.logger, "request not permitted"; "identity" => identity.name());
            let why = format!(
                "the certificate does not permit {class}; use one that `tinykv-ctl cert client` makes"
            );
            return Err(Problem::new(StatusCode::FORBIDDEN, "not-permitted", why));
        };
        let Some(known) = self.tokens.owner_of(token) else {
            let why = "the token is unknown, has expired, or was revoked; a new one works after ten seconds";
            return Err(unidentified(why));
        };
        if known.may(class) {
            return Ok(known);
        }
        warn!(self.logger, "request not permitted"; "identity" => known.name());
        let why = format!("the {} does not permit {class}", known.name());
        Err(Problem::new(StatusCode::FORBIDDEN, "not-permitted", why))
    }

    /// Ends a stream of events when its token or its session ends, or when the gateway stops.
    fn limit(&self, token: Option<Credential>, events: Response) -> Response {
        if !events.status().is_success() {
            return events;
        }
        let tokens = self.tokens.clone();
        let stopping = self.stopping.clone();
        let ended = async move {
            tokio::select! {
                () = tokens.ended(token) => {}
                () = stopping.asked() => {}
            }
        };
        events.map(|body| Body::from_stream(body.into_data_stream().take_until(ended)))
    }
}

/// Returns whether an origin is the gateway itself. Anybody on the network can forge a page that came without
/// encryption. A plain connection may come from a proxy that serves HTTPS.
fn is_own_origin(origin: &str, host: Option<&str>, is_plain: bool) -> bool {
    origin.split_once("://").is_some_and(|(scheme, site)| {
        Some(site) == host && (scheme == "https" || (is_plain && scheme == "http"))
    })
}

/// Returns whether a browser sends the request for the page of another site. Users may follow links to the console.
fn is_from_foreign_page(request: &Request) -> bool {
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let is_link = text("sec-fetch-mode") == Some("navigate") && !is_data(request.uri().path());
    matches!(text("sec-fetch-site"), Some("cross-site" | "same-site")) && !is_link
}

fn is_data(path: &str) -> bool {
    path.starts_with("/v1/") || path.starts_with("/v3/")
}

/// Returns which permission a path needs. Everything outside of `/v1` and etcd's `/v3` shows the state of the cluster, and no data.
fn class(path: &str) -> Option<Class> {
    match path {
        "/v1/openapi.json" | login::PATH | "/console/style.css" | "/console/icon.svg" => None,
        _ if PROBES.contains(&path) => None,
        "/v3/auth/authenticate" => Some(Class::Login),
        "/v3/cluster/member/list" | "/v3/maintenance/status" => Some(Class::Gateways),
        _ if is_data(path) => Some(Class::Keys),
        _ => Some(Class::Status),
    }
}

/// Passes a request to the next handler if the client is authorized.
pub(crate) async fn guard(
    State(guard): State<Guard>,
    Extension(peer): Extension<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let is_events = EVENTS.contains(&request.uri().path());
    let is_page = !is_data(request.uri().path()) && login::is_browser_navigation(request.headers());
    let mut response = match guard.check(&peer, &mut request) {
        Ok(token) if is_events => guard.limit(token, next.run(request).await),
        Ok(_) => next.run(request).await,
        Err(problem) if is_page && problem.status == StatusCode::UNAUTHORIZED => login::page(""),
        Err(problem) => problem.into_response(),
    };
    // A browser must not interpret a value as a script or a page.
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_other_sites_may_only_link_to_the_console() {
        let cases = [
            ("/", "none", "navigate", false),
            ("/", "cross-site", "navigate", false),
            ("/", "cross-site", "no-cors", true),
            ("/v1/keys/a", "cross-site", "navigate", true),
            ("/v1/keys/a", "same-site", "no-cors", true),
            ("/v1/keys/a", "same-origin", "cors", false),
        ];
        for (path, site, mode, is_foreign) in cases {
            let request = Request::builder().uri(path);
            let request = request.header("sec-fetch-site", site).header("sec-fetch-mode", mode);
            let request = request.body(axum::body::Body::empty()).unwrap();
            assert_eq!(is_from_foreign_page(&request), is_foreign, "{path} {site} {mode}");
        }
    }
}
