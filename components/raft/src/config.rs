//! The configuration of a node. The *driver* is the code that owns the node; in a store, that is `raftstore`.

use std::fmt;

use crate::{Index, NodeId};

/// The configuration of one node of one group.
///
/// The default is the Raft of the paper and of the TinyKV course. A store also enables the settings
/// under *beyond the paper*. Limits always apply; each one says what happens when it is reached.
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of its own")]
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node, which is never zero. A node that has lost its disk must not use its id
    /// again, because the other voters rely on the votes and acknowledgements of that id.
    pub id: NodeId,
    /// The voters of the group, with or without this node. If the list is empty, the node uses the
    /// voters in the storage's `ConfState`. Only tests and a first start need a list.
    pub peers: Vec<NodeId>,
    /// The election timeout. A follower that hears from no leader for this many ticks, or up to twice as
    /// many, campaigns. The node randomizes the exact number again for each wait, so that candidates
    /// rarely collide.
    pub election_ticks: u32,
    /// The interval between heartbeats, in ticks. It must be smaller than `election_ticks`, and
    /// should be much smaller, so that one lost message does not cause an election.
    pub heartbeat_ticks: u32,
    /// The last index that the state machine has applied. After a restart, the node hands out
    /// committed entries from the next index on.
    pub applied: Index,
    /// Whether the log on disk begins with a snapshot that the state machine has not installed.
    /// Until the driver reports the snapshot as applied, the node hands out no entries after it,
    /// and does not campaign.
    pub is_installing: bool,
    /// The seed of the election timeouts. A node combines the seed with its id, so all nodes may
    /// have the same seed.
    pub seed: u64,

    // Beyond the paper.
    /// Whether the node sends pre-votes before it campaigns, without a higher term. A node that was
    /// disconnected then does not disturb the group when it returns (thesis, section 9.6).
    pub pre_vote: bool,
    /// Whether a leader steps down if it does not hear from a quorum within an election timeout,
    /// and whether a follower that has a live leader ignores candidates (thesis, sections 6.2 and
    /// 4.2.3). A [lease](crate::RawNode::lease) needs both.
    pub check_quorum: bool,
    /// The time for which this node supports no other candidate after it has acknowledged a heartbeat,
    /// in a unit that all voters share. Heartbeat responses contain this value, because voters
    /// may have other election timeouts or ticks than the leader. The leader uses the shortest
    /// value for its [lease](crate::RawNode::lease).
    pub lease_duration: u64,
    /// The number of ticks for which a restarted node neither votes nor campaigns. The node no
    /// longer knows which leader it has responded to before the restart, so a lease may still rely on
    /// it. The right value is `election_ticks`, or zero for a new node.
    pub restart_wait_ticks: u32,
    /// Whether the driver writes while the node continues, and reports each write with
    /// [`on_persisted`](crate::RawNode::on_persisted). The leader's own entries and the candidate's
    /// own vote then count toward a quorum only after that call. Otherwise the driver must finish
    /// each `Ready` before its next call, and they count immediately.
    pub async_persist: bool,

    // Limits.
    /// Maximum bytes of entries in one append. A larger entry is sent alone.
    pub message_bytes_max: u64,
    /// Maximum number of appends in flight to one follower. At the limit, the leader sends nothing
    /// more to the follower until it responds.
    pub inflight_messages_max: usize,
    /// Maximum bytes of entries in flight to one follower. At the limit, the leader waits as well.
    pub inflight_bytes_max: u64,
    /// Maximum bytes of entries that stay in memory after they are on disk. Slightly slow followers
    /// and the state machine then need no reads from disk. The node reads older entries from the
    /// storage.
    pub cache_bytes_max: u64,
    /// Maximum bytes of proposals that the leader has not yet handed out for applying. At the
    /// limit, the leader rejects proposals with [`Busy`](crate::Error::Busy), but it always accepts
    /// a single proposal.
    pub pending_bytes_max: u64,
    /// Maximum bytes of committed entries that are handed out and not yet reported as applied. At
    /// the limit, the node hands out no more entries, but it always hands out a single entry.
    pub applying_bytes_max: u64,
    /// Maximum number of reads that wait for a round of heartbeats. At the limit, the leader
    /// rejects reads with `Busy`.
    pub pending_reads_max: usize,
    /// The number of ticks after which the leader considers a snapshot lost if it receives neither
    /// a response nor a report. If the driver does not report the progress, the value must be larger
    /// than the time that a snapshot takes.
    pub snapshot_ticks_max: u32,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            id: 0,
            peers: Vec::new(),
            election_ticks: 10,
            heartbeat_ticks: 1,
            applied: 0,
            is_installing: false,
            seed: 0,
            pre_vote: false,
            check_quorum: false,
            lease_duration: 0,
            restart_wait_ticks: 0,
            async_persist: false,
            message_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: 16 << 20,
            cache_bytes_max: 4 << 20,
            pending_bytes_max: 64 << 20,
            applying_bytes_max: 64 << 20,
            pending_reads_max: 4096,
            snapshot_ticks_max: 300,
        }
    }
}

impl Config {
    /// Returns all problems, not only the first one.
    pub fn validate(&self) -> Result<(), Problems> {
        let mut problems = Problems(Vec::new());
        let mut require = |holds: bool, field: &'static str, why: &'static str| {
            if !holds {
                problems.0.push(Problem { field, why });
            }
        };
        require(self.id != 0, "id", "must not be zero");
        require(!self.peers.contains(&0), "peers", "must not contain zero");
        let mut sorted = self.peers.clone();
        sorted.sort_unstable();
        require(sorted.is_sorted_by(|a, b| a < b), "peers", "must not contain a node twice");
        require(self.heartbeat_ticks > 0, "heartbeat-ticks", "must not be zero");
        require(
            self.election_ticks > self.heartbeat_ticks,
            "election-ticks",
            "must be greater than heartbeat-ticks",
        );
        // Randomized timeouts are up to twice this value.
        require(self.election_ticks < 1 << 30, "election-ticks", "must be less than 2^30");
        require(self.message_bytes_max > 0, "message-bytes-max", "must not be zero");
        require(self.inflight_messages_max > 0, "inflight-messages-max", "must not be zero");
        require(
            self.inflight_bytes_max >= self.message_bytes_max,
            "inflight-bytes-max",
            "must be at least message-bytes-max",
        );
        require(self.snapshot_ticks_max > 0, "snapshot-ticks-max", "must not be zero");
        if problems.0.is_empty() { Ok(()) } else { Err(problems) }
    }
}

/// A problem of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The name of the field in a configuration file.
    pub field: &'static str,
    /// The condition that the value violates.
    pub why: &'static str,
}

/// All problems of a configuration; the list is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl std::error::Error for Problems {}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, Problem { field, why }) in self.0.iter().enumerate() {
            let comma = if n == 0 { "" } else { ", " };
            write!(f, "{comma}{field} {why}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_with_an_id_is_valid() {
        assert_eq!(Config { id: 1, ..Config::default() }.validate(), Ok(()));
    }

    #[test]
    fn validate_reports_all_problems() {
        let config = Config {
            peers: vec![1, 2, 1, 0],
            election_ticks: 1,
            inflight_messages_max: 0,
            ..Config::default()
        };
        let problems = config.validate().unwrap_err().to_string();
        assert_eq!(
            problems,
            "id must not be zero, peers must not contain zero, peers must not contain a node twice, \
             election-ticks must be greater than heartbeat-ticks, inflight-messages-max must not be \
             zero"
        );
    }
}
