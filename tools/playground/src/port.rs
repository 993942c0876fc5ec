//! The ports that the playground serves itself: the console and etcd's API.

use std::io::{Error, ErrorKind};
use std::sync::Arc;

use ctl::Session;
use security::Security;
use server_common::port_owner::{PortOwner, by};
use slog::{Discard, Logger, o};
use tokio::net::TcpListener;
use util::shutdown::Stop;

use crate::arguments::CommandLine;
use crate::output::print_error;

/// An open port, which serves nothing yet.
pub(crate) struct Port {
    pub(crate) listener: TcpListener,
    address: String,
}

impl Port {
    /// Opens the port of `flag`. The cluster is usable without its `purpose`, so an error is only a warning.
    pub(crate) async fn open(
        line: &CommandLine,
        port: u16,
        purpose: &str,
        flag: &str,
    ) -> Option<Self> {
        let listen = async {
            let listener = TcpListener::bind((line.ip(), port)).await?;
            let address = line.advertised(listener.local_addr()?.port());
            Ok(Port { listener, address })
        };
        let warn = |error: &Error| {
            let what = describe(port, error);
            print_error(&format!(
                "{what}; the cluster runs without {purpose}; {flag} 0 uses a free port"
            ));
        };
        listen.await.inspect_err(warn).ok()
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

fn describe(port: u16, error: &Error) -> String {
    if error.kind() == ErrorKind::AddrInUse {
        format!("port {port} is in use{}", by(PortOwner::on(port).as_ref()))
    } else {
        format!("port {port} cannot be opened: {error}")
    }
}

/// Serves etcd's API until the future is dropped or an error occurs. Without a port, waits forever.
pub(crate) async fn serve_etcd(
    port: Option<Port>,
    session: &Session,
    shares: Arc<gateway::Shares>,
    config: &gateway::Config,
) -> Error {
    let Some(Port { listener, .. }) = port else { return std::future::pending().await };
    let client = session.client().clone();
    let security = Security::default();
    let stop = Stop::new();
    let logger = Logger::root(Discard, o!());
    let port = gateway::EtcdPort::alone(listener, shares);
    match gateway::serve_etcd(port, client, config, &security, &stop.stopping(), &logger).await {
        Ok(()) => Error::other("etcd's API ended"),
        Err(error) => Error::other(error),
    }
}
