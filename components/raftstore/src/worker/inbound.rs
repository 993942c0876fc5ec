//! Handling Raft messages and commands for the regions of this store.

use proto::RegionId;
use proto::metapb::Peer as PeerRecord;
use proto::raft_serverpb::RaftMessage;
use slog::debug;
use util::Mutant;
use util::reply::Reply;

use super::raft::RaftWorker;
use crate::error::{RegionError, Result};
use crate::message::{Command, CommandResult, Header, PeerMsg, PeerStatusResult, SnapshotAccepted};
use crate::peer;
use crate::peer::stale::{self, Verdict};
use crate::snapshot::Side;
use crate::task::RegionTask;

impl RaftWorker {
    pub(super) fn on_peer_message(&mut self, id: RegionId, message: PeerMsg) -> Result<()> {
        match message {
            PeerMsg::Raft(message) => self.on_raft_message(*message)?,
            PeerMsg::Snapshot { message, taken } => self.on_envelope(*message, taken)?,
            PeerMsg::Command { header, command, reply } => {
                self.on_command(id, &header, command, reply);
            }
            PeerMsg::Unreachable { peer: other } => {
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.node.report_unreachable(other);
                }
            }
            PeerMsg::SnapshotProgress { to } => {
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.on_snapshot_progress(&self.context, to);
                }
            }
            PeerMsg::SnapshotSent { to, key, delivered } => {
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.node.report_snapshot(to, delivered);
                    if !delivered {
                        debug!(self.context.log, "a snapshot did not arrive"; "to" => to, "index" => key.index);
                        // If the files are intact, the leader sends the same snapshot again: the receiver may
                        // have had no space for it.
                        let is_intact = self.context.snapshots.exists(key, Side::Built);
                        if !is_intact || Mutant::RebuiltSnapshot.is_on() {
                            peer.node.storage_mut().forget_snapshot();
                        }
                    }
                }
            }
            PeerMsg::Status(reply) => {
                let status = self.peers.get(&id).map(|peer| Box::new(peer.status()));
                reply.answer(PeerStatusResult(status));
                return Ok(());
            }
        }
        self.dirty.insert(id);
        Ok(())
    }

    pub(super) fn on_command(
        &mut self,
        id: RegionId,
        header: &Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return reply.answer(CommandResult(Err(RegionError::NotFound { region: id.get() })));
        };
        match peer.admit(header, &command) {
            Ok(()) => peer.begin(&self.context, Some(self.out.now), header, command, reply),
            Err(error) => reply.answer(CommandResult(Err(self.with_neighbours(error)))),
        }
    }

    /// Adds the neighbours of a changed region to the error for a client.
    pub(super) fn with_neighbours(&self, error: RegionError) -> RegionError {
        let RegionError::EpochNotMatch { mut regions } = error else { return error };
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

    /// The same; `taken` is answered if the message has a snapshot.
    fn on_envelope(&mut self, envelope: RaftMessage, taken: Reply<SnapshotAccepted>) -> Result<()> {
        let id = RegionId::new(envelope.region_id);
        let Some(from) = super::store::validate(&envelope, self.context.store) else {
            util::mark!("a malformed message between stores");
            return Ok(());
        };
        let Some(peer) = self.peers.get_mut(&id) else { return self.on_unknown(envelope) };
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
            Verdict::Ignore | Verdict::ForRemovedPeer | Verdict::LastMember => return Ok(()),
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
        if let Some(snapshot) = &message.snapshot {
            if !peer.could_use_snapshot(snapshot.index()) {
                // The snapshot is a duplicate, or late. If the leader learned that it was not accepted, it
                // would send it forever.
                taken.answer(SnapshotAccepted(true));
                return Ok(());
            }
            // The region worker checks the files first. While it does so, further snapshots are dropped.
            if !self.holds.contains_key(&id) && self.admit_snapshot(id, snapshot) {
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
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.cache_peer(from);
            peer.step(message)?;
            self.dirty.insert(id);
        }
        Ok(())
    }
}
