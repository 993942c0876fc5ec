//! Keeps the disk from running full.
//!
//! A store stops when a write fails, and deleting data needs space, too. So a node refuses new values while its disk is
//! *almost full*. It still serves reads, deletes, commits and rollbacks, and its engines free the space of deleted keys.
//!
//! A follower cannot refuse entries. So each Raft message says whether the disk of its sender is almost full, and the
//! leader then refuses new values for the regions with a peer on that store.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use engine::Engine;
use proto::raft_serverpb::{DiskUsage, RaftMessage};
use slog::{Logger, error, info, warn};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::config::Config;

/// How often a node looks at its free space.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// Number of checks for which the report of another store holds. A store that has stopped holds up no writes.
const REPORT_CHECKS: u32 = 12;

/// Why a write is refused.
#[derive(Debug, thiserror::Error)]
#[error(
    "the disk of {0} is almost full, so new data is refused; delete data, or free space on that disk"
)]
pub(crate) struct AlmostFull(String);

/// What a node knows about its own disk, and about those of other stores.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    path: PathBuf,
    reserve: u64,
    is_almost_full: AtomicBool,
    /// The other stores that are almost full, each with the number of checks until it is forgotten.
    others: Mutex<BTreeMap<u64, u32>>,
}

impl Disk {
    /// Returns the disk of the data directory. It has enough space until it is checked.
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let (path, reserve) = (config.path.clone(), config.reserve.get());
        Arc::new(Disk { path, reserve, ..Disk::default() })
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

    fn others(&self) -> MutexGuard<'_, BTreeMap<u64, u32>> {
        self.others.lock().expect("no thread panics while it holds the reports")
    }

    /// Notes what a message says about the disk of its sender.
    pub(crate) fn on_message(&self, message: &RaftMessage) {
        if message.disk_usage() == DiskUsage::AlmostFull {
            self.others().insert(message.from_peer.unwrap_or_default().store_id, REPORT_CHECKS);
        }
    }

    /// Checks that new data has space. `own` is `None` on a standalone node; `gets_it` says whether a store would get
    /// the data.
    pub(crate) fn admit(
        &self,
        own: Option<u64>,
        gets_it: impl Fn(u64) -> bool,
    ) -> Result<(), AlmostFull> {
        let is_almost_full = self.is_almost_full();
        if is_almost_full && own.is_none() {
            return Err(AlmostFull("the node".to_owned()));
        }
        let others = self.others();
        let mut full = others.keys().copied().chain(own.filter(|_| is_almost_full));
        full.find(|store| gets_it(*store))
            .map_or(Ok(()), |store| Err(AlmostFull(format!("store {store}"))))
    }

    /// Takes the result of a check.
    fn update(&self, capacity: u64, free: u64, log: &Logger) {
        self.others().retain(|_, checks| {
            *checks -= 1;
            *checks > 0
        });
        let limit = self.reserve.saturating_mul(4).min(capacity / 4);
        // The way back needs more space, so that the state does not change with each file.
        let needed = limit + limit / 4;
        if self.is_almost_full() && free >= needed {
            self.is_almost_full.store(false, Ordering::Relaxed);
            info!(log, "the disk has space again"; "free" => free);
        } else if !self.is_almost_full() && free < limit {
            self.is_almost_full.store(true, Ordering::Relaxed);
            error!(log, "the disk is almost full, and new data is refused"; "free" => free, "needed" => needed);
        }
    }

    /// Checks the free space until the runtime stops.
    pub(crate) async fn watch(self: Arc<Self>, log: Logger) {
        loop {
            let disk = Arc::clone(&self);
            let space = spawn_blocking(move || disk.space()).await;
            // A disk of unknown size has no limit.
            let (capacity, free) = space.ok().flatten().unwrap_or_default();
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
            if second == period.as_secs() || self.is_almost_full() {
                let engine = Arc::clone(&engine);
                if let Ok(Err(error)) = spawn_blocking(move || engine.reclaim()).await {
                    warn!(log, "the space of deleted keys cannot be freed"; "error" => %error);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::Peer;

    use super::*;

    fn check(disk: &Disk, capacity_mib: u64, free_mib: u64) {
        disk.update(capacity_mib << 20, free_mib << 20, &Logger::root(slog::Discard, slog::o!()));
    }

    #[test]
    fn an_almost_full_disk_refuses_data_until_there_is_clearly_more_space() {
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
                assert_eq!(disk.admit(own, |_| true).is_ok(), admits, "{free} of {capacity}");
            }
        }
    }

    #[test]
    fn an_almost_full_follower_holds_up_only_its_regions_and_only_while_it_says_so() {
        let disk = Disk::new(&Config::default());
        let mut message =
            RaftMessage { from_peer: Some(Peer { id: 9, store_id: 2 }), ..RaftMessage::default() };
        disk.on_message(&message);
        assert!(disk.admit(Some(1), |_| true).is_ok());
        message.set_disk_usage(DiskUsage::AlmostFull);
        disk.on_message(&message);
        for _ in 0..REPORT_CHECKS {
            assert_eq!(disk.admit(Some(1), |_| true).unwrap_err().0, "store 2");
            assert!(disk.admit(Some(1), |store| store != 2).is_ok());
            check(&disk, 9000, 9000);
        }
        assert!(disk.admit(Some(1), |_| true).is_ok());
    }
}
