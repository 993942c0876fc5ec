//! Whether a follower lags too far behind for a leader transfer.
//!
//! The leader proposes nothing during a transfer, until the transferee has the whole log. So the lag is measured in
//! time: a number of entries says little, because one entry has between a few bytes and several megabytes.

use raft::FollowerStatus;

use super::Peer;

/// The value that an index had one to two periods ago.
#[derive(Debug)]
pub(super) struct DelayedIndex {
    older: u64,
    newer: u64,
    ticks: u32,
}

impl DelayedIndex {
    pub(super) fn new(index: u64) -> Self {
        DelayedIndex { older: index, newer: index, ticks: 0 }
    }

    pub(super) fn tick(&mut self, index: u64, period_ticks: u32) {
        self.ticks += 1;
        if self.ticks >= period_ticks {
            *self = DelayedIndex { older: self.newer, newer: index, ticks: 0 };
        }
    }

    pub(super) fn get(&self) -> u64 {
        self.older
    }
}

impl Peer {
    /// Returns whether a follower needs a snapshot, or lacks an entry that was committed one to two heartbeat
    /// intervals ago.
    pub(super) fn is_lagging(&self, follower: &FollowerStatus) -> bool {
        follower.match_index < self.earlier_commit.get().max(self.storage().truncated().index)
    }
}
