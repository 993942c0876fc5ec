//! The scopes of the model checker: the subject of each search, and its bounds.

use std::fmt;

use proto::eraftpb::{ConfChange, ConfChangeType};
use raft::{Config, NodeId, Term};

/// The subject and the bounds of one search.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of its own")]
pub struct Scope {
    /// The name.
    pub name: &'static str,
    /// The subject.
    pub about: &'static str,
    /// The number of machines. The first three are the initial members.
    pub machines: u8,
    /// The state in which the search starts.
    pub start: Start,
    /// The maximum number of new terms.
    pub terms: Term,
    /// The maximum number of other events.
    pub limits: Limits,
    /// The membership changes that leaders propose, in this order.
    pub changes: &'static [Change],
    /// Whether drivers write asynchronously.
    pub async_persist: bool,
    /// Whether nodes send pre-votes.
    pub pre_vote: bool,
    /// Whether leaders have leases. The model has no time, so a lease never expires.
    pub has_leases: bool,
    /// Whether drivers [report a removal](raft::removal) that another machine has applied.
    pub reports_removals: bool,
    /// Whether drivers write entries with an old commit index. The contract of a
    /// [`Ready`](raft::Ready) forbids this, and a test shows the consequence.
    pub writes_old_commit_index: bool,
}

/// Written as the name, the subject and the bounds.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Limits { commands, crashes, compactions, transfers, beats } = self.limits;
        write!(f, "{}: {} ({} terms", self.name, self.about, self.terms)?;
        let others = [
            (self.changes.len(), "membership changes"),
            (commands.into(), "commands"),
            (crashes.into(), "crashes"),
            (compactions.into(), "compactions"),
            (transfers.into(), "transfers"),
            (beats.into(), "heartbeats"),
        ];
        for (count, what) in others.into_iter().filter(|(count, _)| *count > 0) {
            write!(f, ", {count} {what}")?;
        }
        f.write_str(")")
    }
}

/// The state in which a search starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// There was no leader yet.
    Fresh,
    /// Node 1 is the leader, and all nodes know this.
    Led,
    /// Nodes 1 and 2 have been leaders one after the other, with the vote of node 3. Each has an
    /// entry that no other node has.
    Divided,
    /// Node 1 is the leader, and has applied the first membership change. The other nodes do not
    /// know yet that it is committed.
    Joined,
    /// Like `Joined`, but then node 1 has replicated the second membership change only to node 4.
    /// Node 2 has been elected by node 3 with the old members, and has replicated the third change only to node 3.
    Rivals,
}

/// The maximum number of events that could otherwise occur forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Limits {
    /// Commands of clients.
    pub commands: u8,
    /// Crashes.
    pub crashes: u8,
    /// Compactions of logs.
    pub compactions: u8,
    /// Requests for a leader transfer, to any node.
    pub transfers: u8,
    /// Rounds of heartbeats.
    pub beats: u8,
}

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds this node as a learner, or demotes it and so leaves a joint configuration.
    AddLearner(NodeId),
    /// Adds or promotes this node.
    Add(NodeId),
    /// Enters a joint configuration, in which the second node replaces the first one.
    Replace(NodeId, NodeId),
    /// Removes this node.
    Remove(NodeId),
}

/// The number of initial members.
pub(crate) const FOUNDERS: NodeId = 3;

const ELECTIONS: Scope = Scope {
    name: "elections",
    about: "three nodes elect leaders, and each leader appends an empty entry",
    machines: 3,
    start: Start::Fresh,
    terms: 2,
    limits: Limits { commands: 0, crashes: 1, compactions: 0, transfers: 0, beats: 0 },
    changes: &[],
    async_persist: false,
    pre_vote: false,
    has_leases: false,
    reports_removals: false,
    writes_old_commit_index: false,
};

/// All scopes, in the order in which they are searched.
pub const SCOPES: [Scope; 15] = [
    ELECTIONS,
    Scope {
        name: "old-entries",
        about: "three nodes elect leaders after two leaders left entries that no other node has",
        start: Start::Divided,
        terms: 2,
        ..ELECTIONS
    },
    Scope {
        name: "commands",
        about: "a leader replicates commands, crashes, and is replaced",
        start: Start::Led,
        terms: 1,
        limits: Limits { commands: 2, crashes: 1, ..ELECTIONS.limits },
        ..ELECTIONS
    },
    Scope {
        name: "members",
        about: "a fourth node joins, another node leaves, and a node campaigns",
        machines: 4,
        start: Start::Led,
        terms: 1,
        changes: &[Change::Add(4), Change::Remove(3)],
        ..ELECTIONS
    },
    Scope {
        name: "late-news",
        about: "like members, but at first only the leader knows that the fourth node has joined",
        machines: 4,
        start: Start::Joined,
        terms: 1,
        changes: &[Change::Add(4), Change::Remove(3)],
        ..ELECTIONS
    },
    Scope {
        name: "missed-removal",
        about: "two leaders propose the same removal, and nodes hear of its commit before they apply it",
        machines: 4,
        start: Start::Rivals,
        terms: 1,
        limits: Limits { crashes: 0, ..ELECTIONS.limits },
        changes: &[Change::Add(4), Change::Remove(3), Change::Remove(3)],
        reports_removals: true,
        ..ELECTIONS
    },
    Scope {
        name: "learners",
        about: "a learner is promoted, another node leaves, and a node campaigns",
        machines: 4,
        start: Start::Joined,
        terms: 1,
        changes: &[Change::AddLearner(4), Change::Add(4), Change::Remove(3)],
        ..ELECTIONS
    },
    Scope {
        name: "late-learners",
        about: "a learner gets a snapshot and is promoted, with the pre-votes and the late writes of a store",
        machines: 4,
        start: Start::Joined,
        terms: 1,
        limits: Limits { crashes: 0, compactions: 1, ..ELECTIONS.limits },
        changes: &[Change::AddLearner(4), Change::Add(4)],
        async_persist: true,
        pre_vote: true,
        ..ELECTIONS
    },
    Scope {
        name: "enter-joint",
        about: "a learner replaces a follower by joint consensus, and a node campaigns",
        machines: 4,
        start: Start::Joined,
        terms: 1,
        changes: &[Change::AddLearner(4), Change::Replace(3, 4), Change::AddLearner(3)],
        ..ELECTIONS
    },
    Scope {
        name: "leave-joint",
        about: "only the leader knows of the joint configuration, leaves it, and removes the old voter",
        machines: 4,
        start: Start::Joined,
        terms: 1,
        changes: &[Change::Replace(3, 4), Change::AddLearner(3), Change::Remove(3)],
        ..ELECTIONS
    },
    Scope {
        name: "joint-leader",
        about: "the leader is replaced, with snapshots, and the pre-votes and late writes of a store",
        machines: 4,
        start: Start::Joined,
        terms: 1,
        limits: Limits { crashes: 0, compactions: 1, ..ELECTIONS.limits },
        changes: &[Change::Replace(1, 4), Change::AddLearner(1)],
        async_persist: true,
        pre_vote: true,
        ..ELECTIONS
    },
    Scope {
        name: "snapshots",
        about: "logs are compacted, so a lagging node receives a snapshot, perhaps late",
        start: Start::Led,
        terms: 0,
        limits: Limits { commands: 2, compactions: 2, ..ELECTIONS.limits },
        ..ELECTIONS
    },
    Scope {
        name: "pre-votes",
        about: "nodes send pre-votes before they campaign, and some lack entries of others",
        start: Start::Led,
        terms: 1,
        limits: Limits { commands: 1, crashes: 1, ..ELECTIONS.limits },
        pre_vote: true,
        ..ELECTIONS
    },
    Scope {
        name: "leases",
        about: "a leader has a lease and may transfer its leadership, and voters crash",
        start: Start::Led,
        terms: 2,
        limits: Limits { crashes: 2, transfers: 1, beats: 1, ..ELECTIONS.limits },
        pre_vote: true,
        has_leases: true,
        ..ELECTIONS
    },
    Scope {
        name: "writes",
        about: "nodes continue while their disks write, and crash meanwhile",
        terms: 2,
        limits: Limits { commands: 1, crashes: 1, ..ELECTIONS.limits },
        async_persist: true,
        ..ELECTIONS
    },
];

impl Scope {
    /// Returns the configuration with which a node starts or restarts.
    pub(crate) fn config(&self, id: NodeId, is_new: bool) -> Config {
        /// More ticks than ever occur, so that time has no effect.
        const FOREVER: u32 = 1 << 20;
        Config {
            id,
            election_ticks: FOREVER,
            heartbeat_ticks: 1,
            pre_vote: self.pre_vote,
            check_quorum: self.has_leases,
            restart_wait_ticks: if self.has_leases && !is_new { FOREVER } else { 0 },
            async_persist: self.async_persist,
            // Cached entries would make equal nodes look different. Each append has one entry, so
            // that the next one may be late.
            cache_bytes_max: 0,
            message_bytes_max: 1,
            ..Config::default()
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::AddLearner(id) => write!(f, "add learner {id}"),
            Change::Add(id) => write!(f, "add {id}"),
            Change::Replace(old, new) => write!(f, "replace {old} by {new}"),
            Change::Remove(id) => write!(f, "remove {id}"),
        }
    }
}

impl Change {
    pub(crate) fn to_record(self) -> ConfChange {
        match self {
            Change::AddLearner(id) => ConfChange::new(ConfChangeType::AddLearnerNode, id),
            Change::Add(id) => ConfChange::new(ConfChangeType::AddNode, id),
            Change::Replace(old, new) => {
                ConfChange { replaces: old, ..Change::Add(new).to_record() }
            }
            Change::Remove(id) => ConfChange::new(ConfChangeType::RemoveNode, id),
        }
    }
}
