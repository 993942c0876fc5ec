//! Splitting a region.
//!
//! *Propose:* the leader, with ids from the scheduler. *Apply:* every replica writes both parts in one batch. The left
//! part keeps the id of the region. *Afterwards:* the raft thread creates the peer of the right part. On the store of
//! the leader, this peer campaigns immediately. The leader reports the region to the scheduler.
//!
//! This store may already know the peer of the right part, because candidates on faster stores request votes before
//! this store has applied the split. If that peer exists without data, it keeps its vote. If it has been removed
//! again, there is a tombstone. Then the store deletes the data of the right part, which no peer of this store will
//! ever own.

use engine::Engine;
use proto::RegionId;
use proto::metapb::{Peer, Region, RegionEpoch, Replacement};
use proto::raft_cmdpb::SplitRequest;
use proto::raft_serverpb::RaftApplyState;

use super::{Applier, ApplyContext, Executed, KEY_TOO_LONG};
use crate::error::{Error, RegionError, Result};
use crate::message::{AdminResponse, Effect};
use crate::state;

impl Applier {
    /// Applies a split that was proposed in `epoch`, and reports it by an effect. An invalid split is
    /// `Executed::Rejected`, also one without a peer on this store: an `Err` stops the store.
    ///
    /// The right part begins with `right_apply_state`. If `kv` shows that its peer was removed, its data is
    /// cleared instead.
    pub(super) fn split(
        &mut self,
        epoch: RegionEpoch,
        request: &SplitRequest,
        kv: Option<&dyn Engine>,
        context: &mut ApplyContext,
    ) -> Result<Executed> {
        let parts = self.check_epoch(epoch).and_then(|()| parts(&self.region, request));
        let (left, right) = match parts {
            Ok(parts) => parts,
            Err(error) => return Ok(Executed::Rejected(error)),
        };
        if right.peer_on_store(self.store).is_none() {
            let why = "the region has no peer on this store";
            return Ok(Executed::Rejected(RegionError::Rejected(why)));
        }
        let is_right_here = match kv {
            Some(kv) => !was_removed(kv, &right)?,
            None => true,
        };

        context.must_sync = true;
        state::put_region(&mut context.batch, &left);
        if is_right_here {
            state::put_region(&mut context.batch, &right);
            state::put_apply_state(
                &mut context.batch,
                right.region_id(),
                &self.right_apply_state(),
            );
        } else {
            util::mark!("a split whose right part was removed already");
            // No peer of this store will ever own these keys, so nothing else would delete them.
            state::clear_data(&mut context.batch, &right.start_key, &right.end_key);
        }
        self.region = left.clone();
        let regions = vec![left.clone(), right.clone()];
        self.effects.push(Effect::Split { left, right, is_right_here });
        Ok(Executed::Admin(AdminResponse::Split(regions)))
    }

    /// Returns the initial apply state of the right part. A watch must still notice the last range delete there.
    fn right_apply_state(&self) -> RaftApplyState {
        let range_deleted_at = self.state.range_deleted_at;
        let deleted_ranges = self.state.deleted_ranges.clone();
        RaftApplyState { range_deleted_at, deleted_ranges, ..state::initial_apply_state() }
    }
}

/// Whether this store has already had a peer of the right part, and has removed it. If it has one now, the data
/// is corrupt.
fn was_removed(kv: &dyn Engine, right: &Region) -> Result<bool> {
    match state::region_state(kv, right.region_id())? {
        None => Ok(false),
        Some(state) if state::is_tombstone(&state) => Ok(true),
        Some(_) => {
            let why = "the store already has the region that a split creates";
            Err(Error::corrupt("region state", RegionId::new(right.id), why))
        }
    }
}

/// Returns both parts of a region, or the reason to reject the split. A split key that is not strictly inside is "not
/// in the region". Both parts get the next version. The left one keeps everything else. The right one is a new region,
/// whose peers have the same stores and roles.
fn parts(region: &Region, request: &SplitRequest) -> Result<(Region, Region), RegionError> {
    if !region.contains_inside(&request.split_key) {
        return Err(RegionError::key_not_in_region(&request.split_key, region));
    }
    check_request(region, request)?;
    let epoch = Some(region.epoch().after_split());
    let mut left = region.clone();
    left.end_key = request.split_key.clone();
    left.region_epoch = epoch;
    let peers = region.peers.iter().zip(&request.new_peer_ids);
    let mut right = Region::new(
        RegionId::new(request.new_region_id),
        request.split_key.clone(),
        region.end_key.clone(),
    );
    right.peers = peers.map(|(peer, id)| Peer { id: *id, store_id: peer.store_id }).collect();
    inherit_roles(&mut right, region);
    right.region_epoch = epoch;
    Ok((left, right))
}

/// Rejects a key that is too long for the engine, and ids that the right part cannot have: zero, the id of the
/// region, and peer ids that repeat or differ in number from the peers.
fn check_request(region: &Region, request: &SplitRequest) -> Result<(), RegionError> {
    if request.split_key.len() > engine::MAX_KEY_BYTES {
        return Err(RegionError::Rejected(KEY_TOO_LONG));
    }
    if request.new_region_id == 0 || request.new_region_id == region.id {
        return Err(RegionError::Rejected("the right part needs an unused id"));
    }
    let mut ids = request.new_peer_ids.clone();
    ids.sort_unstable();
    let is_distinct = ids.is_sorted_by(|a, b| a < b);
    let has_zero = ids.first() == Some(&0);
    if ids.len() != region.peers.len() || !is_distinct || has_zero {
        return Err(RegionError::Rejected("the right part needs an id for each peer"));
    }
    Ok(())
}

/// Gives the peers of the right part the roles of the region's peers, which are in the same order.
/// A `Replacement`, the joint-consensus change in progress, continues in both parts.
fn inherit_roles(right: &mut Region, region: &Region) {
    let pairs = || region.peers.iter().zip(&right.peers);
    let new_id = |id: u64| pairs().find(|(old, _)| old.id == id).map(|(_, new)| new.id);
    right.learners = region.learners.iter().filter_map(|id| new_id(*id)).collect();
    right.replacement = region.replacement.and_then(|replacement| {
        let outgoing = new_id(replacement.outgoing)?;
        let incoming = new_id(replacement.incoming)?;
        Some(Replacement { outgoing, incoming })
    });
}
