//! Promoting learners. `docs/learners.md` explains why.
//!
//! Under load a learner always lacks the newest entries. So the leader sets it a goal: the present commit index, and an
//! answer to the next heartbeat, which shows whether the snapshot is installed. A learner that reaches a goal within an
//! election timeout is promoted. Otherwise it gets a new goal (thesis, section 4.2.1).

use super::Peer;
use crate::context::Context;

/// What a learner must reach.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal {
    learner: u64,
    term: u64,
    index: u64,
    round: u64,
    ticks_left: u32,
}

impl Peer {
    /// Counts a tick for the goals, and proposes the promotion of a learner that has reached its goal.
    pub(super) fn tick_learners(&mut self, context: &Context) {
        let goals = std::mem::take(&mut self.goals);
        if !self.is_leader()
            || self.finish_replacement(context)
            || self.region().learners.is_empty()
        {
            return;
        }
        let status = self.node.status();
        // A learner acknowledges nothing before it has accepted a snapshot.
        for learner in status.followers.iter().filter(|it| it.is_learner && it.match_index > 0) {
            let is_open = |goal: &&Goal| {
                goal.learner == learner.id && goal.term == status.term && goal.ticks_left > 0
            };
            let goal = goals.iter().find(is_open).copied().unwrap_or(Goal {
                learner: learner.id,
                term: status.term,
                index: status.committed,
                round: self.node.round() + 1,
                ticks_left: context.config.election_ticks,
            });
            self.goals.push(Goal { ticks_left: goal.ticks_left - 1, ..goal });
            let is_installed = learner.round >= goal.round && !learner.is_installing;
            if is_installed
                && learner.match_index >= goal.index
                && let Some(peer) = self.find(learner.id)
            {
                util::mark!("a learner has caught up");
                self.promote(context, peer);
            }
        }
    }
}
