//! A TinyKV cluster: a scheduler and stores, each a process of its own. Stores can be killed and restarted.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

pub use launcher::FAST_HEARTBEATS;
use launcher::Server;
use rpc::Cluster as _;
use tempfile::TempDir;
use tinykv_client::{Client, Config};
use util::clock::Clock;

use crate::encryption::Encryption;
use crate::process::{Started, last_line};
use crate::status;
use crate::wait::{INTERVAL, Timeout, wait_for};

/// The number of replicas of a region, if there are enough stores.
const REPLICAS: usize = 3;

/// Why a cluster does not start, or does not do what it should.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// An expected state was not reached in time.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// A server ended on its own: its name, and the last line of its log.
    #[error("{0} ended: {1}")]
    Ended(String, String),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] tinykv_client::Error),
    /// The certificates cannot be made.
    #[error(transparent)]
    Certificates(#[from] security::CredentialsError),
    /// The operating system reported an error.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// Settings that differ from the defaults, as names and values.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    pub scheduler: &'a [&'a str],
    pub stores: &'a [&'a str],
    /// The directory with the servers of another build.
    pub binaries: Option<&'a Path>,
    /// Whether all connections are encrypted.
    pub tls: bool,
}

impl Settings<'_> {
    /// The default settings, on this build.
    pub const DEFAULT: Self = Settings { scheduler: &[], stores: &[], binaries: None, tls: false };

    fn choose_binary(&self, server: &mut Server) {
        if let Some(directory) = self.binaries {
            server.use_binary_in(directory);
        }
    }
}

/// Arguments of `env` in front of a store's command: variables, and then perhaps a command that executes the store.
pub type Wrapper = Vec<String>;

/// A store, whether or not its process runs.
pub struct Store {
    /// The id that the scheduler has given to the store.
    pub id: u64,
    /// Its configuration and its process.
    pub server: Server,
    wrapper: Wrapper,
}

/// A scheduler and its stores. When this value is dropped, all processes are killed and their data is deleted.
pub struct Cluster<'a> {
    clock: Arc<dyn Clock>,
    settings: Settings<'a>,
    encryption: Encryption,
    pub client: Client,
    /// The address of the scheduler.
    pub address: String,
    /// The configuration and the process of the scheduler.
    pub scheduler: Server,
    pub stores: Vec<Store>,
    /// Each store gets a directory with a new name.
    stores_added: usize,
    home: TempDir,
}

impl<'a> Cluster<'a> {
    /// Starts a scheduler and `count` stores, and waits until every region has its replicas.
    pub async fn start(
        clock: &Arc<dyn Clock>,
        count: usize,
        settings: Settings<'a>,
    ) -> Result<Self> {
        Self::start_wrapped(clock, vec![Wrapper::new(); count], settings).await
    }

    /// Like [`start`](Self::start), with one store for each wrapper.
    pub async fn start_wrapped(
        clock: &Arc<dyn Clock>,
        wrappers: Vec<Wrapper>,
        settings: Settings<'a>,
    ) -> Result<Self> {
        let home = TempDir::new()?;
        let encryption = if settings.tls {
            Encryption::new(&home.path().join("certificates"))?
        } else {
            Encryption::default()
        };
        let mut scheduler = Server::scheduler(home.path(), &encryption.with(settings.scheduler))?;
        settings.choose_binary(&mut scheduler);
        run(clock.as_ref(), &mut scheduler, &[]).await?;
        let address = scheduler.address.clone();
        let config = Config { security: encryption.client.clone(), ..Config::default() };
        let client = Client::connect_with(&address, config).await?;
        let clock = Arc::clone(clock);
        let mut cluster = Cluster {
            clock,
            settings,
            encryption,
            client,
            address,
            scheduler,
            stores: Vec::new(),
            stores_added: 0,
            home,
        };
        for wrapper in wrappers {
            cluster.add_store(wrapper).await?;
        }
        cluster.wait_for_replicas(cluster.stores.len().min(REPLICAS)).await?;
        Ok(cluster)
    }

    /// Starts one more store, and returns its id.
    pub async fn add_store(&mut self, wrapper: Wrapper) -> Result<u64> {
        let data = format!("store{}", self.stores_added);
        self.stores_added += 1;
        let home = self.home.path();
        let settings = self.encryption.with(self.settings.stores);
        let mut server = Server::store(home, data, &self.address, &settings)?;
        self.settings.choose_binary(&mut server);
        run(self.clock.as_ref(), &mut server, &wrapper).await?;
        let registered = async || {
            let stores = self.client.scheduler().stores(false).await.ok()?;
            stores.into_iter().find(|store| store.address == server.address)
        };
        let id = self.wait_for("a store to register with the scheduler", registered).await?.id;
        self.stores.push(Store { id, server, wrapper });
        Ok(id)
    }

    /// Restarts the store at this index of `stores`, with the same data and the same address.
    pub async fn restart(&mut self, index: usize) -> Result<()> {
        let store = &mut self.stores[index];
        run(self.clock.as_ref(), &mut store.server, &store.wrapper).await
    }

    /// Kills the store at this index of `stores`, deletes its data, and returns its id.
    pub fn delete_store(&mut self, index: usize) -> Result<u64> {
        let mut store = self.stores.remove(index);
        store.server.process = None;
        std::fs::remove_dir_all(self.home.path().join(&store.server.name))?;
        Ok(store.id)
    }

    /// Returns the directory with the data of all servers.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Calls `check` repeatedly until it returns a value.
    pub async fn wait_for<T>(
        &self,
        what: &str,
        check: impl AsyncFnMut() -> Option<T>,
    ) -> Result<T> {
        Ok(wait_for(self.clock.as_ref(), INTERVAL, what, check).await?)
    }

    async fn wait_for_replicas(&self, replicas: usize) -> Result<()> {
        let is_complete = async || {
            let regions = self.client.scheduler().scan_regions(b"", b"", 0).await.ok()?;
            let all = regions
                .iter()
                .all(|found| found.leader.is_some() && found.region.voters().count() >= replicas);
            (all && !regions.is_empty()).then_some(())
        };
        self.wait_for("all replicas of the regions", is_complete).await
    }

    /// Turns the cluster into one of the systems of a benchmark.
    pub(crate) fn into_started(self) -> Started {
        let stores = self.stores.len();
        let encrypted = if self.settings.tls { ", encrypted" } else { "" };
        let about = format!("TinyKV {}, {stores} stores{encrypted}", env!("CARGO_PKG_VERSION"));
        let servers = self.stores.into_iter().map(|store| store.server).chain([self.scheduler]);
        let processes = servers.filter_map(|server| server.process).collect();
        let mut started = Started::new(self.address, about, processes, Some(self.home));
        started.security = self.encryption.client;
        started
    }
}

pub(crate) fn wrap(command: Command, wrapper: &[String]) -> Command {
    if wrapper.is_empty() {
        return command;
    }
    let mut outer = Command::new("env");
    outer.args(wrapper).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

/// Starts a server, and waits until it is ready for requests.
async fn run(clock: &dyn Clock, server: &mut Server, wrapper: &[String]) -> Result<()> {
    // The addresses are logged at the default level, which this variable would change.
    server.start(wrap(server.command(), wrapper).env_remove("LOG_LEVEL"))?;
    let is_ready = async || {
        if server.exit_status().is_some() {
            let last = server.process.as_ref().map_or_default(last_line);
            return Some(Err(ClusterError::Ended(server.name.clone(), last)));
        }
        let is_ready = server.is_serving() && status::is_ready(&server.status_address).await;
        is_ready.then_some(Ok(()))
    };
    wait_for(clock, INTERVAL, "a server to be ready", is_ready).await?
}
