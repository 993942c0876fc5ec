//! Accepts connections, and authenticates the client.
//!
//! The first byte of a client tells whether it speaks TLS. What happens then depends on the settings of the server:
//!
//! | client | server without encryption | with encryption | with `accept-plain` |
//! |---|---|---|---|
//! | TLS | rejected | served | served |
//! | plain | served | rejected | served |
//!
//! A rejected client gets the reason in its own protocol, and the log gets one line.
//!
//! The handshake happens at the first read or write, so in the task that serves the connection. The task that
//! accepts connections never waits for it.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use slog::{Logger, warn};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::Security;
use crate::explain::{CLIENT, explain};
use crate::identity::Identity;
use crate::rejection::rejection;
use crate::stream::Stream;

/// How long a client may take for its first byte and its part of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a rejected client may take to read the reason.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The first byte of a client that speaks TLS.
const TLS_HANDSHAKE: u8 = 22;

/// The remote end of a connection. Clones belong to the same connection.
#[derive(Clone, Debug)]
pub struct Peer {
    address: SocketAddr,
    presented: Arc<Presented>,
}

/// The credentials that a client has presented.
#[derive(Debug, Default)]
struct Presented {
    identity: OnceLock<Identity>,
    has_token: AtomicBool,
}

impl Peer {
    /// The address of the other end.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The identity of the other end. It is known before the first request arrives.
    pub fn identity(&self) -> Option<&Identity> {
        self.presented.identity.get()
    }

    /// Records that a token has authorized a request on this connection. This gives no rights to other requests.
    pub fn note_token(&self) {
        self.presented.has_token.store(true, Ordering::Relaxed);
    }

    /// Whether the other end has a role, or has presented a valid token.
    pub fn is_identified(&self) -> bool {
        self.identity().is_some_and(|identity| !identity.roles().is_empty())
            || self.presented.has_token.load(Ordering::Relaxed)
    }
}

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// gRPC. Every client needs a certificate or a token.
    Grpc,
    /// HTTP/1.1, such as the status port. A client without a certificate is anonymous.
    Http,
    /// Both. A client without a certificate is anonymous.
    Mixed,
}

/// Accepts connections for one port.
#[derive(Clone, Debug)]
pub struct Acceptor {
    security: Security,
    port: Port,
    handshake_timeout: Duration,
    log: Logger,
}

impl Acceptor {
    pub(crate) fn new(security: Security, port: Port, log: Logger) -> Self {
        Acceptor { security, port, handshake_timeout: HANDSHAKE_TIMEOUT, log }
    }

    /// Sets the handshake timeout. The default is 10 seconds.
    #[must_use]
    pub fn within(self, handshake_timeout: Duration) -> Self {
        Acceptor { handshake_timeout, ..self }
    }

    /// Returns the log of the port.
    pub fn log(&self) -> &Logger {
        &self.log
    }

    /// Accepts a connection. Returns immediately; the handshake begins with the first read or write.
    pub fn accept(&self, stream: TcpStream, address: SocketAddr) -> Accepted {
        let peer = Peer { address, presented: Arc::default() };
        let opening = Box::pin(open(self.clone(), stream, peer.clone()));
        Accepted { peer, state: State::Opening(opening), peeked: Vec::new() }
    }

    /// Performs the TLS handshake with a client that has sent its first bytes.
    async fn handshake(&self, stream: TcpStream, first: &[u8]) -> Result<Authenticated, Rejected> {
        let is_tls = first.first() == Some(&TLS_HANDSHAKE);
        let credentials = self.security.credentials();
        if !is_tls && self.security.accepts_plain() {
            return Ok((Stream::Left(stream), Identity::unverified()));
        }
        let Some(credentials) = credentials.filter(|_| is_tls) else {
            let reason = if is_tls {
                "the client encrypts its connections, and this port does not; set \
                 security.ca, security.certificate and security.key here"
            } else {
                "the client does not encrypt its connections, and this port requires it; \
                 set security.ca, security.certificate and security.key there"
            };
            let response = rejection(first, reason);
            return Err(Rejected { stream, response, reason: reason.into() });
        };
        let Some(ports) = &credentials.ports else {
            let reason = "this process has no certificate".to_owned();
            return Err(Rejected { stream, response: Vec::new(), reason });
        };
        let config = match self.port {
            // While no token exists, clients without a certificate fail the handshake.
            Port::Grpc if !self.security.expects_tokens() => &ports.grpc,
            Port::Grpc => &ports.grpc_with_tokens,
            Port::Http => &ports.http,
            Port::Mixed => &ports.mixed,
        };
        let acceptor = TlsAcceptor::from(Arc::clone(config));
        let accepted = acceptor.accept(stream).into_fallible().await;
        // The TLS alert with the reason has been sent already.
        let (stream, reason) = match accepted {
            Ok(stream) => {
                let owner = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let identity = owner.map(|der| ports.rules.identify(der));
                match identity.unwrap_or_else(|| Ok(Identity::anonymous())) {
                    Ok(identity) => return Ok((Stream::Right(Box::new(stream.into())), identity)),
                    Err(error) => (stream.into_inner().0, error.to_string()),
                }
            }
            Err((error, stream)) => (stream, explain(&error, CLIENT)),
        };
        Err(Rejected { stream, response: Vec::new(), reason })
    }
}

type Authenticated = (Stream, Identity);

/// A rejected connection, with the response for the client and the reason for the log.
struct Rejected {
    stream: TcpStream,
    response: Vec<u8>,
    reason: String,
}

/// Opens a connection, or rejects it with one line in the log.
async fn open(acceptor: Acceptor, stream: TcpStream, peer: Peer) -> io::Result<Stream> {
    // Disables Nagle's algorithm. Otherwise each step of a handshake waits 40 ms for the delayed ACK of the previous
    // one.
    stream.set_nodelay(true)?;
    let deadline = Instant::now() + acceptor.handshake_timeout;
    let mut first = [0; 3];
    // A connection that sends nothing is not logged: load balancers open them as health checks.
    let peeked = timeout_at(deadline, stream.peek(&mut first)).await;
    let count = peeked.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    if count == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let reject = |reason: &str| {
        warn!(acceptor.log, "connection rejected"; "address" => %peer.address, "error" => reason);
    };
    match timeout_at(deadline, acceptor.handshake(stream, &first[..count])).await {
        Ok(Ok((stream, identity))) => {
            peer.presented.identity.set(identity).expect("a connection is opened once");
            Ok(stream)
        }
        Ok(Err(Rejected { mut stream, response, reason })) => {
            reject(&reason);
            let _ = timeout(REJECTION_TIMEOUT, send_and_close(&mut stream, &response)).await;
            Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
        }
        Err(_) => {
            reject("the client did not complete the TLS handshake in time");
            Err(io::ErrorKind::TimedOut.into())
        }
    }
}

/// Sends the last bytes, and reads until the client closes. Closing before would discard bytes that the client has
/// not read yet, and with them the reason.
async fn send_and_close(stream: &mut TcpStream, response: &[u8]) -> io::Result<()> {
    stream.write_all(response).await?;
    stream.shutdown().await?;
    while stream.read(&mut [0; 1024]).await? > 0 {}
    Ok(())
}

/// A connection that was accepted. Its first read or write performs the handshake.
pub struct Accepted {
    peer: Peer,
    state: State,
    /// The bytes that the next read returns first.
    peeked: Vec<u8>,
}

enum State {
    Opening(Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>),
    Open(Stream),
    Failed,
}

impl Accepted {
    /// The remote end.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the first bytes of the client, after decryption. The next read returns them again.
    pub async fn peek<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut first = [0; N];
        self.read_exact(&mut first).await?;
        self.peeked = first.to_vec();
        Ok(first)
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        if let State::Opening(opening) = &mut self.state {
            let opened = ready!(opening.as_mut().poll(context));
            self.state = State::Failed;
            self.state = State::Open(opened?);
        }
        Poll::Ready(match &mut self.state {
            State::Open(stream) => Ok(Pin::new(stream)),
            State::Opening(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.peeked.is_empty() {
            let count = self.peeked.len().min(buffer.remaining());
            buffer.put_slice(self.peeked.drain(..count).as_slice());
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write_vectored(context, buffers)
    }

    /// Both plain and TLS streams support vectored writes.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(stream) => Pin::new(stream).poll_shutdown(context),
            State::Opening(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}
