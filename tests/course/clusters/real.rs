//! The real backend: threads, RocksDB in temporary directories, and the system clock.
//!
//! A message is handed to the router of its store by the thread that sends it. Snapshot files are copied by a thread of
//! their own, before their message is delivered.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine::{Engines, OpenMode};
use parking_lot::Mutex;
use proto::StoreId;
use proto::raft_serverpb::RaftMessage;
use raftstore::snapshot::SnapManager;
use raftstore::testing::{Endpoint, has_snapshot};
use raftstore::{
    Command, CommandResult, Config, Header, LocalRead, Node, Setup, Transport, Unsent,
};
use slog::Logger;
use tempfile::TempDir;
use test_support::executor::Executor;
use test_support::stores::scheduler::{Scripted, through_router};
use test_support::stores::{Network, bootstrap, ends};
use test_support::trace::Recording;
use util::Rng;
use util::clock::{Clock, Instant, SystemClock};
use util::metrics::Registry;
use util::reply::Reply;
use util::units::ByteSize;
use util::worker::{Alarm, Runner, Tasks, Worker};

use crate::backend::Backend;

/// The number of snapshots that may wait to be copied. More are rejected, and requested again.
const SNAPSHOT_QUEUE: usize = 64;

/// Stores with threads.
pub(crate) struct Real {
    config: Config,
    engines: BTreeMap<StoreId, Engines>,
    nodes: BTreeMap<StoreId, Node>,
    transport: Arc<LocalTransport>,
    scheduler: Arc<Scripted>,
    rng: Rng,
    log: Logger,
    /// The message of a thread that panicked.
    panicked: Arc<Mutex<Option<String>>>,
    alarm: Alarm,
    snapshot_sender: Option<Worker>,
    began: Instant,
    /// Dropped last, after the engines in it.
    directory: TempDir,
}

/// Opens the engines of a store, with little memory, because five stores share a machine.
fn open(home: &Path) -> Engines {
    let config = engine::Config {
        block_cache: ByteSize::mib(8),
        background_jobs: 2,
        ..engine::Config::default()
    };
    Engines::open(home, &config, OpenMode::CreateIfMissing).expect("a new directory can be opened")
}

impl Real {
    /// Creates stores that do not run yet.
    pub(crate) fn new(stores: u64, config: Config, log: Logger) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let engines: Vec<Engines> =
            (1..=stores).map(|store| open(&directory.path().join(store.to_string()))).collect();
        let scheduler = Arc::new(bootstrap(&engines, stores).expect("the disks are empty"));
        let panicked = Arc::new(Mutex::new(None));
        let first_panic = Arc::clone(&panicked);
        let alarm = Alarm::new(move |panic| {
            first_panic.lock().get_or_insert(panic.to_string());
        });
        let rng = Rng::new(0);
        let transport = Arc::new(LocalTransport(Mutex::new(Links {
            network: Network::default(),
            rng: rng.fork("network"),
            endpoints: BTreeMap::new(),
            snapshot_queue: None,
        })));
        let sender = SnapshotSender(Arc::clone(&transport));
        let (queue, sender) =
            Worker::spawn("snap-sender", SNAPSHOT_QUEUE, &alarm, sender).expect("a thread starts");
        transport.0.lock().snapshot_queue = Some(queue);
        Real {
            config,
            engines: (1..).map(StoreId::new).zip(engines).collect(),
            nodes: BTreeMap::new(),
            transport,
            scheduler,
            rng,
            log,
            panicked,
            alarm,
            snapshot_sender: Some(sender),
            began: SystemClock.now(),
            directory,
        }
    }

    fn disconnect(&self, store: StoreId) {
        self.transport.0.lock().endpoints.remove(&store.get());
        self.scheduler.detach(store);
    }
}

impl Backend for Real {
    fn now(&self) -> Duration {
        SystemClock.now().since(self.began)
    }

    fn run_until(&mut self, deadline: Duration, executor: &Executor) {
        executor.park(deadline.saturating_sub(self.now()));
        if let Some(panic) = self.panicked.lock().take() {
            panic!("a store has panicked: {panic}");
        }
    }

    fn start(&mut self, store: StoreId) {
        let limits = self.config.snapshot_limits();
        let snapshots = SnapManager::open(self.home(store).join("snap"), limits, self.log.clone());
        let snapshots = Arc::new(snapshots.expect("the directory can be used"));
        let setup = Setup {
            config: self.config.clone(),
            engines: self.engines(store),
            store,
            transport: self.transport.clone(),
            scheduler: self.scheduler.clone(),
            snapshots: Arc::clone(&snapshots),
            clock: Arc::new(SystemClock),
            rng: Rng::new(self.rng.next_u64()),
            log: self.log.clone(),
        };
        let node =
            Node::start(setup, &self.alarm, &Registry::new("unread")).expect("the store starts");
        let endpoint = Endpoint { router: node.router().clone(), snapshots };
        self.transport.0.lock().endpoints.insert(store.get(), endpoint);
        self.scheduler.attach(store, through_router(node.router().clone()));
        self.nodes.insert(store, node);
    }

    fn stop(&mut self, store: StoreId) {
        self.disconnect(store);
        let node = self.nodes.remove(&store).expect("the store runs");
        node.stop().expect("a store stops without an error");
    }

    fn command(
        &mut self,
        store: StoreId,
        header: Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        self.nodes[&store].router().command(header, command, reply);
    }

    fn read(&mut self, store: StoreId, header: &Header) -> LocalRead {
        self.nodes[&store].router().read(header)
    }

    fn router(&mut self, store: StoreId) -> raftstore::Router {
        self.nodes[&store].router().clone()
    }

    fn engines(&self, store: StoreId) -> Engines {
        self.engines[&store].clone()
    }

    fn home(&self, store: StoreId) -> PathBuf {
        self.directory.path().join(store.get().to_string())
    }

    fn scheduler(&self) -> Arc<Scripted> {
        Arc::clone(&self.scheduler)
    }

    fn change_network(&mut self, change: &dyn Fn(&mut Network)) {
        change(&mut self.transport.0.lock().network);
    }

    fn recording(&mut self) -> Option<&mut Recording> {
        None
    }
}

impl Drop for Real {
    /// Joins all threads, also after a failure, so that the directories can be deleted.
    fn drop(&mut self) {
        for (store, node) in std::mem::take(&mut self.nodes) {
            self.disconnect(store);
            drop(node.stop());
        }
        self.transport.0.lock().snapshot_queue = None;
        if let Some(snapshot_sender) = self.snapshot_sender.take() {
            drop(snapshot_sender.join());
        }
    }
}

/// The transport between the stores of one process.
struct LocalTransport(Mutex<Links>);

struct Links {
    network: Network,
    rng: Rng,
    /// The running stores.
    endpoints: BTreeMap<u64, Endpoint>,
    snapshot_queue: Option<Tasks<RaftMessage>>,
}

impl Transport for LocalTransport {
    fn send(&self, message: RaftMessage) -> Result<(), Unsent> {
        let mut guard = self.0.lock();
        let links = &mut *guard;
        if links.network.drops(&message, &mut links.rng) {
            return Err(Unsent { why: "the network dropped it" });
        }
        let receiver = links.endpoints.get(&ends(&message).1);
        let router = receiver.ok_or(Unsent { why: "the store is down" })?.router.clone();
        if has_snapshot(&message) {
            let queue =
                links.snapshot_queue.as_ref().ok_or(Unsent { why: "the test has ended" })?;
            return queue.try_send(message).map_err(|_| Unsent { why: "too many snapshots" });
        }
        drop(guard);
        router.raft_message(Box::new(message));
        Ok(())
    }
}

/// Copies snapshot files, so that no store waits for them.
struct SnapshotSender(Arc<LocalTransport>);

impl Runner for SnapshotSender {
    type Task = RaftMessage;

    fn run(&mut self, message: RaftMessage) {
        let endpoint = |store| self.0.0.lock().endpoints.get(&store).cloned();
        let (from, to) = ends(&message);
        if let Some((from, to)) = endpoint(from).zip(endpoint(to)) {
            from.send_snapshot(Some(&to), message);
        }
    }
}
