//! Whether a follower lags too far behind for a leader transfer.
//!
//! The leader proposes nothing during a transfer, until the transferee has the whole log. So the lag is measured in
//! time: a number of entries says little, because one entry has between a few bytes and several megabytes.

use raft::FollowerStatus;

use super::Peer;

/// The commit index at the two latest heartbeat intervals.
#[derive(Debug, Default)]
pub(super) struct RecentCommits {
    older: u64,
    newer: u64,
    ticks: u32,
}

impl RecentCommits {
    pub(super) fn tick(&mut self, committed: u64, heartbeat_ticks: u32) {
        self.ticks += 1;
        if self.ticks >= heartbeat_ticks {
            *self = RecentCommits { older: self.newer, newer: committed, ticks: 0 };
        }
    }
}

impl Peer {
    /// Returns whether a follower needs a snapshot, or lacks an entry that was committed one to two heartbeat
    /// intervals ago.
    pub(super) fn is_lagging(&self, follower: &FollowerStatus) -> bool {
        follower.match_index < self.recent_commits.older.max(self.storage().truncated().index)
    }
}
