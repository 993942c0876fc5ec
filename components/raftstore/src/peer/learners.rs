//! Promoting learners. `docs/internals/learners.md` explains why.
//!
//! Under load a learner always lacks the newest entries. So the leader sets it a goal: the present commit index, and a
//! response to the next heartbeat, which shows whether the snapshot is installed. A learner that reaches a goal
//! within an election timeout is promoted. Otherwise it gets a new goal (thesis, section 4.2.1).

use raft::NodeId;
use raft::RawNode;

use crate::storage::PeerStorage;

/// The catch-up target of a learner.
#[derive(Clone, Copy, Debug)]
struct Goal {
    learner: NodeId,
    term: u64,
    index: u64,
    round: u64,
    ticks_left: u32,
}

/// The goals of the learners of a region.
#[derive(Debug, Default)]
pub(super) struct Learners {
    goals: Vec<Goal>,
}

impl Learners {
    /// Counts a tick, and returns the learners that have reached their goals.
    pub(super) fn tick(&mut self, node: &RawNode<PeerStorage>, election_ticks: u32) -> Vec<NodeId> {
        let goals = std::mem::take(&mut self.goals);
        let status = node.status();
        let mut caught_up = Vec::new();
        for learner in status.followers.iter().filter(|follower| follower.is_learner) {
            if learner.match_index == 0 {
                // A learner acknowledges nothing before it has accepted a snapshot.
                continue;
            }
            let is_open = |goal: &&Goal| {
                goal.learner == learner.id && goal.term == status.term && goal.ticks_left > 0
            };
            // An open goal stays where it is. A learner could never reach a goal that moved with the commit index.
            let goal = match goals.iter().find(is_open) {
                Some(goal) => *goal,
                None => Goal {
                    learner: learner.id,
                    term: status.term,
                    index: status.committed,
                    round: node.round() + 1,
                    ticks_left: election_ticks,
                },
            };
            self.goals.push(Goal { ticks_left: goal.ticks_left - 1, ..goal });
            // A learner acknowledges entries while it still installs its snapshot. Only its response to a
            // heartbeat that was sent after the goal was set shows whether the install has ended.
            let is_installed = learner.round >= goal.round && !learner.is_installing;
            if is_installed && learner.match_index >= goal.index {
                caught_up.push(learner.id);
            }
        }
        caught_up
    }
}
