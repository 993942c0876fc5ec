//! Handling messages for regions that this store does not have.
//!
//! The store creates a peer if the scheduler has added one here. If a pending split will create the peer, the
//! store keeps a vote request until then. If the peer was removed, the store answers by its tombstone.

use prost::Message as _;
use proto::eraftpb::Snapshot;
use proto::metapb::{Peer as PeerRecord, Region, RegionEpoch};
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};
use proto::{RegionId, StoreId};
use slog::{debug, info};

use super::raft::RaftWorker;
use crate::error::Result;
use crate::peer::last_member;
use crate::peer::stage::Stage;
use crate::peer::stale::{self, Verdict};
use crate::peer::{self, Peer};
use crate::snapshot::SnapKey;
use crate::state;
use crate::storage::PeerStorage;

/// Checks the fields that every Raft message between stores must have. Returns the sender.
pub(super) fn validate(envelope: &RaftMessage, store: StoreId) -> Option<PeerRecord> {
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
    (is_complete && agrees).then_some(from)
}

impl RaftWorker {
    /// Handles a message for a region that this store does not have.
    pub(super) fn on_unknown(&mut self, envelope: RaftMessage) -> Result<()> {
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
                Verdict::LastMember => {
                    util::mark!("a removed peer responds to the last member");
                    self.out.messages.extend(last_member::respond(&envelope, &tombstone));
                    return Ok(());
                }
                Verdict::Ignore | Verdict::ForRemovedPeer | Verdict::OwnIsRemoved => return Ok(()),
            }
        }
        if !peer::is_initial(&message) {
            return Ok(());
        }
        if self.index.is_taken(id, &envelope.start_key, &envelope.end_key) {
            self.wake_range(&envelope.start_key, &envelope.end_key);
            if wants_vote {
                util::mark!("a vote request for the right part of a pending split");
                self.pending_votes.keep(id, envelope);
            }
            return Ok(());
        }
        if self.out.unpersisted.contains(id) {
            // T2. The sender repeats its message.
            util::mark!("a new peer waits until the log of the old one is deleted");
            return Ok(());
        }
        self.create(&envelope)?;
        self.on_raft_message(envelope)
    }

    /// Creates the receiver of a message. The peer has no data yet, but may vote.
    fn create(&mut self, envelope: &RaftMessage) -> Result<()> {
        let Some(own) = envelope.to_peer else { return Ok(()) };
        let region = Region { id: envelope.region_id, ..Region::default() };
        assert!(!self.peers.contains_key(&region.region_id()), "one peer per region and store");
        let mut storage = PeerStorage::load(self.context.engines.clone(), region)?;
        let announced = Region {
            id: envelope.region_id,
            start_key: envelope.start_key.clone(),
            region_epoch: envelope.region_epoch,
            peers: vec![own],
            ..Region::default()
        };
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
    pub(super) fn send_tombstone(&mut self, envelope: &RaftMessage, epoch: RegionEpoch) {
        debug!(self.context.log, "telling a peer that it was removed"; "region" => envelope.region_id);
        let response = RaftMessage {
            region_id: envelope.region_id,
            from_peer: envelope.to_peer,
            to_peer: envelope.from_peer,
            region_epoch: Some(epoch),
            is_tombstone: true,
            ..RaftMessage::default()
        };
        self.send_now(response);
    }

    /// Whether Raft may see a snapshot: its files are on this store, the snapshot contains this peer, and no
    /// other region uses its range. If so, reserves the range.
    pub(super) fn admit_snapshot(&mut self, id: RegionId, snapshot: &Snapshot) -> bool {
        let Some(peer) = self.peers.get(&id) else { return false };
        let Ok(data) = RaftSnapshotData::decode(snapshot.data.clone()) else { return false };
        let Some(region) = data.region.clone() else { return false };
        let is_ours = region.id == id.get()
            && region.peers.contains(&peer.own())
            && proto::region::is_before_end(&region.start_key, &region.end_key);
        if !is_ours || !peer.could_use_snapshot(snapshot.index()) {
            return false;
        }
        if region.is_frozen() {
            // J2: the target of the merge could take the keys in the middle of the install.
            return false;
        }
        if !peer.stage.takes_snapshots() {
            // The reservation belongs to the snapshot that is being installed.
            return false;
        }
        let range = peer.storage().cleared_by(&region);
        if self.index.is_taken(id, &range.start, &range.end) {
            util::mark!("a snapshot that overlaps another region");
            debug!(self.context.log, "a snapshot has to wait for its range"; "region" => id.get());
            self.wake_range(&range.start, &range.end);
            return false;
        }
        let key = SnapKey::of(snapshot, id.get());
        let Ok(hold) = self.context.snapshots.accept(key, &data) else { return false };
        assert!(!self.holds.contains_key(&id), "a region holds one snapshot at a time");
        self.reserve(id, range, Some((key, hold)));
        true
    }
}
