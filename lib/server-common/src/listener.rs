//! Accepts the connections of every port, and limits their number.
//!
//! Each connection uses a file descriptor, even if the client never sends anything. If connections used all
//! descriptors, the engine could not open its next file, and the node would stop. So the connections of a port get at
//! most half of the descriptors. A further connection evicts an unauthenticated one. If there is none, the new
//! connection is closed immediately, and its client retries.
//!
//! Deadlines depend on the protocol: see `incoming` for gRPC, and `http` for HTTP/1.1. Encryption is the task of the
//! crate `security`.

use std::io::ErrorKind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use security::{Accepted, Acceptor};
use tokio::net::TcpListener;
use tokio::time::{Sleep, sleep};

use crate::limiter::{ConnectionPermit, Limiter};

/// How long the server waits after it could not accept a connection. The process probably has no free file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// While this many evicted connections still have their descriptors, the server gives their tasks time to close them.
const CLOSING_MAX: usize = 32;
const CLOSING_PAUSE: Duration = Duration::from_millis(1);

/// Accepts connections up to a limit.
pub struct Listener {
    socket: TcpListener,
    acceptor: Acceptor,
    limiter: Arc<Limiter>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Listener {
    /// Accepts connections while `limiter` has room for them.
    pub fn new(socket: TcpListener, acceptor: Acceptor, limiter: Arc<Limiter>) -> Self {
        Listener { socket, acceptor, limiter, pause: None }
    }

    /// Returns the next connection. It counts against the limit until its permit is dropped.
    pub(crate) fn poll_accept(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<(Accepted, ConnectionPermit)> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        if self.limiter.closing_connections() >= CLOSING_MAX {
            self.pause = Some(Box::pin(sleep(CLOSING_PAUSE)));
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        match ready!(self.socket.poll_accept(context)) {
            Ok((stream, address)) => {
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
