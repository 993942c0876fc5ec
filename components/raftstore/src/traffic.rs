//! Counts the requests of each region, so that the console can show which keys are hot.
//!
//! The counters of a region are beside its published state, which each request reads anyway. So a request costs a few
//! atomic additions, and needs no other lock or search. A region that this store
//! gets by a split or from another store starts at zero.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::{Cf, Op, WriteBatch};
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
    /// Writes without a snapshot of their own. Each further key of a computed write counts as one.
    pub blind_writes: u64,
}

/// Returns the keys that clients change with a batch, each with one of its records. Many puts can share a batch, so the number
/// of batches says little about the load.
pub fn written_keys(batch: &WriteBatch) -> impl Iterator<Item = &[u8]> + Clone {
    batch.ops().iter().filter_map(|op| match op {
        Op::Put { cf: Cf::Lock | Cf::Write | Cf::Raw, key, .. }
        | Op::Delete { cf: Cf::Write | Cf::Raw, key } => Some(&key[..]),
        // A long value and the removal of a lock come with one of the records above.
        Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. } => None,
    })
}

impl Traffic {
    /// Counts a read that needed no command.
    pub(crate) fn count_read(&self) {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of reads so far.
    pub(crate) fn reads(&self) -> u64 {
        self.snapshots.load(Ordering::Relaxed)
    }

    /// Counts a command. Only reads and writes of clients count.
    pub(crate) fn count(&self, header: &Header, command: &Command) {
        match command {
            Command::Read => self.count_read(),
            Command::Write(batch) => self.count_write(header, batch),
            Command::Admin(_) => {}
            #[cfg(any(test, feature = "testing"))]
            Command::LogRead { .. } => {}
        }
    }

    fn count_write(&self, header: &Header, batch: &WriteBatch) {
        let keys = written_keys(batch).count().max(1) as u64;
        // Only a write that was computed from a snapshot has a term.
        let computed = u64::from(header.term != 0);
        self.computed_writes.fetch_add(computed, Ordering::Relaxed);
        self.blind_writes.fetch_add(keys - computed, Ordering::Relaxed);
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
