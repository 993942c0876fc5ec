//! Asks one store or scheduler about itself. This needs no leader.

use std::error::Error as _;
use std::time::Duration;

use proto::tinykvext::diagnostics_client::DiagnosticsClient;
use proto::tinykvext::{ServerInfoRequest, ServerInfoResponse};
use security::Security;
use tokio::time::timeout;

use crate::dial::{Connection, DialError, connect, url};

/// Timeout of a request, including the connection.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Why a server has not described itself.
#[derive(Clone, Debug, thiserror::Error)]
pub enum InfoError {
    /// No response has arrived.
    #[error("{0}")]
    Unreachable(DialError),
    /// The server is overloaded.
    #[error("{0}")]
    Rejected(String),
}

/// A client of one server. It connects at the first request, and again after the connection has broken. Clones share an
/// open connection.
#[derive(Clone)]
pub struct ServerClient {
    address: String,
    security: Security,
    stub: Option<DiagnosticsClient<Connection>>,
}

impl ServerClient {
    /// Creates a client of the server at an address or a URL.
    pub fn new(address: &str, security: &Security) -> Self {
        ServerClient { address: address.to_owned(), security: security.clone(), stub: None }
    }

    /// Returns whether a connection was opened, and is not known to be broken.
    pub fn is_connected(&self) -> bool {
        self.stub.is_some()
    }

    /// Returns what the server knows about itself. The client tries only once.
    pub async fn info(&mut self) -> Result<ServerInfoResponse, InfoError> {
        let response = timeout(TIMEOUT, Box::pin(self.request())).await;
        let late = || DialError::Transport("no response in time".to_owned());
        response.unwrap_or_else(|_| Err(InfoError::Unreachable(late())))
    }

    async fn request(&mut self) -> Result<ServerInfoResponse, InfoError> {
        let mut stub = if let Some(stub) = self.stub.clone() {
            stub
        } else {
            let dial =
                async { connect(&url(&self.address)?, TIMEOUT, TIMEOUT, &self.security).await };
            let channel = dial.await.map_err(InfoError::Unreachable)?;
            self.stub.insert(DiagnosticsClient::new(channel)).clone()
        };
        let response = stub.server_info(ServerInfoRequest {}).await;
        if let Err(status) = &response
            && let Some(transport) = status.source()
        {
            self.stub = None;
            return Err(InfoError::Unreachable(DialError::of_transport(transport)));
        }
        Ok(response.map_err(|status| InfoError::Rejected(status.to_string()))?.into_inner())
    }
}
