//! The interface of a node to its *driver*, the code that owns it (in a store, `raftstore`): the driver makes calls,
//! and the node returns a [`Ready`].
//!
//! The node decides what must be written, sent and applied, but does none of it. The driver does
//! the work at its own pace, for many groups together, and reports the results.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;
use proto::eraftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Snapshot,
};
use slog::Logger;

use crate::error::Result;
use crate::message::{Body, Message, Position};
use crate::raft::{Raft, Role};
use crate::reads::ReadState;
use crate::status::{SoftState, Status};
use crate::storage::Storage;
use crate::wire::CONTEXT_BYTES_MAX;
use crate::{Config, Error, Index, NodeId, Term};

/// The effects of all calls since the last `Ready`. The driver must carry them out.
///
/// The order matters:
///
/// 1. Send `messages`. They do not depend on this node's disk, so the driver may send them before
///    it writes.
/// 2. Write `snapshot`, then `entries` (which replace all entries of the log from their first index
///    on), and `hard_state`, in one atomic step. If `must_sync` is set, sync the write. Otherwise a
///    crash may lose the write, and the driver may omit it.
/// 3. Only then send `messages_after_persist`. They confirm what this `Ready` and all earlier ones
///    have written, even if this `Ready` itself has nothing to write.
/// 4. Apply `snapshot`, then `committed_entries`, to the state machine.
/// 5. Report the results: with [`RawNode::advance`] when all steps are done, or step by step with
///    [`RawNode::on_persisted`] and [`RawNode::on_applied`].
///
/// *Entries must never be on disk with an older hard state than the one in the same `Ready`.* A
/// node whose log has a membership change must know that the previous change is committed.
/// Otherwise the node would count the votes of the wrong voters. Therefore every `Ready` that must
/// be synced has a hard state, even if the hard state has not changed, and a driver that writes
/// only these `Ready`s need not keep any other hard state. A driver that cannot write a snapshot
/// and the entries after it in one step first writes the snapshot, with a hard state whose commit
/// index is the snapshot's index. Then it writes the entries with the hard state of the `Ready`.
///
/// The driver writes `Ready`s in the order of their numbers. It may take the next `Ready` before
/// the previous one is written only if the node is configured with
/// [`async_persist`](crate::Config::async_persist).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ready {
    /// The number of this `Ready`, starting at 1.
    pub number: u64,
    /// The leader and the role of this node, if one of them has changed. The driver does not save
    /// them.
    pub soft_state: Option<SoftState>,
    /// The term, vote and commit index, if one of them has changed or if `must_sync` is set.
    pub hard_state: Option<HardState>,
    /// The entries to write.
    pub entries: Vec<Entry>,
    /// A snapshot that replaces the whole log and the state machine. It contains all entries that
    /// the node handed out before. The driver must discard those that it has not applied yet, above
    /// all membership changes, because the voters of the snapshot are already in effect.
    pub snapshot: Option<Snapshot>,
    /// Committed entries for the state machine. The node hands out each entry once and in order.
    pub committed_entries: Vec<Entry>,
    /// The messages that the driver may send immediately.
    pub messages: Vec<Message>,
    /// The messages that the driver may send when this `Ready` is on disk.
    pub messages_after_persist: Vec<Message>,
    /// The reads that the driver may serve when the state machine has applied their index.
    pub read_states: Vec<ReadState>,
    /// Whether other voters will rely on what this `Ready` writes. A new commit index alone need
    /// not be synced or written: the node learns it again, or it is part of the next `Ready` that
    /// must be synced.
    pub must_sync: bool,
}

/// The proof that this node was the leader when it sent a round of heartbeats.
///
/// A majority has acknowledged the round. After its response, a voter supports no other candidate for
/// one election timeout. So no other node can become leader before `duration` has passed since the
/// leader *sent* the round. A driver that has recorded this time may serve reads from its own
/// state machine until shortly before the end.
///
/// *Shortly before* means at least two ticks, because a voter's next tick may be due immediately
/// after its response, and a late tick may be followed immediately by the next one. The leader's
/// state machine may also be behind those of its followers. If followers or deposed leaders serve
/// reads as well, a read under a lease must wait until the leader has applied the commit index that
/// it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The term in which the lease is valid.
    pub term: Term,
    /// The latest round that a majority has acknowledged; see [`RawNode::round`].
    pub round: u64,
    /// The shortest [lease duration](crate::Config::lease_duration) of the voters that have
    /// responded.
    pub duration: u64,
}

/// The parts of a `Ready` that the node needs when the driver reports the number of the `Ready`.
#[derive(Clone, Debug)]
struct ReadyRecord {
    number: u64,
    /// The last entry that it writes.
    last: Option<Position>,
    /// The generation of the unstable log to which this entry belongs.
    generation: u64,
    /// The index of the snapshot.
    snapshot: Option<Index>,
    /// The term of this node's vote for itself, if the `Ready` writes that vote.
    vote_term: Option<Term>,
    /// The applied index when the `Ready` is done.
    applying: Index,
}

/// A node of a group, and the interface for its driver.
///
/// The [documentation of the crate](crate) shows the loop of a driver. A clone is an independent
/// node with the same state; the model checker uses clones to try all runs. Two nodes with the same
/// id must never be in the same group.
#[derive(Clone, Debug)]
pub struct RawNode<S> {
    pub(crate) raft: Raft<S>,
    /// The states as of the last `Ready`.
    soft_state: SoftState,
    hard_state: HardState,
    /// The number of the last `Ready`.
    number: u64,
    /// The `Ready`s that the driver has not reported as written.
    records: VecDeque<ReadyRecord>,
}

impl<S: Storage> RawNode<S> {
    /// Creates a node from the state in `storage`.
    pub fn new(config: Config, storage: S, logger: Logger) -> Result<Self> {
        let raft = Raft::new(config, storage, logger)?;
        Ok(RawNode {
            soft_state: SoftState::of(&raft),
            hard_state: raft.core.hard_state(),
            raft,
            number: 0,
            records: VecDeque::new(),
        })
    }

    /// Advances the time by one tick. If a driver is late, it must skip the ticks that it has
    /// missed.
    pub fn tick(&mut self) -> Result<()> {
        self.raft.tick()
    }

    /// Handles a message from another node. The node rejects local messages, messages for another
    /// node, and messages that claim to be from this node.
    pub fn step(&mut self, message: Message) -> Result<()> {
        let Message { from, to, ref body, .. } = message;
        let own = self.raft.id();
        if body.is_local() {
            return Err(Error::Malformed("a local message came from another node"));
        }
        if to != own {
            return Err(Error::ProtocolViolation { from, why: "it is for another node" });
        }
        // Requests without a term may return to their sender: a leader transfer names the
        // transferee as its sender, and a node that has forwarded a read may have become leader
        // since.
        if from == own && !body.has_no_term() {
            return Err(Error::ProtocolViolation { from, why: "this node never sent it" });
        }
        self.raft.exchange_commit(&message)?;
        self.raft.step(message)
    }

    /// Starts an election now.
    pub fn campaign(&mut self) -> Result<()> {
        self.step_local(Body::Campaign)
    }

    /// Proposes a command for the state machine, and returns its position in the log. The command
    /// is committed if an entry of that term is applied at that index. If an entry of another term
    /// is applied there, the command is lost.
    pub fn propose(&mut self, data: impl Into<Bytes>) -> Result<Position> {
        self.raft.propose(EntryType::EntryNormal, data.into())
    }

    /// Proposes to add, remove or [replace](crate::joint) one voter. The node rejects an unknown
    /// type of change, because it would be decoded as another type.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<Position> {
        if change.node_id == 0 {
            return Err(Error::Malformed("a membership change without a node id"));
        }
        if ConfChangeType::try_from(change.change_type).is_err() {
            return Err(Error::Malformed("unknown type of membership change"));
        }
        if self.raft.is_leader() && !self.raft.core.accepts_change(change) {
            return Err(Error::ConfChangePending { index: self.raft.log().applied() });
        }
        self.raft.propose(EntryType::EntryConfChange, change.encode_to_vec().into())
    }

    /// Changes the voters after the state machine has applied a membership change. The driver must
    /// call this before it reports the entry as applied. Returns the voters, which the driver
    /// saves with the state machine.
    ///
    /// A snapshot that has arrived replaces the voters. A change from before the snapshot then has
    /// no effect, and the function returns the snapshot's voters.
    pub fn apply_conf_change(&mut self, change: &ConfChange) -> Result<ConfState> {
        self.raft.apply_conf_change(change)
    }

    /// Reports that the removal of the voter `removed` is committed, so that a node without a leader
    /// [no longer waits for its vote](crate::removal). Returns whether the node has stopped counting
    /// the voter.
    ///
    /// The removal must be the first membership change that the driver has not passed to
    /// [`apply_conf_change`](Self::apply_conf_change) yet. The driver still passes it there when it
    /// applies the entry.
    pub fn report_removal(&mut self, removed: NodeId) -> Result<bool> {
        self.raft.report_removal(removed)
    }

    /// Requests a leader transfer to `transferee`. The soft state shows whether it was successful.
    pub fn transfer_leader(&mut self, transferee: NodeId) -> Result<()> {
        let to = self.raft.id();
        self.raft.step(Message { from: transferee, to, term: 0, body: Body::TransferLeader })
    }

    /// Requests an index at which a read is linearizable. The node returns the index in
    /// [`Ready::read_states`]. If the leader changes first, the node returns nothing, and the
    /// driver must retry the request. The context has at most [`CONTEXT_BYTES_MAX`] bytes.
    pub fn read_index(&mut self, context: impl Into<Bytes>) -> Result<()> {
        let context = context.into();
        if context.len() > CONTEXT_BYTES_MAX {
            return Err(Error::Malformed("the context is too long"));
        }
        self.step_local(Body::ReadIndex { context })
    }

    fn step_local(&mut self, body: Body) -> Result<()> {
        let id = self.raft.id();
        self.raft.step(Message { from: id, to: id, term: 0, body })
    }

    /// Removes the oldest cached entries that are on disk until the cache has at most `bytes_max`
    /// bytes. A driver of many groups uses this to limit all caches together.
    pub fn limit_cache(&mut self, bytes_max: u64) {
        self.raft.core.log.unstable.shrink_to(bytes_max);
    }

    /// Replaces the limits for the bytes of entries in one append, and in flight to one follower. A driver of many groups
    /// uses this to limit all groups together.
    pub fn limit_appends(&mut self, message_bytes_max: u64, inflight_bytes_max: u64) {
        let config = &mut self.raft.core.config;
        config.message_bytes_max = message_bytes_max;
        config.inflight_bytes_max = inflight_bytes_max;
    }

    /// Replaces the limit for the bytes of entries that are being applied, for the same reason.
    pub fn limit_applying(&mut self, bytes_max: u64) {
        self.raft.core.log.limit_applying(bytes_max);
    }

    /// Multiplies the limits of [`limit_appends`](Self::limit_appends) for one follower, while this node leads.
    pub fn widen_window(&mut self, id: NodeId, factor: u64) {
        if let Role::Leader(leader) = &mut self.raft.role
            && let Some(progress) = leader.all_mut().find(|progress| progress.id == id)
        {
            progress.window_factor = factor.max(1);
        }
    }

    /// Returns whether `id` is a follower of this node that lacks entries.
    pub fn is_behind(&self, id: NodeId) -> bool {
        let last = self.raft.log().last_index();
        let Role::Leader(leader) = &self.raft.role else { return false };
        id != self.raft.id()
            && leader.all().any(|progress| progress.id == id && progress.match_index < last)
    }

    /// Reports that the transport could not deliver a message to `id`.
    pub fn report_unreachable(&mut self, id: NodeId) {
        let own = self.raft.id();
        if let Role::Leader(leader) = &mut self.raft.role {
            leader.unreachable(own, id);
        }
    }

    /// Reports that the transport is still delivering the snapshot to `id`.
    pub fn report_snapshot_progress(&mut self, id: NodeId) {
        let own = self.raft.id();
        if let Role::Leader(leader) = &mut self.raft.role {
            leader.snapshot_progressed(own, id);
        }
    }

    /// Reports whether the transport has delivered the snapshot to `id`.
    pub fn report_snapshot(&mut self, id: NodeId, delivered: bool) {
        let own = self.raft.id();
        if let Role::Leader(leader) = &mut self.raft.role {
            leader.snapshot_reported(own, id, delivered);
        }
    }

    /// Returns whether the next `Ready` would contain anything.
    pub fn has_ready(&self) -> bool {
        let core = &self.raft.core;
        let owes_messages = matches!(&self.raft.role, Role::Leader(leader) if leader.is_dirty());
        owes_messages
            || !core.outbox.is_empty()
            || !core.read_states.is_empty()
            || core.log.unstable.has_new()
            || core.log.has_next_entries()
            || core.hard_state() != self.hard_state
            || SoftState::of(&self.raft) != self.soft_state
    }

    /// Returns everything that the driver must do, with the appends that a leader has delayed. The node hands out
    /// each item once, and records the `Ready`.
    /// It must be synced if it has entries, a snapshot, or a new term or vote.
    pub fn ready(&mut self) -> Result<Ready> {
        self.raft.flush()?;
        let (snapshot, entries) = self.raft.core.log.unstable.take_new();
        let committed_entries = self.raft.take_next_entries()?;
        let core = &mut self.raft.core;
        let messages_after_persist =
            core.outbox.extract_if(.., |message| message.body.waits_for_disk()).collect();
        let messages = std::mem::take(&mut core.outbox);
        let read_states = std::mem::take(&mut core.read_states);

        let hard_state = core.hard_state();
        let is_term_or_vote_new =
            hard_state.term != self.hard_state.term || hard_state.vote != self.hard_state.vote;
        let must_sync = is_term_or_vote_new || !entries.is_empty() || snapshot.is_some();
        let soft_state = SoftState::of(&self.raft);
        let has_changed = hard_state != self.hard_state;
        let ready = Ready {
            number: self.number + 1,
            soft_state: (soft_state != self.soft_state).then_some(soft_state),
            hard_state: (has_changed || must_sync).then_some(hard_state),
            entries,
            snapshot,
            committed_entries,
            messages,
            messages_after_persist,
            read_states,
            must_sync,
        };
        self.record(&ready);
        Ok(ready)
    }

    /// Remembers what `ready` hands out: the next `Ready` compares the states with it, and the driver
    /// will report its number.
    fn record(&mut self, ready: &Ready) {
        let before = self.hard_state;
        let after = ready.hard_state.unwrap_or(self.hard_state);
        let votes_for_itself =
            after.vote == self.raft.id() && (after.term, after.vote) != (before.term, before.vote);
        let log = self.raft.log();
        let snapshot = ready.snapshot.as_ref().map(Snapshot::index);
        self.records.push_back(ReadyRecord {
            number: ready.number,
            last: ready.entries.last().map(Position::of),
            generation: log.unstable.generation(),
            snapshot,
            vote_term: votes_for_itself.then_some(after.term),
            applying: log.applying().max(snapshot.unwrap_or(0)),
        });
        self.number = ready.number;
        self.soft_state = ready.soft_state.unwrap_or(self.soft_state);
        self.hard_state = after;
    }

    /// Reports that the driver has written, sent and applied everything in `ready` and in all
    /// earlier `Ready`s.
    pub fn advance(&mut self, ready: &Ready) -> Result<()> {
        let applying = self.report_persisted(ready.number)?;
        if let Some(index) = applying {
            self.on_applied(index);
        }
        Ok(())
    }

    /// Reports that the `Ready` with this number and all earlier ones are on disk.
    pub fn on_persisted(&mut self, number: u64) -> Result<()> {
        self.report_persisted(number)?;
        Ok(())
    }

    /// Removes the records of the `Ready`s up to `number`. For each of them, it tells the unstable log which
    /// snapshot and entries are on disk, and then tells the role. Returns the last index that these `Ready`s hand
    /// out for applying.
    fn report_persisted(&mut self, number: u64) -> Result<Option<Index>> {
        assert!(number <= self.number, "there was no Ready {number} to be written");
        let mut applying = None;
        while let Some(record) = self.records.pop_front_if(|record| record.number <= number) {
            applying = Some(record.applying);
            let tail = &mut self.raft.core.log.unstable;
            if let Some(index) = record.snapshot {
                tail.snapshot_stable(index);
            }
            if let Some(last) = record.last {
                tail.stable_to(last, record.generation);
            }
            self.raft.on_persisted(record.vote_term)?;
        }
        Ok(applying)
    }

    /// Reports that the state machine has applied everything up to `index`, including membership
    /// changes.
    pub fn on_applied(&mut self, index: Index) {
        self.raft.on_applied(index);
    }

    /// Returns the number of the latest round of heartbeats. In each term it starts at zero. A
    /// driver that serves reads under a lease records when each round was sent. The time before
    /// the call that has increased the number is a safe value, because a round is sent at the next
    /// call of `ready` at the latest.
    pub fn round(&self) -> u64 {
        match &self.raft.role {
            Role::Leader(leader) => leader.round(),
            Role::Follower(_) | Role::Candidate(_) => 0,
        }
    }

    /// Returns the lease that this node may have now. The driver must call this after each `Ready`,
    /// before it sends the messages, because a message for a leader transfer ends the lease.
    pub fn lease(&self) -> Option<Lease> {
        match &self.raft.role {
            Role::Leader(leader) => {
                let round = leader.lease_round(&self.raft.core)?;
                let duration = leader.lease_duration(&self.raft.core, round);
                Some(Lease { term: self.raft.core.term, round, duration })
            }
            Role::Follower(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns a summary for people and tools.
    pub fn status(&self) -> Status {
        Status::of(&self.raft)
    }

    /// Returns the node for inspection.
    pub fn raft(&self) -> &Raft<S> {
        &self.raft
    }

    /// Returns the storage for reading.
    pub fn storage(&self) -> &S {
        &self.raft.core.log.storage
    }

    /// Returns the storage, so that the driver can write to it.
    pub fn storage_mut(&mut self) -> &mut S {
        &mut self.raft.core.log.storage
    }

    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self) {
        self.raft.check_invariants();
    }
}
