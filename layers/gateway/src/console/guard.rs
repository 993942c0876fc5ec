//! CSRF protection: rejects requests that pages of other sites send through the user's browser.
//!
//! A playground has no passwords, so every page that the user visits could otherwise kill its stores. The `Origin`
//! header is checked, and actions need a custom header that a cross-origin page cannot set. The gateway's own guard
//! protects against DNS rebinding.

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

/// The header that requests for actions need.
const HEADER: &str = "x-tinykv-console";

/// Passes a request on unless it is cross-origin.
pub(super) async fn guard(request: Request, next: Next) -> Response {
    let is_action = request.uri().path().starts_with("/console/") && !request.method().is_safe();
    match check(request.headers(), is_action) {
        Ok(()) => next.run(request).await,
        Err(why) => (StatusCode::FORBIDDEN, format!("{why}\n")).into_response(),
    }
}

fn check(headers: &HeaderMap, is_action: bool) -> Result<(), &'static str> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text("host").unwrap_or_default();
    if text("origin").is_some_and(|origin| origin.strip_prefix("http://") != Some(host)) {
        return Err("a page of another site may not use the playground");
    }
    if is_action && text(HEADER).is_none() {
        return Err("an action needs the header X-TinyKV-Console: 1");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    type Header = (&'static str, &'static str);
    const OWN: Header = ("host", "127.0.0.1:2382");
    const BUTTON: Header = (HEADER, "1");

    #[test]
    fn foreign_pages_may_not_act() {
        let cases: [(&[Header], bool, bool); 7] = [
            (&[OWN], true, false),
            (&[OWN, BUTTON], true, true),
            (&[OWN, BUTTON, ("origin", "http://127.0.0.1:2382")], true, true),
            (&[OWN, BUTTON, ("origin", "http://127.0.0.1:8000")], false, false),
            (&[OWN, BUTTON, ("origin", "https://example.org")], false, false),
            (&[OWN, BUTTON, ("origin", "null")], false, false),
            (&[], true, false),
        ];
        for (sent, may_read, may_act) in cases {
            let pairs = sent.iter().map(|&(name, value)| {
                (HeaderName::from_static(name), HeaderValue::from_static(value))
            });
            let headers: HeaderMap = pairs.collect();
            let found = (check(&headers, false).is_ok(), check(&headers, true).is_ok());
            assert_eq!(found, (may_read, may_act), "{sent:?}");
        }
    }
}
