//! A store of a test: two disks that survive a crash, and a process without threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::{Engine as _, Engines, Faults, Faulty, Layout, Observer};
use proto::metapb::{Peer, Region};
use proto::{RegionId, StoreId};
use slog::Logger;
use util::Rng;
use util::clock::{Clock, ManualClock};

use super::cluster::{FIRST, peer};
use super::net::Net;
use crate::config::Config;
use crate::context::Outgoing;
use crate::node::Setup;
use crate::peer::Peer as PeerOf;
use crate::peer::stage::Stage;
use crate::snapshot::SnapManager;
use crate::storage::PeerStorage;
use crate::testing::{SteppedStore, TestScheduler};

/// The state that all stores of a test share.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) config: Config,
    pub(crate) clock: ManualClock,
    pub(crate) net: Net,
    pub(crate) scheduler: TestScheduler,
    pub(crate) log: Logger,
    pub(crate) dir: PathBuf,
    /// The size of the region worker's queue in stores that start from now on.
    pub(crate) region_queue: usize,
}

/// A disk of a store, and its faults.
pub(crate) struct Disk {
    pub(crate) engine: Arc<Faulty>,
    pub(crate) faults: Arc<Faults>,
}

impl Disk {
    fn new(layout: Layout) -> Self {
        let faults = Faults::none();
        Disk { engine: Arc::new(Faulty::new(layout, Arc::clone(&faults))), faults }
    }

    fn crash(&mut self, keep: usize) {
        self.engine = Arc::new(self.engine.crash(keep));
    }

    /// Whether a write or a sync has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.engine.snapshot().is_err()
    }
}

/// Checks that the raft thread never writes to the kv engine. While it waited for that disk, no region of the
/// store would send heartbeats.
#[derive(Debug, Default)]
struct KvWriteCheck(AtomicBool);

impl Observer for KvWriteCheck {
    fn reads(&self) -> bool {
        false
    }

    fn writes(&self) {
        assert!(!self.0.load(Ordering::Relaxed), "the raft thread writes to the data's disk");
    }
}

/// The number of ways to lose unsynced writes in a crash. A crash chooses one for both disks.
pub(crate) const LOSSES: usize = 4;

/// A store: its disks, and its process while it runs.
pub(crate) struct Machine {
    pub(crate) id: StoreId,
    pub(crate) kv: Disk,
    pub(crate) raft_disk: Disk,
    pub(crate) process: Option<SteppedStore>,
    /// The reason why the process has stopped on its own.
    pub(crate) stopped: Option<String>,
    /// Whether the apply worker, or the region worker, is paused.
    pub(crate) is_apply_paused: bool,
    pub(crate) is_region_paused: bool,
    /// Whether writes of the Raft log stall.
    pub(crate) is_log_stalled: bool,
    stalled_write: Option<crate::LogWrite>,
    kv_write_check: Arc<KvWriteCheck>,
}

impl Machine {
    /// Creates a store with empty disks, without a process.
    pub(crate) fn new(id: u64) -> Self {
        let kv = Disk::new(Layout::Kv);
        let kv_write_check = Arc::<KvWriteCheck>::default();
        kv.faults.set_observer(Arc::clone(&kv_write_check) as _);
        Machine {
            id: StoreId::new(id),
            kv,
            raft_disk: Disk::new(Layout::Raft),
            process: None,
            stopped: None,
            is_apply_paused: false,
            is_region_paused: false,
            is_log_stalled: false,
            stalled_write: None,
            kv_write_check,
        }
    }

    pub(crate) fn engines(&self) -> Engines {
        let kv = Arc::clone(&self.kv.engine);
        let raft = Arc::clone(&self.raft_disk.engine);
        Engines::new(kv, raft)
    }

    /// Returns what a process needs.
    pub(crate) fn setup(&self, env: &Environment) -> crate::Result<Setup> {
        let limits = env.config.snapshot_limits();
        let dir = env.dir.join(format!("snap-{}", self.id));
        let snapshots = Arc::new(SnapManager::open(dir, limits, env.log.clone())?);
        Ok(Setup {
            config: env.config.clone(),
            engines: self.engines(),
            store: self.id,
            transport: Arc::new(env.net.clone()),
            scheduler: Arc::new(env.scheduler.clone()),
            snapshots,
            clock: Arc::new(env.clock.clone()),
            rng: Rng::new(7).fork(&format!("store {}", self.id)),
            log: env.log.clone(),
        })
    }

    /// Starts the process on the present disks.
    pub(crate) fn start(&mut self, env: &Environment) -> crate::Result<()> {
        self.process = Some(SteppedStore::start(self.setup(env)?, env.region_queue)?);
        self.stopped = None;
        self.stalled_write = None;
        Ok(())
    }

    /// Crashes the store. `loss` decides which unsynced writes are kept.
    pub(crate) fn crash(&mut self, loss: usize) {
        self.process = None;
        self.stalled_write = None;
        let kv = self.kv.engine.pending_batches();
        let raft = self.raft_disk.engine.pending_batches();
        let (kv, raft) = match loss % LOSSES {
            0 => (0, 0),
            1 => (kv, raft),
            2 => (kv.saturating_sub(1), 0),
            _ => (kv / 2, raft),
        };
        self.kv.crash(kv);
        self.raft_disk.crash(raft);
    }

    /// Whether one of the disks has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.kv.has_failed() || self.raft_disk.has_failed()
    }

    /// Creates a peer without data, as a message does if the range is free.
    pub(crate) fn make_uninitialized(&mut self, region: RegionId, own: Peer) {
        let process = self.process.as_mut().expect("the store runs");
        let known = Region { id: region.get(), ..Region::default() };
        let storage = PeerStorage::load(process.raft.context.engines.clone(), known).unwrap();
        let peer = PeerOf::new(&process.raft.context, own, storage, Stage::Uninitialized, false);
        process.raft.insert(peer.unwrap());
    }

    /// Passes messages of peer 2, in term 9, directly to the peer of the first region, and returns that peer. The
    /// effects stay in `out`, where a test can inspect them.
    pub(crate) fn handle(
        &mut self,
        bodies: impl IntoIterator<Item = raft::Body>,
        out: &mut Outgoing,
    ) -> &mut PeerOf {
        let worker = &mut self.process.as_mut().expect("the store runs").raft;
        let own = worker.peers.get_mut(FIRST).expect("the store has a peer");
        own.cache_peer(peer(2));
        for body in bodies {
            own.node.step(raft::Message { from: 2, to: own.own().id, term: 9, body }).unwrap();
        }
        while own.handle_ready(&worker.context, out).unwrap() {}
        own
    }

    /// Runs each part of the store once. Returns `false` if none had anything to do.
    pub(crate) fn step(&mut self, now: &ManualClock) -> bool {
        let Some(process) = &mut self.process else { return false };
        let mut moved = process.scheduler.run_all() > 0;
        moved |= !self.is_apply_paused && process.apply.run_all() > 0;
        moved |= !self.is_region_paused && process.region.run_all() > 0;
        if self.stopped.is_none() && process.raft.has_arrivals() {
            moved = true;
            self.kv_write_check.0.store(true, Ordering::Relaxed);
            let result = process.raft.run_once(now.now());
            self.kv_write_check.0.store(false, Ordering::Relaxed);
            self.note(result);
        }
        let written = self.write_log();
        moved |= !matches!(written, Ok(false));
        if let Err(error) = written {
            self.stopped = Some(error.to_string());
        }
        moved
    }

    fn write_log(&mut self) -> crate::Result<bool> {
        let (Some(process), None) = (&mut self.process, &self.stopped) else { return Ok(false) };
        let held = self.stalled_write.take();
        if self.is_log_stalled {
            self.stalled_write = held.or_else(|| process.raft.take_write());
            return Ok(false);
        }
        match held {
            Some(write) => write.execute().map(|()| true),
            None => process.raft.write_log(),
        }
    }

    /// Lets the store handle one tick.
    pub(crate) fn tick(&mut self, now: &ManualClock) {
        if let Some(process) = &mut self.process
            && self.stopped.is_none()
        {
            let result = process.raft.tick_with_disk(now.now());
            self.note(result);
        }
    }

    fn note(&mut self, result: crate::Result<()>) {
        match result {
            Ok(()) => {
                if let Some(process) = &self.process {
                    process.raft.check_invariants();
                }
            }
            Err(error) => self.stopped = Some(error.to_string()),
        }
    }
}

/// The length of a tick in the tests.
pub(crate) const TICK: Duration = Duration::from_millis(100);
