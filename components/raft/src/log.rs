//! The log of one node: the entries on disk, and the new entries in memory.
//!
//! ```text
//!    snapshot  |        storage, on disk         |   unstable, in memory   |
//!   -----------+---------------------------------+-------------------------+
//!              ^ first            ^ applied      ^ stabled                 ^ last
//!                                        ^ committed (somewhere from applied to last)
//! ```
//!
//! Three indexes advance along the log, and never go back:
//!
//! - `committed`: a majority has these entries on disk, so they are final. The leader decides.
//! - `applying`: these entries were handed out to the state machine.
//! - `applied`: the state machine has applied these entries.
//!
//! The invariants, which [`RaftLog::check_invariants`] checks:
//!
//! - **Index order:** applied ≤ applying ≤ committed ≤ last.
//! - **No gaps:** the indexes of the entries are consecutive.
//! - **Monotonic terms:** terms never decrease along the log.
//! - **Unpersisted entries stay:** an entry that is not on disk is in memory.
//! - **Committed is final:** no entry up to `committed` is ever replaced.
//! - **Snapshot first:** until a received snapshot is on disk, no entry after it is handed out for applying.
//! - **Persist before apply:** with asynchronous writes, an entry is handed out for applying only when it is on this
//!   node's disk. (Otherwise the same `Ready` contains the request to write it, and the driver writes first.)

use std::collections::VecDeque;
use std::ops::Range;

use proto::eraftpb::{Entry, Snapshot};
use util_core::mark;

use crate::error::{Result, StorageError};
use crate::message::Position;
use crate::storage::Storage;
use crate::unstable::{Unstable, entry_bytes};
use crate::{Config, Index, Term};

/// The log of one node. See the [module](self) for a diagram and the invariants.
#[derive(Clone, Debug)]
pub struct RaftLog<S> {
    pub(crate) storage: S,
    pub(crate) unstable: Unstable,
    pub(crate) committed: Index,
    pub(crate) applied: Index,
    /// The last index that was handed out for applying.
    applying: Index,
    /// The last index of the latest snapshot from a leader. The state machine has installed the
    /// snapshot when it has applied this index.
    restoring: Index,
    /// The batches that were handed out and are not applied: the last index and the bytes of each.
    applying_batches: VecDeque<(Index, u64)>,
    /// The sum of the bytes in `applying_batches`, limited by `applying_bytes_max`.
    applying_bytes: u64,
    applying_bytes_max: u64,
    /// Whether entries must be persisted before they are handed out for applying.
    apply_after_persist: bool,
}

impl<S: Storage> RaftLog<S> {
    /// Creates the log from `storage`. The entries up to `committed` are known to be committed, and
    /// the state machine has applied those up to `config.applied`.
    pub(crate) fn new(storage: S, committed: Index, config: &Config) -> Self {
        let unstable = Unstable::new(storage.last_index(), config.cache_bytes_max);
        let begins_after = storage.first_index() - 1;
        let applied = config.applied.max(begins_after);
        RaftLog {
            applied: if config.is_installing { 0 } else { applied },
            applying: applied,
            restoring: if config.is_installing { begins_after } else { 0 },
            storage,
            unstable,
            committed,
            applying_batches: VecDeque::new(),
            applying_bytes: 0,
            applying_bytes_max: config.applying_bytes_max,
            apply_after_persist: config.async_persist,
        }
    }

    /// Returns the index of the first entry.
    pub fn first_index(&self) -> Index {
        match self.unstable.snapshot() {
            Some(snapshot) => Position::of_snapshot(snapshot).index + 1,
            None => self.storage.first_index(),
        }
    }

    /// Returns the index of the last entry.
    pub fn last_index(&self) -> Index {
        self.unstable.last_index()
    }

    /// Returns the position of the last entry.
    pub fn last(&self) -> Result<Position, StorageError> {
        let index = self.last_index();
        Ok(Position { term: self.term(index)?, index })
    }

    /// Returns the term of the entry at `index`. The term of the entry just before the first one is
    /// known too.
    pub fn term(&self, index: Index) -> Result<Term, StorageError> {
        if index + 1 < self.first_index() {
            return Err(StorageError::Compacted);
        }
        match self.unstable.term(index) {
            Some(term) => Ok(term),
            None if index > self.last_index() => Err(StorageError::Unavailable),
            None => self.storage.term(index),
        }
    }

    /// Returns the commit index.
    pub fn committed(&self) -> Index {
        self.committed
    }

    /// Returns the last index that the state machine has applied.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the last index that is on this node's disk.
    pub fn stabled(&self) -> Index {
        self.unstable.stabled()
    }

    /// Returns the size of the part of the log that is in memory.
    pub fn memory_bytes(&self) -> u64 {
        self.unstable.bytes()
    }

    /// Returns whether a log that ends at `last` is at least as up to date as this one (paper,
    /// section 5.4.1).
    pub(crate) fn is_up_to_date(&self, last: Position) -> Result<bool, StorageError> {
        Ok(last >= self.last()?)
    }

    /// Returns whether the log has this position. By the Log Matching Property, two logs with the same position are
    /// equal up to it. A compacted or missing entry does not match, and is no error.
    pub(crate) fn matches(&self, position: Position) -> Result<bool, StorageError> {
        match self.term(position.index) {
            Ok(term) => Ok(term == position.term),
            Err(StorageError::Compacted | StorageError::Unavailable) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Appends an entry that this node has created as leader.
    pub(crate) fn append(&mut self, entry: Entry) {
        self.unstable.push(entry);
    }

    /// Appends a leader's entries after `base`. Returns the last index up to which the log is now
    /// equal to the leader's. Returns `None`, and changes nothing, if the log does not have the
    /// position `base`.
    ///
    /// Only a conflict truncates the log. An old or duplicate message may contain an earlier state
    /// of the leader's log. If it truncated the log, entries would be lost that this node has
    /// acknowledged since.
    pub(crate) fn try_append(
        &mut self,
        base: Position,
        entries: Vec<Entry>,
    ) -> Result<Option<Index>, StorageError> {
        if !self.matches(base)? {
            return Ok(None);
        }
        let match_index = base.index + entries.len() as Index;
        let known = self.count_matching(base, &entries)?;
        if known < entries.len() {
            let from = base.index + 1 + known as Index;
            assert!(from > self.committed, "entry {from} is committed and must not change");
            if from <= self.last_index() {
                mark!("log truncated at a conflict");
                self.unstable.truncate(from);
            }
            for entry in entries.into_iter().skip(known) {
                self.unstable.push(entry);
            }
        }
        Ok(Some(match_index))
    }

    /// Returns how many of the first `entries`, which follow `base`, the log already has.
    fn count_matching(&self, base: Position, entries: &[Entry]) -> Result<usize, StorageError> {
        if base.index == self.last_index() {
            return Ok(0);
        }
        for (known, entry) in entries.iter().enumerate() {
            if !self.matches(Position::of(entry))? {
                return Ok(known);
            }
        }
        Ok(entries.len())
    }

    /// Returns the last position at or before `index` whose term is at most `term`. If the search reaches an index
    /// whose term is compacted, the result is that index with the term zero.
    ///
    /// With this function, two nodes find the last common position of their logs without a message for each index.
    /// Terms never decrease along a log. So if this log has a higher term at some index than the other log has at a
    /// later one, the logs differ there.
    /// If `index` is beyond the log, the search starts at the last entry.
    pub(crate) fn find_conflict_by_term(
        &self,
        index: Index,
        term: Term,
    ) -> Result<Position, StorageError> {
        let index = index.min(self.last_index());
        let first = self.first_index();
        if index + 1 < first {
            return Ok(Position { term: 0, index });
        }
        let found = self.term(index)?;
        if found <= term {
            return Ok(Position { term: found, index });
        }
        // With a binary search, a long log needs only a few reads.
        // The first index with a higher term is between `low` and `high`.
        let mut low = first - 1;
        let mut high = index;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.term(middle)? <= term {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        if low < first {
            // Only the snapshot is before this index, and everything in it is committed.
            return Ok(Position { term: 0, index: low.saturating_sub(1) });
        }
        Ok(Position { term: self.term(low - 1)?, index: low - 1 })
    }

    /// Advances the commit index to `index`. The commit index never goes back.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last_index(), "commit index {index} must not exceed the last index");
        self.committed = self.committed.max(index);
    }

    /// Returns entries from `low` on, with about `bytes_max` bytes in total, but at least one if it
    /// exists.
    pub(crate) fn entries(&self, low: Index, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        self.entries_before(low, self.last_index() + 1, bytes_max)
    }

    pub(crate) fn entries_before(
        &self,
        low: Index,
        high: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        if low < self.first_index() {
            return Err(StorageError::Compacted);
        }
        let offset = self.unstable.offset();
        if low < offset && low < high {
            // The remaining entries are in memory. The next call returns them.
            return self.storage.entries(low, high.min(offset), bytes_max);
        }
        Ok(self.unstable.range(low, self.unstable.fit(low, high, bytes_max)))
    }

    /// Returns whether an entry in `range` satisfies `is_wanted`. The range may be long, so it is read in pages of about
    /// `bytes_max` bytes.
    pub(crate) fn has_entry(
        &self,
        range: Range<Index>,
        bytes_max: u64,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<bool, StorageError> {
        let mut low = range.start;
        while low < range.end {
            let page = self.entries_before(low, range.end, bytes_max)?;
            if page.iter().any(&is_wanted) {
                return Ok(true);
            }
            low += page.len() as Index;
        }
        Ok(false)
    }

    /// Returns the entries that were not handed out for writing, as the course's function of this
    /// name does. Only tests need it; a driver gets these entries in
    /// [`Ready::entries`](crate::Ready::entries).
    #[cfg(test)]
    pub(crate) fn unstable_entries(&self) -> Vec<Entry> {
        self.unstable.range(self.stabled() + 1, self.last_index() + 1)
    }

    /// Returns all entries, for tools, tests and simulations.
    #[cfg(test)]
    pub(crate) fn all_entries(&self) -> Result<Vec<Entry>, StorageError> {
        let offset = self.unstable.offset();
        let first = self.first_index();
        let mut all = Vec::new();
        if first < offset {
            all = self.storage.entries(first, offset, u64::MAX)?;
        }
        all.extend(self.unstable.range(first.max(offset), self.last_index() + 1));
        Ok(all)
    }

    /// Returns whether the node has received a snapshot that the state machine has not installed.
    pub(crate) fn is_installing_snapshot(&self) -> bool {
        self.unstable.snapshot().is_some() || self.applied < self.restoring
    }

    /// Returns the first index whose membership change may still have to be applied. The changes in
    /// a snapshot took effect when the node accepted the snapshot.
    pub(crate) fn first_unapplied(&self) -> Index {
        self.applied.max(self.restoring) + 1
    }

    /// Returns the last index up to which entries may be handed out for applying now.
    fn applicable(&self) -> Index {
        // The entries after a snapshot depend on it.
        if self.is_installing_snapshot() {
            return self.applying;
        }
        if self.apply_after_persist {
            return self.committed.min(self.stabled());
        }
        self.committed
    }

    /// Returns whether [`RaftLog::take_next_entries`] would return any entries.
    pub(crate) fn has_next_entries(&self) -> bool {
        self.applying < self.applicable()
            && (self.applying_batches.is_empty() || self.applying_bytes < self.applying_bytes_max)
    }

    /// Returns the next committed entries for applying, each entry once. The total size of the
    /// entries that are handed out and not applied is limited.
    /// Each batch is recorded until it is applied.
    pub(crate) fn take_next_entries(&mut self) -> Result<Vec<Entry>, StorageError> {
        if !self.has_next_entries() {
            return Ok(Vec::new());
        }
        let room = self.applying_bytes_max.saturating_sub(self.applying_bytes);
        let entries = self.entries_before(self.applying + 1, self.applicable() + 1, room)?;
        if let Some(last) = entries.last() {
            let bytes = entries.iter().map(entry_bytes).sum();
            self.applying = last.index;
            self.applying_batches.push_back((last.index, bytes));
            self.applying_bytes += bytes;
        }
        Ok(entries)
    }

    /// Replaces the limit for the bytes of entries that are handed out and not applied.
    pub(crate) fn limit_applying(&mut self, bytes_max: u64) {
        self.applying_bytes_max = bytes_max;
    }

    /// Returns the last index that was handed out for applying.
    pub(crate) fn applying(&self) -> Index {
        self.applying
    }

    /// Records that the state machine has applied everything up to `index`.
    pub(crate) fn applied_to(&mut self, index: Index) {
        assert!(index <= self.committed, "applied index {index} must not exceed the commit index");
        self.applied = self.applied.max(index);
        self.applying = self.applying.max(index);
        while let Some((_, bytes)) = self.applying_batches.pop_front_if(|(end, _)| *end <= index) {
            self.applying_bytes -= bytes;
        }
    }

    /// Returns a snapshot for a follower that needs an entry from before the first one.
    pub(crate) fn snapshot(&mut self) -> Result<Snapshot, StorageError> {
        match self.unstable.snapshot() {
            Some(snapshot) => Ok(snapshot.clone()),
            None => self.storage.snapshot((self.storage.first_index() - 1).max(1)),
        }
    }

    /// Replaces the log by a leader's snapshot. The driver replaces the state machine later, and until then
    /// the log is `restoring`.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.committed = Position::of_snapshot(&snapshot).index;
        self.restoring = self.committed;
        self.unstable.restore(snapshot);
    }

    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self) {
        assert!(
            self.applied <= self.applying
                && self.applying <= self.committed
                && self.committed <= self.last_index(),
            "expected applied {} <= applying {} <= committed {} <= last {}",
            self.applied,
            self.applying,
            self.committed,
            self.last_index(),
        );
        self.unstable.check_invariants();
        if let Some(snapshot) = self.unstable.snapshot() {
            let index = Position::of_snapshot(snapshot).index;
            assert!(index <= self.committed, "a snapshot must be committed");
        }
        let bytes: u64 = self.applying_batches.iter().map(|(_, bytes)| bytes).sum();
        assert!(bytes == self.applying_bytes, "applying_bytes must be the sum of the batches");
    }
}
