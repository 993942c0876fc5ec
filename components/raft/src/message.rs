//! The messages between nodes.
//!
//! On the network, every message is the same flat protobuf record, of which each type uses a few
//! fields (see [`wire`]). Here a message is an enum, so that each type has exactly the fields that
//! it needs.
//!
//! [`wire`]: crate::wire

use std::fmt;

use bytes::Bytes;
use proto::eraftpb::{ConfChange, Entry, EntryType, Snapshot};

/// The id of a node, unique in its group and never used again. Zero is not a valid id.
pub type NodeId = u64;

/// A period with at most one leader. Terms only increase; term zero is before the first election.
pub type Term = u64;

/// The index of an entry in the log. The first entry has index 1.
pub type Index = u64;

/// The index of an entry together with its term.
///
/// By the Log Matching Property (paper, section 5.3) this pair identifies not only one entry but
/// the whole log up to it: two logs that have the same position are equal up to it. The order of
/// positions is the paper's *more up-to-date* (section 5.4.1): the later term wins, and in the same
/// term the longer log. Therefore `term` comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the entry at `index`.
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

impl Position {
    /// Returns the position of `entry`.
    pub fn of(entry: &Entry) -> Self {
        Position { term: entry.term, index: entry.index }
    }

    /// Returns the last position that `snapshot` covers, or zero for an empty snapshot.
    pub fn of_snapshot(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.metadata.as_ref();
        metadata.map_or(Position::default(), |m| Position { term: m.term, index: m.index })
    }
}

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The sender. In [`Body::TransferLeader`] this is the transferee.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term, or zero in a request without a term (see [`Body::has_no_term`]). A
    /// pre-vote has the term after the sender's.
    pub term: Term,
    /// The type of the message, and its content.
    pub body: Body,
}

/// The type of a message, with the fields of this type.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// The driver asks the node to campaign without waiting for the election timeout. This message
    /// is local.
    Campaign,
    /// The driver asks the leader to send heartbeats now. This message is local.
    Beat,
    /// The driver asks the leader to append entries to its log. This message is local.
    Propose {
        /// The entries. The leader sets their index and term.
        entries: Vec<Entry>,
    },
    /// Asks the leader to transfer its leadership to the node `from`. A follower forwards this
    /// request.
    TransferLeader,
    /// Asks the leader for a read index: a state machine that has applied this index returns
    /// everything that was committed when the client requested the read. A follower forwards this
    /// request.
    ReadIndex {
        /// A name for the read, which the response repeats.
        context: Bytes,
    },

    /// From a node that wants to campaign to all voters: asks for a pre-vote in `term`, which is
    /// the term after the sender's. No node changes its term. A node sends this after its election
    /// timeout if pre-vote is enabled.
    RequestPreVote {
        /// The last position in the sender's log.
        last: Position,
    },
    /// The response to a pre-vote. If granted, it has the requested term, otherwise the term of the
    /// voter.
    PreVoteResponse {
        /// Whether the voter would vote for the sender. It would not if its own log is newer or if
        /// it has a live leader.
        granted: bool,
    },
    /// From a candidate to all voters: requests a vote in `term`.
    RequestVote {
        /// The last position in the candidate's log.
        last: Position,
        /// Whether the leader itself asked for this election. Voters then grant the vote although
        /// they still hear from the leader.
        force: bool,
    },
    /// The response to a request for a vote.
    VoteResponse {
        /// Whether the voter has voted for the candidate in this term.
        granted: bool,
    },

    /// From a leader to a follower: appends entries after `base`. Without entries, the message asks
    /// whether the logs are equal up to `base`, or sends a newer commit index.
    Append {
        /// The position before the entries. The follower rejects the append if its log does not
        /// have this position.
        base: Position,
        /// The next entries, without a gap.
        entries: Vec<Entry>,
        /// The leader's commit index, which may be higher than the last of `entries`.
        commit: Index,
    },
    /// The follower's log is equal to the leader's up to `match_index`, and is on the follower's
    /// disk up to there.
    AppendAccept {
        /// The last index up to which the logs are equal.
        match_index: Index,
    },
    /// The follower's log does not have the position `base`. This is also the response to a leader
    /// of an earlier term, which learns of the later term from this message.
    AppendReject {
        /// The index of the rejected `base`.
        base_index: Index,
        /// The last position, at or before that index, up to which the two logs may be equal.
        hint: Position,
    },
    /// From a leader to a follower: a snapshot, because the leader's log no longer has the next
    /// entry.
    Snapshot {
        /// The state of the group at some applied index. It is boxed because it is rare and large.
        snapshot: Box<Snapshot>,
    },
    /// From a leader to all followers. It prevents them from campaigning.
    Heartbeat {
        /// The leader's commit index, but at most the last index that this follower is known to
        /// have.
        commit: Index,
        /// The number of the round, or zero if the leader does not need the responses. Numbers
        /// increase within a term.
        round: u64,
    },
    /// The response to a heartbeat. A voter that knew a later term would have responded with that
    /// term.
    HeartbeatResponse {
        /// The number of the round in the heartbeat.
        round: u64,
        /// Whether the voter's state machine is installing a snapshot. If so, it cannot be a
        /// transferee.
        is_installing: bool,
        /// The time for which the leader's lease may rely on this response; see
        /// [`Config::lease_duration`](crate::Config::lease_duration).
        lease_duration: u64,
    },
    /// From a leader to its transferee, which has the whole log: asks the transferee to campaign immediately.
    TimeoutNow,
    /// Between a [learner](crate::learners) and a candidate. A receiver that knows of more
    /// committed entries responds with its own `Commit`. The roles ignore it.
    Commit {
        /// The last entry that the sender knows to be committed.
        position: Position,
    },
    /// The response of a leader to a follower that has forwarded a [`Body::ReadIndex`].
    ReadIndexResponse {
        /// The commit index at which the read is linearizable.
        index: Index,
        /// The context of the request.
        context: Bytes,
    },
}

impl Body {
    /// Returns whether this is a request without a term. Any leader that receives it may handle it.
    pub fn has_no_term(&self) -> bool {
        self.is_local() || matches!(self, Body::TransferLeader | Body::ReadIndex { .. })
    }

    /// Returns whether the message belongs to a pre-vote, and names a term that may never begin. Its
    /// receiver does not enter this term.
    pub fn has_hypothetical_term(&self) -> bool {
        matches!(self, Body::RequestPreVote { .. } | Body::PreVoteResponse { granted: true })
    }

    /// Returns whether this is a local message. A node accepts it only from its own driver.
    pub fn is_local(&self) -> bool {
        matches!(self, Body::Campaign | Body::Beat | Body::Propose { .. })
    }

    /// Returns whether the message may leave only when the state that it confirms is on disk:
    ///
    /// - A vote. Otherwise the voter could vote again after a crash.
    /// - A request for a vote. It implies the candidate's vote for itself, and names the last entry
    ///   of its log, which a crash must not remove afterwards.
    /// - The acknowledgement of entries, which advances the follower's match index.
    /// - The response to a heartbeat. A lease relies on it, so its term must survive a crash.
    ///
    /// A leader's own messages need not wait: its vote is already on disk, and an entry is
    /// committed when a majority of the disks has it, which need not include the leader's disk.
    pub fn waits_for_disk(&self) -> bool {
        match self {
            Body::AppendAccept { .. }
            | Body::RequestVote { .. }
            | Body::VoteResponse { .. }
            | Body::HeartbeatResponse { .. } => true,
            Body::Campaign
            | Body::Beat
            | Body::Propose { .. }
            | Body::TransferLeader
            | Body::ReadIndex { .. }
            | Body::ReadIndexResponse { .. }
            | Body::RequestPreVote { .. }
            | Body::PreVoteResponse { .. }
            | Body::Append { .. }
            | Body::AppendReject { .. }
            | Body::Snapshot { .. }
            | Body::Heartbeat { .. }
            | Body::Commit { .. }
            | Body::TimeoutNow => false,
        }
    }

    /// Returns whether only the leader of the message's term sends this message.
    pub fn is_from_leader(&self) -> bool {
        matches!(self, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. })
    }
}

/// Written as `4@2` for index 4 and term 2.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// Written as `1 -> 3 t2 append base=4@1 [5@2 "x"] commit=4`, for example in golden scripts.
impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Message { from, to, term, body } = self;
        write!(f, "{from} -> {to} ")?;
        if *term != 0 {
            write!(f, "t{term} ")?;
        }
        write!(f, "{body}")
    }
}

impl fmt::Display for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = |granted: &bool| if *granted { "yes" } else { "no" };
        match self {
            Body::Campaign => f.write_str("campaign"),
            Body::Beat => f.write_str("beat"),
            Body::Propose { entries } => write!(f, "propose {}", Entries(entries)),
            Body::TransferLeader => f.write_str("transfer-leader"),
            Body::ReadIndex { context } => write!(f, "read-index {context:?}"),
            Body::RequestPreVote { last } => write!(f, "pre-vote? last={last}"),
            Body::PreVoteResponse { granted } => write!(f, "pre-vote {}", verdict(granted)),
            Body::RequestVote { last, force: false } => write!(f, "vote? last={last}"),
            Body::RequestVote { last, force: true } => write!(f, "vote? last={last} force"),
            Body::VoteResponse { granted } => write!(f, "vote {}", verdict(granted)),
            Body::Append { base, entries, commit } => {
                write!(f, "append base={base} {} commit={commit}", Entries(entries))
            }
            Body::AppendAccept { match_index } => write!(f, "accept match={match_index}"),
            Body::AppendReject { base_index, hint } => {
                write!(f, "reject base={base_index} hint={hint}")
            }
            Body::Snapshot { snapshot } => {
                write!(f, "snapshot {}", Position::of_snapshot(snapshot))
            }
            Body::Heartbeat { commit, round: 0 } => write!(f, "heartbeat commit={commit}"),
            Body::Heartbeat { commit, round } => {
                write!(f, "heartbeat commit={commit} round={round}")
            }
            Body::HeartbeatResponse { round, is_installing, lease_duration: _ } => {
                f.write_str(if *is_installing {
                    "heartbeat-response, installing"
                } else {
                    "heartbeat-response"
                })?;
                if *round == 0 { Ok(()) } else { write!(f, " round={round}") }
            }
            Body::TimeoutNow => f.write_str("timeout-now"),
            Body::Commit { position } => write!(f, "commit {position}"),
            Body::ReadIndexResponse { index, context } => {
                write!(f, "read index={index} {context:?}")
            }
        }
    }
}

/// A list of entries, written as `[5@2 "x", 6@2 add 4]`.
pub(crate) struct Entries<'a>(pub(crate) &'a [Entry]);

impl fmt::Display for Entries<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (n, entry) in self.0.iter().enumerate() {
            let comma = if n == 0 { "" } else { ", " };
            write!(f, "{comma}{}", Position::of(entry))?;
            if entry.entry_type() == EntryType::EntryConfChange {
                write!(f, " {}", describe_conf_change(&entry.data))?;
            } else if !entry.data.is_empty() {
                write!(f, " \"{}\"", entry.data.escape_ascii())?;
            }
        }
        f.write_str("]")
    }
}

fn describe_conf_change(data: &Bytes) -> String {
    use proto::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    match <ConfChange as prost::Message>::decode(data.clone()) {
        Ok(change) => match change.change_type() {
            AddNode if change.replaces != 0 => {
                format!("replace {} by {}", change.replaces, change.node_id)
            }
            AddNode => format!("add {}", change.node_id),
            AddLearnerNode => format!("add learner {}", change.node_id),
            RemoveNode => format!("remove {}", change.node_id),
        },
        Err(_) => "undecodable change".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_term_is_more_up_to_date_than_a_longer_log() {
        let at = |index, term| Position { term, index };
        assert!(at(1, 3) > at(9, 2));
        assert!(at(3, 2) > at(2, 2));
        assert!(at(2, 2) >= at(2, 2));
    }

    #[test]
    fn messages_print_as_one_line() {
        let entry = Entry { term: 2, index: 5, data: "x".into(), ..Entry::default() };
        let body =
            Body::Append { base: Position { term: 1, index: 4 }, entries: vec![entry], commit: 4 };
        let message = Message { from: 1, to: 3, term: 2, body };
        assert_eq!(message.to_string(), "1 -> 3 t2 append base=4@1 [5@2 \"x\"] commit=4");
    }
}
