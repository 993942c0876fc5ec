//! The status port: pages for administrators, probes and Prometheus, over HTTP/1.1.
//!
//! | page | content |
//! |---|---|
//! | `/metrics` | metrics in the format of Prometheus |
//! | `/status` | the state of the server, as JSON |
//! | `/livez` | 200 while the process responds |
//! | `/readyz` | 200 if the server can serve calls, otherwise 503 and the reason |
//! | `/config` | the effective settings, each with its origin |
//! | `/log-level` | the log level; `PUT` another level to change it until the process ends |
//!
//! With encryption, `/livez` and `/readyz` are open to every client. The other pages need a certificate with a role,
//! and a change of the log level needs the role `admin`.
//!
//! The server implements [`StatusSource`]. Metrics that are expensive to keep up to date are measured when a
//! client reads the page.

mod http;

use std::net::SocketAddr;
use std::sync::Arc;

use security::{Class, Identity, Security};
use slog::{Logger, info, warn};
use tokio::net::TcpListener;
use util::metrics::{CONTENT_TYPE, Metrics};
use util::shutdown::Stop;
use util::worker::{Alarm, Thread};

use crate::process::Process;
use crate::{About, ListenError, listen};
use http::{Request, Response};

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// Provides the state of a server.
pub trait StatusSource: Send + Sync + 'static {
    /// Returns the state as a JSON object.
    fn status(&self) -> String;

    /// Returns an error with the reason if the server cannot serve calls.
    fn readiness(&self) -> Result<(), NotReady>;

    /// Updates the metrics that are measured only when a client reads them.
    fn measure(&self) {}
}

/// Why a server cannot serve calls.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotReady(pub &'static str);

/// The content of all pages.
pub struct Pages {
    source: Arc<dyn StatusSource>,
    metrics: Metrics,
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
        metrics: Metrics,
        about: About,
        security: Security,
        logger: Logger,
    ) -> Self {
        let process = Process::new(&metrics);
        Pages { source, metrics, process, about, security, logger }
    }

    /// Serves the pages until the future is dropped.
    pub async fn serve(self, listener: TcpListener) {
        let acceptor = self.security.acceptor_of_pages(self.logger.clone());
        http::serve(listener, acceptor, move |request, identity| self.answer(request, identity))
            .await;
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

    fn answer(&self, request: &Request<'_>, identity: &Identity) -> Response {
        let class = match (request.path, request.method) {
            ("/livez" | "/readyz", _) => None,
            ("/log-level", "PUT") => Some(Class::Administration),
            _ => Some(Class::Status),
        };
        if let Some(class) = class.filter(|class| !identity.may(*class)) {
            warn!(self.logger, "page not permitted";
                "name" => request.path, "identity" => identity.name());
            return Response::new(403, TEXT, format!("the certificate does not permit {class}\n"));
        }
        let response = match request.path {
            "/metrics" => {
                self.source.measure();
                self.process.measure();
                Response::new(200, CONTENT_TYPE, self.metrics.text())
            }
            "/status" => Response::new(200, JSON, self.source.status() + "\n"),
            "/livez" => Response::new(200, TEXT, "ok\n"),
            "/readyz" => match self.source.readiness() {
                Ok(()) => Response::new(200, TEXT, "ok\n"),
                Err(why) => Response::new(503, TEXT, format!("{why}\n")),
            },
            "/config" => Response::new(200, TEXT, self.about.settings.describe()),
            "/log-level" => return self.level(request, identity),
            "/" => Response::new(200, TEXT, LIST),
            _ => return Response::new(404, TEXT, LIST),
        };
        if request.method == "GET" {
            return response;
        }
        Response::new(405, TEXT, "only GET is answered here\n")
    }

    fn level(&self, request: &Request<'_>, identity: &Identity) -> Response {
        let switch = &self.about.level;
        match request.method {
            "GET" => {}
            "PUT" => match self.about.settings.change("log.level", request.body.trim()) {
                Ok(()) => info!(self.logger, "log level changed";
                    "name" => switch.get().as_str(), "identity" => identity.name()),
                Err(error) => return Response::new(400, TEXT, format!("{error}\n")),
            },
            _ => return Response::new(405, TEXT, "only GET and PUT are answered here\n"),
        }
        Response::new(200, TEXT, format!("{}\n", switch.get()))
    }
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
    /// The system refused to start a thread.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

const LIST: &str =
    "try /status, /metrics, /livez, /readyz, /config, or PUT a level to /log-level\n";
