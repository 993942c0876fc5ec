//! The `RegionLocalState`s on the disk of a store: their ranges do not overlap, epochs never go
//! back, and tombstones remain.

use std::collections::BTreeMap;

use engine::{Cf, Engine, KeyRange};
use proto::RegionId;
use proto::StoreId;
use proto::metapb::Region;
use proto::raft_serverpb::{PeerState, RegionLocalState};
use raftstore::state;

use super::merges::Merges;
use super::{Property, Verdict};
use crate::store::Counts;

pub(crate) static OVERLAP: Property = Property {
    name: "no two regions of a store overlap",
    source: "the region index in components/raftstore, and tikv/tikv issue 866",
};

pub(crate) static EPOCHS: Property = Property {
    name: "the epoch of a region on a disk never goes back",
    source: "the epoch guards every command",
};

pub(crate) static TOMBSTONES: Property =
    Property { name: "a tombstone remains forever", source: "a peer id never comes back" };

/// The last observed region states of all disks.
#[derive(Debug, Default)]
pub(crate) struct RegionStates {
    seen: BTreeMap<(u64, RegionId), RegionLocalState>,
    merges: Merges,
}

fn region_of(state: &RegionLocalState) -> Region {
    state.region.clone().unwrap_or_default()
}

fn is_tombstone(state: &RegionLocalState) -> bool {
    state.state == i32::from(PeerState::Tombstone)
}

/// Returns the regions that have data on a disk.
pub(crate) fn live_regions(kv: &dyn Engine) -> raftstore::Result<Vec<Region>> {
    let states = state::region_states(kv)?;
    let live_regions = states.iter().filter(|(_, state)| !is_tombstone(state));
    Ok(live_regions.map(|(_, state)| region_of(state)).collect())
}

/// Returns the regions that a disk records as merged into others.
pub(crate) fn merged(kv: &dyn Engine) -> raftstore::Result<Vec<u64>> {
    let regions = state::region_states(kv)?.into_iter().filter_map(|(_, state)| state.region);
    Ok(regions.filter(|region| region.epoch().has_ended()).map(|region| region.id).collect())
}

/// Returns a key of a disk that belongs to none of its regions.
pub(crate) fn orphan(kv: &dyn Engine) -> raftstore::Result<Option<String>> {
    let regions = live_regions(kv)?;
    let view = kv.snapshot()?;
    for cf in Cf::DATA {
        let mut cursor = view.cursor(cf, KeyRange::new(b"", b""))?;
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid {
            if !regions.iter().any(|region| region.contains(cursor.key())) {
                return Ok(Some(cursor.key().escape_ascii().to_string()));
            }
            is_valid = cursor.next()?;
        }
    }
    Ok(None)
}

impl RegionStates {
    /// Checks the disk of a store, and counts the changes since the last check.
    pub(crate) fn observe(&mut self, store: u64, kv: &dyn Engine, counts: &mut Counts) -> Verdict {
        let states =
            state::region_states(kv).map_err(|error| super::STORES.violated(error.to_string()))?;
        check_overlap(store, &states)?;
        for (region, now) in &states {
            let Some(before) = self.seen.get(&(store, *region)) else {
                counts.peers_created += 1;
                continue;
            };
            if before == now {
                continue;
            }
            check_succession(store, before, now)?;
            let old = region_of(before);
            let new = region_of(now);
            self.merges.observe(&old, &new)?;
            if !is_tombstone(now) {
                counts.sources_rolled_back += u64::from(old.is_frozen() && !new.is_frozen());
            } else if !new.epoch().has_ended() {
                counts.peers_removed += u64::from(!is_tombstone(before));
            } else if !new.is_sealed() {
                counts.merges_missed += 1;
            }
        }
        for (of, region) in self.seen.keys().filter(|(of, _)| *of == store) {
            let is_there = states.iter().any(|(id, _)| id == region);
            TOMBSTONES.require(is_there, || {
                format!("store {of} has no record of region {region} any more")
            })?;
        }
        for (region, state) in states {
            let is_learner = |state: &RegionLocalState| {
                let region = state.region.as_ref().filter(|_| !is_tombstone(state))?;
                Some(region.is_learner(region.peer_on_store(StoreId::new(store))?.id))
            };
            let before = self.seen.get(&(store, region)).and_then(is_learner);
            counts.promotions +=
                u64::from(before == Some(true) && is_learner(&state) == Some(false));
            let joint = |state: &RegionLocalState| state.region.as_ref()?.joint();
            let before = self.seen.get(&(store, region)).and_then(joint);
            counts.joints += u64::from(before.is_none() && joint(&state).is_some());
            self.seen.insert((store, region), state);
        }
        Ok(())
    }
}

fn check_overlap(store: u64, states: &[(RegionId, RegionLocalState)]) -> Verdict {
    let live_regions = states.iter().filter(|(_, state)| !is_tombstone(state));
    let mut regions: Vec<Region> = live_regions.map(|(_, state)| region_of(state)).collect();
    regions.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    for pair in regions.windows(2) {
        let [left, right] = pair else { unreachable!("windows of two") };
        OVERLAP.require(!left.overlaps(&right.start_key, &right.end_key), || {
            format!("on store {store}, {left:?} overlaps {right:?}")
        })?;
    }
    Ok(())
}

fn check_succession(store: u64, before: &RegionLocalState, now: &RegionLocalState) -> Verdict {
    let old = region_of(before);
    let new = region_of(now);
    let own = |region: &Region| region.peer_on_store(StoreId::new(store)).map_or(0, |own| own.id);
    // A tombstone without members has the epoch of a message. The next peer may get its snapshot from a new leader
    // that has not applied up to that epoch.
    let is_of_a_message = is_tombstone(before) && old.peers.len() == 1 && !old.epoch().has_ended();
    let may_be_older = is_of_a_message && own(&new) > own(&old);
    EPOCHS.require(may_be_older || !new.epoch().is_older_than(&old.epoch()), || {
        format!("on store {store} {old:?} became {new:?}")
    })?;
    if !is_tombstone(before) {
        return Ok(());
    }
    let is_reborn = !is_tombstone(now) && own(&new) <= own(&old);
    TOMBSTONES.require(!is_reborn, || {
        format!("store {store} had a tombstone for its peer of {old:?}, and now has {new:?}")
    })
}
