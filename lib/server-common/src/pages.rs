//! The status port: pages for administrators, probes and Prometheus, over HTTP/1.1.
//!
//! | page | content |
//! |---|---|
//! | `/metrics` | metrics in the format of Prometheus |
//! | `/status` | the state of the server, as JSON |
//! | `/livez` | 200 unless the server has failed, otherwise 503 and the reason |
//! | `/readyz` | 200 if the server can serve requests, otherwise 503 and the reason |
//! | `/config` | the effective settings, each with its origin |
//! | `/log-level` | the log level; `PUT` another level to change it until the process ends |
//!
//! With TLS, `/livez` and `/readyz` are open to every client. The other pages need a certificate with a role,
//! and a change of the log level needs the role `admin`. Without TLS, a change must name an IP address or
//! `localhost` as its host, which protects against DNS rebinding.
//!
//! The server implements [`StatusSource`]. Metrics that are expensive to keep up to date are measured when a
//! client reads the page.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use security::{Acceptor, Class, Identity, Peer, Security};
use slog::{Logger, info, warn};
use tokio::net::TcpListener;
use util::metrics::{CONTENT_TYPE, Registry};
use util::shutdown::Stop;
use util::worker::{Alarm, Thread};

use crate::http::{self, Mode};
use crate::limiter::Limiter;
use crate::process::Process;
use crate::{About, ListenError, Listener, listen};

/// Maximum size of the body of a request.
const BODY_MAX: usize = 8 << 10;

/// Maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 64;

/// Provides the state of a server.
pub trait StatusSource: Send + Sync + 'static {
    /// Returns the state as a JSON object.
    fn status(&self) -> String;

    /// Returns an error with the reason if the server cannot serve requests.
    fn readiness(&self) -> Result<(), NotReady>;

    /// Returns why the server has failed and must be restarted, if it has.
    fn failure(&self) -> Option<&str> {
        None
    }

    /// Updates the metrics that are measured only when a client reads them.
    fn measure(&self) {}
}

/// Why a server cannot serve requests.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotReady(pub &'static str);

/// The content of all pages.
pub struct Pages {
    source: Arc<dyn StatusSource>,
    registry: Registry,
    process: Process,
    about: About,
    security: Security,
    /// Logs changes of the log level.
    logger: Logger,
}

impl Pages {
    /// Returns the pages of a server.
    pub fn new(
        source: Arc<dyn StatusSource>,
        registry: Registry,
        about: About,
        security: Security,
        logger: Logger,
    ) -> Self {
        let process = Process::new(&registry);
        Pages { source, registry, process, about, security, logger }
    }

    /// Serves the pages until the future is dropped.
    pub async fn serve(self, listener: TcpListener) {
        let acceptor = self.security.http_acceptor(self.logger.clone());
        serve(listener, acceptor, routes(Arc::new(self))).await;
    }

    /// Serves the pages on a separate thread, so that they also respond while the server starts, stops, or is
    /// overloaded.
    pub fn open(self, addr: SocketAddr, flag: &'static str) -> Result<Port, OpenError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (listener, addr) = runtime.block_on(listen(addr, flag))?;
        let stop = Stop::new();
        let stopping = stop.stopping();
        let serve = move || {
            runtime.block_on(async {
                tokio::select! {
                    () = self.serve(listener) => {}
                    () = stopping.asked() => {}
                }
            });
        };
        // The panic hook stops the process after a panic on this thread.
        let thread = Thread::spawn("status", &Alarm::ignored(), serve)?;
        Ok(Port { addr, stop, thread })
    }
}

async fn serve(listener: TcpListener, acceptor: Acceptor, routes: Router) {
    let listener = Listener::new(listener, acceptor, Limiter::of_connections(CONNECTIONS_MAX));
    // The pages respond even while the server stops.
    let never = Stop::new();
    http::serve(listener, routes, Mode::OneRequest, never.stopping()).await;
}

type Shared = State<Arc<Pages>>;

/// A plain text, or an error with its status.
type Text = Result<String, (StatusCode, String)>;

fn routes(pages: Arc<Pages>) -> Router {
    const NOT_ALLOWED: StatusCode = StatusCode::METHOD_NOT_ALLOWED;
    let only_get_and_put = || async { (NOT_ALLOWED, "only GET and PUT are allowed here\n") };
    Router::new()
        .route("/", get(|| async { LIST }))
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .route("/livez", get(liveness))
        .route("/readyz", get(readiness))
        .route("/config", get(config))
        .method_not_allowed_fallback(|| async { (NOT_ALLOWED, "only GET is allowed here\n") })
        .route("/log-level", get(level).put(set_level).fallback(only_get_and_put))
        .fallback(|| async { (StatusCode::NOT_FOUND, LIST) })
        .layer(from_fn_with_state(Arc::clone(&pages), guard))
        .with_state(pages)
}

fn identity(peer: &Peer) -> &Identity {
    peer.identity().expect("it is known before the first request")
}

/// Passes a request to the next handler if the client is authorized.
async fn guard(
    State(pages): Shared,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let class = match request.uri().path() {
        "/livez" | "/readyz" => None,
        "/log-level" if request.method() == Method::PUT => Some(Class::Administration),
        _ => Some(Class::Status),
    };
    if let Some(class) = class.filter(|class| !identity(&peer).may(*class)) {
        warn!(pages.logger, "page not permitted";
            "name" => request.uri().path(), "identity" => identity(&peer).name());
        let reason = format!("the certificate does not permit {class}\n");
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    let host = request.headers().get(header::HOST);
    let is_local = host.is_none_or(|host| host.to_str().is_ok_and(http::is_local));
    if class == Some(Class::Administration) && identity(&peer).is_plain() && !is_local {
        let reason = "without encryption, use an IP address or localhost in the URL of a change\n";
        return (StatusCode::MISDIRECTED_REQUEST, reason).into_response();
    }
    next.run(request).await
}

async fn metrics(State(pages): Shared) -> Response {
    pages.source.measure();
    pages.process.measure();
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], pages.registry.text()).into_response()
}

async fn status(State(pages): Shared) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], pages.source.status() + "\n").into_response()
}

async fn liveness(State(pages): Shared) -> Text {
    probe(pages.source.failure())
}

/// Returns the response to a health probe.
fn probe(problem: Option<&str>) -> Text {
    match problem {
        None => Ok("ok\n".to_owned()),
        Some(reason) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))),
    }
}

async fn readiness(State(pages): Shared) -> Text {
    probe(pages.source.readiness().err().map(|NotReady(reason)| reason))
}

async fn config(State(pages): Shared) -> String {
    pages.about.settings.describe()
}

async fn level(State(pages): Shared) -> String {
    format!("{}\n", pages.about.level.get())
}

async fn set_level(State(pages): Shared, Extension(peer): Extension<Peer>, body: Body) -> Text {
    let text = read_text(body).await?;
    let changed = pages.about.settings.change("log.level", text.trim());
    changed.map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
    let level = pages.about.level.get();
    info!(pages.logger, "log level changed";
        "name" => level.as_str(), "identity" => identity(&peer).name());
    Ok(format!("{level}\n"))
}

async fn read_text(body: Body) -> Text {
    let Ok(bytes) = to_bytes(body, BODY_MAX).await else {
        return Err((StatusCode::PAYLOAD_TOO_LARGE, "the body is too long\n".to_owned()));
    };
    String::from_utf8(bytes.to_vec())
        .map_err(|_| (StatusCode::BAD_REQUEST, "the body is not UTF-8\n".to_owned()))
}

/// An open status port.
pub struct Port {
    /// Its address.
    pub addr: SocketAddr,
    stop: Stop,
    thread: Thread,
}

impl Port {
    /// Closes the port, and waits for its thread.
    pub fn close(self) {
        self.stop.ask();
        // The panic hook has reported a panic already.
        let _ = self.thread.join();
    }
}

/// Why a status port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The server cannot listen on the address.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// A thread could not be started.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

const LIST: &str =
    "try /status, /metrics, /livez, /readyz, /config, or PUT a level to /log-level\n";

#[cfg(test)]
mod tests {
    use axum::http::Uri;
    use slog::{Discard, o};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn valid_requests_are_served_and_others_rejected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = Security::default().http_acceptor(Logger::root(Discard, o!()));
        let mut serving = JoinSet::new();
        let echo = |method: Method, uri: Uri, body: Body| async move {
            read_text(body).await.map(|text| format!("{method} {} {text}", uri.path()))
        };
        serving.spawn(serve(listener, acceptor, Router::new().fallback(echo)));
        let put = |body: &[u8]| {
            let head =
                format!("PUT /log-level?now HTTP/1.1\r\ncontent-LENGTH: {}\r\n\r\n", body.len());
            [head.as_bytes(), body].concat()
        };
        for (request, start, end) in [
            (put(b"debug"), "HTTP/1.1 200 OK\r\n", "\r\n\r\nPUT /log-level debug"),
            (put(b"\xff"), "HTTP/1.1 400 ", "is not UTF-8\n"),
            (put(&[b'x'; BODY_MAX + 1]), "HTTP/1.1 413 ", "too long\n"),
            (b"hello\r\n\r\n".to_vec(), "HTTP/1.1 400 ", "\r\n\r\n"),
        ] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&request).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with(start) && response.ends_with(end), "{response}");
        }
    }

    #[tokio::test]
    async fn idle_connections_do_not_keep_a_probe_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = Security::default().http_acceptor(Logger::root(Discard, o!()));
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, acceptor, Router::new().fallback(|| async { "ok" })));
        let mut idle = Vec::new();
        for start in ["", "GET /"] {
            for _ in 0..CONNECTIONS_MAX {
                let mut stream = TcpStream::connect(address).await.unwrap();
                stream.write_all(start.as_bytes()).await.unwrap();
                idle.push(stream);
            }
            let mut probe = TcpStream::connect(address).await.unwrap();
            probe.write_all(b"GET /livez HTTP/1.1\r\n\r\n").await.unwrap();
            let mut response = String::new();
            probe.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with("ok"), "after {} connections: {response}", idle.len());
        }
    }
}
