//! Rejects the options that a route does not know, before its handler runs.
//!
//! A client that sends `If-Match` believes that its write is conditional. The
//! description of a route lists what it accepts, so a handler cannot forget the check.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::HeaderName;
use tokio::time::timeout;

use super::request::STALL_TIMEOUT;
use super::text::Parameters;
use crate::problem::Problem;

/// The options of a route.
pub(super) struct Accepted {
    pub(super) parameters: Vec<String>,
    pub(super) headers: Vec<String>,
    pub(super) has_body: bool,
}

/// Passes a request on if the route accepts all its options.
pub(super) async fn check(
    State(accepted): State<Arc<Accepted>>,
    mut request: Request,
) -> Result<Request, Problem> {
    let reject = |what: String| {
        Err(Problem::invalid(format!(
            "this endpoint does not support {what}; see /v1/openapi.json"
        )))
    };
    for (name, _) in Parameters::split(request.uri().query()) {
        // The handler knows which of its parameters have this second form.
        let plain = name.strip_suffix("_base64").unwrap_or(name);
        if !accepted.parameters.iter().any(|known| known == plain) {
            return reject(format!("the parameter {name:?}"));
        }
    }
    for name in request.headers().keys().filter(|name| changes_meaning(name)) {
        if !accepted.headers.iter().any(|known| name == known.as_str()) {
            return reject(format!("the header {name}"));
        }
    }
    if !accepted.has_body && has_content(std::mem::take(request.body_mut())).await {
        return reject("a body".to_owned());
    }
    Ok(request)
}

/// Whether a body may contain an option. Many libraries send an empty chunk or an empty object with each POST.
async fn has_content(body: Body) -> bool {
    const EMPTY_BYTES_MAX: usize = 16;
    let received = timeout(STALL_TIMEOUT, to_bytes(body, EMPTY_BYTES_MAX)).await;
    !matches!(received, Ok(Ok(bytes)) if matches!(bytes.trim_ascii(), b"" | b"{}"))
}

/// Whether a header changes what a request means. Libraries and proxies add many others, which must pass.
fn changes_meaning(name: &HeaderName) -> bool {
    const NAMES: [&str; 6] = [
        "content-encoding",
        "content-range",
        "idempotency-key",
        "last-event-id",
        "range",
        "x-http-method-override",
    ];
    let name = name.as_str();
    name.starts_with("if-") || name.starts_with("tinykv-") || NAMES.contains(&name)
}
