//! Frees the space of deleted keys without new writes.
//!
//! A delete only writes a tombstone. Key and tombstone take space and slow cursors down until a compaction brings them
//! together, and RocksDB starts most compactions only when new data fills a level.
//!
//! | what is deleted | what removes it |
//! |---|---|
//! | anything, while the tombstones are in memtables | a flush, which also retires the WAL; then one of the rows below |
//! | thousands of consecutive keys | RocksDB itself, which marks such files (`options.rs`) |
//! | half of a small column family | a compaction of the whole column family |
//! | a large range | a compaction of the range |
//!
//! Scattered deletes among much live data wait for the usual compactions, and so do ranges that were deleted just before
//! a restart. No file is dropped without a compaction, because a snapshot may still read it.

use std::collections::BTreeMap;

use parking_lot::MutexGuard;
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile, properties};

use super::failure::on_read;
use super::{Rocks, explicit_end, physical_name};
use crate::{Cf, Engine as _, KeyRange, Op, Result, WriteBatch};

/// Maximum size of a column family that is compacted as a whole. A store that stops waits for the compaction.
const SMALL_CF_BYTES: u64 = 1 << 30;

/// Minimum size of a range that gets a compaction of its own, which also rewrites the files at both ends.
const LARGE_RANGE_BYTES: u64 = 4 << 20;

/// Maximum number of such compactions in a column family for each call. Further ranges wait for the next call.
const COMPACTIONS_MAX: usize = 16;

/// Maximum number of ranges that are remembered. Further ranges wait for the usual compactions.
const RANGES_MAX: usize = 8192;

/// The ranges that are deleted and not compacted yet. RocksDB does not tell where they are.
#[derive(Default)]
pub(super) struct DeletedRanges {
    /// The end for each start. All truncations of one Raft log have the same start.
    ends: BTreeMap<(Cf, Vec<u8>), Vec<u8>>,
    needs_flush: bool,
}

impl DeletedRanges {
    fn add(&mut self, cf: Cf, range: KeyRange<'_>, ranges_max: usize) {
        if self.ends.len() < ranges_max {
            let end = self.ends.entry((cf, range.start.to_vec())).or_default();
            if end.as_slice() < explicit_end(range) {
                *end = explicit_end(range).to_vec();
            }
        }
    }
}

impl Rocks {
    fn deleted(&self) -> MutexGuard<'_, DeletedRanges> {
        self.deleted.lock()
    }

    /// Remembers the ranges that a written batch has deleted.
    pub(super) fn note_deleted_ranges(&self, batch: &WriteBatch) {
        for op in batch.ops() {
            if let Op::DeleteRange { cf, start, end } = op {
                let mut deleted = self.deleted();
                deleted.add(*cf, KeyRange::new(start, end), RANGES_MAX);
                deleted.needs_flush = true;
            }
        }
    }

    pub(super) fn compact_deleted(&self) -> Result<()> {
        let deleted = std::mem::take(&mut *self.deleted());
        let cfs = self.layout().cfs();
        if deleted.needs_flush || cfs.iter().any(|&cf| self.has_tombstones_in_memory(cf)) {
            self.flush()?;
        }
        for &cf in cfs {
            let ends = deleted.ends.iter().filter(|((of, _), _)| *of == cf);
            let ranges: Vec<_> = ends.map(|((_, start), end)| KeyRange::new(start, end)).collect();
            if self.is_small_and_half_deleted(cf, &ranges)? {
                self.compact(cf, KeyRange::ALL, BottommostLevelCompaction::ForceOptimized);
            } else {
                self.compact_large(cf, &ranges)?;
            }
        }
        Ok(())
    }

    fn has_tombstones_in_memory(&self, cf: Cf) -> bool {
        let counts =
            [properties::NUM_DELETES_ACTIVE_MEM_TABLE, properties::NUM_DELETES_IMM_MEM_TABLES];
        let handle = self.opened.handle(cf);
        counts
            .into_iter()
            .any(|name| matches!(self.db().property_int_value_cf(handle, name), Ok(Some(1..))))
    }

    fn is_small_and_half_deleted(&self, cf: Cf, ranges: &[KeyRange<'_>]) -> Result<bool> {
        let mut files = self.db().live_files().map_err(|error| on_read(self.path(), &error))?;
        files.retain(|file| file.column_family_name == physical_name(self.layout(), cf));
        let sum = |of: fn(&LiveFile) -> u64| files.iter().map(of).sum::<u64>();
        let bytes = sum(|file| file.size as u64);
        if bytes > SMALL_CF_BYTES {
            return Ok(false);
        }
        let in_ranges = ranges.iter().map(|range| self.approximate_size(cf, *range));
        // A tombstone counts as an entry, and makes one other entry obsolete.
        let dead_entries = 2 * sum(|file| file.num_deletions);
        Ok(dead_entries > sum(|file| file.num_entries) / 2
            || in_ranges.sum::<Result<u64>>()? > bytes / 2)
    }

    fn compact_large(&self, cf: Cf, ranges: &[KeyRange<'_>]) -> Result<()> {
        let mut compactions = 0;
        for &range in ranges {
            let bytes = self.approximate_size(cf, range)?;
            if bytes >= LARGE_RANGE_BYTES && compactions < COMPACTIONS_MAX {
                compactions += 1;
                self.compact(cf, range, BottommostLevelCompaction::Skip);
            } else if bytes > 0 {
                // Small ranges add up, but they must leave room for new ones.
                self.deleted().add(cf, range, RANGES_MAX / 2);
            }
        }
        Ok(())
    }

    /// If a compaction fails, RocksDB reports the error at the next write.
    fn compact(&self, cf: Cf, range: KeyRange<'_>, last_level: BottommostLevelCompaction) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        let start = Some(range.start);
        let end = Some(explicit_end(range));
        self.db().compact_range_cf_opt(self.opened.handle(cf), start, end, &options);
    }
}
