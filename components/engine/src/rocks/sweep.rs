//! Finds the garbage that no statistic shows.
//!
//! RocksDB counts entries, and not what they hide. One tombstone among a million live keys may hide megabytes in a blob
//! file or in an ingested file, and an overwrite leaves no tombstone at all. But garbage exists only where a newer file
//! overlaps an older one. So the sweep compacts such places one after another, and measures what that frees.
//!
//! A compaction that frees a tenth of what it writes pays for itself, and the sweep goes on at once. Others are paid from
//! a small budget, which limits the writes that are in vain.

use std::cmp::Reverse;

use rocksdb::statistics::Ticker;
use rocksdb::{BottommostLevelCompaction, LiveFile, properties};

use super::Rocks;
use crate::{Cf, KeyRange, Result};

/// A compaction may write this many bytes for each byte that it frees.
const WRITTEN_PER_FREED: u64 = 10;

/// Each call adds this fraction of the column family's size to the budget, up to `INCOME_MAX`.
const INCOME_FRACTION: u64 = 16;
const INCOME_MAX: u64 = 16 << 20;

/// The full budget. A call also ends after writing this much, because a store that stops waits for it.
const BUDGET_BYTES: u64 = 256 << 20;

/// Maximum number of compactions for each call.
const COMPACTIONS_MAX: usize = 16;

/// An average size that only the entries of an ingested file reach.
const LARGE_ENTRY_BYTES: u64 = 4 << 10;

/// The sweep of one column family.
#[derive(Default)]
pub(super) struct Sweep {
    /// The part of the budget that is spent.
    spent: u64,
}

impl Sweep {
    /// Continues the sweep as far as its budget allows.
    pub(super) fn run(&mut self, engine: &Rocks, cf: Cf) -> Result<()> {
        let written = || engine.opened.options.get_ticker_count(Ticker::CompactWriteBytes);
        let live = || {
            let files =
                engine.property(cf, properties::LIVE_SST_FILES_SIZE) + engine.blob_bytes(cf);
            files.saturating_sub(engine.blob_garbage(cf))
        };
        self.spent = self.spent.saturating_sub((live() / INCOME_FRACTION).min(INCOME_MAX));
        let written_max = written() + BUDGET_BYTES;
        for _ in 0..COMPACTIONS_MAX {
            if self.spent >= BUDGET_BYTES || written() >= written_max {
                break;
            }
            let mut files = engine.files(cf)?;
            let Some(range) = next_range(cf, &mut files) else { break };
            let written_before = written();
            let live_before = live();
            engine.compact(cf, range, BottommostLevelCompaction::Skip);
            let earned = live_before.saturating_sub(live()) * WRITTEN_PER_FREED;
            self.spent = (self.spent + written() - written_before).saturating_sub(earned);
        }
        Ok(())
    }
}

/// Returns the first and the last key of the file that should be compacted with the newer ones above it.
fn next_range(cf: Cf, files: &mut [LiveFile]) -> Option<KeyRange<'_>> {
    // Only raw keys are overwritten. RocksDB loads the counts of a file lazily, and reports zeros until then.
    let may_hide =
        |file: &LiveFile| cf == Cf::Raw || file.num_deletions > 0 || file.num_entries == 0;
    let age = |file: &LiveFile| (file.level, Reverse(number(file)));
    files.sort_by(|left, right| left.start_key.cmp(&right.start_key));
    let mut overlapping: Vec<&LiveFile> = Vec::new();
    let mut covered = Vec::new();
    for file in &*files {
        overlapping.retain(|other| other.end_key >= file.start_key);
        for &other in
            overlapping.iter().filter(|other| other.level != file.level || file.level == 0)
        {
            let (newer, older) = if age(other) < age(file) { (other, file) } else { (file, other) };
            covered.extend(may_hide(newer).then_some(older));
        }
        overlapping.push(file);
    }
    // Large entries come first. The compaction moves them to blob files, so afterwards all files take turns.
    let has_large_entries = |file: &LiveFile| {
        (file.size as u64).checked_div(file.num_entries) >= Some(LARGE_ENTRY_BYTES)
    };
    let file = covered.into_iter().min_by_key(|file| (!has_large_entries(file), number(file)))?;
    Some(KeyRange::new(
        file.start_key.as_deref().unwrap_or_default(),
        file.end_key.as_deref().unwrap_or_default(),
    ))
}

/// Returns the number in the name of a file. Later files have higher ones.
pub(super) fn number(file: &LiveFile) -> u64 {
    file.name.trim_matches(|it: char| !it.is_ascii_digit()).parse().unwrap_or(0)
}
