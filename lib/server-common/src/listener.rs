//! Accepts the connections of every port, and limits their number.
//!
//! Each connection uses a file descriptor, even if the client never sends anything. If connections used all
//! descriptors, the engine could not open its next file, and the node would stop. So the connections of a port get at
//! most half of the descriptors. A further connection evicts an unauthenticated one. If there is none, the new
//! connection is closed immediately, and its client retries.
//!
//! Deadlines depend on the protocol: see `incoming` for gRPC, and `http` for HTTP/1.1. Encryption is the task of the
//! crate `security`.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use security::{Accepted, Acceptor};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};

use crate::limiter::{ConnectionPermit, Limiter};

/// How long the server waits after it could not accept a connection. The process probably has no free file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// While this many evicted connections still have their descriptors, the server gives their tasks time to close them.
const CLOSING_MAX: usize = 32;
const CLOSING_PAUSE: Duration = Duration::from_millis(1);

/// The first bytes of HTTP/2. No method of HTTP/1.1 begins with them.
const HTTP2: [u8; 3] = *b"PRI";

/// How long the client of a port with two protocols may take for these bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection. It counts against the limit until its permit is dropped.
type Connection = (Accepted, ConnectionPermit);

/// Accepts connections up to a limit.
pub struct Listener(Source);

enum Source {
    Socket(Box<Socket>),
    /// The connections of one protocol.
    Split(mpsc::Receiver<Connection>),
}

impl Listener {
    /// Accepts connections while `limiter` has room for them.
    pub fn new(socket: TcpListener, acceptor: Acceptor, limiter: Arc<Limiter>) -> Self {
        limiter.log_rejections(acceptor.log().clone());
        Listener(Source::Socket(Box::new(Socket { inner: socket, acceptor, limiter, pause: None })))
    }

    /// Returns a listener for gRPC, one for HTTP/1.1, and the future that accepts the connections of both.
    pub fn split(mut self) -> (Listener, Listener, impl Future<Output = Infallible>) {
        let (to_grpc, grpc) = mpsc::channel(1);
        let (to_http, http) = mpsc::channel(1);
        let accepting = async move {
            let mut tasks = JoinSet::new();
            loop {
                let connection = poll_fn(|context| self.poll_accept(context)).await;
                while tasks.try_join_next().is_some() {}
                tasks.spawn(dispatch(connection, to_grpc.clone(), to_http.clone()));
            }
        };
        (Listener(Source::Split(grpc)), Listener(Source::Split(http)), accepting)
    }

    /// Returns the next connection.
    pub(crate) fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<Connection> {
        match &mut self.0 {
            Source::Socket(socket) => socket.poll_accept(context),
            Source::Split(receiver) => {
                ready!(receiver.poll_recv(context)).map_or(Poll::Pending, Poll::Ready)
            }
        }
    }
}

/// Passes a connection to the server of its protocol, unless it sends nothing or is evicted.
async fn dispatch(
    (mut stream, mut permit): Connection,
    grpc: mpsc::Sender<Connection>,
    http: mpsc::Sender<Connection>,
) {
    let evicted = poll_fn(|context| match permit.check(context, false) {
        Ok(()) => Poll::Pending,
        Err(_) => Poll::Ready(()),
    });
    let first = tokio::select! {
        first = timeout(FIRST_BYTES_TIMEOUT, stream.peek()) => first,
        () = evicted => return,
    };
    if let Ok(Ok(first)) = first {
        let server = if first == HTTP2 { grpc } else { http };
        // An error means that the server has stopped.
        let _ = server.send((stream, permit)).await;
    }
}

struct Socket {
    inner: TcpListener,
    acceptor: Acceptor,
    limiter: Arc<Limiter>,
    pause: Option<Pin<Box<Sleep>>>,
}

/// Finds clients that have vanished during a silent response, which HTTP/1.1 cannot do.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10));

impl Socket {
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<Connection> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        if self.limiter.closing_connections() >= CLOSING_MAX {
            self.pause = Some(Box::pin(sleep(CLOSING_PAUSE)));
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        match ready!(self.inner.poll_accept(context)) {
            Ok((stream, address)) => {
                // This fails only if the connection has ended.
                let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
                if let Some(permit) = self.limiter.acquire_connection(address.ip()) {
                    return Poll::Ready((self.acceptor.accept(stream, address), permit));
                }
            }
            // A client that gives up must not delay the others.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(_) => self.pause = Some(Box::pin(sleep(ACCEPT_PAUSE))),
        }
        // The connection failed or was closed. Other tasks run before the next one is accepted.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
