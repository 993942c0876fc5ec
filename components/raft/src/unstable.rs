//! The end of the log in memory: entries that are not on disk yet, and recently written ones.

use std::collections::VecDeque;

use proto::eraftpb::{Entry, Snapshot};
use util_core::mark;

use crate::message::Position;
use crate::{Index, Term};

/// The memory that an entry needs in addition to its data. All limits in bytes include it.
pub const ENTRY_OVERHEAD: u64 = 64;

/// Returns the size of `entry` for all limits in bytes.
pub fn entry_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD
}

/// The part of the log that is in memory.
///
/// Each entry passes through three states, so there are three parts:
///
/// ```text
///   in the storage only | on disk, cached | handed out to be written | new
///                       ^ offset          ^ stabled + 1              ^ handed + 1       last + 1
/// ```
///
/// An entry that is not on disk is always in memory. Slightly slow followers and the state machine
/// use the cached entries. If the cache exceeds its limit, the oldest cached entries are removed.
/// The memory is therefore limited to the size of the cache plus the entries that are not on disk
/// yet.
///
/// A snapshot from a leader replaces the whole log until the snapshot is on disk.
#[derive(Clone, Debug)]
pub(crate) struct Unstable {
    /// A received snapshot that is not on disk yet.
    snapshot: Option<Snapshot>,
    /// Whether the snapshot was handed out for writing.
    snapshot_handed: bool,
    entries: VecDeque<Entry>,
    /// The index of the first of `entries`, or of the next entry if there is none.
    offset: Index,
    /// The last index that is on disk.
    stabled: Index,
    /// The last index that was handed out for writing.
    handed: Index,
    /// The number of times that entries were replaced after they had been handed out. A report
    /// about an earlier generation has no effect, because the driver may have overwritten those
    /// entries since.
    generation: u64,
    /// The size of `entries`.
    bytes: u64,
    /// The maximum size of the cached entries.
    cache_bytes_max: u64,
}

impl Unstable {
    /// Creates an empty part for a log whose last entry in the storage is `last_index`.
    pub(crate) fn new(last_index: Index, cache_bytes_max: u64) -> Self {
        Unstable {
            snapshot: None,
            snapshot_handed: false,
            entries: VecDeque::new(),
            offset: last_index + 1,
            stabled: last_index,
            handed: last_index,
            generation: 0,
            bytes: 0,
            cache_bytes_max,
        }
    }

    pub(crate) fn offset(&self) -> Index {
        self.offset
    }

    pub(crate) fn stabled(&self) -> Index {
        self.stabled
    }

    /// Returns the generation of the entries that are handed out now.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn last_index(&self) -> Index {
        self.offset + self.entries.len() as Index - 1
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// Returns the term of the entry at `index`, if it is known without the storage.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if let Some(slot) = self.slot(index) {
            return Some(self.entries[slot].term);
        }
        let covered = Position::of_snapshot(self.snapshot.as_ref()?);
        (covered.index == index).then_some(covered.term)
    }

    /// Appends `entry`.
    pub(crate) fn push(&mut self, entry: Entry) {
        assert!(entry.index == self.last_index() + 1, "entry {} leaves a gap", entry.index);
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
    }

    /// Removes the entries from `from` on, because a leader's log differs there. Entries on disk
    /// are overwritten when the driver writes the new ones.
    pub(crate) fn truncate(&mut self, from: Index) {
        if from <= self.offset {
            self.entries.clear();
            self.bytes = 0;
            self.offset = from;
        }
        while self.last_index() >= from {
            let last = self.entries.pop_back().expect("entries from `from` on are held");
            self.bytes -= entry_bytes(&last);
        }
        if from <= self.handed {
            self.generation += 1;
        }
        self.stabled = self.stabled.min(from - 1);
        self.handed = self.handed.min(from - 1);
    }

    /// Replaces the log by a snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        let index = Position::of_snapshot(&snapshot).index;
        *self = Unstable {
            snapshot: Some(snapshot),
            generation: self.generation + 1,
            ..Unstable::new(index, self.cache_bytes_max)
        };
    }

    /// Returns whether [`Unstable::take_new`] would return anything.
    pub(crate) fn has_new(&self) -> bool {
        self.handed < self.last_index() || (self.snapshot.is_some() && !self.snapshot_handed)
    }

    /// Returns the snapshot and the entries that the driver must write next, each once.
    pub(crate) fn take_new(&mut self) -> (Option<Snapshot>, Vec<Entry>) {
        let snapshot = if self.snapshot_handed { None } else { self.snapshot.clone() };
        self.snapshot_handed = self.snapshot.is_some();
        let entries = self.range(self.handed + 1, self.last_index() + 1);
        self.handed = self.last_index();
        (snapshot, entries)
    }

    /// Records that the log up to `written`, which was handed out in `generation`, is on disk.
    ///
    /// It is not sufficient that the log has the same position again. The entries may have been
    /// replaced and then appended again while the first write was in flight. In that case the driver
    /// still overwrites them with the replacements.
    pub(crate) fn stable_to(&mut self, written: Position, generation: u64) {
        if generation != self.generation {
            mark!("late report of replaced entries");
            return;
        }
        if self.term(written.index) == Some(written.term) && written.index > self.stabled {
            self.stabled = written.index;
            self.handed = self.handed.max(written.index);
            self.shrink();
        }
    }

    /// Records that the snapshot that covers the log up to `index` is on disk.
    pub(crate) fn snapshot_stable(&mut self, index: Index) {
        // A newer snapshot may have arrived during the write.
        if self.snapshot.as_ref().is_some_and(|s| Position::of_snapshot(s).index == index) {
            self.snapshot = None;
            self.snapshot_handed = false;
        }
    }

    /// Removes cached entries up to `index`, because no voter is likely to need them.
    pub(crate) fn evict(&mut self, index: Index) {
        while self.offset <= index.min(self.stabled) {
            if !self.evict_one() {
                return;
            }
        }
        if self.entries.is_empty() && self.entries.capacity() > SPARE_ENTRIES_MAX {
            self.entries = VecDeque::new();
        }
    }

    /// Returns copies of the entries in `[low, high)`, which must be in memory.
    pub(crate) fn range(&self, low: Index, high: Index) -> Vec<Entry> {
        if low >= high {
            return Vec::new();
        }
        let from = self.slot(low).expect("the range must be in memory");
        let to = self.slot(high - 1).expect("the range must be in memory");
        self.entries.range(from..=to).cloned().collect()
    }

    /// Returns the end of the range that starts at `low`, ends before `high`, and has at most
    /// `bytes_max` bytes or a single entry.
    pub(crate) fn fit(&self, low: Index, high: Index, bytes_max: u64) -> Index {
        let mut bytes = 0;
        let mut index = low;
        while index < high {
            bytes += self.slot(index).map_or(0, |slot| entry_bytes(&self.entries[slot]));
            if bytes > bytes_max && index > low {
                break;
            }
            index += 1;
        }
        index
    }

    pub(crate) fn check_invariants(&self) {
        for (slot, entry) in self.entries.iter().enumerate() {
            assert!(
                entry.index == self.offset + slot as Index,
                "the unstable log must have no gap"
            );
        }
        let terms = self.entries.iter().map(|entry| entry.term);
        assert!(terms.is_sorted(), "terms must not decrease in the unstable log");
        assert!(
            self.offset <= self.stabled + 1
                && self.stabled <= self.handed
                && self.handed <= self.last_index(),
            "unpersisted entries must be in memory: {self:?}"
        );
        let bytes: u64 = self.entries.iter().map(entry_bytes).sum();
        assert!(bytes == self.bytes, "bytes must be the size of the entries");
    }

    /// Returns the size of the entries in memory, for statistics and tests.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn slot(&self, index: Index) -> Option<usize> {
        let slot = usize::try_from(index.checked_sub(self.offset)?).ok()?;
        (slot < self.entries.len()).then_some(slot)
    }

    /// Reduces the cache to its limit.
    fn shrink(&mut self) {
        self.shrink_to(self.cache_bytes_max);
    }

    /// Removes the oldest cached entries until the total size is at most `bytes_max`.
    pub(crate) fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max && self.offset <= self.stabled {
            if !self.evict_one() {
                return;
            }
        }
    }

    fn evict_one(&mut self) -> bool {
        let Some(oldest) = self.entries.pop_front() else { return false };
        self.bytes -= entry_bytes(&oldest);
        self.offset += 1;
        true
    }
}

/// The number of entries for which an empty list keeps its memory. A process has thousands of
/// groups, and most of them are idle.
const SPARE_ENTRIES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: Index, term: Term) -> Entry {
        Entry { index, term, ..Entry::default() }
    }

    fn tail(entries: &[(Index, Term)]) -> Unstable {
        let mut tail = Unstable::new(entries[0].0 - 1, u64::MAX);
        for (index, term) in entries {
            tail.push(entry(*index, *term));
        }
        tail
    }

    #[test]
    fn entries_are_handed_out_once() {
        let mut tail = tail(&[(5, 1), (6, 1)]);
        assert_eq!(tail.take_new().1, [entry(5, 1), entry(6, 1)]);
        assert!(!tail.has_new());
        tail.push(entry(7, 1));
        assert_eq!(tail.take_new().1, [entry(7, 1)]);
        tail.check_invariants();
    }

    #[test]
    fn stale_persist_report_ignores_replaced_entries() {
        let mut tail = tail(&[(5, 1), (6, 1), (7, 1)]);
        tail.take_new();
        tail.truncate(6);
        tail.push(entry(6, 2));
        tail.push(entry(7, 2));
        tail.stable_to(Position { index: 7, term: 1 }, 0);
        assert_eq!(tail.stabled(), 4, "entries 6 and 7 of term 1 are gone");
        assert_eq!(tail.take_new().1, [entry(6, 2), entry(7, 2)]);
        tail.stable_to(Position { index: 7, term: 2 }, tail.generation());
        assert_eq!(tail.stabled(), 7);
        tail.check_invariants();
    }

    #[test]
    fn stale_persist_report_ignores_reappended_entries() {
        let mut tail = tail(&[(6, 2), (7, 2)]);
        tail.take_new();
        let first = tail.generation();
        tail.truncate(6);
        tail.push(entry(6, 3));
        tail.take_new();
        // The next leader is one of the nodes that have the first entries.
        tail.truncate(6);
        tail.push(entry(6, 2));
        tail.push(entry(7, 2));
        tail.push(entry(8, 4));
        tail.stable_to(Position { index: 7, term: 2 }, first);
        assert_eq!(tail.stabled(), 5, "6@3 is still to be written over the first 6@2");
        assert_eq!(tail.take_new().1, [entry(6, 2), entry(7, 2), entry(8, 4)]);
        tail.stable_to(Position { index: 8, term: 4 }, tail.generation());
        assert_eq!(tail.stabled(), 8);
        tail.check_invariants();
    }

    #[test]
    fn unpersisted_entries_are_never_evicted() {
        let mut tail = Unstable::new(0, 2 * ENTRY_OVERHEAD);
        (1..=5).for_each(|index| tail.push(entry(index, 1)));
        tail.take_new();
        assert_eq!(tail.offset(), 1);
        tail.stable_to(Position { index: 2, term: 1 }, 0);
        assert_eq!((tail.offset(), tail.bytes()), (3, 3 * ENTRY_OVERHEAD));
        tail.stable_to(Position { index: 5, term: 1 }, 0);
        assert_eq!((tail.offset(), tail.bytes()), (4, 2 * ENTRY_OVERHEAD));
        tail.evict(9);
        assert_eq!((tail.offset(), tail.last_index()), (6, 5));
        tail.check_invariants();
    }

    #[test]
    fn truncation_below_offset_lowers_offset() {
        let mut tail = tail(&[(5, 1), (6, 1)]);
        tail.take_new();
        tail.stable_to(Position { index: 6, term: 1 }, 0);
        tail.evict(6);
        tail.truncate(4);
        assert_eq!((tail.offset(), tail.stabled(), tail.last_index()), (4, 3, 3));
        tail.push(entry(4, 2));
        tail.check_invariants();
    }
}
