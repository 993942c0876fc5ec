//! Learners: nodes that receive the log, but belong to no quorum (thesis, section 4.2.1).
//!
//! ```text
//!   not in the group ── AddLearnerNode ──► learner ── AddNode ──► voter
//! ```
//!
//! A learner is a follower that is not among the voters. So the quorum code for votes, match
//! indexes and heartbeat responses never sees it, and it does not campaign. The driver decides when
//! to promote it. A voter becomes a learner again only when it is [replaced](crate::joint).
//!
//! A learner may be promoted without knowing it. Therefore it responds to vote requests, and
//! respects leases, like any follower. That is not enough if it has the longest log:
//!
//! ```text
//!   1 has failed     promote 4 │ x
//!   2 and 3          promote 4          have applied it, and need three votes of four
//!   4                promote 4 │ x      rejects them, and believes that it is a learner
//! ```
//!
//! So a learner that is asked for a vote asks the candidate for its commit index ([`Body::Commit`]).
//! The same message tells a candidate in a joint configuration that the learner has been demoted.

use proto::eraftpb::{ConfChange, ConfChangeType};
use util_core::mark;

use crate::core::Core;
use crate::error::Result;
use crate::leader::Leader;
use crate::message::{Body, Message, Position};
use crate::progress::Progress;
use crate::raft::{Raft, Role};
use crate::storage::Storage;

impl<S: Storage> Core<S> {
    /// Updates the learners after a membership change.
    fn change_learners(&mut self, change: &ConfChange) {
        let id = change.node_id;
        self.learners.retain(|learner| *learner != id);
        if change.change_type() == ConfChangeType::AddLearnerNode && !self.voters.contains(&id) {
            self.learners.push(id);
        }
    }

    /// Returns whether a leader advances its own match index only after the entry is persisted. The
    /// only voter of a group could otherwise tell a learner of a commit that a crash undoes.
    pub(crate) fn matches_after_persist(&self) -> bool {
        self.config.async_persist || !self.learners.is_empty()
    }
}

impl Leader {
    /// Returns the progress of the voters and of the learners.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Progress> {
        self.progress.iter().chain(&self.learners)
    }

    /// Like [`all`](Self::all), but mutable.
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Progress> {
        self.progress.iter_mut().chain(&mut self.learners)
    }
}

impl<S: Storage> Raft<S> {
    /// Applies the part of a membership change that concerns a learner. The voters change next.
    pub(crate) fn change_learners(&mut self, change: &ConfChange) {
        self.core.change_learners(change);
        let Role::Leader(leader) = &mut self.role else { return };
        let id = change.node_id;
        let known = leader.learners.extract_if(.., |learner| learner.id == id).next();
        if self.core.learners.contains(&id) {
            let next_index = self.core.log.last_index() + 1;
            leader.learners.push(known.unwrap_or_else(|| Progress::new(id, next_index)));
        } else if change.change_type() == ConfChangeType::AddNode {
            leader.progress.extend(known);
        }
    }

    /// Lets a learner and a candidate find out which of them has missed a membership change.
    pub(crate) fn exchange_commit(&mut self, message: &Message) -> Result<()> {
        let is_learner = self.core.learners.contains(&self.core.id);
        let index = self.core.log.committed;
        let must_send = if let Body::Commit { position } = message.body {
            // Logs with a common position are equal up to it.
            let is_ahead = position.index > index && self.core.log.matches(position)?;
            if is_ahead && is_learner {
                mark!("a learner gets the commit index from a candidate");
                self.core.log.commit_to(position.index);
            } else if is_ahead && self.core.joint.is_some() && !self.is_leader() {
                mark!("a candidate gets the commit index from a demoted voter");
                // The voters must not change during a campaign.
                self.become_follower(self.core.term, self.leader());
                self.core.log.commit_to(position.index);
            }
            position.index < index
        } else {
            is_learner
                && index < self.core.log.last_index()
                && matches!(message.body, Body::RequestVote { .. } | Body::RequestPreVote { .. })
        };
        if must_send {
            let position = Position { term: self.core.log.term(index)?, index };
            self.core.send(message.from, Body::Commit { position });
        }
        Ok(())
    }
}
