//! Writing entries and hard state of a Ready.

use engine::{Cf, WriteBatch};
use prost::Message;
use proto::eraftpb::{Entry, HardState};
use proto::raft_serverpb::RaftLocalState;
use raft::Ready;

use super::PeerStorage;
use crate::{keys, state};

impl PeerStorage {
    /// Adds the entries and the hard state of a Ready to `batch`. Returns whether it has added anything.
    /// A new commit index alone is not written, because the leader sends it again.
    pub(crate) fn save_ready_state(&mut self, ready: &Ready, batch: &mut WriteBatch) -> bool {
        assert!(ready.snapshot.is_none(), "a snapshot is saved only after its applying state");
        assert!(
            ready.entries.is_sorted_by(|a, b| a.index + 1 == b.index),
            "the entries of a Ready must be consecutive"
        );
        if !ready.must_sync {
            assert!(ready.entries.is_empty(), "every new entry is written");
            return false;
        }
        let mut after = self.append(&ready.entries, batch);
        if let Some(hard_state) = ready.hard_state {
            after.hard_state = Some(hard_state);
        }
        self.put_state(&after, batch);
        true
    }

    /// Adds entries to `batch`, and returns the raft state that describes the log afterwards. They replace all
    /// entries of the log from the first of them on. Compacted entries are left out.
    pub fn append(&self, entries: &[Entry], batch: &mut WriteBatch) -> RaftLocalState {
        let mut after = self.raft_state;
        let first = self.truncated().index + 1;
        let entries = &entries[entries.partition_point(|entry| entry.index < first)..];
        let Some(last) = entries.last() else { return after };
        let region = self.region_id();
        for entry in entries {
            batch.put(Cf::Local, keys::raft_log(region, entry.index), entry.encode_to_vec());
        }
        // A new leader may replace the end of the log with fewer entries. The puts above then overwrite only some of
        // the old entries, so the rest must be deleted.
        if last.index < self.raft_state.last_index {
            let start = last.index + 1;
            let end = self.raft_state.last_index + 1;
            batch.delete_range(
                Cf::Local,
                keys::raft_log(region, start),
                keys::raft_log(region, end),
            );
        }
        after.last_index = last.index;
        after.last_term = last.term;
        after
    }

    /// Returns the hard state that was saved last.
    pub(crate) fn hard_state(&self) -> HardState {
        self.raft_state.hard_state.unwrap_or_default()
    }

    /// Returns the raft state that was saved last.
    pub(crate) fn raft_state(&self) -> RaftLocalState {
        self.raft_state
    }

    pub(super) fn put_state(&mut self, after: &RaftLocalState, batch: &mut WriteBatch) {
        if let Some(owner) = self.owner.take() {
            batch.put(Cf::Local, keys::raft_owner(self.region_id()), owner.encode_to_vec());
        }
        state::put_raft_state(batch, self.region_id(), after);
        self.raft_state = *after;
    }
}
