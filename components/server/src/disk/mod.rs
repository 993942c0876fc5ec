//! Keeps the disk from filling up.
//!
//! A store stops when a write fails, and deleting data needs space, too. So it acts in two steps before that:
//!
//! | the disk is | free space | the store |
//! |---|---|---|
//! | *almost full* | below the limit | evicts its leaders; the scheduler moves its replicas |
//! | *full* | below half the limit | also drops snapshots and entries, so its replicas lag until space returns |
//!
//! Each Raft message has the state of its sender's disk. A leader accepts new values while a majority of its region is
//! not almost full. It always accepts reads, deletes, commits and rollbacks, and the engines free the space of deleted
//! keys. So that these can be committed, a full store still appends the newest entries if its region needs that.

pub(crate) mod reserve;
pub(crate) mod watchdog;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine::{DiskSpace, Engine};
use parking_lot::{Mutex, MutexGuard};
use proto::StoreId;
use proto::eraftpb::Message;
use proto::metapb::Region;
use proto::raft_serverpb::{DiskUsage, RaftMessage};
use raftstore::snapshot::SnapManager;
use slog::{Logger, error, info, warn};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::config::Config;

/// How often a node checks its free space.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// Number of checks for which the report of another store is valid, so that a stopped store does not block writes.
const REPORT_CHECKS: u32 = 12;

/// Why a write is rejected.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum NoSpace {
    /// The write fails until an administrator acts.
    #[error(
        "the disk of {0} is almost full, so new data is rejected; delete data, or free space on that disk"
    )]
    AlmostFull(String),
    /// The next leader will accept the write.
    #[error("the disk of the leader is full")]
    LeaderFull,
}

/// The disk usage of this node and of other stores.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    path: PathBuf,
    reserve: u64,
    region_size_max: u64,
    is_almost_full: AtomicBool,
    is_full: AtomicBool,
    raftstore: OnceLock<Subscribers>,
    /// The other stores that lack space, each with the number of checks until it is forgotten.
    others: Mutex<BTreeMap<StoreId, (DiskUsage, u32)>>,
}

/// The parts of the raftstore that learn the result of each check.
#[derive(Debug)]
struct Subscribers {
    is_almost_full: Arc<AtomicBool>,
    snapshots: SnapManager,
}

impl Disk {
    /// Returns the disk of the data directory. It has enough space until it is checked.
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let path = config.path.clone();
        let reserve = config.reserve.get();
        let region_size_max = config.raftstore.region_size_max.get();
        Arc::new(Disk { path, reserve, region_size_max, ..Disk::default() })
    }

    /// Returns the capacity and the free space in bytes.
    pub(crate) fn space(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(&self.path).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Some((bytes(disk.f_blocks), bytes(disk.f_bavail)))
    }

    pub(crate) fn is_almost_full(&self) -> bool {
        self.is_almost_full.load(Ordering::Relaxed)
    }

    pub(crate) fn usage(&self) -> DiskUsage {
        if self.is_full.load(Ordering::Relaxed) {
            DiskUsage::AlreadyFull
        } else if self.is_almost_full() {
            DiskUsage::AlmostFull
        } else {
            DiskUsage::Enough
        }
    }

    /// Lets each check set this flag to whether the disk is almost full, and limit the builds of snapshots.
    pub(crate) fn report_to(&self, flag: &Arc<AtomicBool>, snapshots: &SnapManager) {
        let is_almost_full = Arc::clone(flag);
        self.raftstore.get_or_init(|| Subscribers { is_almost_full, snapshots: snapshots.clone() });
    }

    fn others(&self) -> MutexGuard<'_, BTreeMap<StoreId, (DiskUsage, u32)>> {
        self.others.lock()
    }

    /// Records the disk usage that a message reports for its sender.
    pub(crate) fn on_message(&self, message: &RaftMessage) {
        let usage = message.disk_usage();
        if usage != DiskUsage::Enough {
            let store = message.from_peer.unwrap_or_default().store_id;
            self.others().insert(StoreId::new(store), (usage, REPORT_CHECKS));
        }
    }

    /// Returns a store whose disk is at least as full as `usage`, if a region has no majority without such stores.
    fn indispensable(&self, own: u64, region: &Region, usage: DiskUsage) -> Option<u64> {
        let others = self.others();
        let lacks_space = |store: StoreId| {
            let reported = others.get(&store).map(|(reported, _)| *reported);
            let found = if store == StoreId::new(own) { Some(self.usage()) } else { reported };
            found.is_some_and(|found| found >= usage)
        };
        if region.has_majority(|peer| !lacks_space(peer.on_store())) {
            return None;
        }
        region.voters().map(|peer| peer.store_id).find(|store| lacks_space(StoreId::new(*store)))
    }

    /// Checks that new data has space. `own` is `None` on a standalone node; `region` returns the region of the data.
    pub(crate) fn admit(
        &self,
        own: Option<u64>,
        region: impl FnOnce() -> Option<Arc<Region>>,
    ) -> Result<(), NoSpace> {
        let usage = self.usage();
        if usage == DiskUsage::Enough && self.others().is_empty() {
            return Ok(());
        }
        let Some(own) = own else { return Err(NoSpace::AlmostFull("the node".to_owned())) };
        let Some(region) = region() else { return Ok(()) };
        match self.indispensable(own, &region, DiskUsage::AlmostFull) {
            Some(store) => Err(NoSpace::AlmostFull(format!("store {store}"))),
            None if usage == DiskUsage::AlreadyFull => Err(NoSpace::LeaderFull),
            None => Ok(()),
        }
    }

    /// Whether the store has no space for the entries of a message. The leader will send them again.
    pub(crate) fn drops(
        &self,
        own: u64,
        message: &Message,
        region: impl FnOnce() -> Option<Arc<Region>>,
    ) -> bool {
        // A new leader serves no reads until its empty entry is committed.
        if self.usage() != DiskUsage::AlreadyFull
            || message.entries.iter().all(|entry| entry.data.is_empty())
        {
            return false;
        }
        // Committed entries may contain any amount of data, from the time when the other stores had space.
        let is_backlog = message.index < message.commit;
        is_backlog
            || region()
                .and_then(|region| self.indispensable(own, &region, DiskUsage::AlreadyFull))
                .is_none()
    }

    /// Updates the state after a check.
    fn update(&self, capacity: u64, free: u64, log: &Logger) {
        self.others().retain(|_, (_, checks)| {
            *checks -= 1;
            *checks > 0
        });
        let limit = self.reserve.saturating_mul(4).min(capacity / 4);
        // Hysteresis: leaving the state needs more space, so that the state does not flap with each file.
        let needed = limit + limit / 4;
        if self.is_almost_full() && free >= needed {
            self.is_almost_full.store(false, Ordering::Relaxed);
            info!(log, "the disk has space again"; "free" => free);
        } else if !self.is_almost_full() && free < limit {
            self.is_almost_full.store(true, Ordering::Relaxed);
            error!(log, "the disk is almost full"; "free" => free, "needed" => needed);
        }
        let was_full = self.is_full.load(Ordering::Relaxed);
        let is_full = free < if was_full { needed / 2 } else { limit / 2 };
        self.is_full.store(is_full, Ordering::Relaxed);
        if let Some(raftstore) = self.raftstore.get() {
            raftstore.is_almost_full.store(self.is_almost_full(), Ordering::Relaxed);
            // The scheduler moves the replicas of an almost full store, whose snapshots must not make the disk full.
            let regions = free.saturating_sub(limit / 2) / self.region_size_max.max(1);
            let regions = usize::try_from(regions).unwrap_or(usize::MAX);
            raftstore.snapshots.set_disk_room(free, regions);
        }
    }

    /// Checks the free space until the runtime stops.
    pub(crate) async fn watch(self: Arc<Self>, log: Logger) {
        loop {
            let disk = Arc::clone(&self);
            let space = spawn_blocking(move || disk.space()).await;
            // A disk of unknown size has no limit.
            let (capacity, free) =
                space.ok().flatten().filter(|(capacity, _)| *capacity > 0).unwrap_or((0, u64::MAX));
            self.update(capacity, free, &log);
            sleep(CHECK_PERIOD).await;
        }
    }

    /// Lets an engine free the space of deleted keys until the runtime stops.
    pub(crate) async fn reclaim(
        self: Arc<Self>,
        engine: Arc<dyn Engine>,
        period: Duration,
        log: Logger,
    ) {
        for second in (1..=period.as_secs()).cycle() {
            sleep(Duration::from_secs(1)).await;
            let space = if self.is_almost_full() { DiskSpace::Low } else { DiskSpace::Enough };
            let is_due = second == period.as_secs() || space == DiskSpace::Low;
            let engine = Arc::clone(&engine);
            let work = move || {
                engine.adjust_blob_gc(space)?;
                if is_due { engine.reclaim(space) } else { Ok(()) }
            };
            if let Ok(Err(error)) = spawn_blocking(work).await {
                warn!(log, "the space of deleted keys cannot be freed"; "error" => %error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::eraftpb::Entry;
    use proto::metapb::Peer;

    use super::*;

    fn check(disk: &Disk, capacity_mib: u64, free_mib: u64) {
        disk.update(capacity_mib << 20, free_mib << 20, &Logger::root(slog::Discard, slog::o!()));
    }

    #[test]
    fn an_almost_full_disk_rejects_data_until_there_is_clearly_more_space() {
        let disk = Disk::new(&Config::default());
        for (capacity, free, admits) in [
            (9000, 1024, true),
            (9000, 1023, false),
            (9000, 1279, false),
            (9000, 1280, true),
            (400, 100, true),
            (400, 99, false),
        ] {
            check(&disk, capacity, free);
            for own in [None, Some(1)] {
                assert_eq!(
                    disk.admit(own, || Some(region(&[1]))).is_ok(),
                    admits,
                    "{free} of {capacity}"
                );
            }
        }
    }

    fn region(stores: &[u64]) -> Arc<Region> {
        let peers = stores.iter().map(|&id| Peer { id, store_id: id }).collect();
        Arc::new(Region { peers, ..Region::default() })
    }

    fn hear(disk: &Disk, store_id: u64, usage: DiskUsage) {
        let from_peer = Some(Peer { id: 9, store_id });
        disk.on_message(&RaftMessage { from_peer, disk_usage: usage.into(), ..Default::default() });
    }

    #[test]
    fn a_leader_accepts_data_while_a_majority_has_space() {
        let disk = Disk::new(&Config::default());
        let admit = |stores: &[u64]| disk.admit(Some(1), || Some(region(stores)));
        hear(&disk, 2, DiskUsage::AlreadyFull);
        hear(&disk, 3, DiskUsage::AlmostFull);
        for _ in 0..REPORT_CHECKS {
            assert_eq!(admit(&[1, 2, 4]), Ok(()));
            assert_eq!(admit(&[1, 2, 3]), Err(NoSpace::AlmostFull("store 2".to_owned())));
            check(&disk, 9000, 9000);
        }
        assert_eq!(admit(&[1, 2, 3]), Ok(()), "the disk usage of other stores has expired");
        check(&disk, 9000, 1000);
        assert_eq!(admit(&[1, 2, 3]), Ok(()));
        check(&disk, 9000, 500);
        assert_eq!(admit(&[1, 2, 3]), Err(NoSpace::LeaderFull));
    }

    #[test]
    fn full_store_appends_only_if_the_quorum_needs_it() {
        let disk = Disk::new(&Config::default());
        let drops = |index: u64, data: &'static str| {
            let entries = vec![Entry { data: data.into(), ..Entry::default() }];
            let append = Message { index, commit: 7, entries, ..Message::default() };
            disk.drops(1, &append, || Some(region(&[1, 2, 3])))
        };
        for (free, is_full) in [(512, false), (511, true), (639, true), (640, false), (100, true)] {
            check(&disk, 9000, free);
            assert_eq!([drops(7, "data"), drops(7, "")], [is_full, false], "{free}");
        }
        hear(&disk, 2, DiskUsage::AlmostFull);
        assert!(drops(7, "data"));
        hear(&disk, 2, DiskUsage::AlreadyFull);
        assert_eq!([drops(7, "data"), drops(6, "data")], [false, true]);
    }
}
