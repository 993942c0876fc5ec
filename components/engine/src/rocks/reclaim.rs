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
//! | anything else in the kv engine, also by an overwrite | `sweep.rs` |
//!
//! The GC of `blobs.rs` then frees the values in blob files.
//! No file is dropped without a compaction, because a snapshot may still read it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile, properties};

use super::failure::on_read;
use super::{Rocks, explicit_end, physical_name};
use crate::{Cf, DiskSpace, Engine as _, KeyRange, Op, Result, WriteBatch};

/// Maximum size of a column family that is compacted as a whole. A store that stops waits for the compaction.
const SMALL_CF_BYTES: u64 = 1 << 30;

/// Minimum size of a range that gets a compaction of its own, which also rewrites the files at both ends.
const LARGE_RANGE_BYTES: u64 = 4 << 20;

/// Maximum number of such compactions in a column family for each call. Further ranges wait for the next call.
const COMPACTIONS_MAX: usize = 16;

/// Maximum number of ranges that are remembered. Further ranges wait for the usual compactions.
const RANGES_MAX: usize = 8192;

/// Maximum number of SST files, if they have less than `TINY_FILE_BYTES` on average. That is below any
/// valid `file-size`, so the compaction is not repeated.
const TINY_FILES_MAX: usize = 32;
const TINY_FILE_BYTES: usize = 32 << 10;

/// Overwrites of raw keys leave no tombstones, so their memtable is flushed once in this many calls.
const CALLS_PER_FLUSH: u64 = 8;

/// The ranges that are deleted and not compacted yet. RocksDB does not tell where they are.
#[derive(Default)]
pub(super) struct DeletedRanges {
    /// The end for each start. All truncations of one Raft log have the same start.
    ends: BTreeMap<(Cf, Vec<u8>), Vec<u8>>,
    /// The batches that have deleted ranges since the last compactions, and their number at the previous call.
    batches: usize,
    batches_seen: usize,
}

impl DeletedRanges {
    /// Returns whether more ranges are likely to follow, as when regions leave a store one by one. The compactions of all
    /// of them rewrite the same upper levels, so they cost much less together than each by itself.
    fn is_worth_waiting(&mut self) -> bool {
        let has_grown = self.batches > self.batches_seen;
        self.batches_seen = self.batches;
        has_grown && self.batches < COMPACTIONS_MAX
    }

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
        let mut has_range = false;
        for op in batch.ops() {
            if let Op::DeleteRange { cf, start, end } = op {
                self.deleted().add(*cf, KeyRange::new(start, end), RANGES_MAX);
                has_range = true;
            }
        }
        if has_range {
            self.deleted().batches += 1;
        }
    }

    pub(super) fn compact_deleted(&self, space: DiskSpace) -> Result<()> {
        if space == DiskSpace::Enough && self.deleted().is_worth_waiting() {
            return Ok(());
        }
        let deleted = std::mem::take(&mut *self.deleted());
        let call = self.reclaims.fetch_add(1, Ordering::Relaxed);
        let cfs = self.layout().cfs();
        let has_raw_writes = |&cf: &Cf| {
            cf == Cf::Raw && self.property(cf, properties::NUM_ENTRIES_ACTIVE_MEM_TABLE) > 0
        };
        let is_due = (call + 1).is_multiple_of(CALLS_PER_FLUSH) && cfs.iter().any(has_raw_writes);
        if is_due || deleted.batches > 0 || cfs.iter().any(|&cf| self.has_tombstones_in_memory(cf))
        {
            self.flush()?;
        }
        for &cf in cfs {
            let ends = deleted.ends.iter().filter(|((of, _), _)| *of == cf);
            let ranges: Vec<_> = ends.map(|((_, start), end)| KeyRange::new(start, end)).collect();
            let files = self.files(cf)?;
            if self.is_small_and_half_deleted(cf, &files, &ranges)? || has_many_tiny_files(&files) {
                self.compact(cf, KeyRange::ALL, BottommostLevelCompaction::ForceOptimized);
            } else {
                self.compact_large(cf, &ranges)?;
            }
            // Locks and Raft logs are short-lived, so the rules above suffice for them.
            if !matches!(cf, Cf::Lock | Cf::Local) {
                self.sweeps.lock()[cf.index()].run(self, cf)?;
            }
        }
        Ok(())
    }

    fn has_tombstones_in_memory(&self, cf: Cf) -> bool {
        let counts =
            [properties::NUM_DELETES_ACTIVE_MEM_TABLE, properties::NUM_DELETES_IMM_MEM_TABLES];
        counts.into_iter().any(|name| self.property(cf, name) > 0)
    }

    pub(super) fn files(&self, cf: Cf) -> Result<Vec<LiveFile>> {
        let mut files = self.db().live_files().map_err(|error| on_read(self.path(), &error))?;
        files.retain(|file| file.column_family_name == physical_name(self.layout(), cf));
        Ok(files)
    }

    /// Whether blob files are much of the data. A few bytes of the tree may then refer to any amount of it.
    fn has_many_blobs(&self, cf: Cf) -> bool {
        let tree = self.property(cf, properties::LIVE_SST_FILES_SIZE);
        self.blob_bytes(cf) >= LARGE_RANGE_BYTES.max(tree / 4)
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
    pub(super) fn compact(
        &self,
        cf: Cf,
        range: KeyRange<'_>,
        last_level: BottommostLevelCompaction,
    ) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        let start = Some(range.start);
        let end = Some(explicit_end(range));
        self.db().compact_range_cf_opt(self.opened.handle(cf), start, end, &options);
    }
}

/// RocksDB never joins files that do not overlap, and GC can merge only the blob files of one SST file.
fn has_many_tiny_files(files: &[LiveFile]) -> bool {
    let bytes: usize = files.iter().map(|file| file.size).sum();
    files.len() > TINY_FILES_MAX.max(bytes / TINY_FILE_BYTES)
}
