//! Whether a follower lags too far behind for a leader transfer.
//!
//! The leader proposes nothing during a transfer, until the transferee has the whole log. So the lag is measured in
//! time: a number of entries says little, because one entry has between a few bytes and several megabytes.

use raft::{FollowerStatus, RawNode};

use crate::config::Config;
use crate::storage::PeerStorage;

/// The value that an index had one to two periods ago.
#[derive(Debug)]
struct DelayedIndex {
    older: u64,
    newer: u64,
    ticks: u32,
}

impl DelayedIndex {
    fn new(index: u64) -> Self {
        DelayedIndex { older: index, newer: index, ticks: 0 }
    }

    fn tick(&mut self, index: u64, period_ticks: u32) {
        self.ticks += 1;
        if self.ticks >= period_ticks {
            *self = DelayedIndex { older: self.newer, newer: index, ticks: 0 };
        }
    }
}

/// Recent indexes of a log, against which the lag of followers is measured.
#[derive(Debug)]
pub(super) struct Lag {
    commit: DelayedIndex,
    last_index: DelayedIndex,
}

impl Lag {
    pub(super) fn new(applied: u64) -> Self {
        Lag { commit: DelayedIndex::new(0), last_index: DelayedIndex::new(applied) }
    }

    pub(super) fn tick(&mut self, node: &RawNode<PeerStorage>, config: &Config) {
        let log = node.raft().log();
        self.commit.tick(log.committed(), config.heartbeat_ticks);
        self.last_index.tick(log.last_index(), config.election_ticks);
    }

    /// Returns the last index of the log one to two election timeouts ago.
    pub(super) fn earlier_last_index(&self) -> u64 {
        self.last_index.older
    }

    /// Returns whether a follower needs a snapshot, or lacks an entry that was committed one to two heartbeat
    /// intervals ago.
    pub(super) fn is_lagging(&self, storage: &PeerStorage, follower: &FollowerStatus) -> bool {
        follower.match_index < self.commit.older.max(storage.truncated().index)
    }
}
