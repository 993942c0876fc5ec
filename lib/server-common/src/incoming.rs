//! The connections of a gRPC port.
//!
//! A connection is closed if the client does not send the preface of HTTP/2 in time. After that, the
//! transport sends keepalive pings, and the [`limiter`](crate::limiter) closes a connection whose client does not read.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use security::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::{Sleep, sleep};
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::server::Connected;

use crate::limiter::{Limiter, Origin, Watchdog};
use crate::listener::Listener;

/// How long a client may take to send the preface of HTTP/2.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Length of the preface.
const PREFACE_BYTES: usize = 24;

/// The accepted connections, as a stream for the transport.
pub struct Incoming {
    listener: Listener,
    timeout: Duration,
}

impl Incoming {
    /// Accepts connections while `limiter` has room for them. Each one gets a quota of the other limits.
    pub fn new(listener: TcpListener, acceptor: Acceptor, limiter: &Arc<Limiter>) -> Self {
        Listener::new(listener, acceptor, Arc::clone(limiter)).into()
    }
}

impl From<Listener> for Incoming {
    fn from(listener: Listener) -> Self {
        Incoming { listener, timeout: PREFACE_TIMEOUT }
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (stream, permit) = std::task::ready!(self.listener.poll_accept(context));
        let preface =
            Some(Preface { missing: PREFACE_BYTES, timeout: Box::pin(sleep(self.timeout)) });
        Poll::Ready(Some(Ok(Connection { stream, preface, watchdog: Watchdog::new(permit) })))
    }
}

/// A connection, which counts against the limit until it is dropped.
pub struct Connection {
    stream: Accepted,
    /// `None` once the preface is complete.
    preface: Option<Preface>,
    watchdog: Watchdog,
}

/// A preface that has not arrived completely.
struct Preface {
    missing: usize,
    timeout: Pin<Box<Sleep>>,
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        Origin { peer: self.stream.peer().clone(), quota: Arc::clone(&self.watchdog.quota) }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_permit(context)?;
        let Connection { stream, preface, watchdog } = &mut *self;
        let before = buffer.filled().len();
        if let Some(Preface { missing, timeout }) = preface {
            if timeout.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            std::task::ready!(Pin::new(stream).poll_read(context, buffer))?;
            *missing = missing.saturating_sub(buffer.filled().len() - before);
            preface.take_if(|preface| preface.missing == 0);
            return Poll::Ready(Ok(()));
        }
        if !watchdog.may_read(context) {
            return Poll::Pending;
        }
        let polled = Pin::new(stream).poll_read(context, buffer);
        if polled.is_pending() {
            watchdog.check(context)?;
        }
        watchdog.note_read(buffer.filled().len() - before);
        polled
    }
}

impl Connection {
    fn check_permit(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.watchdog.permit.check(context, self.stream.peer().is_identified())
    }

    /// Passes on the result of a write. While the socket is not writable, checks whether to close the connection.
    fn written<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_pending() {
            self.watchdog.check(context)?;
        }
        polled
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
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.watchdog.note_written(&polled);
        self.written(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_permit(context)?;
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.written(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_permit(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use security::Security;
    use slog::{Discard, Logger, o};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::limiter::{CONNECTIONS_MAX, connections_max};

    fn incoming(listener: TcpListener, connections: usize, timeout: Duration) -> Incoming {
        let acceptor = Security::default().acceptor(Logger::root(Discard, o!()));
        let limiter = Limiter::with_connections(connections);
        Incoming { timeout, ..Incoming::new(listener, acceptor, &limiter) }
    }

    #[test]
    fn connections_over_the_limit_are_closed() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let mut accepting = incoming(listener, 1, PREFACE_TIMEOUT);
            let mut next =
                async || poll_fn(|context| Pin::new(&mut accepting).poll_next(context)).await;
            let _idle = TcpStream::connect(address).await.unwrap();
            let mut evicted = next().await.unwrap().unwrap();
            let mut first = TcpStream::connect(address).await.unwrap();
            let (read, held) = tokio::join!(evicted.read_u8(), next());
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
            let mut held = held.unwrap().unwrap();
            first.write_all(&[b'x'; 24]).await.unwrap();
            held.read_exact(&mut [0; 24]).await.unwrap();
            held.flush().await.unwrap();
            let mut second = TcpStream::connect(address).await.unwrap();
            let rejected = async { second.read(&mut [0; 1]).await.unwrap_or(0) };
            tokio::select! {
                _ = next() => panic!("the second connection exceeds the limit"),
                bytes = rejected => assert_eq!(bytes, 0, "it is closed"),
            }
            drop(held);
            let _third = TcpStream::connect(address).await.unwrap();
            assert!(next().await.unwrap().is_ok());
        });
        assert!((1..=CONNECTIONS_MAX).contains(&connections_max()));
    }

    #[test]
    fn a_connection_without_a_preface_times_out() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let timeout = Duration::from_millis(50);
            let mut accepting = incoming(listener, 2, timeout);
            let mut next =
                async || poll_fn(|context| Pin::new(&mut accepting).poll_next(context)).await;
            let _idle = TcpStream::connect(address).await.unwrap();
            let mut left = next().await.unwrap().unwrap();
            let error = left.read(&mut [0; 1]).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);

            let mut speaker = TcpStream::connect(address).await.unwrap();
            let mut held = next().await.unwrap().unwrap();
            speaker.write_all(&[b'x'; 24]).await.unwrap();
            held.read_exact(&mut [0; 24]).await.unwrap();
            let frame = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let later = async {
                sleep(2 * timeout).await;
                speaker.write_all(&frame).await.unwrap();
            };
            let mut read = [1; 9];
            let (outcome, ()) = tokio::join!(held.read_exact(&mut read), later);
            assert_eq!((outcome.unwrap(), read), (9, frame));
        });
    }
}
