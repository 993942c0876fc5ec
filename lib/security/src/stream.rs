//! A connection, encrypted or not, as one type.

use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

/// An open connection: `Left` is plaintext, and `Right` is TLS.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;
