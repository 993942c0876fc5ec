//! Local ports for stores. Each port relays raw bytes between an application and one store.
//!
//! A port belongs to one address for as long as the proxy runs. A store that moves to another address gets another
//! port, which applications learn from the scheduler's responses. So there are as many ports as the stores had
//! addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::Uri;
use http::uri::Authority;
use parking_lot::Mutex;
use security::Connector;
use server_common::incoming::Connection;
use slog::{Logger, warn};
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::codegen::tokio_stream::StreamExt as _;

/// The timeout for connecting to a store.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The buffer size of a connection, in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// The ports, by the address of the store.
pub(crate) struct Tunnels {
    ip: IpAddr,
    connector: Connector,
    log: Logger,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    ports: BTreeMap<String, SocketAddr>,
    tasks: JoinSet<()>,
}

impl Tunnels {
    /// Returns tunnels without a port. `ip` is the local address of the ports.
    pub(crate) fn new(ip: IpAddr, connector: Connector, log: Logger) -> Self {
        Tunnels { ip, connector, log, open: Mutex::default() }
    }

    /// Returns the local address of a store, and opens its port if necessary.
    pub(crate) fn local(&self, store: &str) -> io::Result<SocketAddr> {
        let mut open = self.open.lock();
        if let Some(port) = open.ports.get(store) {
            return Ok(*port);
        }
        let url = format!("http://{store}").parse().map_err(io::Error::other)?;
        let listener = std::net::TcpListener::bind((self.ip, 0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?;
        let listener = TcpListener::from_std(listener)?;
        open.tasks.spawn(serve(listener, url, self.connector.clone(), self.log.clone()));
        open.ports.insert(store.to_owned(), port);
        Ok(port)
    }
}

/// Accepts connections for a store.
async fn serve(listener: TcpListener, store: Uri, connector: Connector, log: Logger) {
    let mut incoming = super::accept_plain(listener, &log);
    let mut connections = JoinSet::new();
    while let Some(accepted) = incoming.next().await {
        while connections.try_join_next().is_some() {}
        let Ok(client) = accepted else { continue };
        let store = store.clone();
        let connector = connector.clone();
        let log = log.clone();
        connections.spawn(async move {
            if let Err(error) = relay(client, &store, &connector).await {
                let address = store.authority().map(Authority::as_str);
                warn!(log, "store cannot be reached"; "address" => address, "error" => %error);
            }
        });
    }
}

/// Connects to a store, and relays bytes until both ends have closed. Returns an error if there is no connection.
async fn relay(mut client: Connection, store: &Uri, connector: &Connector) -> io::Result<()> {
    let connecting = timeout(CONNECT_TIMEOUT, connector.connect(store));
    let mut store = connecting.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    // The application handles a broken connection by reconnecting.
    let _ =
        copy_bidirectional_with_sizes(&mut client, &mut store, BUFFER_BYTES, BUFFER_BYTES).await;
    Ok(())
}
