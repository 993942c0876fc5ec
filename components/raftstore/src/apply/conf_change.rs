//! Adding, promoting and removing a peer.
//!
//! *Propose:* the leader, as an `EntryConfChange`, one at a time. *Apply:* the region gets the new list
//! of peers and the next `conf_ver`. A peer that applies its own removal writes its tombstone and deletes its data in
//! the same batch. *Afterwards:* Raft uses the new members, and the leader reports the region to the scheduler.

use prost::Message;
use proto::eraftpb::{ConfChange, ConfChangeType, Entry};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_cmdpb::RaftCmdRequest;
use proto::{PeerId, StoreId};

use super::{Applier, ApplyContext, Executed, malformed, replacement};
use crate::error::RegionError;
use crate::message::{AdminResponse, Effect};
use crate::{keys, state};

impl Applier {
    /// Applies an entry that changes the peers, if its epoch is current and the change is valid. The raft thread
    /// learns of it by an effect. A peer that is removed destroys itself after this effect.
    pub(super) fn change_peer(
        &mut self,
        entry: &Entry,
        context: &mut ApplyContext,
    ) -> Result<Executed, RegionError> {
        let (change, peer, epoch) = decode(entry).ok_or_else(malformed)?;
        self.check_epoch(epoch)?;
        let kind = change.change_type();
        let region = changed(&self.region, &change, peer)?;
        context.must_sync = true;
        let removes_itself = kind == ConfChangeType::RemoveNode && peer == self.peer;
        self.effects.push(Effect::PeersChanged {
            change,
            region: region.clone(),
            peer,
            index: entry.index,
        });
        if removes_itself {
            self.destroy(&region, context);
        } else {
            state::put_region(&mut context.batch, &region);
            self.region = region.clone();
        }
        Ok(Executed::Admin(AdminResponse::ChangePeer(region)))
    }

    /// Writes the tombstone, deletes the apply state and the data, and reports that this applier is destroyed. The
    /// tombstone has the region and the epoch `after` the removal, and names this peer.
    fn destroy(&mut self, after: &Region, context: &mut ApplyContext) {
        let tombstone = state::tombstone_region(after, self.peer, after.epoch());
        state::put_tombstone(&mut context.batch, &tombstone);
        context.batch.delete(engine::Cf::Local, keys::apply_state(self.region_id()));
        state::clear_data(&mut context.batch, &self.region.start_key, &self.region.end_key);
        self.is_destroyed = true;
        self.effects.push(Effect::Destroyed);
    }
}

/// Returns the change in an entry, the peer that it concerns, and the epoch in which it was proposed.
fn decode(entry: &Entry) -> Option<(ConfChange, Peer, RegionEpoch)> {
    let change = ConfChange::decode(entry.data.clone()).ok()?;
    let kind = ConfChangeType::try_from(change.change_type).ok()?;
    let command = RaftCmdRequest::decode(change.context.clone()).ok()?;
    let request = command.admin_request.as_ref()?.change_peer.as_ref()?;
    let peer = request.peer?;
    // Raft reads the `ConfChange`, and the region is changed by the request in its context. If the two differed,
    // Raft and the region would have different members.
    let agrees = peer.id == change.node_id && request.change_type == i32::from(kind);
    if !agrees || peer.id == 0 || peer.store_id == 0 {
        return None;
    }
    let epoch = command.header.unwrap_or_default().region_epoch.unwrap_or_default();
    Some((change, peer, epoch))
}

/// Returns the region after a change of its peers, or the reason to reject the change.
pub(crate) fn changed(
    region: &Region,
    change: &ConfChange,
    peer: Peer,
) -> Result<Region, RegionError> {
    replacement::check(region, change, peer)?;
    let mut after = region.clone();
    match change.change_type() {
        // A demotion or a promotion keeps the list of peers, and only changes a role below.
        ConfChangeType::AddLearnerNode if region.joint().is_some() => {}
        ConfChangeType::AddNode if region.peers.contains(&peer) && region.is_learner(peer.id) => {}
        ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => add_peer(&mut after, peer)?,
        ConfChangeType::RemoveNode => remove_peer(&mut after, peer)?,
    }
    after.change_roles(change);
    after.region_epoch = Some(region.epoch().after_peer_change());
    Ok(after)
}

/// Adds a peer, unless the region has one on the same store or with the same id.
fn add_peer(region: &mut Region, peer: Peer) -> Result<(), RegionError> {
    if region.peer_on_store(StoreId::new(peer.store_id)).is_some() {
        return Err(RegionError::Rejected("the region has a peer on that store already"));
    }
    if region.peer(PeerId::new(peer.id)).is_some() {
        return Err(RegionError::Rejected("the peer lives on another store"));
    }
    region.peers.push(peer);
    Ok(())
}

/// Removes a peer, unless the region does not have it, or has no other voter.
fn remove_peer(region: &mut Region, peer: Peer) -> Result<(), RegionError> {
    if !region.peers.contains(&peer) {
        return Err(RegionError::Rejected("the region has no such peer"));
    }
    if region.voters().eq([&peer]) {
        return Err(RegionError::Rejected("it is the region's last peer"));
    }
    region.peers.retain(|other| *other != peer);
    Ok(())
}
