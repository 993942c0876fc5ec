//! The probe of a link: opens a new connection to another server, and waits for a sign of life from its process.

use std::time::Duration;

use proto::StoreId;
use rpc::diagnostics::{InfoError, ServerClient};
use rpc::dial;
use security::Security;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::Timing;

const TO_SERVER: Timing =
    Timing { deadline: Duration::from_secs(1), pause: Duration::from_secs(2) };

/// This probe takes fewer round trips, and no client keeps that port busy.
const TO_ETCD: Timing = Timing { deadline: Duration::from_millis(500), ..TO_SERVER };

const LONG_PAUSE: Duration = Duration::from_secs(10);

const ETCD_TIMEOUT: Duration = Duration::from_millis(1500);

/// A port of another server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// What the reports call the server.
    pub(super) name: String,
    /// What a sentence calls the port.
    pub(super) title: String,
    /// The address at which the server serves clients.
    pub(super) address: String,
    /// The peer URL of the server's etcd, if the link leads there.
    etcd_url: Option<String>,
    pub(super) timing: Timing,
}

impl Link {
    /// Returns the link to a store.
    pub fn to_store(id: StoreId, address: &str) -> Self {
        let title = format!("store {id} at {address}");
        Link {
            name: address.to_owned(),
            title,
            address: address.to_owned(),
            etcd_url: None,
            timing: TO_SERVER,
        }
    }

    /// Returns the link to the client port of a scheduler.
    pub fn to_scheduler(name: &str, url: &str) -> Self {
        let title = format!("the scheduler {name} at {}", dial::address(url));
        Link {
            name: name.to_owned(),
            title,
            address: url.to_owned(),
            etcd_url: None,
            timing: TO_SERVER,
        }
    }

    /// Returns the link to the etcd that a scheduler supervises.
    pub fn to_etcd(name: &str, url: &str, etcd_url: &str) -> Self {
        let title = format!("the etcd of the scheduler {name} at {}", dial::address(etcd_url));
        Link {
            title,
            etcd_url: Some(etcd_url.to_owned()),
            timing: TO_ETCD,
            ..Link::to_scheduler(name, url)
        }
    }

    /// Probes the link less often, which suits one that no request of a client needs.
    #[must_use]
    pub fn seldom(self) -> Self {
        Link { timing: Timing { pause: LONG_PAUSE, ..self.timing }, ..self }
    }

    pub(super) async fn opens(&self, cluster: &Security, etcd: &Security) -> bool {
        if let Some(url) = &self.etcd_url {
            return timeout(ETCD_TIMEOUT, greet_etcd(url, etcd)).await == Ok(Some(()));
        }
        // An overloaded server rejects the request, but it has accepted the connection.
        let response = ServerClient::new(&self.address, cluster).info().await;
        !matches!(response, Err(InfoError::Unreachable(_)))
    }
}

/// The kernel accepts a TCP connection even for a process that hangs, so this needs a TLS handshake or a response.
async fn greet_etcd(url: &str, security: &Security) -> Option<()> {
    let mut stream = security.connector_to_etcd().connect(&url.parse().ok()?).await.ok()?;
    if !url.starts_with("https:") {
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.ok()?;
        stream.read_u8().await.ok()?;
    }
    Some(())
}
