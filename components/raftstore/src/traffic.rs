//! Counts the requests of each region, so that the console can show which keys are hot.
//!
//! The counters of a region are beside its published state, which each request reads anyway. So a request costs one more
//! atomic addition for its snapshot and one for its write, and needs no other lock or search. A region that this store
//! gets by a split or from another store starts at zero.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::metapb::Region;

use crate::message::{Command, Header};

/// The counters of a region.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    snapshots: AtomicU64,
    computed_writes: AtomicU64,
    blind_writes: AtomicU64,
    /// The sum of the other counters at the last report.
    reported: AtomicU64,
}

/// The requests of a region since this store started or got the region. Rejected requests count as well.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionTraffic {
    /// The region.
    pub region: Arc<Region>,
    /// Snapshots that requests have taken.
    pub snapshots: u64,
    /// Writes that were computed from one of these snapshots.
    pub computed_writes: u64,
    /// Writes without a snapshot.
    pub blind_writes: u64,
}

impl Traffic {
    /// Counts a read that needed no command.
    pub(crate) fn count_read(&self) {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a command. Only reads and writes of clients count.
    pub(crate) fn count(&self, header: &Header, command: &Command) {
        let counter = match command {
            Command::Read => &self.snapshots,
            Command::Write(_) if header.term == 0 => &self.blind_writes,
            Command::Write(_) => &self.computed_writes,
            Command::Admin(_) => return,
            #[cfg(any(test, feature = "testing"))]
            Command::LogRead { .. } => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many requests are new since the last time, or `None` if there has never been any.
    pub(crate) fn take_new(&self) -> Option<u64> {
        let counters = [&self.snapshots, &self.computed_writes, &self.blind_writes];
        let all: u64 = counters.iter().map(|counter| counter.load(Ordering::Relaxed)).sum();
        (all > 0).then(|| all.saturating_sub(self.reported.swap(all, Ordering::Relaxed)))
    }

    /// Returns the counts, with the region that they are for.
    pub(crate) fn of(&self, region: Arc<Region>) -> RegionTraffic {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RegionTraffic {
            region,
            snapshots: count(&self.snapshots),
            computed_writes: count(&self.computed_writes),
            blind_writes: count(&self.blind_writes),
        }
    }
}
