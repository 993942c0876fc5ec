//! The leader: appends, replicates, commits, confirms reads, and transfers its leadership.
//!
//! A step only records what has changed. The leader creates its appends when the driver takes a
//! `Ready` (`Leader::flush`). So each follower receives one append with all new entries and the
//! latest commit index, however many proposals and responses have arrived.
//!
//! Invariants:
//!
//! - **Complete progress:** `progress` has exactly the voters of the group, sorted, and `learners` the learners.
//! - **Bounded match index:** no `match_index` is beyond the leader's log.
//! - **No-op entry:** the log has an entry of the leader's own term, at `term_start`.

use bytes::Bytes;
use proto::eraftpb::{ConfChange, Entry, EntryType};
use util_core::mark;

use crate::core::{Core, Transition};
use crate::error::Result;
use crate::message::{Body, Message, Position};
use crate::progress::Progress;
use crate::quorum;
use crate::reads::{ReadState, Reads};
use crate::replicate::replicate;
use crate::storage::Storage;
use crate::unstable::entry_bytes;
use crate::{Error, Index, NodeId};

/// The state of a leader.
#[derive(Clone, Debug)]
pub struct Leader {
    /// The replication progress of each voter, including the leader.
    pub(crate) progress: Vec<Progress>,
    /// The replication progress of the [learners](crate::learners).
    pub(crate) learners: Vec<Progress>,
    /// The index of the empty entry with which the leader's term begins. The leader knows which
    /// entries are committed only when this entry is committed.
    pub(crate) term_start: Index,
    /// The index of the last membership change, or an upper bound for it. The leader accepts the
    /// next change when this index is applied.
    pending_change: Index,
    /// The leader transfer in progress.
    transfer: Option<Transfer>,
    /// The leader has sent a `TimeoutNow`, which overrides leases. It cannot have a lease in this
    /// term any more, because the network may deliver that message at any later time.
    has_given_up_lease: bool,
    reads: Reads,
    /// Bytes of proposals that are not yet handed out for applying.
    pending_bytes: u64,
    /// Ticks since the last heartbeat.
    heartbeat_elapsed: u32,
    /// Ticks since the last check of the quorum.
    quorum_elapsed: u32,
    /// A follower may need an append.
    pub(crate) is_dirty: bool,
}

/// A leader transfer in progress.
#[derive(Clone, Debug)]
struct Transfer {
    to: NodeId,
    ticks: u32,
}

impl Leader {
    /// Creates a leader that assumes that all logs are equal to its own, until a response shows
    /// otherwise.
    pub(crate) fn new(core: &Core<impl Storage>) -> Self {
        let term_start = core.log.last_index() + 1;
        let progress = core.voters.iter().map(|voter| Progress::new(*voter, term_start));
        Leader {
            progress: progress.collect(),
            learners: core.learners.iter().map(|id| Progress::new(*id, term_start)).collect(),
            term_start,
            // The end of the log may contain a membership change. Searching for it is not worth the
            // reads.
            pending_change: term_start - 1,
            transfer: None,
            has_given_up_lease: false,
            reads: Reads::default(),
            pending_bytes: 0,
            heartbeat_elapsed: 0,
            quorum_elapsed: 0,
            is_dirty: false,
        }
    }

    /// Appends the empty entry that begins the term. When it is committed, all earlier entries are
    /// committed as well (paper, sections 5.4.2 and 8).
    pub(crate) fn append_noop(&mut self, core: &mut Core<impl Storage>) {
        self.on_persisted(core);
        self.append(core, Entry::default());
    }

    /// Advances the time by one tick, and sends heartbeats every `heartbeat_ticks`.
    pub(crate) fn tick(&mut self, core: &mut Core<impl Storage>) -> Transition {
        for progress in self.all_mut() {
            progress.tick(&core.config);
        }
        if let Some(transfer) = &mut self.transfer {
            transfer.ticks += 1;
            if transfer.ticks >= core.config.election_ticks {
                mark!("transfer cancelled");
                self.transfer = None;
            }
        }
        self.quorum_elapsed += 1;
        if self.quorum_elapsed >= core.config.election_ticks {
            self.quorum_elapsed = 0;
            if core.config.check_quorum && !self.check_quorum(core) {
                mark!("leader without a quorum");
                return Transition::Follow { term: core.term, leader: None };
            }
        }
        self.heartbeat_elapsed += 1;
        if self.heartbeat_elapsed >= core.config.heartbeat_ticks {
            self.broadcast_heartbeat(core);
        }
        Transition::Stay
    }

    /// Handles a message of the current term, with the methods below. A message of another leader is an
    /// [`Error::ProtocolViolation`].
    /// `Beat` sends heartbeats, `Propose` proposes each of its entries, and a vote request is rejected.
    pub(crate) fn step(
        &mut self,
        core: &mut Core<impl Storage>,
        message: Message,
    ) -> Result<Transition> {
        let Message { from, term, body, .. } = message;
        match body {
            // Requests of the driver, or forwarded by a follower.
            Body::Beat => self.broadcast_heartbeat(core),
            Body::Propose { entries } => {
                for entry in entries {
                    self.propose(core, entry.entry_type(), entry.data)?;
                }
            }
            Body::TransferLeader => self.transfer_to(core, from),
            Body::ReadIndex { context } => self.read_index(core, from, context)?,

            // Responses of the followers.
            Body::AppendAccept { match_index } => {
                if self.on_append_accept(core, from, match_index)? {
                    self.send_timeout_now(core);
                }
            }
            Body::AppendReject { base_index, hint } => {
                self.on_append_reject(core, from, base_index, hint)?;
            }
            Body::HeartbeatResponse { round, is_installing, lease_duration } => {
                self.on_heartbeat_response(core, from, round, lease_duration, is_installing);
            }

            // The leader has voted for itself in this term.
            Body::RequestVote { last, .. } => {
                core.vote(from, last, Some(core.id))?;
            }
            Body::RequestPreVote { last } => core.pre_vote(from, term, last)?,

            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                return Err(Error::ProtocolViolation { from, why: "a second leader in this term" });
            }
            // These are late responses to the leader's campaign, or requests to become leader.
            Body::Campaign
            | Body::TimeoutNow
            | Body::VoteResponse { .. }
            | Body::PreVoteResponse { .. }
            | Body::Commit { .. }
            | Body::ReadIndexResponse { .. } => {}
        }
        Ok(Transition::Stay)
    }

    /// Appends a proposal to the log, and returns its position.
    ///
    /// During a transfer it fails first of all, with [`Error::Transferring`]. A membership change that passes the limit
    /// on bytes fails with [`Error::ConfChangePending`] until the previous one, at `pending_change`, is applied.
    pub(crate) fn propose(
        &mut self,
        core: &mut Core<impl Storage>,
        entry_type: EntryType,
        data: Bytes,
    ) -> Result<Position> {
        if let Some(Transfer { to, .. }) = self.transfer {
            return Err(Error::Transferring { to });
        }
        let entry = Entry { entry_type: entry_type.into(), data, ..Entry::default() };
        let bytes = entry_bytes(&entry);
        if self.pending_bytes > 0 && self.pending_bytes + bytes > core.config.pending_bytes_max {
            mark!("proposal rejected: too much is pending");
            return Err(Error::Busy { limit: "pending-bytes-max" });
        }
        if entry_type == EntryType::EntryConfChange {
            if core.log.applied < self.pending_change {
                return Err(Error::ConfChangePending { index: self.pending_change });
            }
            self.pending_change = core.log.last_index() + 1;
        }
        self.pending_bytes += bytes;
        Ok(self.append(core, entry))
    }

    fn append(&mut self, core: &mut Core<impl Storage>, entry: Entry) -> Position {
        let position = Position { term: core.term, index: core.log.last_index() + 1 };
        core.log.append(Entry { index: position.index, term: position.term, ..entry });
        self.is_dirty = true;
        if !core.matches_after_persist() {
            self.update_own_match(core, position.index);
            // The leader's own match index is the highest, so it advances the commit index only in a group of one.
            if core.voters.len() == 1 {
                self.advance_commit(core);
            }
        }
        position
    }

    /// Advances the leader's own match index to its last persisted entry.
    pub(crate) fn on_persisted(&mut self, core: &mut Core<impl Storage>) {
        let stabled = core.log.stabled();
        self.update_own_match(core, stabled);
        self.advance_commit(core);
    }

    fn update_own_match(&mut self, core: &Core<impl Storage>, index: Index) {
        if let Some(own) = self.progress.iter_mut().find(|progress| progress.id == core.id) {
            own.accepted(index);
        }
    }

    /// Commits the entries that are replicated on a quorum, as far as that is safe.
    fn advance_commit(&mut self, core: &mut Core<impl Storage>) {
        let index = match core.joint {
            None => self.majority_index(),
            Some(_) => core.quorum_value(self.progress.iter().map(|it| (it.id, it.match_index))),
        };
        self.maybe_commit(core, index);
    }

    /// Returns the highest index that a majority of the voters has.
    fn majority_index(&self) -> Index {
        let mut few = [0; 8];
        let mut many = Vec::new();
        let matches = if let Some(matches) = few.get_mut(..self.progress.len()) {
            matches
        } else {
            many.resize(self.progress.len(), 0);
            &mut many[..]
        };
        for (slot, progress) in matches.iter_mut().zip(&self.progress) {
            *slot = progress.match_index;
        }
        quorum::quorum_value(matches)
    }

    /// Commits the entries up to `index`, which a quorum has, unless a later leader could still overwrite them (paper,
    /// Figure 8). The followers must learn of a new commit index.
    fn maybe_commit(&mut self, core: &mut Core<impl Storage>, index: Index) {
        if index > core.log.committed && index >= self.term_start {
            core.log.commit_to(index);
            self.is_dirty = true;
        }
    }

    /// Handles the acknowledgement that the log of `from` is equal to the leader's up to `match_index`. Returns
    /// whether this is more than the leader knew. The follower may then need its next append, even if nothing is committed.
    ///
    /// A sender that is no follower is ignored. An index beyond the log is an [`Error::ProtocolViolation`].
    fn on_append_accept(
        &mut self,
        core: &mut Core<impl Storage>,
        from: NodeId,
        match_index: Index,
    ) -> Result<bool> {
        if match_index > core.log.last_index() {
            return Err(Error::ProtocolViolation {
                from,
                why: "it accepted entries that do not exist",
            });
        }
        let Some(progress) = self.follower(core.id, from) else { return Ok(false) };
        let has_advanced = progress.accepted(match_index);
        if has_advanced {
            self.is_dirty = true;
            self.advance_commit(core);
        }
        Ok(has_advanced)
    }

    /// Handles the rejection of an append after `base_index`, so that the next append to `from` begins earlier. The
    /// logs may be equal up to `hint`. The leader first moves the hint back over the terms that the follower cannot
    /// have.
    /// A sender that is no follower is ignored.
    fn on_append_reject(
        &mut self,
        core: &mut Core<impl Storage>,
        from: NodeId,
        base_index: Index,
        hint: Position,
    ) -> Result<()> {
        let Some(progress) = self.follower(core.id, from) else { return Ok(()) };
        // The follower has already skipped the terms that this log cannot have there. Now the
        // leader skips the terms that the follower's log cannot have (paper, end of section 5.3).
        let hint = core.log.find_conflict_by_term(hint.index, hint.term)?;
        progress.rejected(base_index, hint);
        self.is_dirty = true;
        Ok(())
    }

    fn on_heartbeat_response(
        &mut self,
        core: &mut Core<impl Storage>,
        from: NodeId,
        round: u64,
        lease_duration: u64,
        is_installing: bool,
    ) {
        let last_index = core.log.last_index();
        let sent_round = self.reads.round;
        let Some(progress) = self.follower(core.id, from) else { return };
        progress.on_heartbeat_response(last_index, &core.config);
        // A response from before the follower restarted with other settings may arrive late. Its
        // lease ends earlier.
        if round >= progress.round && round <= sent_round {
            progress.round = round;
            progress.lease_duration = lease_duration;
        }
        let was_installing = std::mem::replace(&mut progress.is_installing, is_installing);
        self.is_dirty = true;
        self.serve_reads(core);
        if was_installing && !is_installing {
            self.send_timeout_now(core);
        }
    }

    /// Returns the progress of the follower `id`, or `None` if that node is not a follower.
    fn follower(&mut self, own: NodeId, id: NodeId) -> Option<&mut Progress> {
        let progress = self.all_mut().find(|progress| progress.id == id && id != own);
        if progress.is_none() {
            mark!("response from a node that is not a follower");
        }
        progress
    }

    fn followers(&mut self, own: NodeId) -> impl Iterator<Item = &mut Progress> {
        self.all_mut().filter(move |progress| progress.id != own)
    }

    /// Sends a heartbeat to all followers, and begins the next interval. A heartbeat has the commit index only as
    /// far as its follower is known to have the leader's log. The *round* gets a sequence number if the leader
    /// needs the responses.
    fn broadcast_heartbeat(&mut self, core: &mut Core<impl Storage>) {
        let is_numbered =
            core.config.check_quorum || self.reads.are_waiting() || self.reads.want_round();
        let round = if is_numbered { self.start_round(core) } else { 0 };
        self.heartbeat_elapsed = 0;
        for progress in self.followers(core.id) {
            let commit = progress.match_index.min(core.log.committed);
            core.send(progress.id, Body::Heartbeat { commit, round });
        }
        if is_numbered {
            // The only voter of a group is a majority by itself.
            self.serve_reads(core);
        }
        // The leader does not need cached entries that all voters have and that its own state
        // machine has applied.
        let slowest = self.progress.iter().map(|progress| progress.match_index).min();
        core.log.unstable.evict(slowest.unwrap_or(0).min(core.log.applied));
    }

    fn start_round(&mut self, core: &Core<impl Storage>) -> u64 {
        // Until an entry of its term is committed, a leader's commit index may be too low.
        let knows_commit = core.log.committed >= self.term_start;
        self.reads.start_round(knows_commit.then_some(core.log.committed))
    }

    /// Adds a read that the node `from` requests.
    fn read_index(
        &mut self,
        core: &Core<impl Storage>,
        from: NodeId,
        context: Bytes,
    ) -> Result<()> {
        if self.reads.len() >= core.config.pending_reads_max {
            mark!("read rejected: too many are pending");
            return Err(Error::Busy { limit: "pending-reads-max" });
        }
        self.reads.add(from, context);
        self.is_dirty = true;
        Ok(())
    }

    fn serve_reads(&mut self, core: &mut Core<impl Storage>) {
        let round = self.confirmed_round(core);
        for read in self.reads.take_confirmed(round) {
            let index = read.index;
            let context = read.context;
            if read.from == core.id {
                core.read_states.push(ReadState { index, context });
            } else {
                core.send(read.from, Body::ReadIndexResponse { index, context });
            }
        }
    }

    /// Returns the latest round that a majority has acknowledged.
    fn confirmed_round(&self, core: &Core<impl Storage>) -> u64 {
        let round = |progress: &Progress| {
            (progress.id, if progress.id == core.id { self.reads.round } else { progress.round })
        };
        core.quorum_value(self.progress.iter().map(round))
    }

    /// Returns the latest round that the leader has sent.
    pub(crate) fn round(&self) -> u64 {
        self.reads.round
    }

    /// Returns the round that a lease may be based on, if the leader may have a lease.
    ///
    /// The state machine must have applied an entry of this term. Only then has it applied
    /// everything that earlier leaders committed. The leader must not have sent a `TimeoutNow`,
    /// because that message overrides leases.
    pub(crate) fn lease_round(&self, core: &Core<impl Storage>) -> Option<u64> {
        let is_settled = core.log.applied >= self.term_start;
        let is_staying = self.transfer.is_none() && !self.has_given_up_lease;
        let round = self.confirmed_round(core);
        (core.config.check_quorum && is_settled && is_staying && round > 0).then_some(round)
    }

    /// Returns the shortest lease duration of the voters that have acknowledged `round`, including
    /// this node.
    pub(crate) fn lease_duration(&self, core: &Core<impl Storage>, round: u64) -> u64 {
        let others =
            self.progress.iter().filter(|other| other.id != core.id && other.round >= round);
        let shortest =
            others.map(|other| other.lease_duration).chain([core.config.lease_duration]).min();
        shortest.unwrap_or_default()
    }

    /// Starts a leader transfer to `transferee` (thesis, section 3.10). From now on the leader rejects proposals, and
    /// sends the transferee what it lacks. One that has the whole log gets no append, only `TimeoutNow`. If the
    /// transferee does not become leader within an election timeout, `tick` cancels the transfer.
    ///
    /// A repeated request changes nothing, and one for the leader itself cancels the transfer. A request for a node
    /// that is no follower, or cannot lead, is ignored.
    fn transfer_to(&mut self, core: &mut Core<impl Storage>, transferee: NodeId) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.to == transferee) {
            mark!("repeated transfer to the same transferee");
            return;
        }
        if transferee == core.id {
            mark!("transfer to the leader itself");
            self.transfer = None;
            return;
        }
        if self.cannot_lead(core, transferee) {
            return;
        }
        let last_index = core.log.last_index();
        let Some(progress) = self.follower(core.id, transferee) else { return };
        if progress.match_index < last_index {
            progress.require_append();
            self.is_dirty = true;
        }
        self.transfer = Some(Transfer { to: transferee, ticks: 0 });
        self.send_timeout_now(core);
    }

    /// Returns whether the follower `id` would not campaign.
    fn cannot_lead(&self, core: &Core<impl Storage>, id: NodeId) -> bool {
        if core.learners.contains(&id) {
            mark!("transfer to a learner");
            return true;
        }
        let is_installing = self.all().any(|progress| progress.id == id && progress.is_installing);
        if is_installing {
            mark!("transfer to a node that installs a snapshot");
        }
        is_installing
    }

    /// Asks the transferee to campaign, if it has the whole log and its state machine installs no snapshot. The
    /// leader gives up its lease by that.
    fn send_timeout_now(&mut self, core: &mut Core<impl Storage>) {
        let Some(Transfer { to, .. }) = self.transfer else { return };
        let last_index = core.log.last_index();
        let has_all = |progress: &Progress| {
            progress.id == to && progress.match_index == last_index && !progress.is_installing
        };
        if self.progress.iter().any(has_all) {
            self.has_given_up_lease = true;
            core.send(to, Body::TimeoutNow);
        }
    }

    /// Returns whether the leader has received messages from a majority since the last call.
    fn check_quorum(&mut self, core: &Core<impl Storage>) -> bool {
        let is_active = |id| self.progress.iter().any(|it| it.id == id && it.is_active);
        let has_quorum = core.is_quorum(|id| id == core.id || is_active(id));
        for progress in &mut self.progress {
            progress.is_active = false;
        }
        has_quorum
    }

    /// Makes the progress match the voters after a membership change. A new voter counts as active, and is
    /// assumed to have the whole log. A transfer to the node of the change ends. The remaining voters may already
    /// be a majority for more entries and reads.
    pub(crate) fn change_voters(&mut self, core: &mut Core<impl Storage>, change: &ConfChange) {
        let next_index = core.log.last_index() + 1;
        self.progress.retain(|progress| core.voters.binary_search(&progress.id).is_ok());
        for voter in &core.voters {
            if self.progress.iter().all(|progress| progress.id != *voter) {
                let mut newcomer = Progress::new(*voter, next_index);
                // A new voter counts as active. Otherwise the leader could step down because of
                // the change.
                newcomer.is_active = true;
                self.progress.push(newcomer);
            }
        }
        self.progress.sort_unstable_by_key(|progress| progress.id);
        if self.transfer.as_ref().is_some_and(|transfer| transfer.to == change.node_id) {
            self.transfer = None;
        }
        // The remaining voters may already be a majority for more entries and reads.
        self.advance_commit(core);
        self.serve_reads(core);
        self.is_dirty = true;
    }

    /// Subtracts the entries that were handed out for applying from the pending bytes. Entries up to
    /// `term_start` are not proposals of this leader, so they were never added.
    pub(crate) fn reduce_pending_bytes(&mut self, entries: &[Entry]) {
        let own = entries.iter().filter(|entry| entry.index > self.term_start);
        self.pending_bytes = self.pending_bytes.saturating_sub(own.map(entry_bytes).sum());
    }

    /// Handles the report that the transport could not reach `id`.
    pub(crate) fn unreachable(&mut self, own: NodeId, id: NodeId) {
        if let Some(progress) = self.follower(own, id) {
            progress.unreachable();
        }
    }

    /// Handles the report that the snapshot for `id` is still in flight.
    pub(crate) fn snapshot_progressed(&mut self, own: NodeId, id: NodeId) {
        if let Some(progress) = self.follower(own, id) {
            progress.snapshot_progressed();
        }
    }

    /// Handles the report of the transport about the snapshot for `id`.
    pub(crate) fn snapshot_reported(&mut self, own: NodeId, id: NodeId, delivered: bool) {
        if let Some(progress) = self.follower(own, id) {
            progress.snapshot_reported(delivered);
        }
    }

    /// Returns whether [`Leader::flush`] may have something to do.
    pub(crate) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Creates the messages for everything that has changed since the last flush.
    pub(crate) fn flush(&mut self, core: &mut Core<impl Storage>) -> Result<()> {
        if !std::mem::take(&mut self.is_dirty) {
            return Ok(());
        }
        if self.reads.want_round() && core.log.committed >= self.term_start {
            self.broadcast_heartbeat(core);
        }
        for progress in self.followers(core.id) {
            replicate(core, progress)?;
        }
        Ok(())
    }

    pub(crate) fn check_invariants(&self, core: &Core<impl Storage>) {
        let ids = self.progress.iter().map(|progress| &progress.id);
        assert!(
            ids.eq(&core.voters),
            "progress must match the voters: {:?} {:?}",
            self.progress,
            core.voters
        );
        assert!(
            self.learners.iter().map(|it| &it.id).eq(&core.learners),
            "progress must match the learners: {:?}",
            self.learners
        );
        for progress in self.all() {
            progress.check_invariants(&core.config);
            assert!(
                progress.match_index <= core.log.last_index(),
                "match index must not exceed the last index: {progress:?}"
            );
        }
        assert!(
            self.term_start <= core.log.last_index(),
            "a leader must begin its term with a no-op entry, or it cannot commit the earlier entries"
        );
    }
}
