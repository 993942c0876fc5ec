//! Upper bounds for the timestamps of a region's records, with which a blind write needs no seek.
//!
//! A write must commit after the newest record of its key, and the seek for that record is the largest part of its cost.
//! It is enough to commit after *all* records of the region. Within one term and one range, each of them is one of two kinds:
//!
//! - It was applied before. Then every snapshot has it, until it is deleted, and a scan finds it.
//! - This process has proposed it. Then it has passed the [`Observer`] here, under the latch of its key.
//!
//! The writes that seek pay for the scan: after some of them, the next one first scans a part of the region. So a region
//! without writes is never scanned, and a failover of many regions causes no storm of scans.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use engine::{Cf, KeyRange, Op};
use parking_lot::Mutex;
use proto::kvrpcpb::Context;
use proto::{RegionId, Timestamp};
use util::metrics::Counter;

use crate::backend::TermEpoch;
use crate::error::Result;
use crate::mvcc::split_key;
use crate::pipeline::{Decided, Observer, Pipeline, View, WriteGuard};

/// The number of records that a scan reads in about the time of one seek.
const RECORDS_PER_SEEK: usize = 64;

/// Maximum number of regions in the table. Nothing else removes those that this store no longer leads.
const REGIONS_MAX: usize = 100_000;

/// No record of a region is after `newest`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    pub(super) newest: Timestamp,
    /// A bound that was too high for a commit timestamp. It is of no use until the scheduler has passed it.
    pub(super) missed: Timestamp,
}

/// The progress of a scan. Its steps may read different snapshots, if these have the same term and range.
#[derive(Clone)]
struct Progress {
    /// The first key that is not read yet, or `None` at the end.
    next: Option<Bytes>,
    newest: Timestamp,
}

struct Scan {
    term_epoch: TermEpoch,
    progress: Progress,
    missed: Timestamp,
    /// The number of seeks since the last step.
    seeks: usize,
    is_running: bool,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Bounds {
    /// The newest timestamp of a record that this process has proposed, in any region.
    proposed: AtomicU64,
    scans: Mutex<BTreeMap<RegionId, Scan>>,
    /// Counts the operations that have skipped their seeks.
    pub(crate) skipped: OnceLock<Counter>,
}

impl Observer for Bounds {
    fn before_write(&self, command: &Decided<'_>) -> Option<WriteGuard<'_>> {
        let ts = |op: &Op| {
            let Op::Put { cf: Cf::Write, key, .. } = op else { return None };
            Some(split_key(key).map_or(Timestamp::MAX, |(_, ts)| ts))
        };
        let newest = command.changes.batch.ops().iter().filter_map(ts).max()?;
        self.proposed.fetch_max(newest.get(), Ordering::SeqCst);
        None
    }
}

impl Bounds {
    /// Returns the bound for a snapshot, if it is known. It holds for the keys whose latches the caller has.
    pub(super) fn get(&self, region: RegionId, term_epoch: TermEpoch) -> Option<Bound> {
        let scanned = |scan: &mut Scan| {
            let proposed = Timestamp::new(self.proposed.load(Ordering::SeqCst));
            let bound = Bound { newest: scan.progress.newest.max(proposed), missed: scan.missed };
            // An unfinished scan may not have reached the newest record yet.
            let is_complete = scan.progress.next.is_none();
            is_complete.then_some(bound)
        };
        self.with_scan(region, term_epoch, scanned)?
    }

    /// Records that a commit timestamp was not after a bound.
    pub(super) fn on_miss(&self, region: RegionId, term_epoch: TermEpoch, bound: Timestamp) {
        self.with_scan(region, term_epoch, |scan| scan.missed = scan.missed.max(bound));
    }

    /// Records seeks that a bound would have saved.
    pub(super) fn on_seeks(&self, region: RegionId, term_epoch: TermEpoch, seeks: usize) {
        // Without terms, nothing says who else has written.
        if seeks == 0 || term_epoch.term == 0 {
            return;
        }
        let mut scans = self.scans.lock();
        if scans.len() >= REGIONS_MAX {
            scans.pop_first();
        }
        let new = || Scan {
            term_epoch,
            progress: Progress { next: Some(Bytes::new()), newest: Timestamp::ZERO },
            missed: Timestamp::ZERO,
            seeks: 0,
            is_running: false,
        };
        let scan = scans.entry(region).or_insert_with(new);
        if !scan.term_epoch.has_same_writer(term_epoch) {
            // In another term or range, the region may have records that neither the old scan nor
            // this process has seen.
            *scan = new();
        }
        scan.seeks += seeks;
    }

    /// Takes the next step of a region's scan, if one is due. The caller holds no latches, so it delays no other write.
    pub(super) async fn advance(&self, pipeline: &Pipeline, context: &Context) {
        let region = RegionId::new(context.region_id);
        if let Some(step) = self.begin_step(region, pipeline.limits.seeks_per_scan_step) {
            // After an error the writes keep seeking, and report what concerns their own keys.
            let _ = Box::pin(step.run(pipeline, context)).await;
        }
    }

    fn begin_step(&self, region: RegionId, seeks: usize) -> Option<Step<'_>> {
        let mut scans = self.scans.lock();
        let scan = scans.get_mut(&region)?;
        let is_paid_for = scan.seeks >= seeks;
        if !is_paid_for || scan.is_running {
            return None;
        }
        let start = scan.progress.next.clone()?;
        scan.seeks = 0;
        scan.is_running = true;
        let Scan { term_epoch, progress: Progress { newest, .. }, .. } = *scan;
        Some(Step { bounds: self, region, term_epoch, start, newest })
    }

    fn with_scan<T>(
        &self,
        region: RegionId,
        term_epoch: TermEpoch,
        change: impl FnOnce(&mut Scan) -> T,
    ) -> Option<T> {
        let mut scans = self.scans.lock();
        scans.get_mut(&region).filter(|it| it.term_epoch.has_same_writer(term_epoch)).map(change)
    }
}

/// A step of a scan. Dropping it permits the next one.
struct Step<'a> {
    bounds: &'a Bounds,
    region: RegionId,
    term_epoch: TermEpoch,
    start: Bytes,
    /// The newest timestamp before `start`.
    newest: Timestamp,
}

impl Step<'_> {
    async fn run(self, pipeline: &Pipeline, context: &Context) -> Result<()> {
        let reader = pipeline.storage.snapshot(context).await?;
        if !reader.term_epoch().has_same_writer(self.term_epoch) {
            return Ok(());
        }
        let start = self.start.clone();
        let newest = self.newest;
        let read = move |view: &View<'_>| read_step(view, &start, newest);
        // One move of a cursor may pass any number of tombstones, even without a cache miss.
        let progress = pipeline.look_up_in_pool(&reader, read).await?;
        self.bounds.with_scan(self.region, self.term_epoch, |scan| scan.progress = progress);
        Ok(())
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        self.bounds.with_scan(self.region, self.term_epoch, |scan| scan.is_running = false);
    }
}

fn read_step(view: &View<'_>, start: &[u8], mut newest: Timestamp) -> Result<Progress> {
    let mut cursor = view.reader.uncached_cursor(Cf::Write, KeyRange::new(start, b""))?;
    let mut is_valid = cursor.seek_to_first()?;
    for _ in 0..view.limits.seeks_per_scan_step * RECORDS_PER_SEEK {
        if !is_valid {
            break;
        }
        newest = newest.max(split_key(cursor.key())?.1);
        is_valid = cursor.next()?;
    }
    Ok(Progress { next: is_valid.then(|| Bytes::copy_from_slice(cursor.key())), newest })
}
