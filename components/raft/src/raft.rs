//! One node of a group: the rules that hold in every role, and the only function that changes
//! roles.

use bytes::Bytes;
use proto::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType};
use slog::{Logger, debug, info};
use util_core::mark;

use crate::candidate::{Candidate, Stage};
use crate::core::{CampaignReason, Core, Transition};
use crate::error::Result;
use crate::follower::Follower;
use crate::leader::Leader;
use crate::log::RaftLog;
use crate::message::{Body, Message, Position};
use crate::storage::Storage;
use crate::timer::ElectionTimer;
use crate::{Config, Error, Index, NodeId, Term};

/// A node of a group: the state that it has in every role, and its role.
///
/// A node acts only when it is called: with a message ([`step`](Raft::step)), a tick
/// ([`tick`](Raft::tick)), a proposal, or a report that entries were written or applied. Its
/// messages collect in the core until [`RawNode`](crate::RawNode) puts them into a `Ready`.
///
/// - **Own vote:** a candidate or leader is a voter that has voted for itself.
/// - **Own pre-vote:** a pre-candidate has granted its own pre-vote.
#[derive(Clone, Debug)]
pub struct Raft<S> {
    pub(crate) core: Core<S>,
    pub(crate) role: Role,
}

/// The role of a node, with the state that only this role needs.
#[derive(Clone, Debug)]
pub enum Role {
    /// Replicates the leader's log.
    Follower(Follower),
    /// Requests votes to become leader.
    Candidate(Candidate),
    /// Leads the group in the current term.
    Leader(Leader),
}

impl<S: Storage> Raft<S> {
    /// Creates a follower from the state in `storage`.
    pub fn new(config: Config, storage: S, logger: Logger) -> Result<Self> {
        let mut core = Core::new(config, storage, logger)?;
        let role = Role::Follower(Follower::new(None, core.random_election_timeout()));
        Ok(Raft { core, role })
    }

    /// Handles a message from another node or from this node's driver. A message that has a term must pass
    /// `check_term`. The role then handles the message, and may ask for a transition.
    ///
    /// After an error the message has had no effect, except that the node may have entered a later term.
    pub fn step(&mut self, message: Message) -> Result<()> {
        if message.term >= self.core.term && self.ignores_candidate(&message.body) {
            mark!("candidate ignored: a leader may have a lease");
            return Ok(());
        }
        if !message.body.has_no_term() && !self.check_term(&message)? {
            return Ok(());
        }
        let core = &mut self.core;
        let next = match &mut self.role {
            Role::Follower(follower) => follower.step(core, message)?,
            Role::Candidate(candidate) => candidate.step(core, message)?,
            Role::Leader(leader) => leader.step(core, message)?,
        };
        self.change_role(next)
    }

    /// Advances the time of the core and of the role by one tick, and makes the transition that the role asks for.
    /// A candidate has only its timer.
    pub fn tick(&mut self) -> Result<()> {
        self.core.tick();
        let next = match &mut self.role {
            Role::Follower(follower) => follower.tick(),
            Role::Candidate(candidate) => candidate.timer.tick(),
            Role::Leader(leader) => leader.tick(&mut self.core),
        };
        self.change_role(next)
    }

    /// Applies the rules about terms, which are the same in every role (paper, section 5.1). Returns whether the
    /// role must handle the message, which it must unless the message is of an earlier term.
    ///
    /// A later term ends the current one, unless the message only has a [hypothetical
    /// term](Body::has_hypothetical_term). A candidate never sees a message of a leader, because that message has
    /// made it a follower.
    /// The sender of a message is the leader only if the message [is from one](Body::is_from_leader).
    fn check_term(&mut self, message: &Message) -> Result<bool> {
        let Message { from, term, body, .. } = message;
        if *term < self.core.term {
            self.reject_old_term(message)?;
            return Ok(false);
        }
        if *term > self.core.term && !body.has_hypothetical_term() {
            self.become_follower(*term, body.is_from_leader().then_some(*from));
        } else if body.is_from_leader() && matches!(self.role, Role::Candidate(_)) {
            // Another candidate has won this term.
            self.become_follower(*term, Some(*from));
        }
        Ok(true)
    }

    /// Responds to a message of an earlier term, which has no other effect. The response tells the sender the
    /// current term. Otherwise a leader that was disconnected would never learn that it was replaced.
    ///
    /// A leader gets an `AppendReject` whose fields are zero, and a candidate a rejection. [`Core::pre_vote`]
    /// responds to a pre-vote. A response gets no response.
    fn reject_old_term(&mut self, message: &Message) -> Result<()> {
        let Message { from, term, body, .. } = message;
        if body.is_from_leader() {
            let body = Body::AppendReject { base_index: 0, hint: Position::default() };
            self.core.send(*from, body);
        } else if let Body::RequestVote { .. } = body {
            self.core.send(*from, Body::VoteResponse { granted: false });
        } else if let Body::RequestPreVote { last } = body {
            self.core.pre_vote(*from, *term, *last)?;
        } else {
            mark!("message of an earlier term");
        }
        Ok(())
    }

    /// Returns whether `body` requests a vote that this node must ignore, because a leader may have
    /// a lease that relies on this node. A candidate that the leader itself asked to campaign is
    /// exempt. Pre-votes are also ignored without check-quorum, because a pre-vote asks whether the
    /// leader is gone.
    fn ignores_candidate(&self, body: &Body) -> bool {
        let is_vote = matches!(body, Body::RequestVote { force: false, .. });
        let is_pre_vote = matches!(body, Body::RequestPreVote { .. });
        let heeds_leader = is_pre_vote || (is_vote && self.core.config.check_quorum);
        ((is_vote || is_pre_vote) && self.core.is_in_lease())
            || (heeds_leader && self.has_active_leader())
    }

    fn has_active_leader(&self) -> bool {
        self.is_leader() || self.lease_ticks_left() > 0
    }

    /// Returns the number of ticks for which the current leader may have a lease that relies on
    /// this node.
    fn lease_ticks_left(&self) -> u32 {
        match &self.role {
            Role::Follower(follower) => follower.lease_ticks_left(self.core.config.election_ticks),
            Role::Candidate(_) | Role::Leader(_) => 0,
        }
    }

    /// Changes the role of this node. No other function does.
    fn change_role(&mut self, next: Transition) -> Result<()> {
        match next {
            Transition::Stay => {}
            Transition::Follow { term, leader } => self.become_follower(term, leader),
            Transition::Campaign(reason) => self.campaign(reason)?,
            Transition::Lead => self.become_leader(),
        }
        #[cfg(test)]
        self.check_invariants();
        Ok(())
    }

    /// Becomes a follower in `term`, of `leader` if it is known, with a new random timeout.
    ///
    /// The role is always a new [`Follower`]. If a follower learns of no leader, the new role takes over its running
    /// `timer`, and nothing else. Otherwise a candidate that cannot win could campaign again and again, and so prevent
    /// the campaign of a node that can win.
    pub fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if !matches!(self.role, Role::Follower(_)) || term > self.core.term {
            debug!(self.core.logger, "following"; "term" => term, "leader" => leader);
        }
        // A later term does not end a lease: the leader may not know the term yet, and still relies
        // on this node.
        if leader.is_none() && self.core.config.check_quorum {
            self.core.respect_lease(self.lease_ticks_left());
        }
        self.core.enter_term(term);
        let mut next = Follower::new(leader, self.core.random_election_timeout());
        if let (Role::Follower(follower), None) = (&self.role, leader) {
            next.timer = follower.timer;
        }
        self.role = Role::Follower(next);
    }

    /// Becomes a candidate in the next term, with a new random timeout, and votes for itself. The function
    /// `campaign` requests the votes of the other voters.
    /// `Candidate::record_own_vote` knows when the own vote counts.
    pub fn become_candidate(&mut self) {
        self.core.enter_term(self.core.term + 1);
        self.core.vote = Some(self.core.id);
        let mut candidate = Candidate::new(Stage::Vote, self.core.random_election_timeout());
        candidate.record_own_vote(&self.core);
        info!(self.core.logger, "campaigning"; "term" => self.core.term);
        self.role = Role::Candidate(candidate);
    }

    /// Becomes a candidate that sends pre-votes. The node counts its own pre-vote immediately, because
    /// a pre-vote does not have to be on disk.
    fn become_pre_candidate(&mut self) {
        let mut candidate = Candidate::new(Stage::PreVote, self.core.random_election_timeout());
        candidate.record(self.core.id, true);
        debug!(self.core.logger, "asking for pre-votes"; "term" => self.core.term);
        self.role = Role::Candidate(candidate);
    }

    /// Becomes the leader of the current term, and appends the empty entry with which the term begins.
    pub fn become_leader(&mut self) {
        assert!(
            matches!(&self.role, Role::Candidate(candidate) if candidate.stage == Stage::Vote),
            "only a candidate becomes leader, not {:?}",
            self.role
        );
        info!(self.core.logger, "leading"; "term" => self.core.term);
        let mut leader = Leader::new(&self.core);
        leader.append_noop(&mut self.core);
        self.role = Role::Leader(leader);
    }

    /// Starts an election unless there is a [`CampaignBlocker`](crate::core::CampaignBlocker) (paper, section 5.2).
    /// The only voter of a group wins it immediately.
    ///
    /// If pre-votes are configured, a campaign for the reason `Timeout` is only a pre-vote: the node keeps its
    /// term, and its requests carry the next one. The requests of a real election carry `force`.
    fn campaign(&mut self, reason: CampaignReason) -> Result<()> {
        let forced = reason == CampaignReason::Transfer;
        if self.core.config.check_quorum && !forced {
            self.core.respect_lease(self.lease_ticks_left());
        }
        if let Some(campaign_blocker) = self.core.campaign_blocker(forced)? {
            mark!("campaign rejected");
            debug!(self.core.logger, "not campaigning"; "reason" => format!("{campaign_blocker:?}"));
            self.reset_timeout();
            return Ok(());
        }
        // `force` overrides leases. If no voter respects leases, `force` is not necessary.
        let uses_leases = self.core.config.check_quorum || self.core.config.restart_wait_ticks > 0;
        let force = forced && uses_leases;
        let last = self.core.log.last()?;
        if self.core.config.pre_vote && reason == CampaignReason::Timeout {
            self.become_pre_candidate();
            self.request_votes(self.core.term + 1, &Body::RequestPreVote { last });
        } else {
            self.become_candidate();
            self.request_votes(self.core.term, &Body::RequestVote { last, force });
        }
        // The only voter of a group wins immediately.
        self.tally()
    }

    /// Sends `body` to all other voters, in a message of `term`.
    fn request_votes(&mut self, term: Term, body: &Body) {
        for to in self.core.others() {
            self.core.outbox.push(Message { from: self.core.id, to, term, body: body.clone() });
        }
    }

    /// Makes the transition that [`Candidate::count_votes`] asks for, if this node is a candidate.
    fn tally(&mut self) -> Result<()> {
        match &self.role {
            Role::Candidate(candidate) => {
                let next = candidate.count_votes(&self.core);
                self.change_role(next)
            }
            Role::Follower(_) | Role::Leader(_) => Ok(()),
        }
    }

    /// Starts a new election timeout, because the node was not allowed to campaign.
    /// The timeout is a new random one. A leader has none.
    fn reset_timeout(&mut self) {
        let timer = ElectionTimer::new(self.core.random_election_timeout());
        match &mut self.role {
            Role::Follower(follower) => follower.timer = timer,
            Role::Candidate(candidate) => candidate.timer = timer,
            Role::Leader(_) => {}
        }
    }

    /// Lets the leader append a proposal, and returns its position. The proposal is committed if an entry of that
    /// term is applied at that index. Other roles fail with [`Error::NotLeader`].
    pub fn propose(&mut self, entry_type: EntryType, data: Bytes) -> Result<Position> {
        match &mut self.role {
            Role::Leader(leader) => leader.propose(&mut self.core, entry_type, data),
            Role::Follower(follower) => Err(Error::NotLeader { leader: follower.leader }),
            Role::Candidate(_) => Err(Error::NotLeader { leader: None }),
        }
    }

    /// Changes the voters after the state machine has applied a membership change. Returns the new
    /// voters, which the driver saves with the state machine.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> Result<ConfState> {
        if self.core.log.is_installing_snapshot() {
            // The state machine is still applying entries from before a snapshot. The voters of
            // the snapshot are already in effect, and the old change could bring back a voter that
            // has been removed since.
            return Ok(self.core.conf_state());
        }
        if self.core.joint.is_none() {
            self.core.enter_joint(change);
            self.change_learners(change);
            self.change_voters(change)?;
        } else if self.core.accepts_change(change) {
            self.leave_joint(change.node_id)?;
        }
        Ok(self.core.conf_state())
    }

    /// Adds or removes a voter, and tells the role of a leader. `AddLearnerNode` leaves the voters as they are. A
    /// leader that is removed sends its last appends, so that the followers learn of the commit, and then becomes a
    /// follower.
    pub(crate) fn change_voters(&mut self, change: &ConfChange) -> Result<()> {
        let mut voters = self.core.voters.clone();
        match change.change_type() {
            ConfChangeType::AddNode => voters.push(change.node_id),
            ConfChangeType::RemoveNode => voters.retain(|voter| *voter != change.node_id),
            ConfChangeType::AddLearnerNode => {}
        }
        self.core.set_voters(voters);
        if let Role::Leader(leader) = &mut self.role {
            leader.change_voters(&mut self.core, change);
            if !self.core.is_voter() {
                // Tells the followers, as its last action as leader, that its removal is committed.
                mark!("leader removed");
                leader.flush(&mut self.core)?;
                self.become_follower(self.core.term, None);
            }
        }
        Ok(())
    }

    /// Handles the report that entries are on disk, and with them the node's own vote in `vote_term`. A leader counts
    /// its own entries. With `async_persist`, a candidate or pre-candidate of this term counts its own vote, and may
    /// win by it.
    pub(crate) fn on_persisted(&mut self, vote_term: Option<Term>) -> Result<()> {
        match &mut self.role {
            Role::Candidate(candidate)
                if self.core.config.async_persist && vote_term == Some(self.core.term) =>
            {
                candidate.record(self.core.id, true);
                self.tally()
            }
            Role::Leader(leader) => {
                leader.on_persisted(&mut self.core);
                Ok(())
            }
            Role::Follower(_) | Role::Candidate(_) => Ok(()),
        }
    }

    /// Handles the report that the state machine has applied all entries up to `index`.
    pub(crate) fn on_applied(&mut self, index: Index) {
        self.core.log.applied_to(index);
        if !matches!(self.role, Role::Leader(_)) {
            // A follower does not send entries. A leader keeps them for a while for its followers.
            self.core.log.unstable.evict(self.core.log.applied);
        }
    }

    /// Returns the next committed entries for the state machine.
    pub(crate) fn take_next_entries(&mut self) -> Result<Vec<Entry>> {
        let entries = self.core.log.take_next_entries()?;
        if let Role::Leader(leader) = &mut self.role {
            leader.reduce_pending_bytes(&entries);
        }
        Ok(entries)
    }

    /// Returns the messages to send, for tests that need no whole `Ready`.
    #[cfg(test)]
    pub(crate) fn take_messages(&mut self) -> Vec<Message> {
        self.flush().expect("the storage in memory does not fail");
        std::mem::take(&mut self.core.outbox)
    }

    /// Creates the messages that were delayed so that several steps share them.
    pub(crate) fn flush(&mut self) -> Result<()> {
        match &mut self.role {
            Role::Leader(leader) => leader.flush(&mut self.core),
            Role::Follower(_) | Role::Candidate(_) => Ok(()),
        }
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.core.id
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.core.term
    }

    /// Returns the role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Returns the voters as of the last applied change, sorted. A voter whose removal was
    /// [reported](crate::removal) is no longer among them.
    pub fn voters(&self) -> &[NodeId] {
        &self.core.voters
    }

    /// Returns the log.
    pub fn log(&self) -> &RaftLog<S> {
        &self.core.log
    }

    /// Returns the leader of the current term, if this node knows it.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.core.id),
        }
    }

    /// Returns whether this node believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Panics if an invariant does not hold. The function is fast enough for tests and simulations
    /// to call it after each step.
    pub fn check_invariants(&self) {
        self.core.check_invariants();
        let votes_for_itself = self.core.vote == Some(self.core.id);
        match &self.role {
            Role::Follower(_) => {}
            Role::Candidate(candidate) => match candidate.stage {
                Stage::Vote => assert!(votes_for_itself, "a candidate must vote for itself"),
                Stage::PreVote => assert!(
                    candidate.votes.iter().any(|(voter, _)| *voter == self.core.id),
                    "a pre-candidate must grant its own pre-vote"
                ),
            },
            Role::Leader(leader) => {
                assert!(votes_for_itself, "a leader must have voted for itself");
                leader.check_invariants(&self.core);
            }
        }
    }
}
