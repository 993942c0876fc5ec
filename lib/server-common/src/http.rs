//! Serves an axum [`Router`] over HTTP/1.1, and closes idle and stalled connections.
//!
//! A connection has a deadline whenever the server waits for its client:
//!
//! | the server waits for | deadline |
//! |---|---|
//! | the first byte of a request | 60 seconds |
//! | the rest of the header | 10 seconds after the first byte, and 64 KiB |
//! | the next part of a body | set by the handler that reads the body |
//! | the client to read a response | 30 seconds without progress |
//!
//! A streaming response may be silent for any time. The keepalives of TCP find out if its client has vanished.
//!
//! Without these deadlines, idle clients could take all connections. The streams of HTTP/2 would need deadlines of
//! their own, so these ports do not speak HTTP/2.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::http::uri::Authority;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use security::Accepted;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};
use tower::ServiceExt as _;
use util::shutdown::Stopping;

use crate::limiter::ConnectionPermit;
use crate::listener::Listener;

/// How long the server waits for a client.
#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// For its next request.
    idle: Duration,
    /// For the rest of a header.
    header: Duration,
    /// Until it reads more of a response.
    reader: Duration,
}

const TIMEOUTS: Timeouts = Timeouts {
    idle: Duration::from_mins(1),
    header: Duration::from_secs(10),
    reader: Duration::from_secs(30),
};

/// Maximum size of a header. A cursor with two long keys fits.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a read. The transport enlarges its buffer whenever a read fills it, and an idle connection keeps that buffer,
/// which no limit counts.
const READ_BYTES_MAX: usize = 16 << 10;

/// Maximum size of the header, and maximum duration of the connection, with [`Mode::OneRequest`].
const ONE_REQUEST_HEADER_MAX: usize = 8 << 10;
const ONE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many requests a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Any number of requests.
    KeepAlive,
    /// One request, with a header of at most 8 KiB. The connection ends after 5 seconds at the latest. A new
    /// connection can evict it even if its client is authenticated, so the port never rejects a health probe.
    OneRequest,
}

/// Serves routes until the server is asked to stop, and then completes the requests in progress. Dropping the future
/// closes all connections. Each request has the [`Peer`](security::Peer) of its connection in its extensions.
pub fn serve(
    listener: Listener,
    routes: Router,
    mode: Mode,
    stopping: Stopping,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    // Boxed, so that the HTTP server is compiled only in this crate.
    Box::pin(serve_with(listener, routes, mode, stopping, TIMEOUTS))
}

async fn serve_with(
    mut listener: Listener,
    routes: Router,
    mode: Mode,
    stopping: Stopping,
    timeouts: Timeouts,
) {
    // Turns the handlers into services once, and not for each request.
    let routes: Router = routes.with_state(());
    let mut tasks = JoinSet::new();
    loop {
        let (stream, permit) = tokio::select! {
            accepted = poll_fn(|context| listener.poll_accept(context)) => accepted,
            () = stopping.asked() => break,
        };
        while tasks.try_join_next().is_some() {}
        let connection = Connection {
            stream,
            in_progress: Arc::default(),
            timeouts,
            header_bytes: 0,
            reading: Deadline(None),
            writing: Deadline(None),
            permit,
            mode,
        };
        tasks.spawn(serve_connection(connection, routes.clone(), stopping.clone()));
    }
    drop(listener);
    while tasks.join_next().await.is_some() {}
}

/// Serves one connection. An error concerns only its client, and is not logged.
async fn serve_connection(connection: Connection, routes: Router, stopping: Stopping) {
    let mode = connection.mode;
    let peer = connection.stream.peer().clone();
    let in_progress = Arc::downgrade(&connection.in_progress);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        let in_progress = in_progress.upgrade();
        let routes = routes.clone();
        async move {
            // The request is in progress until its response has ended.
            let hold = move |error| {
                let _ = &in_progress;
                error
            };
            routes.oneshot(request).await.map(|response| response.map(|body| body.map_err(hold)))
        }
    });
    let mut builder = http1::Builder::new();
    let stream = TokioIo::new(connection);
    match mode {
        Mode::OneRequest => {
            builder.keep_alive(false).max_buf_size(ONE_REQUEST_HEADER_MAX);
            let _ = timeout(ONE_REQUEST_TIMEOUT, builder.serve_connection(stream, service)).await;
        }
        Mode::KeepAlive => {
            builder.max_buf_size(2 * HEADER_BYTES_MAX);
            let mut serving = pin!(builder.serve_connection(stream, service));
            tokio::select! {
                _ = serving.as_mut() => return,
                () = stopping.asked() => {}
            }
            serving.as_mut().graceful_shutdown();
            let _ = serving.await;
        }
    }
}

/// Returns whether a host is an IP address or `localhost`. These are safe from DNS rebinding.
pub fn is_local(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

/// The deadline of the current wait, if there is one.
struct Deadline(Option<Pin<Box<Sleep>>>);

impl Deadline {
    /// Fails if the wait has taken too long. The first call starts it.
    fn poll(&mut self, context: &mut Context<'_>, limit: Duration) -> Poll<io::Error> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(sleep.as_mut().poll(context));
        Poll::Ready(io::ErrorKind::TimedOut.into())
    }
}

/// A connection, which counts against the limit until it is dropped.
struct Connection {
    stream: Accepted,
    /// Each request in progress holds another strong reference.
    in_progress: Arc<()>,
    timeouts: Timeouts,
    /// How much of the next header has arrived.
    header_bytes: usize,
    reading: Deadline,
    writing: Deadline,
    permit: ConnectionPermit,
    mode: Mode,
}

impl Connection {
    /// Returns whether no request is in progress.
    fn is_waiting(&self) -> bool {
        Arc::strong_count(&self.in_progress) == 1
    }

    fn check_permit(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_identified = self.mode == Mode::KeepAlive && self.stream.peer().is_identified();
        self.permit.check(context, is_identified)
    }

    /// Fails a write that has stalled. A write that makes progress resets the deadlines for the next request.
    fn check_write<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_pending() {
            let limit = self.timeouts.reader;
            return self.writing.poll(context, limit).map(Err);
        }
        self.writing.0 = None;
        self.reading.0 = None;
        self.header_bytes = 0;
        if self.is_waiting() {
            // The transport reads again only when something has arrived, so the wait for it begins here.
            let idle = self.timeouts.idle;
            let _ = self.reading.poll(context, idle);
        }
        written
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut part =
            ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(READ_BYTES_MAX)));
        let read = Pin::new(&mut self.stream).poll_read(context, &mut part);
        let bytes = part.filled().len();
        buffer.advance(bytes);
        self.check_permit(context)?;
        if !self.is_waiting() {
            self.reading.0 = None;
            return read;
        }
        if read.is_pending() {
            let Timeouts { idle, header, .. } = self.timeouts;
            let limit = if self.header_bytes == 0 { idle } else { header };
            return self.reading.poll(context, limit).map(Err);
        }
        if self.header_bytes == 0 {
            self.reading.0 = None;
        }
        if self.header_bytes > HEADER_BYTES_MAX {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        self.header_bytes += bytes;
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_permit(context)?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.check_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_permit(context)?;
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_pending() {
            let limit = self.timeouts.reader;
            return self.writing.poll(context, limit).map(Err);
        }
        self.writing.0 = None;
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_permit(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::routing::get;
    use security::Security;
    use slog::{Discard, Logger, o};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use util::shutdown::Stop;

    use super::*;
    use crate::limiter::Limiter;

    const SHORT: Duration = Duration::from_millis(100);

    /// Serves a page that takes longer than all timeouts.
    async fn start(connections: usize) -> (SocketAddr, JoinSet<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = Security::default().http_acceptor(Logger::root(Discard, o!()));
        let timeouts = Timeouts { idle: SHORT, header: SHORT, reader: SHORT };
        let listener = Listener::new(listener, acceptor, Limiter::of_connections(connections));
        let slow = async || {
            sleep(3 * SHORT).await;
            "done"
        };
        let routes = Router::new().route("/", get(slow));
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let stop = Stop::new();
            serve_with(listener, routes, Mode::KeepAlive, stop.stopping(), timeouts).await;
        });
        (address, serving)
    }

    /// Sends a text in parts, and returns everything that arrives until the server closes the connection.
    async fn exchange(address: SocketAddr, parts: &[&str]) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        for part in parts {
            // The server may have closed the connection already.
            let _ = stream.write_all(part.as_bytes()).await;
            sleep(SHORT / 2).await;
        }
        let mut received = Vec::new();
        let _ = stream.read_to_end(&mut received).await;
        String::from_utf8(received).unwrap()
    }

    #[tokio::test]
    async fn idle_or_stalled_connection_is_closed() {
        let (address, _serving) = start(9).await;
        assert_eq!(exchange(address, &[]).await, "");
        assert_eq!(exchange(address, &["GET / HTTP/1.1\r\n"]).await, "");
        assert_eq!(exchange(address, &["PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]).await, "");
        assert_eq!(exchange(address, &["P", "RI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]).await, "");
        let slow = ["G", "E", "T", " ", "/", " HTTP/1.1\r\n", "Host: a\r\n\r\n"];
        assert_eq!(exchange(address, &slow).await, "", "each byte is in time, but not the header");
        let long = format!("GET / HTTP/1.1\r\nA: {}\r\n\r\n", "a".repeat(2 * HEADER_BYTES_MAX));
        assert!(!exchange(address, &[&long]).await.contains("done"));
    }

    #[tokio::test]
    async fn slow_handler_does_not_time_out() {
        let (address, _serving) = start(9).await;
        let responses = exchange(address, &["GET / HTTP/1.1\r\nHost: a\r\n\r\n"]).await;
        assert!(responses.ends_with("\r\n\r\ndone"), "{responses}");
    }

    #[tokio::test]
    async fn connections_over_the_limit_are_closed() {
        let (address, _serving) = start(1).await;
        let mut first = TcpStream::connect(address).await.unwrap();
        let requests = b"GET /none HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\nConnection: close\r\n\r\n";
        first.write_all(requests).await.unwrap();
        // The first response shows that the server knows this client.
        first.read_u8().await.unwrap();
        assert_eq!(exchange(address, &["GET / HTTP/1.1\r\nHost: a\r\n\r\n"]).await, "");
        let mut response = String::new();
        first.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("done"), "{response}");
    }

    #[test]
    fn only_ip_addresses_and_localhost_are_local() {
        for host in ["127.0.0.1:2382", "[::1]:2382", "localhost", "LOCALHOST:1", "10.0.0.1"] {
            assert!(is_local(host), "{host}");
        }
        for host in ["example.org", "127.0.0.1.example.org:2382", "localhost.example.org", ""] {
            assert!(!is_local(host), "{host}");
        }
    }
}
