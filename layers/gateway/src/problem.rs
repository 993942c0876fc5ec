//! Machine-readable errors: `application/problem+json`, with a stable code and advice.
//!
//! | `outcome` | what it says about a write |
//! |---|---|
//! | `not-done` | the cluster changed nothing |
//! | `done` | the writes exist already: another request has committed the transaction |
//! | `unknown` | the write succeeded, failed, or may still succeed |
//!
//! Only an unknown outcome has the status 504. So a client that checks only the status cannot mistake it for a
//! rejection.

use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use tinykv_client::error::Cause;
use utoipa::ToSchema;

/// Whether the cluster changed nothing, or a write may have succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outcome {
    NotDone,
    Done,
    Unknown,
}

/// The error of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    /// What happened, and what to do.
    pub(crate) detail: String,
    pub(crate) outcome: Outcome,
}

impl Problem {
    /// Returns an error of a request that was not executed.
    pub(crate) fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Self {
        Problem { status, code, detail: detail.into(), outcome: Outcome::NotDone }
    }

    /// Returns an error of a request that is invalid.
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Problem::new(StatusCode::BAD_REQUEST, "invalid", detail)
    }

    /// Returns an error of a request with too many bytes.
    pub(crate) fn too_large(what: &str, max: usize) -> Self {
        let detail = format!("{what} has more than {max} bytes; send less at a time");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", detail)
    }

    /// Returns the error for a failure to generate a random id.
    pub(crate) fn no_randomness() -> Self {
        let detail = "the system gives the gateway no random numbers; try again";
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
    }

    /// Returns the error for a reached request or memory limit.
    pub(crate) fn busy() -> Self {
        let detail = format!("the gateway has too many requests in progress; {BUSY_ADVICE}");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", detail)
    }

    /// Returns this error with a short text, so that it can be kept. The middle of a long text has keys, and its end has advice.
    pub(crate) fn shortened(mut self) -> Self {
        const END_BYTES: usize = 200;
        let len = self.detail.len();
        if len > 3 * END_BYTES {
            let head = &self.detail[..self.detail.floor_char_boundary(END_BYTES)];
            let tail = &self.detail[self.detail.ceil_char_boundary(len - END_BYTES)..];
            self.detail = format!("{head}...{tail}");
        }
        self
    }
}

const BUSY_ADVICE: &str = "try again, ask for less at a time, or raise limits.bytes of the gateway";

/// Returns the status, the code, and what to do.
#[expect(clippy::wildcard_enum_match_arm, reason = "the causes are not exhaustive")]
fn classify(cause: &Cause) -> (StatusCode, &'static str, &'static str) {
    match cause {
        Cause::Undetermined => (
            StatusCode::GATEWAY_TIMEOUT,
            "outcome-unknown",
            "the write succeeded, failed, or may still succeed; read the key before you repeat it",
        ),
        Cause::Exhausted | Cause::Unavailable(_) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "try again; if this continues, check the stores and the scheduler",
        ),
        Cause::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy", BUSY_ADVICE),
        Cause::NotBootstrapped => {
            (StatusCode::SERVICE_UNAVAILABLE, "unavailable", "start a store, and try again")
        }
        Cause::Conflict(_)
        | Cause::Locked { .. }
        | Cause::Deadlock { .. }
        | Cause::RolledBack(_) => (StatusCode::CONFLICT, "conflict", "try again"),
        Cause::HistoryLost(_) => {
            (StatusCode::GONE, "history-lost", "a list has that timestamp in `at`")
        }
        Cause::Corrupt => (StatusCode::BAD_GATEWAY, "cluster-error", "run `tinykv-ctl check`"),
        Cause::DiskFull(_) => (StatusCode::INSUFFICIENT_STORAGE, "disk-full", "then try again"),
        Cause::Invalid(_) | Cause::Rejected(_) => {
            (StatusCode::BAD_REQUEST, "invalid", "change the request")
        }
        _ => (
            StatusCode::BAD_GATEWAY,
            "cluster-error",
            "check the setting `scheduler` of the gateway",
        ),
    }
}

impl From<tinykv_client::Error> for Problem {
    fn from(error: tinykv_client::Error) -> Self {
        let (status, code, advice) = classify(error.cause());
        let outcome = if error.is_undetermined() { Outcome::Unknown } else { Outcome::NotDone };
        Problem { status, code, detail: format!("{error}; {advice}"), outcome }
    }
}

/// An error as JSON.
#[derive(Serialize, ToSchema)]
pub(crate) struct Body<'a> {
    title: &'a str,
    status: u16,
    /// The kind of the error. Codes are stable.
    code: &'a str,
    /// What happened, and what to do.
    detail: &'a str,
    #[schema(inline)]
    outcome: Outcome,
}

impl Problem {
    /// Returns the error as JSON.
    pub(crate) fn to_json(&self) -> String {
        let Problem { status, code, detail, outcome } = self;
        let title = status.canonical_reason().unwrap_or_default();
        let body = Body { title, status: status.as_u16(), code, detail, outcome: *outcome };
        serde_json::to_string(&body).expect("it has only strings and numbers")
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = self.status;
        let mut response = (status, self.to_json()).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_outcome_has_the_status_504() {
        let text = || "why".to_owned();
        let cases = [
            (Cause::Undetermined, 504),
            (Cause::Exhausted, 503),
            (Cause::Busy, 503),
            (Cause::NotBootstrapped, 503),
            (Cause::RolledBack(text()), 409),
            (Cause::Invalid(text()), 400),
            (Cause::Rejected(text()), 400),
            (Cause::DiskFull(text()), 507),
            (Cause::Malformed(text()), 502),
            (Cause::ForeignCluster(text()), 502),
        ];
        for (cause, status) in cases {
            assert_eq!(classify(&cause).0.as_u16(), status, "{cause}");
        }
    }

    #[test]
    fn errors_say_what_to_do() {
        let cause = Cause::Outdated("a reason".to_owned());
        let outdated = Problem::from(tinykv_client::Error::without_attempts("commit", cause));
        assert_eq!((outdated.status.as_u16(), outdated.outcome), (502, Outcome::NotDone));
        assert!(outdated.detail.starts_with("cannot commit: a reason; "), "{}", outdated.detail);
        let busy = Problem::busy().into_response();
        assert_eq!(busy.headers()[CONTENT_TYPE], "application/problem+json");
        assert_eq!(busy.headers()[RETRY_AFTER], "1");
    }
}
