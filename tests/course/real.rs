//! The cluster as it is: threads, RocksDB in temporary directories, and the clock on the wall.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::{Engines, OpenMode};
use proto::StoreId;
use proto::raft_serverpb::RaftMessage;
use raftstore::{Command, CommandResult, Header, LocalRead, Node};
use util::clock::{Clock, Instant, SystemClock};
use util::metrics::Registry;
use util::reply::Reply;
use util::units::ByteSize;
use util::worker::{Alarm, Runner, Worker};

use crate::backend::{Backend, Environment, Medium};
use crate::network::{Delivery, Network};
use crate::tasks::Notifier;

/// Stores with threads.
pub(crate) struct Real {
    env: Rc<Environment>,
    notifier: Arc<Notifier>,
    nodes: RefCell<BTreeMap<StoreId, Node>>,
    /// How often each store was started.
    starts: RefCell<BTreeMap<StoreId, u64>>,
    /// The message of a thread that panicked.
    panicked: Arc<Mutex<Option<String>>>,
    alarm: Alarm,
    snapshot_sender: Option<Worker>,
    began: Instant,
}

/// Copies the files of snapshots, so that no store waits for them.
struct SnapshotSender(Arc<Network>);

impl Runner for SnapshotSender {
    type Task = RaftMessage;

    fn run(&mut self, message: RaftMessage) {
        self.0.deliver(message);
    }
}

/// Snapshots that wait to be copied; more are rejected, and requested again.
const FILES_WAITING: usize = 64;

const UNPOISONED: &str = "no thread panics while it tells of a panic";

/// Opens the engines of a store, with little memory, because five stores share a machine.
pub(crate) fn open(home: &Path) -> Medium {
    let config = engine::Config {
        block_cache: ByteSize::mib(8),
        background_jobs: 2,
        ..engine::Config::default()
    };
    let engines = Engines::open(home, &config, OpenMode::CreateIfMissing);
    Medium::Files(engines.expect("a new directory can be opened"))
}

impl Real {
    /// A cluster of which no store runs yet.
    pub(crate) fn new(env: Rc<Environment>, notifier: Arc<Notifier>) -> Self {
        let panicked = Arc::new(Mutex::new(None));
        let told = Arc::clone(&panicked);
        let on_panic = Arc::clone(&notifier);
        let alarm = Alarm::new(move |panic| {
            told.lock().expect(UNPOISONED).get_or_insert(panic.to_string());
            on_panic.notify();
        });
        let snapshot_sender = SnapshotSender(Arc::clone(&env.network));
        let (files, snapshot_sender) =
            Worker::spawn("snap-sender", FILES_WAITING, &alarm, snapshot_sender)
                .expect("a thread starts");
        env.network.set_delivery(Delivery::Sender(files));
        Real {
            env,
            notifier,
            nodes: RefCell::default(),
            starts: RefCell::default(),
            panicked,
            alarm,
            snapshot_sender: Some(snapshot_sender),
            began: SystemClock.now(),
        }
    }
}

impl Backend for Real {
    fn now(&self) -> Duration {
        SystemClock.now().since(self.began)
    }

    fn pass(&self, until: Duration) {
        self.notifier.wait(until.saturating_sub(self.now()));
        if let Some(panic) = self.panicked.lock().expect(UNPOISONED).take() {
            panic!("a store has panicked: {panic}");
        }
    }

    fn start(&self, store: StoreId) {
        let turn =
            *self.starts.borrow_mut().entry(store).and_modify(|turn| *turn += 1).or_default();
        let (setup, snapshots) = self.env.setup(store, turn, Arc::new(SystemClock));
        let node =
            Node::start(setup, &self.alarm, &Registry::new("unread")).expect("the store starts");
        self.env.connect(node.router(), snapshots);
        self.nodes.borrow_mut().insert(store, node);
    }

    fn stop(&self, store: StoreId) {
        self.env.disconnect(store);
        let node = self.nodes.borrow_mut().remove(&store).expect("it runs");
        node.stop().expect("a store stops without an error");
    }

    fn command(
        &self,
        store: StoreId,
        header: Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        self.nodes.borrow()[&store].router().command(header, command, reply);
    }

    fn read(&self, store: StoreId, header: &Header) -> LocalRead {
        self.nodes.borrow()[&store].router().read(header)
    }
}

impl Drop for Real {
    /// Also after a failure no thread is left, so that the directories can go.
    fn drop(&mut self) {
        for (store, node) in self.nodes.take() {
            self.env.disconnect(store);
            drop(node.stop());
        }
        self.env.network.set_delivery(Delivery::Backend);
        if let Some(snapshot_sender) = self.snapshot_sender.take() {
            drop(snapshot_sender.join());
        }
    }
}
