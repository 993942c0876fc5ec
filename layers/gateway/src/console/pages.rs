//! The static files of the console, which are embedded in the binary.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::routing::get;

/// The Content Security Policy: only files of this server, and no HTML from strings (Trusted Types).
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      object-src 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The only HTML document. Its script renders the page that belongs to the URL.
const DOCUMENT: &str = include_str!("../../console/index.html");

macro_rules! files {
    ($($name:literal: $kind:expr),+ $(,)?) => {
        [$((concat!("/console/", $name), $kind, include_str!(concat!("../../console/", $name)))),+]
    };
}

const FILES: [(&str, &str, &str); 16] = files! {
    "style.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "main.js": SCRIPT,
    "state.js": SCRIPT,
    "elements.js": SCRIPT,
    "actions.js": SCRIPT,
    "charts.js": SCRIPT,
    "keyspace.js": SCRIPT,
    "overview.js": SCRIPT,
    "region.js": SCRIPT,
    "heat.js": SCRIPT,
    "heatmap.js": SCRIPT,
    "moments.js": SCRIPT,
    "messages.js": SCRIPT,
    "logs.js": SCRIPT,
    "data.js": SCRIPT,
};

/// Returns the routes of all pages.
pub(super) fn routes() -> Router {
    let addresses = ["/", "/regions/{id}", "/heat", "/data"];
    let documents = addresses.map(|path| (path, "text/html; charset=utf-8", DOCUMENT));
    let add = |router: Router, (path, kind, text): (&str, &'static str, &'static str)| {
        let headers = [
            (CONTENT_TYPE, kind),
            (CONTENT_SECURITY_POLICY, POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "no-referrer"),
            // A new version of the binary has new files under the same names.
            (CACHE_CONTROL, "no-cache"),
        ];
        router.route(path, get(move || async move { (headers, text) }))
    };
    documents.into_iter().chain(FILES).fold(Router::new(), add)
}
