//! The sign-in page, on which a user without a certificate enters a token, and the sign-out.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::State;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, SET_COOKIE,
};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use tokio::time::{Instant, timeout};

use crate::problem::Problem;
use crate::tokens::{Credential, Tokens, cookie_name};

/// The path to which the page sends the token.
pub(crate) const PATH: &str = "/login";

/// Maximum size of the form, which contains only a token.
const BODY_MAX: usize = 1 << 10;

/// Timeout for the body. The page needs no authentication, so a slow client must not hold a connection.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

const COOKIE_ATTRIBUTES: &str = "Path=/; HttpOnly; Secure; SameSite=Lax";

const DOCUMENT: &str = include_str!("../console/login.html");

const POLICY: &str = "default-src 'none'; style-src 'self'; img-src 'self'; form-action 'self'; \
                      base-uri 'none'; frame-ancestors 'none'";

/// Returns the page. `problem` says why the last token was rejected.
pub(crate) fn page(problem: &str) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (CACHE_CONTROL, "no-store"),
    ];
    (StatusCode::UNAUTHORIZED, headers, DOCUMENT.replace("{problem}", problem)).into_response()
}

/// Returns whether a request comes from the address bar of a browser, or from a link.
pub(crate) fn is_browser_navigation(headers: &HeaderMap) -> bool {
    let accepted = headers.get("accept").and_then(|value| value.to_str().ok());
    accepted.is_some_and(|accepted| accepted.contains("text/html"))
}

/// Returns the routes that begin and end the session of a browser.
pub(crate) fn routes(tokens: Tokens) -> Router {
    // A browser that loads the page again after a rejection comes back to the console.
    let again = || async { Redirect::to("/") };
    Router::new()
        .route(PATH, get(again).post(log_in))
        .route("/session", get(find_session).delete(log_out))
        .with_state(tokens)
}

async fn log_in(State(tokens): State<Tokens>, headers: HeaderMap, body: Body) -> Response {
    let Some(form) = receive(body, BODY_TIMEOUT).await else {
        return StatusCode::REQUEST_TIMEOUT.into_response();
    };
    // A valid token contains no characters that form encoding would escape.
    let form = std::str::from_utf8(&form).unwrap_or_default();
    let token = form.trim_end().strip_prefix("token=").unwrap_or_default();
    if tokens.owner_of(&Credential::Token(token.to_owned())).is_none() {
        return page(
            "This token is unknown, has expired, or was revoked. A new one works after ten seconds.",
        );
    }
    let Some(id) = tokens.begin_session(token, Instant::now()) else {
        return Problem::no_randomness().into_response();
    };
    let cookie = format!("{}={id}; {COOKIE_ATTRIBUTES}", cookie_name(&headers));
    (StatusCode::SEE_OTHER, [(LOCATION, "/".to_owned()), (SET_COOKIE, cookie)]).into_response()
}

/// Tells a page whether it has a session. Scripts cannot read the cookie.
async fn find_session(State(tokens): State<Tokens>, headers: HeaderMap) -> StatusCode {
    let owner = Credential::read(&headers).and_then(|shown| tokens.owner_of(&shown));
    if owner.is_some() { StatusCode::NO_CONTENT } else { StatusCode::NOT_FOUND }
}

async fn log_out(State(tokens): State<Tokens>, headers: HeaderMap) -> Response {
    if let Some(Credential::Session(id)) = Credential::read(&headers) {
        tokens.end_session(&id);
    }
    let cookie = format!("{}=; Max-Age=0; {COOKIE_ATTRIBUTES}", cookie_name(&headers));
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
}

async fn receive(body: Body, within: Duration) -> Option<Bytes> {
    timeout(within, to_bytes(body, BODY_MAX)).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use futures_util::stream::pending;

    use super::*;

    #[tokio::test]
    async fn stalled_login_body_times_out() {
        let unresponsive = Body::from_stream(pending::<Result<&[u8], std::io::Error>>());
        assert_eq!(receive(unresponsive, Duration::from_millis(1)).await, None);
        assert_eq!(
            receive(Body::from("token=a"), BODY_TIMEOUT).await.as_deref(),
            Some(&b"token=a"[..])
        );
    }
}
