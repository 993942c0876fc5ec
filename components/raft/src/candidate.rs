//! The candidate: requests votes and counts them.

use crate::core::{CampaignReason, Core, Transition};
use crate::error::Result;
use crate::message::{Body, Message};
use crate::quorum::{self, VoteResult};
use crate::storage::Storage;
use crate::timer::ElectionTimer;
use crate::{Error, NodeId};

/// The role in which a node tries to become leader.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The stage of the campaign.
    pub(crate) stage: Stage,
    /// The responses so far, at most one from each voter.
    pub(crate) votes: Vec<(NodeId, bool)>,
    /// Runs until the node starts the next election.
    pub(crate) timer: ElectionTimer,
}

/// The stages of a campaign. The first one is optional.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The candidate asks whether it could win, and does not raise its term.
    PreVote,
    /// The candidate requests votes.
    Vote,
}

impl Stage {
    /// Returns the transition after a candidate has won this stage.
    pub(crate) fn won(self) -> Transition {
        match self {
            Stage::PreVote => Transition::Campaign(CampaignReason::Election),
            Stage::Vote => Transition::Lead,
        }
    }
}

impl Candidate {
    pub(crate) fn new(stage: Stage, timeout: u32) -> Self {
        Candidate { stage, votes: Vec::new(), timer: ElectionTimer::new(timeout) }
    }

    /// Records the node's vote for itself. With asynchronous writes, `Raft::on_persisted` does so
    /// when the vote is on disk.
    pub(crate) fn record_own_vote(&mut self, core: &Core<impl Storage>) {
        if !core.config.async_persist {
            self.record(core.id, true);
        }
    }

    /// Records a response. Another response from the same node is a duplicate and has no effect.
    pub(crate) fn record(&mut self, voter: NodeId, granted: bool) {
        if !self.votes.iter().any(|(known, _)| *known == voter) {
            self.votes.push((voter, granted));
        }
    }

    /// Counts the responses of the voters, and returns what the candidate does next. A loser follows in the same
    /// term.
    pub(crate) fn tally(&self, core: &Core<impl Storage>) -> Transition {
        let voters = &core.voters;
        let count = |wanted: bool| {
            let matching = self.votes.iter().filter(|(voter, granted)| {
                *granted == wanted && voters.binary_search(voter).is_ok()
            });
            matching.count()
        };
        match quorum::vote_result(voters.len(), count(true), count(false)) {
            VoteResult::Won => self.stage.won(),
            // Another voter has a newer log, or the group has a leader.
            VoteResult::Lost => Transition::Follow { term: core.term, leader: None },
            VoteResult::Pending => Transition::Stay,
        }
    }

    /// Handles a message of the current term.
    ///
    /// A vote counts only in the stage `Vote`. During a pre-vote, the node can still grant its vote, and then
    /// follows. A request that needs a leader (`Propose`, `TransferLeader`, `ReadIndex`) fails with
    /// [`Error::NotLeader`].
    /// `Campaign` is an election timeout that the driver asks for. `count_votes` counts in any configuration.
    pub(crate) fn step(
        &mut self,
        core: &mut Core<impl Storage>,
        message: Message,
    ) -> Result<Transition> {
        let Message { from, term, body, .. } = message;
        match body {
            Body::VoteResponse { granted } if self.stage == Stage::Vote => {
                self.record(from, granted);
                return Ok(self.count_votes(core));
            }
            // A granted pre-vote carries the requested term, which is the next one.
            Body::PreVoteResponse { granted } if self.stage == Stage::PreVote => {
                if granted == (term == core.term + 1) {
                    self.record(from, granted);
                }
                return Ok(self.count_votes(core));
            }
            // Another candidate has won this term. `Raft::step` has already changed the role in
            // that case.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                unreachable!("a candidate becomes a follower before it handles a leader's message")
            }

            // In an election, a candidate has voted for itself. During the pre-vote it can still
            // vote for others.
            Body::RequestVote { last, .. } => {
                if core.vote(from, last, None)? {
                    return Ok(Transition::Follow { term: core.term, leader: None });
                }
            }
            Body::RequestPreVote { last } => core.pre_vote(from, term, last)?,

            // A candidate knows no leader that could handle these requests.
            Body::Propose { .. } | Body::TransferLeader | Body::ReadIndex { .. } => {
                return Err(Error::NotLeader { leader: None });
            }
            Body::Campaign => return Ok(Transition::Campaign(CampaignReason::Timeout)),
            // The last leader transfers its leadership to this node.
            Body::TimeoutNow => return Ok(Transition::Campaign(CampaignReason::Transfer)),

            // These are responses to the previous stage, requests to a leader, or responses to a
            // leadership that is over.
            Body::VoteResponse { .. }
            | Body::PreVoteResponse { .. }
            | Body::Beat
            | Body::AppendAccept { .. }
            | Body::AppendReject { .. }
            | Body::HeartbeatResponse { .. }
            | Body::Commit { .. }
            | Body::ReadIndexResponse { .. } => {}
        }
        Ok(Transition::Stay)
    }
}
