//! Joint consensus: one voter replaces another atomically (paper, section 6).
//!
//! With two simple (single-server) changes, a group of three has four voters in between. If the old and the new
//! voter fail together, because they share a zone, the other two are not a majority of four. In a
//! *joint configuration*, each decision needs a majority of the old voters and a majority of the
//! new voters, and the other two are both:
//!
//! ```text
//!   1 2 3 ── AddNode 4, replaces 3 ──► 1 2 3 and 1 2 4 ── AddLearnerNode 3 ──► 1 2 4, learner 3
//! ```
//!
//! Both changes take effect when they are applied, one at a time, like simple changes. They are safe
//! for the same reason: all quorums of two consecutive configurations intersect. `Core::voters` has
//! the voters of both sides, so only the code that counts them knows of this module. The driver
//! proposes the second change, and the leader accepts no other change before it.
//!
//! The outgoing voter is demoted and not removed, because a node that has not applied the second
//! change may still need its vote. If the demoted node has the longest log, it rejects that
//! node's vote request and does not campaign either. It then [sends its commit index](crate::learners).
//!
//! Left out: replacing several voters in one change.

use proto::eraftpb::{ConfChange, ConfChangeType, Joint};
use util_core::mark;

use crate::NodeId;
use crate::candidate::Candidate;
use crate::core::{Core, Transition};
use crate::error::Result;
use crate::quorum;
use crate::raft::{Raft, Role};
use crate::storage::Storage;

impl<S: Storage> Core<S> {
    /// Returns the greatest value that a quorum has reached. `values` has one for each voter.
    pub(crate) fn quorum_value(&self, values: impl Iterator<Item = (NodeId, u64)> + Clone) -> u64 {
        let without = move |absent: Option<NodeId>| {
            let voters = values.clone().filter(|(id, _)| Some(*id) != absent);
            quorum::quorum_value(&mut voters.map(|(_, value)| value).collect::<Vec<_>>())
        };
        let Some(Joint { outgoing, incoming }) = self.joint else { return without(None) };
        let old = without(Some(incoming));
        let new = without(Some(outgoing));
        old.min(new)
    }

    /// Returns whether the voters that meet a condition are a quorum.
    pub(crate) fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.quorum_value(self.voters.iter().map(|id| (*id, counts(*id).into()))) > 0
    }

    /// Returns whether a change may follow the present configuration.
    pub(crate) fn accepts_change(&self, change: &ConfChange) -> bool {
        self.joint.is_none_or(|joint| {
            change.change_type() == ConfChangeType::AddLearnerNode
                && change.node_id == joint.outgoing
        })
    }

    /// Enters a joint configuration, if the change replaces a voter. The voters change next.
    pub(crate) fn enter_joint(&mut self, change: &ConfChange) {
        if change.change_type() == ConfChangeType::AddNode
            && self.voters.contains(&change.replaces)
            && !self.voters.contains(&change.node_id)
        {
            mark!("joint configuration entered");
            self.joint = Some(Joint { outgoing: change.replaces, incoming: change.node_id });
        }
    }
}

impl Candidate {
    /// Counts the votes in any configuration, and returns what the candidate does next.
    pub(crate) fn count_votes(&self, core: &Core<impl Storage>) -> Transition {
        if core.joint.is_none() {
            return self.tally(core);
        }
        if core.is_quorum(|id| self.votes.contains(&(id, true))) {
            mark!("election won in a joint configuration");
            self.stage.won()
        } else if core.is_quorum(|id| !self.votes.contains(&(id, false))) {
            Transition::Stay
        } else {
            Transition::Follow { term: core.term, leader: None }
        }
    }
}

impl<S: Storage> Raft<S> {
    /// Leaves the joint configuration: the outgoing voter becomes a learner.
    pub(crate) fn leave_joint(&mut self, outgoing: NodeId) -> Result<()> {
        self.core.joint = None;
        self.core.learners.push(outgoing);
        if let Role::Leader(leader) = &mut self.role {
            leader.learners.extend(leader.progress.extract_if(.., |it| it.id == outgoing));
        }
        self.change_voters(&ConfChange::new(ConfChangeType::RemoveNode, outgoing))
    }
}
