//! The address of a server whose clients each have a connection of their own.

use std::sync::Arc;

use tokio::io::BufStream;
use tokio::net::TcpStream;

use super::outcome::ConnectError;
use crate::keys::Values;

/// The address of a server, and the values that clients write.
#[derive(Clone)]
pub(crate) struct Address {
    pub(super) host: String,
    pub(super) values: Arc<Values>,
}

impl Address {
    pub(super) fn new(host: &str, values: &Arc<Values>) -> Self {
        Address { host: host.trim_end_matches('/').to_owned(), values: Arc::clone(values) }
    }

    /// Opens a connection, which the client keeps.
    pub(super) async fn connect(&self) -> Result<BufStream<TcpStream>, ConnectError> {
        let rejected = |error| ConnectError(format!("{}: {error}", self.host));
        let stream = TcpStream::connect(&self.host).await.map_err(rejected)?;
        stream.set_nodelay(true).map_err(rejected)?;
        Ok(BufStream::new(stream))
    }
}
