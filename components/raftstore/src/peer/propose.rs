//! Proposing a command, so that it gets a log entry.
//!
//! Writes wait for other writes of the same iteration: [`proposal_batch`](super::proposal_batch).

use bytes::Bytes;
use engine::WriteBatch;
use proto::RegionId;
use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::metapb::Peer as PeerRecord;
use raft::progress::ProgressState;
use raft::{FollowerStatus, Position};
use slog::info;
use util::clock::Instant;
use util::reply::Reply;

use super::Peer;
use super::proposal_batch::ProposalBatch;
use crate::context::Context;
use crate::error::RegionError;
use crate::message::{
    Admin, AdminResponse, Command, CommandResponse, CommandResult, Header, Proposal, respond_to_all,
};
use crate::{apply, state};

impl Peer {
    /// Executes a command that was admitted: proposes it, or lets it wait for a confirmation of the leadership.
    /// `since` is the time when the command arrived, or `None` for a command of the store itself.
    pub(crate) fn begin(
        &mut self,
        context: &Context,
        since: Option<Instant>,
        header: &Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        assert!(self.is_leader(), "only a leader executes commands");
        assert_eq!(header.region, self.region_id(), "a command is routed to its own region");
        let proposed = match command {
            Command::Read => return self.read(reply),
            Command::Write(changes) => {
                return self.batch_write(context, since, header, changes, reply);
            }
            #[cfg(any(test, feature = "testing"))]
            Command::LogRead { keys } => {
                self.propose_batch(context);
                self.propose(context, apply::encode_read(header.epoch.version, &keys))
            }
            // Raft rejects proposals during a transfer, so the collected writes are proposed first. The transfer
            // has no log entry to wait for, and the client only learns that it has started.
            Command::Admin(Admin::TransferLeader { to }) => {
                self.propose_batch(context);
                let response = self
                    .transfer(context, to)
                    .map(|()| CommandResponse::Admin(AdminResponse::TransferLeader));
                return reply.respond(CommandResult(response));
            }
            Command::Admin(admin) => {
                self.propose_batch(context);
                self.propose_admin(context, header, &admin)
            }
        };
        self.wait_for(proposed, since, vec![reply]);
    }

    /// Keeps the replies until the proposed entry is applied, or responds with the reason why there is no entry.
    fn wait_for(
        &mut self,
        proposed: Result<Position, RegionError>,
        since: Option<Instant>,
        replies: Vec<Reply<CommandResult>>,
    ) {
        match proposed {
            Ok(Position { index, term }) => {
                self.proposals.push(Proposal { index, term, replies }, since);
            }
            Err(error) => respond_to_all(replies, CommandResult(Err(error))),
        }
    }

    /// Adds a write to the batch of this iteration.
    fn batch_write(
        &mut self,
        context: &Context,
        since: Option<Instant>,
        header: &Header,
        changes: WriteBatch,
        reply: Reply<CommandResult>,
    ) {
        assert_eq!(
            header.epoch.version,
            self.region().epoch().version,
            "a write is batched only in the epoch in which it was admitted"
        );
        let term = self.term();
        let entry_bytes_max = context.config.entry_size_max.get();
        if let Some(batch) = &mut self.proposal_batch
            && batch.takes(header, term, &changes, entry_bytes_max)
        {
            return batch.push(changes, reply);
        }
        // The write cannot join the current batch, if there is one. That batch is proposed first, so that the log
        // has the writes in the order in which they were admitted.
        self.propose_batch(context);
        let header = *header;
        let replies = vec![reply];
        self.proposal_batch = Some(ProposalBatch { header, term, changes, since, replies });
    }

    /// Proposes the writes that this iteration has collected.
    pub(super) fn propose_batch(&mut self, context: &Context) {
        let Some(ProposalBatch { header, term, changes, since, replies }) =
            self.proposal_batch.take()
        else {
            return;
        };
        let proposed = if term == self.term() {
            self.propose(context, apply::encode_write(header.epoch.version, &changes))
        } else {
            util::mark!("a batch that was admitted in another term");
            Err(RegionError::Busy("leadership has changed since the command was admitted"))
        };
        // The followers do not need a message of their own about the commit of a write. They can learn of it from
        // the next append or heartbeat.
        if context.config.defer_commit && proposed.is_ok() {
            self.node.defer_commit();
        }
        self.wait_for(proposed, since, replies);
    }

    fn propose(&mut self, context: &Context, data: Bytes) -> Result<Position, RegionError> {
        assert!(self.proposal_batch.is_none(), "no entry overtakes a write");
        if data.len() as u64 > context.config.entry_size_max.get() {
            return Err(RegionError::Rejected("the command is larger than entry-size-max"));
        }
        self.node.propose(data).map_err(|error| self.rejection(&error))
    }

    fn propose_admin(
        &mut self,
        context: &Context,
        header: &Header,
        admin: &Admin,
    ) -> Result<Position, RegionError> {
        assert!(self.proposal_batch.is_none(), "no admin command overtakes a write");
        if let Admin::ChangePeer { change, peer } = admin {
            let replaces = self.voter_replaced_by(*change, *peer);
            return self.propose_change(context, header, *change, *peer, replaces);
        }
        if let Admin::ReplacePeer { old, new } = admin {
            let change = ConfChangeType::AddLearnerNode;
            return self.propose_change(context, header, change, *new, old.id);
        }
        if let Admin::PrepareMerge { target } = admin {
            super::merge::check_prepare(self, context, target)?;
        }
        if let Admin::Split { new_region, .. } = admin
            && is_known(context, *new_region)
        {
            // Every store that has this region would stop when it applies the entry, and again at each start.
            return Err(RegionError::Rejected("the id of the right part is taken"));
        }
        let Some(data) = apply::encode_admin(header, self.own, admin) else {
            return Err(RegionError::Rejected("the command has no log entry"));
        };
        let proposed = self.node.propose(data).map_err(|error| self.rejection(&error))?;
        if let Admin::Split { .. } = admin {
            // The leader does not renew its lease until the split is applied, because the right part may get
            // another leader as soon as the split is committed.
            self.pending_split = Some(proposed.index);
        }
        Ok(proposed)
    }

    fn propose_change(
        &mut self,
        context: &Context,
        header: &Header,
        change: ConfChangeType,
        peer: PeerRecord,
        replaces: u64,
    ) -> Result<Position, RegionError> {
        if change == ConfChangeType::RemoveNode && peer == self.own {
            // If the leader removed itself, its last follower might never learn that it is the only member.
            if let Some(transferee) = self.best_transferee(context, |_| true) {
                self.transfer(context, transferee)?;
            }
            return Err(RegionError::Busy(
                "the leader transfers its leadership before it is removed",
            ));
        }
        let change = apply::encode_change_peer(header, self.own, change, peer);
        let change = ConfChange { replaces, ..change };
        self.node.propose_conf_change(&change).map_err(|error| self.rejection(&error))
    }

    /// Returns the responsive follower with the longest log. A follower that lags or installs a snapshot is not
    /// considered, because it could not lead.
    pub(crate) fn best_transferee(
        &self,
        context: &Context,
        is_suitable: impl Fn(PeerRecord) -> bool,
    ) -> Option<PeerRecord> {
        let status = self.node.status();
        let could_lead = |follower: &&FollowerStatus| {
            if self.lag.is_lagging(self.storage(), follower) || !is_responsive(context, follower) {
                // Raft rejects proposals while it waits for the transferee to catch up.
                return false;
            }
            if follower.is_installing || follower.is_learner {
                // A leader needs the data of the region, and must be a voter.
                return false;
            }
            let Some(peer) = self.find(follower.id) else { return false };
            is_suitable(peer) && matches!(follower.state, ProgressState::Replicate { .. })
        };
        let transferees = status.followers.iter().filter(could_lead);
        let best = transferees.max_by_key(|follower| follower.match_index)?;
        self.find(best.id)
    }

    fn transfer(&mut self, context: &Context, to: PeerRecord) -> Result<(), RegionError> {
        assert!(self.proposal_batch.is_none(), "no leader transfer overtakes a write");
        if to == self.own {
            return Ok(());
        }
        let status = self.node.status();
        let transferee = status.followers.iter().find(|follower| follower.id == to.id);
        // The region accepts no writes during a transfer, so a transfer that is likely to fail or to take long
        // is not started at all.
        //
        // The Raft progress of a leader that has hibernated is older than the store's liveness information.
        let is_store_live = context.liveness.is_live(to.on_store());
        let is_silent = transferee.is_some_and(|transferee| !is_responsive(context, transferee));
        if !is_store_live || is_silent {
            util::mark!("a transferee that does not respond");
            return Err(RegionError::Busy("the transferee does not respond"));
        }
        if transferee.is_some_and(|transferee| transferee.is_installing) {
            util::mark!("a transferee that installs a snapshot");
            return Err(RegionError::Busy("the transferee is installing a snapshot"));
        }
        if self.region().is_learner(to.id) {
            return Err(RegionError::Busy("the transferee is still a learner"));
        }
        if transferee.is_some_and(|transferee| self.lag.is_lagging(self.storage(), transferee)) {
            util::mark!("a transferee that lags");
            return Err(RegionError::Busy("the transferee lags behind"));
        }
        info!(self.log, "leader transfer started"; "to" => to.id);
        self.node.transfer_leader(to.id).map_err(|error| self.rejection(&error))
    }

    /// Returns the reason why Raft rejected a command. The command was certainly not executed.
    pub(crate) fn rejection(&self, error: &raft::Error) -> RegionError {
        match error {
            raft::Error::NotLeader { .. } => {
                RegionError::NotLeader { region: self.region().region_id(), leader: self.leader() }
            }
            raft::Error::Transferring { .. } => {
                RegionError::Busy("a leader transfer is in progress")
            }
            raft::Error::ConfChangePending { .. } => {
                RegionError::Busy("another membership change is in progress")
            }
            raft::Error::Busy { .. } => {
                RegionError::Busy("too many proposed commands are not committed yet")
            }
            raft::Error::Malformed(_)
            | raft::Error::ProtocolViolation { .. }
            | raft::Error::Config(_)
            | raft::Error::Storage(_) => RegionError::Rejected("Raft does not accept the command"),
        }
    }
}

/// Whether a follower has responded to this leader, and did so within the last two heartbeat intervals. The leader
/// proposes nothing during a transfer, so a transferee that is down would stop the region for an election timeout,
/// at each attempt.
pub(super) fn is_responsive(context: &Context, follower: &FollowerStatus) -> bool {
    follower.has_responded && follower.idle_ticks <= 2 * context.config.heartbeat_ticks
}

/// Whether this store has, or had, or knows of a region with this id. The scheduler never gives out an id twice,
/// so a second region with the id is an error.
fn is_known(context: &Context, id: RegionId) -> bool {
    if context.router.delegate(id).is_some() {
        return true;
    }
    // The disk also has the tombstones of removed regions. If it cannot be read, the id counts as taken, because
    // rejecting a split is harmless.
    match state::region_state(&*context.engines.kv, id) {
        Ok(None) => false,
        Ok(Some(_)) | Err(_) => true,
    }
}
