//! The interface to the log on disk.
//!
//! A node only reads its storage. It returns everything that must be written in a
//! [`Ready`](crate::Ready). The driver writes it together with the entries of many other groups,
//! and syncs once for all of them.

use proto::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};

use crate::error::StorageError;
use crate::message::Position;
use crate::unstable::entry_bytes;
use crate::{Index, NodeId, Term};

/// The durable state of one node. The node reads it, and the driver writes it.
///
/// The log contains the entries from [`first_index`](Storage::first_index) to
/// [`last_index`](Storage::last_index). Earlier entries are compacted into a snapshot. The term of
/// the entry just before the first one must stay known, because the next append names it.
///
/// The driver must not compact an entry before it has reported the entry with
/// [`on_applied`](crate::RawNode::on_applied). The node may still read such an entry to hand it out
/// or to look for a membership change.
pub trait Storage {
    /// Returns the state that was saved before the last stop. The node calls this once, when it is
    /// created.
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError>;

    /// Returns the index of the first entry, or the index after the last one if the log is empty.
    fn first_index(&self) -> Index;

    /// Returns the index of the last entry, or the last index of the snapshot if the log is empty.
    fn last_index(&self) -> Index;

    /// Returns the term of the entry at `index`, which may be any entry or the one just before the
    /// first.
    fn term(&self, index: Index) -> Result<Term, StorageError>;

    /// Returns the entries in `[low, high)`. The storage may return fewer entries when they have
    /// `bytes_max` bytes, but returns at least one.
    fn entries(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, StorageError>;

    /// Returns a snapshot for a follower that covers at least the index `at_least`. A storage that
    /// needs time for this starts to build one, and returns
    /// [`SnapshotPending`](StorageError::SnapshotPending) until it is complete. The snapshot should
    /// have the current state. It must not be from before its receiver became a voter, because the
    /// receiver would reject it each time.
    fn snapshot(&mut self, at_least: Index) -> Result<Snapshot, StorageError>;
}

/// A storage in memory, for tests, examples and simulations.
#[derive(Clone, Debug)]
pub struct MemoryStorage {
    hard_state: HardState,
    conf_state: ConfState,
    snapshot: Snapshot,
    /// The first element is a dummy: the last compacted entry, of which only the index and term are
    /// known.
    entries: Vec<Entry>,
}

impl Default for MemoryStorage {
    fn default() -> Self {
        MemoryStorage {
            hard_state: HardState::default(),
            conf_state: ConfState::default(),
            snapshot: Snapshot {
                metadata: Some(SnapshotMetadata {
                    conf_state: Some(ConfState::default()),
                    ..SnapshotMetadata::default()
                }),
                ..Snapshot::default()
            },
            entries: vec![Entry::default()],
        }
    }
}

impl MemoryStorage {
    /// Creates an empty storage.
    pub fn new() -> Self {
        MemoryStorage::default()
    }

    /// Creates a storage with these entries, of which the first one is the dummy.
    pub fn with_entries(entries: Vec<Entry>) -> Self {
        assert!(!entries.is_empty(), "the entries must start with the dummy entry");
        MemoryStorage { entries, ..MemoryStorage::default() }
    }

    /// Saves the term, vote and commit index.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Returns the saved hard state.
    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Saves the voters as of the last applied change.
    pub fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Appends `entries`, which replace all entries from their first index on. Entries that are
    /// already compacted are ignored.
    pub fn append(&mut self, entries: &[Entry]) {
        let first = self.first_index();
        let skip = entries.partition_point(|entry| entry.index < first);
        let Some(next) = entries.get(skip) else { return };
        assert!(next.index <= self.last_index() + 1, "entry {} leaves a gap", next.index);
        self.entries.truncate(self.slot(next.index));
        self.entries.extend_from_slice(&entries[skip..]);
    }

    /// Creates a snapshot of the state machine at `index`, when the voters are `nodes`.
    pub fn create_snapshot(
        &mut self,
        index: Index,
        nodes: &[NodeId],
        data: impl Into<bytes::Bytes>,
    ) -> Result<Snapshot, StorageError> {
        if index <= Position::of_snapshot(&self.snapshot).index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        assert!(index <= self.last_index(), "a snapshot at {index} is beyond the log");
        let conf_state = ConfState::new(nodes.iter().copied());
        let term = self.term(index)?;
        self.snapshot = Snapshot {
            data: data.into(),
            metadata: Some(SnapshotMetadata { conf_state: Some(conf_state), index, term }),
        };
        Ok(self.snapshot.clone())
    }

    /// Replaces the log by `snapshot`.
    pub fn apply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), StorageError> {
        let covered = Position::of_snapshot(&snapshot);
        if covered.index <= Position::of_snapshot(&self.snapshot).index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        self.entries = vec![Entry { index: covered.index, term: covered.term, ..Entry::default() }];
        let metadata = snapshot.metadata.as_ref();
        let conf_state = metadata.and_then(|metadata| metadata.conf_state.clone());
        self.conf_state = conf_state.unwrap_or_default();
        self.snapshot = snapshot;
        Ok(())
    }

    /// Removes the entries up to and including `index`.
    pub fn compact(&mut self, index: Index) -> Result<(), StorageError> {
        if index < self.first_index() {
            return Err(StorageError::Compacted);
        }
        assert!(index <= self.last_index(), "compacting to {index} is beyond the log");
        self.entries.drain(..self.slot(index));
        self.entries[0].data = bytes::Bytes::new();
        Ok(())
    }

    /// Returns the slot of the entry at `index` in the vector; `index` must not be before the
    /// dummy.
    fn slot(&self, index: Index) -> usize {
        usize::try_from(index - self.entries[0].index).expect("a log in memory fits into memory")
    }
}

impl Storage for MemoryStorage {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        Ok((self.hard_state, self.conf_state.clone()))
    }

    fn first_index(&self) -> Index {
        self.entries[0].index + 1
    }

    fn last_index(&self) -> Index {
        self.entries[0].index + self.entries.len() as Index - 1
    }

    fn term(&self, index: Index) -> Result<Term, StorageError> {
        if index < self.entries[0].index {
            return Err(StorageError::Compacted);
        }
        self.entries.get(self.slot(index)).map(|e| e.term).ok_or(StorageError::Unavailable)
    }

    fn entries(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        if low < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if high > self.last_index() + 1 {
            return Err(StorageError::Unavailable);
        }
        let mut bytes = 0;
        let wanted = &self.entries[self.slot(low)..self.slot(high)];
        let fits = wanted.iter().enumerate().take_while(|(n, entry)| {
            bytes += entry_bytes(entry);
            *n == 0 || bytes <= bytes_max
        });
        Ok(wanted[..fits.count()].to_vec())
    }

    fn snapshot(&mut self, _at_least: Index) -> Result<Snapshot, StorageError> {
        Ok(self.snapshot.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(list: &[(Index, Term)]) -> Vec<Entry> {
        list.iter()
            .map(|(index, term)| Entry { index: *index, term: *term, ..Entry::default() })
            .collect()
    }

    fn storage() -> MemoryStorage {
        MemoryStorage::with_entries(entries(&[(3, 3), (4, 4), (5, 5)]))
    }

    #[test]
    fn terms_are_known_from_just_before_the_first_entry_to_the_last() {
        assert!(matches!(storage().term(2), Err(StorageError::Compacted)));
        assert!(matches!(storage().term(3), Ok(3)));
        assert!(matches!(storage().term(5), Ok(5)));
        assert!(matches!(storage().term(6), Err(StorageError::Unavailable)));
    }

    #[test]
    fn reading_stops_at_the_limit_but_returns_at_least_one_entry() {
        let read = |low, high, max| storage().entries(low, high, max);
        assert!(matches!(read(3, 5, u64::MAX), Err(StorageError::Compacted)));
        assert!(matches!(read(4, 7, u64::MAX), Err(StorageError::Unavailable)));
        assert_eq!(read(4, 6, u64::MAX).unwrap(), entries(&[(4, 4), (5, 5)]));
        assert_eq!(read(4, 6, 0).unwrap(), entries(&[(4, 4)]));
    }

    #[test]
    fn an_append_overwrites_from_its_first_entry_on() {
        type List = [(Index, Term)];
        let table: &[(&List, &List)] = &[
            (&[], &[(3, 3), (4, 4), (5, 5)]),
            (&[(1, 1), (2, 2)], &[(3, 3), (4, 4), (5, 5)]),
            (&[(3, 3), (4, 6)], &[(3, 3), (4, 6)]),
            (&[(4, 6), (5, 6), (6, 6)], &[(3, 3), (4, 6), (5, 6), (6, 6)]),
            (&[(6, 5)], &[(3, 3), (4, 4), (5, 5), (6, 5)]),
        ];
        for (added, want) in table {
            let mut storage = storage();
            storage.append(&entries(added));
            assert_eq!(storage.entries, entries(want), "{added:?}");
        }
    }

    #[test]
    fn snapshots_move_forward_only() {
        let mut storage = storage();
        let snapshot = storage.create_snapshot(4, &[1, 2], "state").unwrap();
        assert!(matches!(
            storage.create_snapshot(4, &[1, 2], ""),
            Err(StorageError::SnapshotOutOfDate)
        ));
        assert!(matches!(
            storage.apply_snapshot(snapshot.clone()),
            Err(StorageError::SnapshotOutOfDate)
        ));
        let mut other = MemoryStorage::new();
        other.apply_snapshot(snapshot).unwrap();
        assert_eq!((other.first_index(), other.last_index()), (5, 4));
        storage.compact(5).unwrap();
        assert!(matches!(storage.compact(5), Err(StorageError::Compacted)));
    }
}
