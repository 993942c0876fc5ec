//! Moves the replicas away from damaged stores.
//!
//! A damaged store still votes, so its replicas move like those of a store that is being removed: each one goes only after its
//! replacement has the data. If no store can take a replica, it stays. There are two differences:
//!
//! - Nobody has asked for this move, so it must not bring the replicas of a region closer together, or put one on an unfit store.
//! - The region is compared first. The damaged store may have the last good copy, and the new replica is a copy of the leader.
//!
//! ```text
//!   regions_to_compare ──► the comparer ──► record_finding ──► the replica checker moves the peer
//!                               └─────────► a difference, which keeps all replicas where they are
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::metapb::Peer;
use proto::raft_serverpb::Fitness;
use proto::{RegionId, StoreId};

use super::Context;
use super::filter::StoreRole;
use super::operator::Operator;
use crate::cluster::findings::Recorded;
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// The bounds of the pause before a region is compared again, if the last comparison has not allowed the move. Each comparison
/// reads the whole region on all its stores, so the pause grows while the result stays the same.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

impl Context<'_> {
    /// Returns an operator that replaces a voter on a damaged store.
    pub(super) fn evacuate(&mut self, region: &RegionInfo) -> Option<Operator> {
        let mut damaged: Vec<StoreId> = region.meta.voters().map(Peer::on_store).collect();
        damaged.retain(|store| self.is_damaged(*store));
        // The leader goes last, because it has shown that it can read the region.
        damaged.sort_by_key(|store| region.leader_store() == Some(*store));
        damaged.into_iter().find_map(|from| {
            if !self.view.may_replace_peer(region, from) {
                return None;
            }
            let placement = self.view.placement(region.stores(), Some(from));
            let to =
                self.best_target(region, &placement, |store| self.can_take(region, from, store))?;
            self.replace_with("replace-damaged-replica", region, from, to)
        })
    }

    /// Returns whether a repair has to wait for a comparison, because it would remove the peer on `from` from a damaged
    /// store, or would copy the region from such a store.
    pub(super) fn awaits_comparison(&self, region: &RegionInfo, from: Option<StoreId>) -> bool {
        let replaced = from.filter(|store| self.may_be_damaged(*store));
        let copied = region.leader_store().filter(|store| self.is_damaged(*store));
        replaced.into_iter().chain(copied).any(|store| !self.is_cleared(region, store))
    }

    /// Returns the regions for which a comparison is due. That includes those whose replica has nowhere to go, because a
    /// difference must also stop the administrator who is about to replace the disk.
    pub(super) fn regions_to_compare(&self) -> BTreeSet<RegionId> {
        let cluster = self.view.cluster;
        let is_backing_off = |recorded: &Recorded| {
            self.view.now.since(recorded.last) < recorded.duration().clamp(BACKOFF_MIN, BACKOFF_MAX)
        };
        let is_due = |region: &RegionInfo, store: StoreId| {
            !self.is_cleared(region, store)
                && !cluster.finding(region).is_some_and(is_backing_off)
                && !region.meta.is_changing_peers()
                && !cluster.differs(&region.meta)
        };
        let due_on = |store| cluster.regions.on_store(store).filter(move |it| is_due(it, store));
        self.damaged_stores().flat_map(due_on).map(RegionInfo::id).collect()
    }

    /// Returns the damaged stores whose replicas cannot all move now, with the reason and the advice.
    pub(super) fn evacuation_obstacles(&self) -> BTreeMap<StoreId, String> {
        let obstacle = |store: StoreId| {
            let regions = || self.view.cluster.regions.on_store(store);
            // The most urgent obstacle comes first. Reads fail in a region whose leader cannot read it.
            let found = regions()
                .find_map(|region| self.unreadable_leader(region))
                .or_else(|| regions().find_map(|region| self.no_target(region, store)))
                .or_else(|| regions().find_map(|region| self.uncompared(region, store)));
            Some((store, found?))
        };
        self.damaged_stores().filter_map(obstacle).collect()
    }

    fn unreadable_leader(&self, region: &RegionInfo) -> Option<String> {
        let finding = &self.view.cluster.finding(region)?.finding;
        let leader = region.leader_store().filter(|store| finding.unreadable.contains(store))?;
        let id = region.id();
        let advice = match finding.readable.first() {
            Some(store) => format!("store {store} can, so run `tinykv-ctl transfer-leader {id} {store}`"),
            None => "no other running store can either, so export the readable keys, or restore a backup".to_owned(),
        };
        Some(format!("store {leader} leads region {id}, and cannot read it; {advice}"))
    }

    fn no_target(&self, region: &RegionInfo, from: StoreId) -> Option<String> {
        let cluster = self.view.cluster;
        let has_new_peer = region.meta.peers.len() > cluster.replicas();
        if has_new_peer || cluster.stores.iter().any(|store| self.can_take(region, from, store)) {
            return None;
        }
        let zone = &cluster.stores.get(from)?.meta.zone;
        let place = if zone.is_empty() { String::new() } else { format!(" in the zone {zone}") };
        Some(format!(
            "no other store can take its replica of region {}; add a store{place}, or else replace the disk",
            region.id()
        ))
    }

    fn uncompared(&self, region: &RegionInfo, damaged: StoreId) -> Option<String> {
        let finding = &self.view.cluster.finding(region)?.finding;
        // A comparison that has failed as a whole, for example in an election, says nothing about this replica.
        let is_left_out = !finding.readable.is_empty() && !finding.covers(damaged);
        if !is_left_out || self.is_cleared(region, damaged) {
            return None;
        }
        Some(format!(
            "its replica of region {} cannot be compared, and may be the last good copy; free space on its disk if that is \
             full, or else the replica moves uncompared after {}",
            region.id(),
            self.config.max_store_down_time
        ))
    }

    /// Returns whether the last comparison allows the replica on a damaged store to move: the leader has read the region, and
    /// that replica is equal or corrupt. A store with a full disk or with I/O errors may never show either. So the scheduler
    /// gives its replica up after the same time as that of a store that is down.
    fn is_cleared(&self, region: &RegionInfo, damaged: StoreId) -> bool {
        let Some(recorded) = self.view.cluster.finding(region) else { return false };
        let finding = &recorded.finding;
        let is_lost = recorded.duration() > self.config.max_store_down_time.get();
        region.leader_store().is_some_and(|leader| finding.readable.contains(&leader))
            && (finding.covers(damaged) || is_lost)
    }

    /// Returns whether a store can take the replica on `from` without coming closer to the other replicas. An unfit store
    /// cannot: its learner may never catch up, and would use up the budget of the moves that can finish.
    fn can_take(&self, region: &RegionInfo, from: StoreId, store: &Store) -> bool {
        region.peer_on(store.id()).is_none()
            && self.allows(StoreRole::PeerTarget, store)
            && store.has_room_for(region.size_mib)
            && store.fitness() <= Fitness::Recovering
            && self.view.keeps_apart(region, from, store.id())
    }

    fn damaged_stores(&self) -> impl Iterator<Item = StoreId> {
        self.view.cluster.stores.iter().map(Store::id).filter(|store| self.is_damaged(*store))
    }

    /// Returns whether a store that may still return was damaged at its last heartbeat, or has sent none to this scheduler.
    fn may_be_damaged(&self, store: StoreId) -> bool {
        self.view.cluster.stores.get(store).is_some_and(|store| {
            !self.is_lost(store) && (store.is_damaged || store.last_heartbeat.is_none())
        })
    }

    /// Returns whether a store is damaged, and runs.
    pub(super) fn is_damaged(&self, store: StoreId) -> bool {
        let store = self.view.cluster.stores.get(store).filter(|store| !store.is_tombstone());
        store.is_some_and(|store| store.is_damaged && store.has_recent_heartbeat(self.view.now))
    }
}
