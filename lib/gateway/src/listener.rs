//! Accepts connections, and closes those that only wait.
//!
//! A connection has a deadline whenever the gateway waits for its client:
//!
//! | the gateway waits for | deadline |
//! |---|---|
//! | the first byte of a request | 60 seconds |
//! | the rest of the header | 10 seconds after the first byte, and 64 KiB |
//! | the next part of a body | 10 seconds; see `data::call` |
//! | the client to read a response | 30 seconds without progress |
//!
//! A response that comes in parts over a long time needs a part every 60 seconds.
//!
//! Without these deadlines, silent clients could take all connections. The connections have at most half of the file
//! descriptors, because the gateway needs others for its connections to stores.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use security::{Accepted, Acceptor, Peer};
use server_common::limiter::{ConnectionPermit, Limiter};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::{Sleep, sleep};

/// How long the gateway waits for a client.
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

/// How long the gateway waits after it could not accept a connection. The process probably has no free file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections up to a limit.
pub(crate) struct Listener {
    port: TcpListener,
    acceptor: Acceptor,
    limiter: Arc<Limiter>,
    timeouts: Timeouts,
}

impl Listener {
    /// Accepts at most this number of connections at a time, and from one address not all of them. Further ones are
    /// closed at once.
    pub(crate) fn new(port: TcpListener, acceptor: Acceptor, connections: usize) -> Self {
        let limiter = Limiter::of_connections(connections);
        Listener { port, acceptor, limiter, timeouts: TIMEOUTS }
    }
}

impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = Caller;

    async fn accept(&mut self) -> (Connection, Caller) {
        loop {
            let Ok((stream, address)) = self.port.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(permit) = self.limiter.acquire_connection(address.ip()) else { continue };
            let stream = self.acceptor.accept(stream, address);
            let activity = Arc::new(Activity::default());
            let caller = Caller { peer: stream.peer().clone(), activity: Arc::clone(&activity) };
            let connection = Connection {
                stream,
                activity,
                timeouts: self.timeouts,
                header_bytes: 0,
                reading: Deadline(None),
                writing: Deadline(None),
                _permit: permit,
            };
            return (connection, caller);
        }
    }

    fn local_addr(&self) -> io::Result<Caller> {
        // The address of the port is no client, and nothing asks for it.
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The client of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) peer: Peer,
    pub(crate) activity: Arc<Activity>,
}

impl Connected<IncomingStream<'_, Listener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.remote_addr().clone()
    }
}

/// The number of requests in progress on a connection.
#[derive(Debug, Default)]
pub(crate) struct Activity(AtomicUsize);

impl Activity {
    /// Counts a request until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> InProgress {
        self.0.fetch_add(1, Ordering::Relaxed);
        InProgress(Arc::clone(self))
    }

    fn is_waiting(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}

/// A request in progress.
pub(crate) struct InProgress(Arc<Activity>);

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The end of a wait. There is none while nothing waits.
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
pub(crate) struct Connection {
    stream: Accepted,
    activity: Arc<Activity>,
    timeouts: Timeouts,
    /// How much of the next header has arrived.
    header_bytes: usize,
    reading: Deadline,
    writing: Deadline,
    _permit: ConnectionPermit,
}

impl Connection {
    /// Ends a write that makes no progress, and lets the next request start with new deadlines after one that does.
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
        if self.activity.is_waiting() {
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
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if !self.activity.is_waiting() {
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
        // HTTP/2 begins with these bytes. Its streams would need deadlines of their own, so the port does not speak it.
        if self.header_bytes == 0 && buffer.filled()[before..].starts_with(b"PRI ") {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        self.header_bytes += buffer.filled().len() - before;
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_write(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.check_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_pending() {
            let limit = self.timeouts.reader;
            return self.writing.poll(context, limit).map(Err);
        }
        self.writing.0 = None;
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::IntoFuture as _;
    use std::net::SocketAddr;

    use axum::Router;
    use axum::extract::{ConnectInfo, Request};
    use axum::middleware::{Next, from_fn};
    use axum::routing::get;
    use security::Security;
    use slog::{Discard, Logger, o};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    const SHORT: Duration = Duration::from_millis(100);

    /// Serves a page that takes longer than all timeouts.
    async fn start(connections: usize) -> (SocketAddr, tokio::task::JoinSet<io::Result<()>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = Security::default().acceptor_of_pages(Logger::root(Discard, o!()));
        let timeouts = Timeouts { idle: SHORT, header: SHORT, reader: SHORT };
        let listener = Listener { timeouts, ..Listener::new(listener, acceptor, connections) };
        let count = |ConnectInfo(caller): ConnectInfo<Caller>, request: Request, next: Next| async move {
            let _in_progress = caller.activity.begin();
            next.run(request).await
        };
        let slow = async || {
            sleep(3 * SHORT).await;
            "done"
        };
        let routes = Router::new().route("/", get(slow)).layer(from_fn(count));
        let routes = routes.into_make_service_with_connect_info::<Caller>();
        let mut serving = tokio::task::JoinSet::new();
        serving.spawn(axum::serve(listener, routes).into_future());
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
    async fn a_connection_that_only_waits_is_closed() {
        let (address, _serving) = start(9).await;
        assert_eq!(exchange(address, &[]).await, "");
        assert_eq!(exchange(address, &["GET / HTTP/1.1\r\n"]).await, "");
        assert_eq!(exchange(address, &["PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]).await, "");
        let slow = ["G", "E", "T", " ", "/", " HTTP/1.1\r\n", "Host: a\r\n\r\n"];
        assert_eq!(exchange(address, &slow).await, "", "each byte is in time, but not the header");
        let long = format!("GET / HTTP/1.1\r\nA: {}\r\n\r\n", "a".repeat(2 * HEADER_BYTES_MAX));
        assert!(!exchange(address, &[&long]).await.contains("done"));
    }

    #[tokio::test]
    async fn a_request_in_progress_has_all_the_time_it_needs() {
        let (address, _serving) = start(9).await;
        let responses = exchange(address, &["GET / HTTP/1.1\r\nHost: a\r\n\r\n"]).await;
        assert!(responses.ends_with("\r\n\r\ndone"), "{responses}");
    }

    #[tokio::test]
    async fn connections_over_the_limit_are_closed() {
        let (address, _serving) = start(1).await;
        let mut first = TcpStream::connect(address).await.unwrap();
        first.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
        assert_eq!(exchange(address, &["GET / HTTP/1.1\r\nHost: a\r\n\r\n"]).await, "");
        let mut response = String::new();
        first.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("done"), "{response}");
    }
}
