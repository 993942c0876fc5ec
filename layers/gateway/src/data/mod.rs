//! The HTTP data API, which reads and writes keys.
//!
//! ```text
//!   request ──► options   rejects those that the route does not know
//!               caller    the identity, and its quota
//!               request   memory for the body and for the response
//!               text      keys and values in URLs and JSON
//!               keys      a single key        condition: ETag and If-Match
//!               list      pages of keys
//!               watch     changes of keys, as server-sent events
//!               txn       conditions and several writes, atomically
//!               session   transactions over several requests
//!                 └─────► client ──► the response, or a problem
//! ```

pub(crate) mod caller;
mod condition;
mod keys;
mod list;
mod openapi;
mod options;
pub(crate) mod request;
mod session;
mod text;
mod txn;
mod watch;

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::FromRequestParts;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::middleware::map_request_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, any, on};
use serde::Serialize;
use server_common::limiter::Permit;
use tinykv_client::{Client, Timestamp};

use self::caller::{Caller, Callers, Shares};
use self::openapi::{Doc, Input};
use self::request::ActiveRequest;
use self::session::Sessions;
use crate::config::Config;
use crate::memory::request_budget;
use crate::problem::Problem;

const JSON: &str = "application/json";

/// The shared state of the handlers.
#[derive(Clone)]
pub(crate) struct Port {
    callers: Arc<Callers>,
    sessions: Arc<Sessions>,
    encoder: Arc<watch::Encoder>,
}

/// What the handler of one request works with.
pub(crate) struct Api {
    /// Whatever it reads or writes counts against the memory of the request.
    client: Client,
    caller: Caller,
    sessions: Arc<Sessions>,
    encoder: Arc<watch::Encoder>,
    permit: Arc<Permit>,
}

impl FromRequestParts<Port> for Api {
    type Rejection = Problem;

    /// Admits a request of the identity that the guard has permitted.
    async fn from_request_parts(parts: &mut Parts, port: &Port) -> Result<Self, Problem> {
        let (caller, client) = port.callers.of(parts.extensions.get().cloned());
        let permit = caller.admit_request()?;
        Ok(Api {
            client: client.with_budget(request_budget(Arc::clone(&permit))),
            caller,
            sessions: Arc::clone(&port.sessions),
            encoder: Arc::clone(&port.encoder),
            permit,
        })
    }
}

/// For the requests that no limit may reject.
impl FromRequestParts<Port> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, port: &Port) -> Result<Self, Infallible> {
        Ok(port.callers.of(parts.extensions.get().cloned()).0)
    }
}

impl Api {
    /// Starts a request without a body.
    fn start(&self) -> Result<ActiveRequest, Problem> {
        ActiveRequest::start(Arc::clone(&self.permit))
    }

    /// Starts a request, and receives its body of at most `max` bytes.
    async fn receive(&self, body: Body, max: usize) -> Result<(ActiveRequest, Bytes), Problem> {
        ActiveRequest::receive(Arc::clone(&self.permit), body, max).await
    }

    /// Returns the timestamp for a read: `at`, or the current one.
    async fn timestamp(&self, at: Option<u64>) -> Result<Timestamp, Problem> {
        let now = self.client.timestamp().await?;
        match at.map(Timestamp::new) {
            None => Ok(now),
            Some(at) if at <= now => Ok(at),
            Some(_) => Err(Problem::invalid(
                "the timestamp is in the future; use that of an earlier response",
            )),
        }
    }
}

/// A path, the handler of a method, and its documentation.
type Route = (&'static str, MethodRouter<Port>, Doc);

/// Returns the table of all routes.
fn table() -> Vec<Route> {
    [transactional_routes(), raw_routes(), transaction_routes()].into_iter().flatten().collect()
}

/// Returns the routes of single transactional keys.
fn transactional_routes() -> Vec<Route> {
    use Input::{At, Condition, Count, Key, Known, Range};
    let list = "List transactional keys with their values, or read the key of the parameter `key`";
    let get = "Read a transactional key";
    let put = "Write a transactional key";
    let delete = "Delete a transactional key, which need not exist";
    let all = "/v1/keys";
    let one = "/v1/keys/{*key}";
    vec![
        route(all, keys::get, Doc::list("listKeys", list, &[Key, Range, Count, At, Known])),
        route(all, keys::put, Doc::put("putKeyOfQuery", put, &[Key, Condition])),
        route(all, keys::delete, Doc::delete("deleteKeyOfQuery", delete, &[Key, Condition])),
        route(one, keys::get, Doc::get("getKey", get, &[At, Known])),
        route(one, keys::put, Doc::put("putKey", put, &[Condition])),
        route(one, keys::delete, Doc::delete("deleteKey", delete, &[Condition])),
        route("/v1/watch", watch::get, Doc::watch()),
    ]
}

/// Returns the routes of raw keys.
fn raw_routes() -> Vec<Route> {
    use Input::{Condition, Key, Known, Range, Ttl};
    let list = "List raw keys with their values, or read the key of the parameter `key`";
    let put = "Write a raw key";
    let delete = "Delete a raw key, which need not exist";
    let all = "/v1/raw";
    let one = "/v1/raw/{*key}";
    vec![
        route(all, keys::get, Doc::list("listRawKeys", list, &[Key, Range, Known])),
        route(all, keys::put, Doc::put("putRawKeyOfQuery", put, &[Key, Ttl, Condition])),
        route(all, keys::delete, Doc::delete("deleteRawKeyOfQuery", delete, &[Key])),
        route(one, keys::get, Doc::get("getRawKey", "Read a raw key", &[Known])),
        route(one, keys::put, Doc::put("putRawKey", put, &[Ttl, Condition])),
        route(one, keys::delete, Doc::delete("deleteRawKey", delete, &[])),
    ]
}

/// Returns the routes of transactions, and that of the description.
fn transaction_routes() -> Vec<Route> {
    use Input::{Condition, Count, Key, Range};
    let list =
        "List keys with their values in a transaction, or read the key of the parameter `key`";
    let get = "Read a key in a transaction, with its own writes";
    let put = "Write a key at the commit";
    let delete = "Delete a key at the commit";
    let all = "/v1/txns/{id}/keys";
    let one = "/v1/txns/{id}/keys/{*key}";
    let in_query = "deleteKeyInTransactionOfQuery";
    vec![
        route("/v1/txn", txn::post, Doc::run_transaction()),
        route("/v1/txns", session::begin, Doc::begin()),
        route(all, session::get, Doc::list("listKeysInTransaction", list, &[Key, Range, Count])),
        route(all, session::put, Doc::put("putKeyInTransactionOfQuery", put, &[Key, Condition])),
        route(all, session::delete, Doc::delete(in_query, delete, &[Key, Condition])),
        route(one, session::get, Doc::get("getKeyInTransaction", get, &[])),
        route(one, session::put, Doc::put("putKeyInTransaction", put, &[Condition])),
        route(one, session::delete, Doc::delete("deleteKeyInTransaction", delete, &[Condition])),
        route("/v1/txns/{id}/commit", session::commit, Doc::commit()),
        route("/v1/txns/{id}/rollback", session::rollback, Doc::roll_back()),
        route("/v1/openapi.json", describe, Doc::describe()),
    ]
}

fn route<H, T>(path: &'static str, handler: H, doc: Doc) -> Route
where
    H: Handler<T, Port>,
    T: 'static,
{
    let filter = MethodFilter::try_from(doc.method.clone()).expect("it is a standard method");
    let check = map_request_with_state(Arc::new(doc.accepted()), options::check);
    (path, on(filter, handler).route_layer(check), doc)
}

/// Returns the routes below `/v1`.
pub(crate) fn routes(client: Client, config: &Config, shares: Arc<Shares>) -> Router {
    let port = Port {
        callers: Callers::new(shares, client),
        sessions: Sessions::start(&config.limits),
        encoder: Arc::default(),
    };
    let add = |router: Router<Port>, (path, handler, _): Route| router.route(path, handler);
    table()
        .into_iter()
        .fold(Router::new(), add)
        .method_not_allowed_fallback(reject_method)
        .route("/v1/{*path}", any(reject_path))
        .with_state(port)
}

/// Returns the routes of a port that serves no data.
pub(crate) fn no_routes() -> Router {
    let reject = || async {
        let detail = "the scheduler serves only the console; start `tinykv-gateway` on another port to read and write keys";
        Problem::new(StatusCode::NOT_FOUND, "no-data", detail)
    };
    Router::new().route("/v1/{*path}", any(reject))
}

/// Returns a response in JSON, whose bytes count as memory in use.
fn json(request: ActiveRequest, content: &impl Serialize) -> Result<Response, Problem> {
    Ok(([(CONTENT_TYPE, JSON)], request.respond_with_json(content)?).into_response())
}

/// Returns a short JSON response to a write. It bypasses the memory limit: an error would claim that the write failed.
fn written_json(content: &impl Serialize) -> Response {
    ([(CONTENT_TYPE, JSON)], to_json(content)).into_response()
}

fn to_json(content: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(content).expect("all map keys are strings")
}

/// Returns the `OpenAPI` document.
async fn describe() -> impl IntoResponse {
    static DESCRIBED: LazyLock<String> = LazyLock::new(openapi::describe);
    ([(CONTENT_TYPE, JSON)], DESCRIBED.as_str())
}

async fn reject_method() -> Problem {
    let detail = "this path does not support the method; /v1/openapi.json lists the methods";
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "wrong-method", detail)
}

async fn reject_path() -> Problem {
    let detail = "there is nothing at this path; /v1/openapi.json lists the paths";
    Problem::new(StatusCode::NOT_FOUND, "wrong-path", detail)
}
