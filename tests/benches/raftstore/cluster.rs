//! Stores in one process, with real threads and disks, but without a network.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::{Engines, Layout, OpenMode, Recovery, Rocks};
use parking_lot::RwLock;
use proto::metapb::{Peer, Region, Store};
use proto::raft_serverpb::RaftMessage;
use proto::schedulerpb::StoreStats;
use proto::{PeerId, RegionId, StoreId};
use raftstore::snapshot::{Limits, SnapManager};
use raftstore::testing::{Endpoint, has_snapshot};
use raftstore::{
    Config, Node, RegionHeartbeat, SchedulerClient, SchedulerError, Setup, Transport, Unsent,
    bootstrap,
};
use util::Rng;
use util::clock::SystemClock;
use util::metrics::Registry;
use util::worker::Alarm;

/// The reachable stores.
#[derive(Default)]
pub(crate) struct Network(RwLock<BTreeMap<u64, Endpoint>>);

impl Network {
    fn find(&self, store: u64) -> Option<Endpoint> {
        self.0.read().get(&store).cloned()
    }
}

/// Delivers messages immediately, and snapshots in a thread of their own.
struct Direct(Arc<Network>);

impl Transport for Direct {
    fn send(&self, message: RaftMessage) -> Result<(), Unsent> {
        let unknown = Unsent { why: "there is no such store" };
        let from = message.from_peer.unwrap_or_default();
        let to = message.to_peer.unwrap_or_default();
        let target = self.0.find(to.store_id).ok_or(unknown)?;
        if !has_snapshot(&message) {
            target.router.raft_message(Box::new(message));
            return Ok(());
        }
        let own = self.0.find(from.store_id).ok_or(unknown)?;
        let body = move || own.send_snapshot(Some(&target), message);
        util::worker::Thread::spawn("snapshot", &Alarm::ignored(), body)
            .map(drop)
            .map_err(|_| Unsent { why: "no thread" })
    }
}

/// A scheduler that only allocates ids.
struct Numbers(AtomicU64);

impl SchedulerClient for Numbers {
    fn alloc_id(&self) -> Result<u64, SchedulerError> {
        Ok(self.0.fetch_add(1, Ordering::SeqCst))
    }
    fn is_bootstrapped(&self) -> Result<bool, SchedulerError> {
        Ok(true)
    }
    fn bootstrap(&self, _store: &Store, _region: &Region) -> Result<bool, SchedulerError> {
        Ok(false)
    }
    fn put_store(&self, _store: &Store) -> Result<(), SchedulerError> {
        Ok(())
    }
    fn store_heartbeat(&self, _stats: &StoreStats) -> Result<(), SchedulerError> {
        Ok(())
    }
    fn region_heartbeat(&self, _heartbeat: RegionHeartbeat) -> Result<(), SchedulerError> {
        Ok(())
    }
    fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>), SchedulerError> {
        let id = RegionId::new(self.alloc_id()?);
        let peers = region
            .peers
            .iter()
            .map(|_| self.alloc_id().map(PeerId::new))
            .collect::<Result<_, _>>()?;
        Ok((id, peers))
    }
    fn region_at(&self, _key: &[u8]) -> Result<Option<Region>, SchedulerError> {
        Ok(None)
    }

    fn region(&self, _id: RegionId) -> Result<Option<Region>, SchedulerError> {
        Ok(None)
    }
}

/// A running store.
pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) engines: Engines,
}

/// Stores that have the same regions.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
}

impl Cluster {
    /// Starts a number of stores with a number of regions. The regions begin at `r0000001`, `r0000002`, ...
    pub(crate) fn start(dir: &Path, stores: u64, regions: u64, config: &Config) -> Cluster {
        let network = Arc::new(Network::default());
        let scheduler = Arc::new(Numbers(AtomicU64::new(1_000_000)));
        let prepared: Vec<_> = (1..=stores)
            .map(|store| {
                let dir = dir.join(store.to_string());
                let engines = open(&dir);
                let id = StoreId::new(store);
                bootstrap::bootstrap_store(&engines, 1, id).expect("a new disk");
                for region in layout(stores, regions) {
                    bootstrap::write_initial_region(&engines, &region, false).expect("a new disk");
                }
                (id, dir, engines)
            })
            .collect();
        let members = prepared.into_iter().map(|(store, dir, engines)| {
            let snapshots = open_snapshots(&dir.join("snap"));
            let setup = Setup {
                config: config.clone(),
                engines: engines.clone(),
                store,
                transport: Arc::new(Direct(Arc::clone(&network))),
                scheduler: Arc::clone(&scheduler) as Arc<dyn SchedulerClient>,
                snapshots: Arc::clone(&snapshots),
                clock: Arc::new(SystemClock),
                rng: Rng::new(store.get()),
                log: slog::Logger::root(slog::Discard, slog::o!()),
            };
            let node = Node::start(setup, &Alarm::ignored(), &Registry::new("unread"))
                .expect("the store starts");
            let endpoint = Endpoint { router: node.router().clone(), snapshots };
            network.0.write().insert(store.get(), endpoint);
            Member { node, engines }
        });
        Cluster { members: members.collect() }
    }

    /// Stops all stores.
    pub(crate) fn stop(self) {
        for member in self.members {
            member.node.stop().expect("the store stops");
        }
    }
}

/// Returns the regions, each with a peer on every store.
fn layout(stores: u64, regions: u64) -> impl Iterator<Item = Region> {
    let boundary = move |number: u64| {
        if number == 0 || number == regions { String::new() } else { format!("r{number:07}") }
    };
    (0..regions).map(move |number| {
        let id = number + 1;
        let peers = (1..=stores).map(|store| Peer { id: id * 10 + store, store_id: store });
        Region::new(RegionId::new(id), boundary(number), boundary(number + 1)).with_peers(peers)
    })
}

fn open(dir: &Path) -> Engines {
    std::fs::create_dir_all(dir).expect("a temporary directory");
    let config = engine::Config::default();
    let mode = OpenMode::CreateIfMissing;
    let kv = Rocks::open(&dir.join("kv"), Layout::Kv, &config, mode, Recovery::PointInTime);
    let raft = Rocks::open(&dir.join("raft"), Layout::Raft, &config, mode, Recovery::Strict);
    Engines::new(Arc::new(kv.expect("it opens")), Arc::new(raft.expect("it opens")))
}

fn open_snapshots(dir: &Path) -> Arc<SnapManager> {
    let limits = Limits {
        space_bytes: 8 << 30,
        builds: 4,
        sends: 4,
        receives: 4,
        age: std::time::Duration::from_hours(1),
    };
    let log = slog::Logger::root(slog::Discard, slog::o!());
    Arc::new(SnapManager::open(dir, limits, log).expect("a new directory"))
}
