//! The leader's part in the joint-consensus [replacement](proto::replacement) of a voter.
//!
//! The scheduler only adds the learner. All later changes follow from the region's own record, so every leader
//! continues them, also after a crash or a split, and without a scheduler.

use proto::eraftpb::ConfChangeType;
use proto::metapb::Peer as PeerRecord;
use raft::NodeId;

use super::Peer;
use super::learners::Learners;
use crate::context::Context;
use crate::message::Admin;

/// The term and the `conf_ver` in which an outgoing leader has tried to transfer its leadership.
///
/// A transfer blocks writes until it fails, and may fail each time. So the leader tries once before each change. If
/// it still leads at its demotion, it steps down, and the others elect a leader.
#[derive(Debug, Default, PartialEq)]
pub(super) struct TransferAttempt {
    term: u64,
    conf_ver: u64,
}

impl Peer {
    /// Proposes the next membership change that is due: a step of a replacement, or the promotion of a learner.
    pub(super) fn tick_learners(&mut self, context: &Context) {
        if !self.is_leader() {
            self.learners = Learners::default();
            return;
        }
        let is_finishing_replacement = self.finish_replacement(context);
        if is_finishing_replacement || self.region().learners.is_empty() {
            self.learners = Learners::default();
            return;
        }
        for id in self.learners.tick(&self.node, context.config.election_ticks) {
            if let Some(peer) = self.find(id) {
                util::mark!("a learner has caught up");
                self.promote(context, peer);
            }
        }
    }

    /// Returns the voter with which a promotion enters a joint configuration, or zero.
    pub(super) fn voter_replaced_by(&self, change: ConfChangeType, peer: PeerRecord) -> NodeId {
        if change == ConfChangeType::AddNode { self.region().replaced_by(peer.id) } else { 0 }
    }

    /// Promotes a learner that has caught up.
    fn promote(&mut self, context: &Context, peer: PeerRecord) {
        if self.region().replaced_by(peer.id) == self.own.id {
            // The learner replaces this leader, so the leadership should move before the leader is demoted.
            self.transfer_once(context);
        }
        self.propose_own(context, Admin::ChangePeer { change: ConfChangeType::AddNode, peer });
    }

    /// Leaves a joint configuration, or removes the demoted peer. Returns whether the region is in one of these
    /// stages, in which no learner is promoted.
    fn finish_replacement(&mut self, context: &Context) -> bool {
        let Some((change, peer)) = self.region().next_replacement_change() else { return false };
        if peer == self.own {
            let has_tried_transfer = self.transfer_once(context);
            if !has_tried_transfer {
                // A leader with a quorum soon has a transferee, because the quorum includes new voters.
                return true;
            }
        }
        self.propose_own(context, Admin::ChangePeer { change, peer });
        true
    }

    /// Starts the [`TransferAttempt`], during which Raft rejects proposals. Returns `false` if the attempt has
    /// to wait for a transferee.
    fn transfer_once(&mut self, context: &Context) -> bool {
        let attempt =
            TransferAttempt { term: self.term(), conf_ver: self.region().epoch().conf_ver };
        if self.transfer_attempt != attempt {
            let Some(to) = self.best_transferee(context, |_| true) else { return false };
            self.transfer_attempt = attempt;
            self.propose_own(context, Admin::TransferLeader { to });
        }
        true
    }
}
