//! A TinyKV cluster: a scheduler and stores, each a process of its own. Stores can be killed and restarted.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use launcher::REPORTS;
use launcher::Server;
use proto::metapb::Region;
use security::Security;
use tempfile::TempDir;
use tinykv_client::{Client, Config};
use util::clock::Clock;

use crate::encryption::Encryption;
use crate::keys::Values;
use crate::process::{Started, last_line};
use crate::system::tinykv::TinyKv;
use crate::system::{ConnectError, System};
use crate::wait::{INTERVAL, Timeout, wait_for};
use crate::{metrics, usage};

/// The number of replicas of a region, if there are enough stores.
const REPLICAS: usize = 3;

/// Why a cluster does not start, or does not do what it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    /// An expected state was not reached in time.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// A server ended by itself: its name, and the last line of its log.
    #[error("{0} ended: {1}")]
    Ended(String, String),
    /// A store does not report a figure: the store's id, and the name of the figure.
    #[error("store {0} does not report {1}")]
    Unreported(u64, &'static str),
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
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settings<'a> {
    pub(crate) scheduler: &'a [&'a str],
    pub(crate) stores: &'a [&'a str],
    /// Whether all connections are encrypted.
    pub(crate) tls: bool,
}

/// Arguments of `env` in front of a store's command: variables, and then perhaps a program that executes the store.
pub(crate) type Wrapper = Vec<String>;

/// A store, whether or not its process runs.
pub(crate) struct Store {
    /// The id that the scheduler has given to the store.
    pub(crate) id: u64,
    server: Server,
    wrapper: Wrapper,
}

impl Store {
    /// Returns the id of the process, unless it was killed.
    pub(crate) fn process(&self) -> Option<u32> {
        Some(self.server.process.as_ref()?.id())
    }
}

/// A scheduler and its stores. When this value is dropped, all processes are killed and their data is deleted.
pub(crate) struct Cluster<'a> {
    clock: Arc<dyn Clock>,
    settings: Settings<'a>,
    encryption: Encryption,
    pub(crate) client: Client,
    /// The address of the scheduler.
    pub(crate) address: String,
    scheduler: Server,
    pub(crate) stores: Vec<Store>,
    home: TempDir,
}

impl<'a> Cluster<'a> {
    /// Starts a scheduler and `count` stores, and waits until every region has its replicas.
    pub(crate) async fn start(
        clock: &Arc<dyn Clock>,
        count: usize,
        settings: Settings<'a>,
    ) -> Result<Self> {
        Self::start_wrapped(clock, vec![Wrapper::new(); count], settings).await
    }

    /// Does the same with one store for each wrapper.
    pub(crate) async fn start_wrapped(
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
        run(clock.as_ref(), &mut scheduler, &[]).await?;
        let address = scheduler.address.clone();
        let config = Config { security: encryption.client.clone(), ..Config::default() };
        let client = Client::connect_with(&address, config).await?;
        let clock = Arc::clone(clock);
        let stores = Vec::new();
        let mut cluster =
            Cluster { clock, settings, encryption, client, address, scheduler, stores, home };
        for wrapper in wrappers {
            cluster.add_wrapped(wrapper).await?;
        }
        cluster.wait_for_replicas(cluster.stores.len().min(REPLICAS)).await?;
        Ok(cluster)
    }

    /// Starts one more store, and returns its id.
    pub(crate) async fn add_store(&mut self) -> Result<u64> {
        self.add_wrapped(Wrapper::new()).await
    }

    async fn add_wrapped(&mut self, wrapper: Wrapper) -> Result<u64> {
        let data = format!("store{}", self.stores.len());
        let home = self.home.path();
        let settings = self.encryption.with(self.settings.stores);
        let mut server = Server::store(home, data, &self.address, &settings)?;
        run(self.clock.as_ref(), &mut server, &wrapper).await?;
        let registered = async || {
            let stores = self.client.scheduler().stores(false).await.ok()?;
            stores.into_iter().find(|store| store.address == server.address)
        };
        let id = self.wait_for("a store to register with the scheduler", registered).await?.id;
        self.stores.push(Store { id, server, wrapper });
        Ok(id)
    }

    /// Restarts a store that was killed, with the same data and the same address.
    pub(crate) async fn restart(&mut self, id: u64) -> Result<()> {
        let index = self.index(id);
        let store = &mut self.stores[index];
        run(self.clock.as_ref(), &mut store.server, &store.wrapper).await
    }

    /// Kills the process of a store.
    pub(crate) fn kill(&mut self, id: u64) {
        let index = self.index(id);
        drop(self.stores[index].server.process.take().expect("the store runs"));
    }

    fn index(&self, id: u64) -> usize {
        let index = self.stores.iter().position(|store| store.id == id);
        index.expect("a store of this cluster")
    }

    fn running(&self) -> impl Iterator<Item = &Store> {
        self.stores.iter().filter(|store| store.server.process.is_some())
    }

    /// Calls `check` repeatedly until it returns a value.
    async fn wait_for<T>(&self, what: &str, check: impl AsyncFnMut() -> Option<T>) -> Result<T> {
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

    /// Returns the region of a key, and the id of the store that leads it according to this store itself.
    pub(crate) async fn leader(&self, key: &[u8]) -> Result<(u64, Region)> {
        let find = async || {
            let region = self.client.scheduler().region(key).await.ok()??.region;
            for store in self.running() {
                let state = self.client.admin().region_state(store.id, region.id).await;
                let Ok(state) = state else { continue };
                if state.leader.is_some_and(|leader| leader.store_id == store.id) {
                    return state.region.map(|region| (store.id, region));
                }
            }
            None
        };
        self.wait_for("a leader", find).await
    }

    /// Waits until every store has applied the log entries of a key's region that are committed now.
    pub(crate) async fn wait_until_applied(&self, key: &[u8]) -> Result<()> {
        let (leader, region) = self.leader(key).await?;
        let state = async |store| self.client.admin().region_state(store, region.id).await;
        let committed = state(leader).await?.committed_index;
        let is_applied = async || {
            for store in self.running() {
                if state(store.id).await.ok()?.applied_index < committed {
                    return None;
                }
            }
            Some(())
        };
        self.wait_for("all replicas to apply the log", is_applied).await
    }

    /// Returns a client that writes values of this size, with separate or with batched requests.
    pub(crate) async fn system(
        &self,
        value_bytes: usize,
        batched: bool,
    ) -> Result<System, ConnectError> {
        let values = Arc::new(Values::new(value_bytes));
        Ok(System::TinyKv(
            TinyKv::connect(&self.address, &Security::default(), &values, false, batched).await?,
        ))
    }

    /// Returns the value of a counter on each store. `series` is the name of the metric with its labels.
    pub(crate) async fn counts(&self, series: &'static str) -> Result<Vec<u64>> {
        let mut counts = Vec::new();
        for store in &self.stores {
            let count = metrics::read(&store.server.status_address).await?.of(series);
            counts.push(count.ok_or(ClusterError::Unreported(store.id, series))?);
        }
        Ok(counts)
    }

    /// Returns the present and the maximum resident memory of each store, in bytes. All stores must run.
    pub(crate) fn memory(&self) -> Result<Vec<(u64, u64)>> {
        let of = |store: &Store| usage::memory(store.process()?);
        let found = self.stores.iter().map(|store| (store.id, of(store)));
        let missing = |id| ClusterError::Unreported(id, "its memory");
        found.map(|(id, memory)| memory.ok_or_else(|| missing(id))).collect()
    }

    /// Returns the CPU time that the running servers have used so far.
    pub(crate) fn cpu(&self) -> std::io::Result<Duration> {
        let servers = self.stores.iter().map(|store| &store.server).chain([&self.scheduler]);
        let processes = servers.filter_map(|server| server.process.as_ref());
        let sum: Option<Duration> = processes.map(|process| usage::cpu(process.id())).sum();
        sum.ok_or_else(|| std::io::Error::other("cannot read the CPU time of the servers"))
    }

    /// Returns the bytes that all servers occupy on the disk.
    pub(crate) fn disk(&self) -> u64 {
        allocated(self.home.path())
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

/// Counts as `du` does. Files may disappear meanwhile.
fn allocated(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = entries.map(|entry| allocated(&entry.path())).sum();
    below + path.metadata().map_or(0, |file| file.blocks() * 512)
}

fn wrap(command: Command, wrapper: &[String]) -> Command {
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
            let last = server.process.as_ref().map(last_line).unwrap_or_default();
            return Some(Err(ClusterError::Ended(server.name.clone(), last)));
        }
        let is_ready = server.is_serving() && metrics::is_ready(&server.status_address).await;
        is_ready.then_some(Ok(()))
    };
    wait_for(clock, INTERVAL, "a server to be ready", is_ready).await?
}
