//! Garbage collection (GC) of the regions that a store leads, one page at a time.
//!
//! A [pass](super) decides what garbage is. The [`GcWorker`] decides which region needs a pass, from the
//! counts of its last pass and the number of records that were written since:
//!
//! ```text
//!   the region has                          the next pass begins
//!   a new leader or range                   immediately
//!   no new records, and no garbage is due   never
//!   many of them, or few records in all     with the next safe point, or after a minute
//!   few of them among many records          after ten minutes
//! ```
//!
//! The worker keeps nothing on disk. After a restart, a pass finds the garbage that is left.
//!
//! A pass reads without a lease, because the garbage of an older state is still garbage. The region rejects the deletes
//! if its term or its range has changed since.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::tinykvext::GcStats;
use raftstore::{ReadDelegate, Router};
use util::clock::Instant;

use crate::backend::TermEpoch;
use crate::backend::region_reader::RegionReader;
use crate::backend::replicated::Replicated;
use crate::error::{Error, Result};
use crate::gc::{Counts, GC_PAGE_RECORDS, Pass};

/// The pause for each kept record, in microseconds. A store reads at most 500,000 records per second.
const KEPT_MICROS: u64 = 2;

/// The pause for each deleted record, in microseconds. A store deletes at most 200,000 records per second.
const REMOVED_MICROS: u64 = 5;

/// A pass starts early if at least one in this many records may be garbage.
const READS_PER_GARBAGE: u64 = 16;

/// The time after which a changed region is counted again, although the safe point has not moved.
const RECOUNT_AFTER: Duration = Duration::from_mins(1);

/// The time for which a little garbage may stay in a large region.
const POSTPONE_MAX: Duration = Duration::from_mins(10);

/// The garbage collection of one store.
pub struct GcWorker {
    storage: Replicated,
    page_records: usize,
    regions: BTreeMap<RegionId, Progress>,
    /// The regions that are due, the current one first.
    queue: VecDeque<RegionId>,
    removed: u64,
}

/// The latest pass over a region.
struct Progress {
    pass: Pass,
    /// The term and the epoch in which the pass began.
    term_epoch: TermEpoch,
    began: Instant,
    /// [`Router::records_written`] when the pass began.
    written: u64,
    /// The counts of the last finished pass.
    counts: Counts,
}

impl Progress {
    /// Returns whether the region still has the term and the range of the pass. A move changes the peers four times, and
    /// must not make the leader read the whole region each time.
    fn is_valid_for(&self, delegate: &ReadDelegate) -> bool {
        let TermEpoch { term, epoch } = &self.term_epoch;
        *term == delegate.term && epoch.is_same_range_as(&delegate.region.epoch())
    }
}

impl GcWorker {
    /// Creates the GC worker of the store behind `router`.
    pub fn new(router: Router) -> Self {
        let regions = BTreeMap::new();
        let queue = VecDeque::new();
        let storage = Replicated::new(router);
        GcWorker { storage, page_records: GC_PAGE_RECORDS, regions, queue, removed: 0 }
    }

    /// Sets the number of records in a page, so that a test needs few records for many pages.
    #[must_use]
    #[cfg(any(test, feature = "testing"))]
    pub fn with_page(self, records: usize) -> Self {
        GcWorker { page_records: records.max(1), ..self }
    }

    /// Raises the store's safe point to that of the scheduler, and collects one page. Returns the pause before the next
    /// step, or `None` if no region is due.
    ///
    /// If a step fails or is dropped, its region continues after the other regions.
    pub async fn step(&mut self, safe_point: Timestamp, now: Instant) -> Result<Option<Duration>> {
        let router = self.storage.router();
        let safe_point = router.raise_safe_point(safe_point);
        if self.queue.is_empty() {
            self.regions.retain(|id, _| router.delegate(*id).as_ref().is_some_and(is_led));
            let due = self.led().filter(|delegate| self.is_due(delegate, safe_point, now));
            self.queue = due.map(|delegate| delegate.region.region_id()).collect();
        }
        let Some(id) = self.queue.pop_front() else { return Ok(None) };
        let Some(delegate) = router.delegate(id).filter(is_led) else {
            return Ok(Some(Duration::ZERO));
        };
        let progress = match self.regions.remove(&id) {
            Some(known) if known.is_valid_for(&delegate) && !known.pass.is_finished => known,
            known => Progress {
                pass: Pass::new(safe_point),
                term_epoch: TermEpoch { term: delegate.term, epoch: delegate.region.epoch() },
                began: now,
                written: router.records_written(id),
                counts: known.map_or_default(|known| known.counts),
            },
        };
        let Progress { pass, counts, .. } = self.regions.entry(id).or_insert(progress);
        let reader = RegionReader::new(router.read_stale(&delegate)?);
        let context =
            Context { region_id: id.get(), peer: Some(delegate.peer), ..Context::default() };
        let before = pass.counts;
        let page = pass.collect_page(&self.storage, &context, &reader, self.page_records).await;
        if matches!(page, Err(Error::Invalid(_))) {
            // The store is configured for log entries that are smaller than a page.
            self.page_records = self.page_records.div_ceil(2);
        }
        page?;
        if pass.is_finished {
            *counts = pass.counts;
        } else {
            self.queue.push_front(id);
        }
        let kept = pass.counts.kept - before.kept;
        let removed = pass.counts.removed - before.removed;
        self.removed += removed;
        Ok(Some(Duration::from_micros(kept * KEPT_MICROS + removed * REMOVED_MICROS)))
    }

    /// Returns the GC statistics for the scheduler.
    pub fn stats(&self, now: Instant) -> GcStats {
        let router = self.storage.router();
        let store_id = router.store().get();
        let safe_point = router.safe_point();
        let mut stats = GcStats {
            store_id,
            safe_point: safe_point.get(),
            removed: self.removed,
            ..GcStats::default()
        };
        for delegate in self.led() {
            stats.regions += 1;
            stats.regions_pending += u64::from(self.is_due(&delegate, safe_point, now));
            if let Some(known) = self.regions.get(&delegate.region.region_id()) {
                stats.live_bytes += known.counts.live_bytes;
                stats.garbage_bytes += known.counts.garbage_bytes;
            }
        }
        stats
    }

    /// Returns the number of regions that `stats`, or a search for due regions, visits.
    pub fn region_count(&self) -> usize {
        self.storage.router().region_count()
    }

    fn led(&self) -> impl Iterator<Item = ReadDelegate> + use<> {
        self.storage.router().delegates().into_iter().filter(is_led)
    }

    /// Whether a pass over a region must begin or continue.
    fn is_due(&self, delegate: &ReadDelegate, safe_point: Timestamp, now: Instant) -> bool {
        let id = delegate.region.region_id();
        let Some(known) = self.regions.get(&id) else { return true };
        if !known.is_valid_for(delegate) || !known.pass.is_finished {
            return true;
        }
        let mut garbage = self.storage.router().records_written(id).saturating_sub(known.written);
        if known.counts.due.is_some_and(|due| due <= safe_point) {
            garbage += known.counts.garbage;
        }
        let age = now.since(known.began);
        if garbage == 0 {
            false
        } else if known.counts.kept > garbage * READS_PER_GARBAGE + GC_PAGE_RECORDS as u64 {
            age >= POSTPONE_MAX
        } else {
            safe_point > known.pass.safe_point || age >= RECOUNT_AFTER
        }
    }
}

fn is_led(delegate: &ReadDelegate) -> bool {
    delegate.leader == Some(delegate.peer)
}
