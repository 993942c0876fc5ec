//! Accepts connections, and limits their number.
//!
//! Each connection uses a file descriptor, also if the client never sends anything. If connections used all
//! descriptors, the engine could not open its next file, and the node would stop. So connections get at most
//! half of the descriptors. Further connections are closed at once, and their clients try again.
//!
//! A connection is also closed if the client does not send the preface of HTTP/2 in time. After that, the
//! transport sends keepalive pings, and the [`limiter`](crate::limiter) closes a connection whose client does not read.
//! The module `preface` describes what else is checked at the start of a connection. Encryption is the task of the
//! crate `security`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use security::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::{Sleep, sleep};
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::server::Connected;

use crate::limiter::{Limiter, Origin, Watchdog};
use crate::preface::PrefaceCheck;

/// Maximum number of connections, also if the system allows more descriptors.
const CONNECTIONS_MAX: usize = 4096;

/// How long a client may take to send the preface of HTTP/2.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the read buffer while the start of a connection is checked.
const READ_BYTES: usize = 4 << 10;

/// Accepts connections.
pub struct Incoming {
    listener: TcpListener,
    acceptor: Acceptor,
    limiter: Arc<Limiter>,
    timeout: Duration,
    replaces_authority: bool,
}

impl Incoming {
    /// Accepts connections while `limiter` has room for them. Each one gets a share of the other limits.
    pub fn new(listener: TcpListener, acceptor: Acceptor, limiter: &Arc<Limiter>) -> Self {
        let limiter = Arc::clone(limiter);
        let timeout = PREFACE_TIMEOUT;
        Incoming { listener, acceptor, limiter, timeout, replaces_authority: false }
    }

    /// Also accepts requests of old versions of `etcdctl`; see the module `preface`.
    #[must_use]
    pub fn for_etcdctl(self) -> Self {
        Incoming { replaces_authority: true, ..self }
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let accepted = std::task::ready!(self.listener.poll_accept(context));
        if let Ok((stream, address)) = accepted
            && let Some(watchdog) = Watchdog::new(&self.limiter, address.ip())
        {
            let preface = PrefaceCheck::new(self.replaces_authority);
            return Poll::Ready(Some(Ok(Connection {
                stream: self.acceptor.accept(stream, address),
                preface: Some((preface, Box::pin(sleep(self.timeout)))),
                watchdog,
            })));
        }
        // The connection failed or was closed. Other tasks run before the next one is accepted.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// A connection, which counts against the limit until it is dropped.
pub struct Connection {
    stream: Accepted,
    /// Checks the start of the connection; and the timeout for the preface. `None` after the check.
    preface: Option<(PrefaceCheck, Pin<Box<Sleep>>)>,
    watchdog: Watchdog,
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        Origin { peer: self.stream.peer().clone(), share: Arc::clone(&self.watchdog.share) }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Connection { stream, preface: checked, watchdog } = &mut *self;
        while let Some((preface, timeout)) = checked {
            let ready = preface.pull(buffer.remaining());
            if preface.is_over() {
                *checked = None;
            } else if ready.is_empty() {
                if preface.is_silent() && timeout.as_mut().poll(context).is_ready() {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
                let mut bytes = [0; READ_BYTES];
                let mut read = ReadBuf::new(&mut bytes);
                std::task::ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
                preface.push(read.filled());
            }
            if !ready.is_empty() {
                buffer.put_slice(&ready);
                return Poll::Ready(Ok(()));
            }
        }
        if !watchdog.may_read(context) {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = || Pin::new(stream).poll_read(context, buffer);
        let polled = watchdog.share.during(read);
        if polled.is_pending() {
            watchdog.check(context)?;
        }
        watchdog.note_read(buffer.filled().len() - before);
        polled
    }
}

impl Connection {
    /// Passes on the result of a write. While the client has no room, the connection may have to end.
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
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Connection { stream, watchdog, .. } = &mut *self;
        std::task::ready!(watchdog.share.poll_turn(context));
        let polled = watchdog.share.during(|| Pin::new(stream).poll_write(context, bytes));
        watchdog.note_written(&polled);
        self.written(context, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Connection { stream, watchdog, .. } = &mut *self;
        std::task::ready!(watchdog.share.poll_turn(context));
        let write = || Pin::new(stream).poll_write_vectored(context, pieces);
        let polled = watchdog.share.during(write);
        watchdog.note_written(&polled);
        self.written(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.written(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Raises the limit on descriptors as far as the system allows, and returns half of it.
pub(crate) fn connections_max() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    // If the system refuses, the old limit remains.
    let _ = setrlimit(Resource::Nofile, raised);
    let files = getrlimit(Resource::Nofile).current;
    let half = files
        .map_or(CONNECTIONS_MAX, |files| usize::try_from(files / 2).unwrap_or(CONNECTIONS_MAX));
    half.clamp(1, CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use security::Security;
    use slog::{Discard, Logger, o};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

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
            let _first = TcpStream::connect(address).await.unwrap();
            let held = next().await.unwrap().unwrap();
            let mut second = TcpStream::connect(address).await.unwrap();
            let refused = async { second.read(&mut [0; 1]).await.map_or(0, |bytes| bytes) };
            tokio::select! {
                _ = next() => panic!("there is no room for the second"),
                bytes = refused => assert_eq!(bytes, 0, "it is closed"),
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
            let _silent = TcpStream::connect(address).await.unwrap();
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
