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
//! | large values | a compaction of the tree from time to time, if it is small, and then the GC of `blobs.rs` |
//!
//! Scattered deletes among much live data wait for the usual compactions, and so do ranges that were deleted just before
//! a restart. No file is dropped without a compaction, because a snapshot may still read it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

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

/// A tree with many blobs is compacted at this rate, in bytes for each call.
const TREE_BYTES_PER_CALL: u64 = 16 << 20;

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
        let call = self.reclaims.fetch_add(1, Ordering::Relaxed);
        let cfs = self.layout().cfs();
        if deleted.needs_flush || cfs.iter().any(|&cf| self.has_tombstones_in_memory(cf)) {
            self.flush()?;
        }
        for &cf in cfs {
            let ends = deleted.ends.iter().filter(|((of, _), _)| *of == cf);
            let ranges: Vec<_> = ends.map(|((_, start), end)| KeyRange::new(start, end)).collect();
            let files = self.files(cf)?;
            if self.is_small_and_half_deleted(cf, &files, &ranges)?
                || self.may_hide_garbage(cf, &files, call)
            {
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
        counts.into_iter().any(|name| self.property(cf, name) > 0)
    }

    fn files(&self, cf: Cf) -> Result<Vec<LiveFile>> {
        let mut files = self.db().live_files().map_err(|error| on_read(self.path(), &error))?;
        files.retain(|file| file.column_family_name == physical_name(self.layout(), cf));
        Ok(files)
    }

    /// Whether blob files are much of the data. A few bytes of the tree may then refer to any amount of it.
    fn has_many_blobs(&self, cf: Cf) -> bool {
        let tree = self.property(cf, properties::LIVE_SST_FILES_SIZE);
        self.blob_bytes(cf) >= LARGE_RANGE_BYTES.max(tree / 4)
    }

    /// A blob counts as garbage only when a compaction has brought its reference together with a newer entry.
    fn may_hide_garbage(&self, cf: Cf, files: &[LiveFile], call: u64) -> bool {
        let tree: u64 = files.iter().map(|file| file.size as u64).sum();
        let is_one_run = files.iter().all(|file| file.level > 0 && file.level == files[0].level);
        !is_one_run
            && tree <= SMALL_CF_BYTES
            && call.is_multiple_of(tree / TREE_BYTES_PER_CALL + 1)
            && self.has_many_blobs(cf)
    }

    fn is_small_and_half_deleted(
        &self,
        cf: Cf,
        files: &[LiveFile],
        ranges: &[KeyRange<'_>],
    ) -> Result<bool> {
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
        let has_many_blobs = self.has_many_blobs(cf);
        let mut compactions = 0;
        for &range in ranges {
            let bytes = self.approximate_size(cf, range)?;
            if (bytes >= LARGE_RANGE_BYTES || has_many_blobs) && compactions < COMPACTIONS_MAX {
                compactions += 1;
                self.compact(cf, range, BottommostLevelCompaction::Skip);
            } else if bytes > 0 || has_many_blobs {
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
