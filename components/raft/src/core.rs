//! The state that a node has in every role: its id, the voters, term and vote, the log, and the
//! messages to send. The transitions between roles are here as well, because every role returns
//! them.

use proto::eraftpb::{ConfState, Entry, HardState, Joint};
use slog::Logger;
use util_core::{Rng, mark};

use crate::error::{Result, StorageError};
use crate::log::RaftLog;
use crate::message::{Body, Message, Position};
use crate::reads::ReadState;
use crate::storage::Storage;
use crate::{Config, Error, NodeId, Term};

/// The state that all roles use. Each role adds fields of its own, which end with the role.
///
/// - **Monotonic term:** `term` never decreases, and `vote` changes at most once within a term.
/// - **Sorted voters:** `voters` is sorted, without duplicates.
#[derive(Clone, Debug)]
pub struct Core<S> {
    /// The id of this node.
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    /// The voters of the group as of the last applied membership change, except a voter whose removal was
    /// [reported](crate::removal).
    pub(crate) voters: Vec<NodeId>,
    /// The [learners](crate::learners) as of the same change. They are not voters.
    pub(crate) learners: Vec<NodeId>,
    /// The [joint configuration](crate::joint) as of the same change.
    pub(crate) joint: Option<Joint>,
    /// The latest term that this node knows.
    pub(crate) term: Term,
    /// The candidate that this node has voted for in `term`.
    pub(crate) vote: Option<NodeId>,
    pub(crate) log: RaftLog<S>,
    /// Messages to send; the next `Ready` takes them.
    pub(crate) outbox: Vec<Message>,
    /// Confirmed reads of this node's own clients.
    pub(crate) read_states: Vec<ReadState>,
    /// The number of ticks for which a leader that this node no longer follows may still have a
    /// lease. Until then, this node supports no candidate, not even itself.
    lease_ticks: u32,
    rng: Rng,
    pub(crate) logger: Logger,
}

/// The transition that a role asks for. Only `Raft::change_role` changes roles.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Transition {
    /// Keep the role.
    Stay,
    /// Become a follower in this term, of this leader if it is known.
    Follow { term: Term, leader: Option<NodeId> },
    /// Start an election.
    Campaign(CampaignReason),
    /// Become leader, because this node has won the election.
    Lead,
}

/// The reason why a node campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignReason {
    /// The election timeout has passed, or the driver requests an election.
    Timeout,
    /// The node has won the pre-vote.
    Election,
    /// The leader transfers its leadership to this node.
    Transfer,
}

/// The reason why a node must not campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignBlocker {
    /// The node is not a voter of the group, or does not know yet that it is one.
    NotMember,
    /// A leader may still have a lease that relies on this node, perhaps from before a restart.
    InLease,
    /// The state machine is installing a snapshot. As a leader, the node could not serve any
    /// request until the installation is complete.
    Installing,
    /// The node has not applied a committed membership change, so it would count the votes of the
    /// wrong voters.
    UnappliedChange,
}

impl<S: Storage> Core<S> {
    /// Creates the state from what `storage` has saved.
    pub(crate) fn new(config: Config, storage: S, logger: Logger) -> Result<Self> {
        config.validate()?;
        let (hard_state, conf_state) = storage.initial_state()?;
        let voters = if config.peers.is_empty() { conf_state.nodes } else { config.peers.clone() };
        let HardState { term, vote, commit } = hard_state;
        let vote = (vote != 0).then_some(vote);
        // The state machine may be ahead of the saved commit index, which is written without a
        // sync.
        let committed = commit.max(config.applied).max(storage.first_index() - 1);
        if committed > storage.last_index() {
            return Err(Error::Malformed("the log on disk ends before the commit index"));
        }
        let rng = Rng::new(config.seed).fork("election timeout").fork(&config.id.to_string());
        let mut core = Core {
            id: config.id,
            voters: Vec::new(),
            learners: conf_state.learners,
            joint: conf_state.joint,
            term,
            vote,
            log: RaftLog::new(storage, committed, &config),
            outbox: Vec::new(),
            read_states: Vec::new(),
            lease_ticks: config.restart_wait_ticks,
            rng,
            logger,
            config,
        };
        core.set_voters(voters);
        if core.voters == [core.id] && core.learners.is_empty() {
            // No other voter can be a leader with a lease. A node that does not know its voters
            // may have responded to a leader, so that node waits.
            core.lease_ticks = 0;
        }
        Ok(core)
    }

    /// Adds a message with `body` to the outbox, for the node `to` and in the current term.
    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        self.outbox.push(Message { from: self.id, to, term: self.term, body });
    }

    /// Sets the voters, sorted and without duplicates.
    pub(crate) fn set_voters(&mut self, mut voters: Vec<NodeId>) {
        voters.sort_unstable();
        voters.dedup();
        self.voters = voters;
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.voters.binary_search(&self.id).is_ok()
    }

    pub(crate) fn conf_state(&self) -> ConfState {
        ConfState { nodes: self.voters.clone(), learners: self.learners.clone(), joint: self.joint }
    }

    /// Adopts the configuration of a snapshot.
    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.set_voters(conf_state.nodes);
        self.learners = conf_state.learners;
        self.joint = conf_state.joint;
    }

    /// Returns all voters except this node.
    pub(crate) fn others(&self) -> impl Iterator<Item = NodeId> + use<S> {
        let id = self.id;
        self.voters.clone().into_iter().filter(move |voter| *voter != id)
    }

    /// Returns the state that must survive a restart.
    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote.unwrap_or(0), commit: self.log.committed }
    }

    /// Returns a random election timeout from `[n, 2n)` ticks, where `n` is `election_ticks`.
    pub(crate) fn random_election_timeout(&mut self) -> u32 {
        let election_ticks = self.config.election_ticks;
        let extra = self.rng.below(u64::from(election_ticks));
        election_ticks + u32::try_from(extra).expect("less than election_ticks")
    }

    pub(crate) fn tick(&mut self) {
        self.lease_ticks = self.lease_ticks.saturating_sub(1);
    }

    /// Supports no candidate for this number of ticks, because a leader may have a lease.
    pub(crate) fn respect_lease(&mut self, ticks: u32) {
        self.lease_ticks = self.lease_ticks.max(ticks);
    }

    /// Returns whether a leader that this node no longer follows may still have a lease.
    pub(crate) fn is_in_lease(&self) -> bool {
        self.lease_ticks > 0
    }

    /// Enters `term`, which is the current term or a later one. In a later term, the node has not
    /// voted yet.
    pub(crate) fn enter_term(&mut self, term: Term) {
        assert!(term >= self.term, "term {} must not decrease to {term}", self.term);
        if term > self.term {
            self.term = term;
            self.vote = None;
        }
    }

    /// Handles a vote request in the current term, sends the response, and returns whether the vote
    /// was granted.
    ///
    /// A node votes for the first candidate that requests its vote, unless the candidate's log is
    /// behind its own: such a log may lack a committed entry (paper, section 5.4.1). A node that
    /// knows the leader of the term grants no vote, because the election is over.
    /// A vote that it has granted is always repeated for the same candidate.
    pub(crate) fn vote(
        &mut self,
        candidate: NodeId,
        last: Position,
        leader: Option<NodeId>,
    ) -> Result<bool> {
        let is_free = match self.vote {
            Some(voted) => voted == candidate,
            None => leader.is_none(),
        };
        let granted = is_free && self.log.is_up_to_date(last)?;
        if granted {
            self.vote = Some(candidate);
        } else if is_free {
            mark!("vote rejected: the log is behind");
        }
        self.send(candidate, Body::VoteResponse { granted });
        Ok(granted)
    }

    /// Responds whether this node would vote for `candidate` in the later term `term`. The response
    /// does not bind this node, so it may grant pre-votes to several candidates.
    pub(crate) fn pre_vote(&mut self, candidate: NodeId, term: Term, last: Position) -> Result<()> {
        let granted = term > self.term && self.log.is_up_to_date(last)?;
        // A granted pre-vote carries the requested term. A rejection carries the term of this node,
        // so that a candidate with an older term learns of it.
        let term = if granted { term } else { self.term };
        let body = Body::PreVoteResponse { granted };
        self.outbox.push(Message { from: self.id, to: candidate, term, body });
        Ok(())
    }

    /// Returns the reason why this node must not campaign now, if there is one. `forced` means that
    /// the leader requested the campaign and has given up its lease.
    pub(crate) fn campaign_blocker(&self, forced: bool) -> Result<Option<CampaignBlocker>> {
        if !self.is_voter() {
            return Ok(Some(CampaignBlocker::NotMember));
        }
        if self.is_in_lease() && !forced {
            return Ok(Some(CampaignBlocker::InLease));
        }
        if self.log.is_installing_snapshot() {
            return Ok(Some(CampaignBlocker::Installing));
        }
        if self.has_unapplied_change()? {
            return Ok(Some(CampaignBlocker::UnappliedChange));
        }
        Ok(None)
    }

    /// Returns whether there is a committed membership change that is not applied. If these entries are compacted
    /// already, they count as a change.
    fn has_unapplied_change(&self) -> Result<bool, StorageError> {
        let unapplied = self.log.first_unapplied()..self.log.committed + 1;
        match self.log.has_entry(unapplied, self.config.message_bytes_max, Entry::is_conf_change) {
            // Storage may have compacted entries before they were applied. They may contain a
            // change.
            Err(StorageError::Compacted) => Ok(true),
            found => found,
        }
    }

    pub(crate) fn check_invariants(&self) {
        assert!(
            self.voters.is_sorted_by(|a, b| a < b),
            "voters must be sorted and unique: {:?}",
            self.voters
        );
        self.log.check_invariants();
    }
}
