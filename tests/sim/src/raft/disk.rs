//! The disk of one machine. The core reads it, and the driver writes it.
//!
//! The machine has a queue of writes, which reach this disk one after the other. A crash loses the
//! writes that are still in the queue. It can also lose a commit index that was written without a
//! sync.

use bytes::Bytes;
use proto::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Index, MemoryStorage, Position, Ready, Storage, StorageError, Term};

use super::state::State;

/// A log in memory that represents the log on disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    log: MemoryStorage,
    /// The hard state at the last sync.
    synced: HardState,
    /// The current state of the state machine, which a snapshot for a follower contains.
    offer: State,
    /// The number of requests for a snapshot that fail with `SnapshotPending`.
    snapshot_delays: u32,
}

impl Disk {
    /// Creates the disk of an initial member. All of them start from the same snapshot, like the
    /// regions of a store. A later member therefore needs a snapshot too.
    pub(crate) fn first(state: &State) -> Self {
        let snapshot = state.to_snapshot(super::FIRST_TERM);
        let mut disk = Disk { offer: *state, ..Disk::default() };
        disk.log.apply_snapshot(snapshot).expect("an empty log is behind any snapshot");
        let hard_state = HardState { term: super::FIRST_TERM, vote: 0, commit: state.index };
        disk.log.set_hard_state(hard_state);
        disk.synced = hard_state;
        disk
    }

    /// Writes the contents of `ready` in one step.
    pub(crate) fn write(&mut self, ready: &Ready) -> Result<(), StorageError> {
        if let Some(snapshot) = &ready.snapshot {
            self.log.apply_snapshot(snapshot.clone())?;
        }
        self.log.append(&ready.entries);
        if let Some(hard_state) = ready.hard_state {
            self.log.set_hard_state(hard_state);
        }
        if ready.must_sync {
            self.synced = *self.log.hard_state();
        }
        Ok(())
    }

    /// Simulates a power failure, which may lose what was not synced.
    pub(crate) fn lose_power(&mut self, loses_unsynced: bool) {
        if loses_unsynced {
            self.log.set_hard_state(self.synced);
        }
        self.snapshot_delays = 0;
    }

    /// Sets the state with which the machine starts.
    pub(crate) fn start(&mut self, state: &State) {
        self.offer = *state;
        self.log.set_conf_state(state.conf_state());
    }

    /// Compacts the log up to `index`.
    pub(crate) fn compact(&mut self, index: Index) -> Result<(), StorageError> {
        self.log.compact(index)
    }

    /// Sets the current state of the state machine, for snapshots.
    pub(crate) fn offer(&mut self, state: State) {
        self.offer = state;
    }

    /// Delays the next snapshots.
    pub(crate) fn delay_snapshots(&mut self, times: u32) {
        self.snapshot_delays = times;
    }

    /// Returns the state in the snapshot that was last written to this disk.
    pub(crate) fn snapshot_state(&mut self) -> Option<State> {
        let snapshot = self.log.snapshot(0).ok()?;
        (Position::of_snapshot(&snapshot).index > 0).then(|| State::of_snapshot(&snapshot))
    }

    /// Returns the hard state on disk.
    pub(crate) fn hard_state(&self) -> &HardState {
        self.log.hard_state()
    }

    /// Returns whether the log or the snapshot on this disk contains the entry at this position.
    pub(crate) fn holds(&self, position: Position) -> bool {
        match self.log.term(position.index) {
            Ok(term) => term == position.term,
            Err(StorageError::Compacted) => true,
            Err(
                StorageError::Unavailable
                | StorageError::SnapshotPending
                | StorageError::SnapshotOutOfDate
                | StorageError::Failed(_),
            ) => false,
        }
    }
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        self.log.initial_state()
    }

    fn first_index(&self) -> Index {
        self.log.first_index()
    }

    fn last_index(&self) -> Index {
        self.log.last_index()
    }

    fn term(&self, index: Index) -> Result<Term, StorageError> {
        self.log.term(index)
    }

    fn entries(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        self.log.entries(low, high, bytes_max)
    }

    fn snapshot(&mut self, at_least: Index) -> Result<Snapshot, StorageError> {
        if let Some(left) = self.snapshot_delays.checked_sub(1) {
            self.snapshot_delays = left;
            return Err(StorageError::SnapshotPending);
        }
        // The node has received a snapshot and not installed it yet.
        if self.offer.index < at_least {
            return Err(StorageError::SnapshotPending);
        }
        Ok(self.offer.to_snapshot(self.log.term(self.offer.index)?))
    }
}

/// Returns the data of a client's command: an id of eight bytes, and some padding.
pub(crate) fn command(number: u64, weight: usize) -> Bytes {
    let mut data = Vec::with_capacity(8 + weight);
    data.extend_from_slice(&number.to_be_bytes());
    data.resize(8 + weight, 0);
    data.into()
}
