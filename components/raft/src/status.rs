//! The status of a node, also as one line of text for scripts, tools and dashboards.

use std::fmt;

use crate::progress::ProgressState;
use crate::raft::{Raft, Role};
use crate::storage::Storage;
use crate::{Index, NodeId, Term};

/// The name of a role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StateRole {
    /// Replicates a leader's log.
    #[default]
    Follower,
    /// Requests votes or pre-votes.
    Candidate,
    /// Leads the group.
    Leader,
}

/// The volatile state of a node that its driver needs. It is not persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// The role of the node itself.
    pub role: StateRole,
}

impl SoftState {
    pub(crate) fn of<S: Storage>(raft: &Raft<S>) -> Self {
        let role = match raft.role() {
            Role::Follower(_) => StateRole::Follower,
            Role::Candidate(_) => StateRole::Candidate,
            Role::Leader(_) => StateRole::Leader,
        };
        SoftState { leader: raft.leader(), role }
    }
}

/// A summary of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The id of the node.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The candidate that the node has voted for in this term.
    pub vote: Option<NodeId>,
    /// The role of the node, and the leader that it knows.
    pub soft_state: SoftState,
    /// The voters that the node knows.
    pub voters: Vec<NodeId>,
    /// The index of the first entry in the log.
    pub first_index: Index,
    /// The index of the last entry in the log.
    pub last_index: Index,
    /// The commit index.
    pub committed: Index,
    /// The last index that the state machine has applied.
    pub applied: Index,
    /// The progress of the followers, if the node is the leader.
    pub followers: Vec<FollowerStatus>,
}

/// The leader's view of a follower.
#[derive(Clone, Debug, PartialEq)]
pub struct FollowerStatus {
    /// The id of the follower.
    pub id: NodeId,
    /// The last index up to which the follower's log is equal to the leader's.
    pub match_index: Index,
    /// The next entry to send to the follower.
    pub next_index: Index,
    /// The state, which limits what the leader may send.
    pub state: ProgressState,
    /// Ticks since the last message from the follower, or since the leader was elected or the
    /// follower added.
    pub idle_ticks: u32,
    /// Whether the follower has acknowledged a heartbeat of this term.
    pub has_responded: bool,
    /// The latest round of heartbeats that the follower has acknowledged.
    pub round: u64,
    /// Whether the follower is a learner.
    pub is_learner: bool,
    /// Whether the follower's state machine is installing a snapshot, so that it cannot become
    /// leader.
    pub is_installing: bool,
}

impl Status {
    pub(crate) fn of<S: Storage>(raft: &Raft<S>) -> Self {
        let followers = match raft.role() {
            Role::Leader(leader) => Some(leader.all()),
            Role::Follower(_) | Role::Candidate(_) => None,
        };
        let others = followers.into_iter().flatten().filter(|progress| progress.id != raft.id());
        Status {
            id: raft.id(),
            term: raft.term(),
            vote: raft.core.vote,
            soft_state: SoftState::of(raft),
            voters: raft.voters().to_vec(),
            first_index: raft.log().first_index(),
            last_index: raft.log().last_index(),
            committed: raft.log().committed(),
            applied: raft.log().applied(),
            followers: others
                .map(|progress| FollowerStatus {
                    id: progress.id,
                    match_index: progress.match_index,
                    next_index: progress.next_index,
                    state: progress.state.clone(),
                    idle_ticks: progress.idle_ticks,
                    has_responded: progress.round > 0,
                    round: progress.round,
                    is_learner: raft.core.learners.contains(&progress.id),
                    is_installing: progress.is_installing,
                })
                .collect(),
        }
    }
}

/// Written as `1 leader t2 log=1..5 commit=4 applied=4 | 2 replicate match=5 next=6 | ...`.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.soft_state.role {
            StateRole::Follower => "follower",
            StateRole::Candidate => "candidate",
            StateRole::Leader => "leader",
        };
        write!(f, "{} {role} t{}", self.id, self.term)?;
        if let (Some(leader), StateRole::Follower) = (self.soft_state.leader, self.soft_state.role)
        {
            write!(f, " of {leader}")?;
        }
        let Status { first_index, last_index, committed, applied, .. } = self;
        write!(f, " log={first_index}..{last_index} commit={committed} applied={applied}")?;
        for follower in &self.followers {
            write!(f, " | {follower}")?;
        }
        Ok(())
    }
}

impl fmt::Display for FollowerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FollowerStatus { id, match_index, next_index, state, .. } = self;
        match state {
            ProgressState::Probe { is_waiting: false } => write!(f, "{id} probe")?,
            ProgressState::Probe { is_waiting: true } => write!(f, "{id} probe waiting")?,
            ProgressState::Replicate { inflights } if inflights.is_empty() => {
                write!(f, "{id} replicate")?;
            }
            ProgressState::Replicate { inflights } => {
                write!(f, "{id} replicate inflight={}", inflights.len())?;
            }
            ProgressState::Snapshot { index, .. } => write!(f, "{id} snapshot={index}")?,
        }
        write!(f, " match={match_index} next={next_index}")
    }
}
