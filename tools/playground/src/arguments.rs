//! The command line.

use std::path::PathBuf;

use clap::Parser;

/// Maximum number of stores.
pub(crate) const STORES_MAX: u16 = 32;

/// Start a TinyKV cluster on this machine to try it out: a scheduler, some stores, and a prompt.
///
/// Without --expose, all servers listen on 127.0.0.1 only. Ctrl-d stops the cluster. Without --dir, its data is then deleted. Commands
/// can also come from a file or a pipe; the playground stops after the last one. Its exit status is then 1 if a command has failed, a
/// transaction is still open, a server has crashed, or a signal has interrupted the script.
#[derive(Clone, Debug, Parser)]
#[command(name = "tinykv-playground", version)]
pub(crate) struct CommandLine {
    /// Number of stores. The playground needs 256 MiB of memory for each, and 256 MiB for its other servers.
    #[arg(long, value_name = "NUMBER", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(STORES_MAX)))]
    pub(crate) stores: u16,

    /// Number of schedulers. Several need the binary `etcd`.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub(crate) schedulers: u16,

    /// Number of zones, assigned to the stores round-robin. Without it, the stores have no labels.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) zones: Option<u16>,

    /// Directory for data and logs. They are kept, and the next start uses them again.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,

    /// Port of the first scheduler; 0 means any free port, which the other schedulers always use.
    #[arg(long, value_name = "PORT", default_value_t = 2379)]
    pub(crate) scheduler_port: u16,

    /// Port of the first store; the other stores use the next ports. 0 means any free ports.
    #[arg(long, value_name = "PORT", default_value_t = 20160, value_parser = clap::value_parser!(u16).range(..=65_000))]
    store_port: u16,

    /// Port of the console, which shows the cluster in a browser; 0 means any free port.
    #[arg(long, value_name = "PORT", default_value_t = 2382)]
    pub(crate) console_port: u16,

    /// Port of etcd's API, for locks, leases and Kubernetes; 0 means any free port.
    #[arg(long, value_name = "PORT", default_value_t = 2384)]
    pub(crate) etcd_port: u16,

    /// Listen on all interfaces, as a container must, and tell clients that the servers are at this host. Everybody who
    /// reaches a port then has full access.
    #[arg(long, value_name = "HOST", value_parser = host, conflicts_with_all = ["tls", "schedulers"])]
    pub(crate) expose: Option<String>,

    /// Read no commands, and run until SIGINT or SIGTERM: a fixture for the tests of applications.
    #[arg(long)]
    pub(crate) no_prompt: bool,

    /// Use raw keys at the prompt, without transactions.
    #[arg(long)]
    pub(crate) raw: bool,

    /// Encrypt the connections to stores and scheduler, with certificates that are issued for this cluster. The ports of
    /// the console and of etcd's API stay open to all users of this machine.
    #[arg(long)]
    pub(crate) tls: bool,
}

fn host(text: &str) -> Result<String, &'static str> {
    let host = gateway::config::is_host(text).then(|| text.to_owned());
    host.ok_or("name the host at which clients find the ports, such as 127.0.0.1")
}

impl CommandLine {
    /// Returns the IP address on which all ports are opened.
    pub(crate) fn ip(&self) -> &'static str {
        if self.expose.is_some() { "0.0.0.0" } else { "127.0.0.1" }
    }

    /// Returns the address at which clients reach a port.
    pub(crate) fn advertised(&self, port: u16) -> String {
        rpc::dial::with_port(self.expose.as_deref().unwrap_or("127.0.0.1"), port)
    }

    /// Returns the port of a store by its number from 1 on; 0 means any free port.
    pub(crate) fn port_of_store(&self, number: u16) -> u16 {
        if self.store_port == 0 { 0 } else { self.store_port + number - 1 }
    }

    /// Returns all ports that the cluster needs.
    pub(crate) fn ports(&self) -> impl Iterator<Item = u16> {
        let stores = (1..=self.stores).map(|number| self.port_of_store(number));
        std::iter::once(self.scheduler_port).chain(stores)
    }
}
