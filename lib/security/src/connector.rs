//! Connects to servers.
//!
//! With TLS, a connection is open when the server has accepted our certificate. In TLS 1.3 a client could send
//! its first request earlier, but then a rejection would break that request without its reason.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ProtocolVersion};
use tokio::io::AsyncBufRead as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::Service;

use crate::Security;
use crate::explain::{SERVER, explain, for_etcd, is_plain, tls};
use crate::stream::Stream;

/// How long to wait for confirmation that the server accepts our certificate. Our servers confirm immediately.
/// Others may not confirm at all.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Which servers a connector connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// Stores and schedulers of the cluster. The settings alone decide whether to use TLS.
    Cluster,
    /// An external etcd. Its URL decides: `https` or `http`.
    Etcd,
}

/// A TLS handshake that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
struct HandshakeError {
    reason: String,
    /// Whether one side does not accept the other, for example because of its certificate.
    is_rejection: bool,
}

/// Returns whether the cause of an error is that the two sides of a TLS handshake do not accept each other.
pub fn is_rejected_handshake(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut payloads = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    payloads.any(|it| it.downcast_ref::<HandshakeError>().is_some_and(|it| it.is_rejection))
}

/// Connects to servers. `tonic` takes it in `Endpoint::connect_with_connector`.
#[derive(Clone, Debug)]
pub struct Connector {
    security: Security,
    target: Target,
    /// The client certificate for etcd, if it differs from that of `security`.
    presented: Security,
}

impl Connector {
    pub(crate) fn new(security: Security, target: Target) -> Self {
        Connector { security, target, presented: Security::default() }
    }

    /// Trusts the same CAs, but presents another certificate to etcd.
    #[must_use]
    pub fn presenting(self, presented: Security) -> Self {
        Connector { presented, ..self }
    }

    /// Connects to a URL, of which only scheme, host and port matter. The caller sets the timeout.
    pub async fn connect(&self, url: &Uri) -> io::Result<Stream> {
        let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidInput, reason);
        let host = url.host().ok_or_else(|| invalid("the URL names no host"))?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port = url.port_u16().ok_or_else(|| invalid("the URL names no port"))?;
        let credentials = self.security.credentials();
        let config = match (self.target, credentials) {
            (Target::Cluster, credentials) => credentials.map(|set| Arc::clone(&set.cluster)),
            (Target::Etcd, _) if url.scheme_str() != Some("https") => None,
            (Target::Etcd, Some(credentials)) => {
                let mut config = ClientConfig::clone(&credentials.etcd);
                let presented = self.presented.credentials().unwrap_or(credentials);
                config.client_auth_cert_resolver =
                    Arc::clone(&presented.etcd.client_auth_cert_resolver);
                Some(Arc::new(config))
            }
            (Target::Etcd, None) => {
                return Err(invalid(
                    "https needs certificates; set etcd.ca, etcd.certificate and etcd.key",
                ));
            }
        };
        let Some(config) = config else { return Ok(Stream::Left(dial(host, port).await?)) };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| invalid("the host is neither a name nor an address"))?;
        match encrypt(config, name, dial(host, port).await?).await {
            Ok(stream) => Ok(stream),
            Err(error) if is_plain(&error) && self.may_be_plain() => {
                Ok(Stream::Left(dial(host, port).await?))
            }
            Err(error) => {
                let reason = match self.target {
                    Target::Cluster => explain(&error, SERVER),
                    Target::Etcd => for_etcd(&explain(&error, SERVER)),
                };
                // A server that merely hangs up may be restarting.
                let is_rejection = tls(&error).is_some();
                let failed = HandshakeError { reason, is_rejection };
                Err(io::Error::new(io::ErrorKind::PermissionDenied, failed))
            }
        }
    }

    fn may_be_plain(&self) -> bool {
        self.target == Target::Cluster && self.security.accepts_plain()
    }
}

async fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    // Disables Nagle's algorithm, so that small requests do not wait for the ACK of the previous one.
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn encrypt(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    stream: TcpStream,
) -> io::Result<Stream> {
    let mut stream = TlsConnector::from(config).connect(name, stream).await?;
    if stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_3) {
        timeout(CONFIRMATION_TIMEOUT, accepted(&mut stream)).await.unwrap_or(Ok(()))?;
    }
    Ok(Stream::Right(Box::new(stream.into())))
}

/// Waits until the server has accepted our certificate: it has sent a session ticket, or data.
async fn accepted(stream: &mut TlsStream<TcpStream>) -> io::Result<()> {
    poll_fn(|context| {
        let polled = Pin::new(&mut *stream).poll_fill_buf(context);
        match polled.map_ok(<[u8]>::is_empty) {
            Poll::Ready(Ok(true)) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(outcome) => Poll::Ready(outcome.map(drop)),
            Poll::Pending if stream.get_ref().1.tls13_tickets_received() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(&url).await.map(TokioIo::new) })
    }
}
