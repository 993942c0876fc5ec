//! Routes commands and Raft messages to the peers.
//!
//! A message may be for a region that this store does not have. The store then creates a peer if the scheduler has
//! added one here. If a pending split will create the peer, the store keeps a vote request until then. If the peer was
//! removed, the store responds from its tombstone.

use prost::Message as _;
use proto::eraftpb::Snapshot;
use proto::metapb::{Peer as PeerRecord, Region, RegionEpoch};
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData, Signal};
use proto::{RegionId, StoreId};
use slog::{debug, info};
use util::reply::Reply;

use super::RaftWorker;
use crate::error::{RegionError, Result};
use crate::message::{
    Admin, Command, CommandResult, Header, PeerMsg, PeerStatusResult, SnapshotAccepted,
};
use crate::peer::stage::Stage;
use crate::peer::stale::{self, Verdict};
use crate::peer::{self, Peer, lost_entries, missed_removal};
use crate::snapshot::{Side, SnapKey};
use crate::state;
use crate::storage::PeerStorage;
use crate::task::RegionTask;
use crate::worker::{backlog, hibernate};

impl RaftWorker {
    pub(super) fn on_peer_message(&mut self, id: RegionId, message: PeerMsg) -> Result<()> {
        match message {
            PeerMsg::Raft(message) => self.on_raft_message(*message)?,
            PeerMsg::Snapshot { message, taken } => self.on_envelope(*message, taken)?,
            PeerMsg::Command { header, command, reply } => {
                self.on_command(id, &header, command, reply);
            }
            PeerMsg::Unreachable { peer: other } => {
                if let Some(peer) = self.peers.get_mut(id) {
                    peer.node.report_unreachable(other.get());
                }
            }
            PeerMsg::SnapshotProgress { to } => {
                if let Some(peer) = self.peers.get_mut(id) {
                    peer.on_snapshot_progress(&self.context, to.get());
                }
            }
            PeerMsg::SnapshotSent { to, key, delivered } => {
                self.on_snapshot_sent(id, to.get(), key, delivered);
            }
            PeerMsg::Status(reply) => {
                let status = self.peers.get(id).map(|peer| Box::new(peer.status(&self.context)));
                // Asking for the status must not wake a hibernated peer, so this does not mark it dirty.
                reply.respond(PeerStatusResult(status));
                return Ok(());
            }
        }
        self.peers.mark_dirty(id);
        Ok(())
    }

    /// Tells the leader whether its snapshot has reached the peer `to`.
    fn on_snapshot_sent(&mut self, id: RegionId, to: u64, key: SnapKey, delivered: bool) {
        let Some(peer) = self.peers.get_mut(id) else { return };
        peer.node.report_snapshot(to, delivered);
        if delivered {
            return;
        }
        debug!(self.context.log, "a snapshot did not arrive"; "to" => to, "index" => key.index);
        // If the files are intact, the leader sends the same snapshot again: the receiver may have had no space
        // for it.
        let is_intact = self.context.snapshots.exists(key, Side::Built);
        if !is_intact {
            peer.node.storage_mut().forget_snapshot();
        }
    }

    fn on_command(
        &mut self,
        id: RegionId,
        header: &Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        let Some(peer) = self.peers.get_mut(id) else {
            return reply.respond(CommandResult(Err(RegionError::NotFound { region: id })));
        };
        if matches!(command, Command::Admin(Admin::ComputeHash)) {
            // The comparison in the background visits every region, and an idle one hibernates again right afterwards.
            peer.wake();
        } else {
            peer.stay_awake(&self.context);
        }
        // The peer checks first, so a client that has asked the wrong store is redirected even if this store is
        // busy.
        let admitted = peer
            .admit(header, &command)
            .and_then(|()| self.backlog.admit(&command, &self.out))
            .and_then(|()| self.eviction.admit(&command));
        match admitted {
            Ok(()) => peer.begin(&self.context, Some(self.out.now), header, command, reply),
            Err(error) => reply.respond(CommandResult(Err(self.with_neighbours(error)))),
        }
    }

    /// Adds the neighbours of a changed region to the error for a client.
    fn with_neighbours(&self, error: RegionError) -> RegionError {
        let RegionError::EpochNotMatch { mut regions } = error else { return error };
        // After a split, the client's key may be in a neighbour, which the client then learns from this error.
        if let Some(region) = regions.first().cloned() {
            regions.extend(self.index.right_neighbour(&region).cloned());
            regions.extend(self.index.left_neighbour(&region).cloned());
        }
        RegionError::EpochNotMatch { regions }
    }

    pub(super) fn on_raft_message(&mut self, envelope: RaftMessage) -> Result<()> {
        let no_sender = Reply::from_fn(|_: SnapshotAccepted| ());
        self.on_envelope(envelope, no_sender)
    }

    /// Handles a Raft message. `taken` gets a response if the message has a snapshot.
    fn on_envelope(&mut self, envelope: RaftMessage, taken: Reply<SnapshotAccepted>) -> Result<()> {
        if self.on_signal(&envelope)? {
            return Ok(());
        }
        let id = RegionId::new(envelope.region_id);
        let Some(from) = validate(&envelope, self.context.store) else {
            util::mark!("a malformed message between stores");
            return Ok(());
        };
        if backlog::drops_append(&envelope, &self.out) {
            self.metrics.dropped.inc();
            return Ok(());
        }
        let Some(peer) = self.peers.get_mut(id) else { return self.on_unknown(envelope) };
        if envelope.is_ready_to_merge {
            peer.merge.on_ready(
                peer.node.storage().region(),
                from,
                envelope.region_epoch.unwrap_or_default().version,
            );
            self.merges().advance(id);
            return Ok(());
        }
        if envelope.is_tombstone {
            if stale::is_newer_removal(&envelope, peer.region(), peer.own()) {
                self.destroy(id, envelope.region_epoch.unwrap_or_default());
            }
            return Ok(());
        }
        let Some(message) = envelope.message.clone() else { return Ok(()) };
        let wants_vote = peer::wants_vote(&message);
        match stale::check_message(&envelope, peer.region(), peer.own(), wants_vote) {
            Verdict::Fresh => {}
            Verdict::Ignore | Verdict::ForRemovedPeer => return Ok(()),
            Verdict::StaleSender => {
                let epoch = peer.region().epoch();
                self.send_tombstone(&envelope, epoch);
                return Ok(());
            }
            Verdict::OwnIsRemoved => {
                self.destroy(id, envelope.region_epoch.unwrap_or_default());
                return Ok(());
            }
        }
        if !peer.stage.takes_messages() {
            return Ok(());
        }
        lost_entries::check(peer, &envelope, &message)?;
        peer.negotiate_hibernation(&self.context, &message, envelope.sleep_index)?;
        if let Some(snapshot) = &message.snapshot {
            if !peer.could_use_snapshot(snapshot.index()) {
                // The snapshot is a duplicate, or late. If the leader learned that it was not accepted, it
                // would send it forever.
                taken.respond(SnapshotAccepted(true));
                return Ok(());
            }
            // The region worker checks the files first. While it does so, further snapshots are dropped.
            if !self.snapshots.has_files(id) && self.admit_snapshot(id, snapshot) {
                self.out
                    .region
                    .push(RegionTask::CheckSnapshot { message: Box::new(envelope), taken });
            }
            return Ok(());
        }
        self.step(id, from, message)
    }

    pub(super) fn step(
        &mut self,
        id: RegionId,
        from: PeerRecord,
        message: proto::eraftpb::Message,
    ) -> Result<()> {
        if let Some(peer) = self.peers.get_mut(id) {
            peer.cache_peer(from);
            peer.step(message, &self.metrics.violations)?;
            self.peers.mark_dirty(id);
        }
        Ok(())
    }

    /// Records what a message says about its store. Returns whether the message was only a signal.
    fn on_signal(&mut self, envelope: &RaftMessage) -> Result<bool> {
        let (Some(from), Some(to)) = (envelope.from_peer, envelope.to_peer) else {
            return Ok(false);
        };
        if to.store_id != self.context.store.get() || from.store_id == 0 {
            return Ok(false);
        }
        self.context.liveness.on_message(from.on_store());
        self.eviction.on_message(from.on_store(), envelope);
        match envelope.signal() {
            Signal::NoSignal => return Ok(false),
            Signal::Ping => self.out.messages.push(hibernate::signal(
                self.context.store,
                from.on_store(),
                Signal::Pong,
            )),
            Signal::Pong => {}
            Signal::WakeUp => self.on_wake_up(envelope, from)?,
            Signal::Removed => self.on_removed(envelope)?,
        }
        Ok(true)
    }

    /// Passes the signal of a tombstone to the peer that has asked for its vote.
    fn on_removed(&mut self, envelope: &RaftMessage) -> Result<()> {
        let id = RegionId::new(envelope.region_id);
        let Some(peer) = self.peers.get_mut(id) else { return Ok(()) };
        peer.on_removed_signal(envelope)?;
        self.peers.mark_dirty(id);
        Ok(())
    }

    fn on_wake_up(&mut self, envelope: &RaftMessage, from: PeerRecord) -> Result<()> {
        let id = RegionId::new(envelope.region_id);
        let Some(peer) = self.peers.get_mut(id) else { return Ok(()) };
        if peer.region().peers.contains(&from) {
            peer.on_wake_up(&self.context, from.id)?;
            self.peers.mark_dirty(id);
        } else if stale::check_message(envelope, peer.region(), peer.own(), true)
            == Verdict::StaleSender
        {
            // A removed learner requests no votes, so this is how it learns of its removal.
            let epoch = peer.region().epoch();
            self.send_tombstone(envelope, epoch);
        }
        Ok(())
    }

    /// Handles a message for a region that this store does not have. It creates the peer and is then delivered,
    /// unless:
    ///
    /// - a tombstone forbids that, or the message is not an initial one;
    /// - another region on this store has some of the keys. Its peers are woken, because they may have a split to
    ///   apply, and a vote request is kept for the right part;
    /// - the deletion of an earlier peer's log is not on disk yet.
    fn on_unknown(&mut self, envelope: RaftMessage) -> Result<()> {
        let id = RegionId::new(envelope.region_id);
        let Some(message) = envelope.message.clone() else { return Ok(()) };
        let wants_vote = peer::wants_vote(&message);
        let known = state::region_state(&*self.context.engines.kv, id)?;
        if let Some(known) = known.filter(state::is_tombstone) {
            let tombstone = state::region_of(&known);
            match stale::check_tombstone(&envelope, &tombstone, wants_vote) {
                Verdict::Fresh => {}
                Verdict::StaleSender => {
                    self.send_tombstone(&envelope, tombstone.epoch());
                    return Ok(());
                }
                Verdict::Ignore | Verdict::ForRemovedPeer | Verdict::OwnIsRemoved => {
                    self.respond_from_tombstone(&envelope, &tombstone);
                    return Ok(());
                }
            }
        }
        if !peer::is_initial(&message) {
            // Only a vote request, or a heartbeat that expects no entries, may create a peer.
            return Ok(());
        }
        if self.snapshots.is_taken(&self.index, id, &envelope.start_key, &envelope.end_key) {
            self.wake_range(&envelope.start_key, &envelope.end_key);
            if wants_vote {
                util::mark!("a vote request for the right part of a pending split");
                self.pending_votes.keep(id, envelope);
            }
            return Ok(());
        }
        if self.out.unpersisted.contains(id) {
            // The new peer would load a stale log. The sender repeats its message.
            util::mark!("a new peer waits until the log of the old one is deleted");
            return Ok(());
        }
        self.create(&envelope)?;
        self.on_raft_message(envelope)
    }

    /// Creates and inserts the receiver of a message. The peer is uninitialized: it has no data yet, but may vote. So
    /// the region of its storage has only an id. What the message announces is recorded beside it, as the storage's
    /// owner and as the peer's `created_at`. If the disk has a hard state from before a restart, the peer waits before
    /// it votes.
    fn create(&mut self, envelope: &RaftMessage) -> Result<()> {
        let Some(own) = envelope.to_peer else { return Ok(()) };
        let announced = Region {
            id: envelope.region_id,
            start_key: envelope.start_key.clone(),
            region_epoch: envelope.region_epoch,
            peers: vec![own],
            ..Region::default()
        };
        let region = Region { id: envelope.region_id, ..Region::default() };
        assert!(self.peers.get(region.region_id()).is_none(), "one peer per region and store");
        let mut storage = PeerStorage::load(self.context.engines.clone(), region)?;
        storage.set_owner(announced.clone());
        let has_history = !storage.hard_state().is_empty();
        let mut peer = Peer::new(&self.context, own, storage, Stage::Uninitialized, has_history)?;
        peer.set_created_at(announced);
        info!(self.context.log, "peer created by a message";
            "region" => envelope.region_id, "peer" => own.id);
        self.insert(peer);
        Ok(())
    }

    /// Tells a peer that it was removed.
    fn send_tombstone(&mut self, envelope: &RaftMessage, epoch: RegionEpoch) {
        debug!(self.context.log, "telling a peer that it was removed"; "region" => envelope.region_id);
        let response = RaftMessage { is_tombstone: true, ..peer::response(envelope, epoch) };
        self.out.messages.push(response);
    }

    /// Responds in place of a removed peer, if the sender has missed its removal.
    fn respond_from_tombstone(&mut self, envelope: &RaftMessage, tombstone: &Region) {
        let Some(signal) = missed_removal::respond(envelope, tombstone) else { return };
        debug!(self.context.log, "responding to a peer that has missed a removal";
            "region" => envelope.region_id);
        self.out.messages.push(signal);
    }

    /// Whether Raft may see a snapshot: its files are on this store, the snapshot contains this peer, and no
    /// other region uses its range. If so, reserves the range.
    fn admit_snapshot(&mut self, id: RegionId, snapshot: &Snapshot) -> bool {
        let Some(peer) = self.peers.get(id) else { return false };
        let Ok(data) = RaftSnapshotData::decode(snapshot.data.clone()) else { return false };
        let Some(region) = data.region.clone() else { return false };
        // A snapshot that was built before this peer was added does not list it as a member.
        let is_ours = region.id == id.get() && region.peers.contains(&peer.own());
        let has_valid_range = proto::region::is_before_end(&region.start_key, &region.end_key);
        if !is_ours || !has_valid_range || !peer.could_use_snapshot(snapshot.index()) {
            return false;
        }
        if region.is_frozen() {
            // The target of the merge could take the keys in the middle of the install.
            return false;
        }
        if !peer.stage.takes_snapshots() {
            // The reservation belongs to the snapshot that is being installed.
            return false;
        }
        // The install deletes everything in this range. If another region of this store still has some of the
        // keys, for example because it has not applied a split yet, the snapshot must wait.
        let range = peer.storage().cleared_by(&region);
        if self.snapshots.is_taken(&self.index, id, &range.start, &range.end) {
            util::mark!("a snapshot that overlaps another region");
            debug!(self.context.log, "a snapshot has to wait for its range"; "region" => id.get());
            self.wake_range(&range.start, &range.end);
            return false;
        }
        let key = SnapKey::of(snapshot, id);
        let Ok(guard) = self.context.snapshots.accept(key, &data) else { return false };
        self.snapshots.reserve(id, range, Some((key, guard)));
        true
    }

    /// Wakes the peers in a range that another region claims, because they may be outdated.
    fn wake_range(&mut self, start: &[u8], end: &[u8]) {
        for region in self.index.overlapping(start, end) {
            hibernate::wake(&mut self.peers, region.region_id());
        }
    }
}

/// Checks the fields that every Raft message between stores must have. Returns the sender.
fn validate(envelope: &RaftMessage, store: StoreId) -> Option<PeerRecord> {
    let from = envelope.from_peer?;
    let to = envelope.to_peer?;
    let is_complete = envelope.region_id != 0
        && from.id != 0
        && from.store_id != 0
        && to.id != 0
        && to.store_id == store.get()
        && envelope.region_epoch.is_some();
    let agrees = match &envelope.message {
        Some(message) => message.from == from.id && message.to == to.id,
        None => envelope.is_tombstone || envelope.is_ready_to_merge,
    };
    if is_complete && agrees { Some(from) } else { None }
}
