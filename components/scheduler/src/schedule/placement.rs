//! Keeps the replicas of a region in different zones, or else on different hosts.
//!
//! ```text
//! other replicas     store     closeness
//! a/h1  b/h3         c/h5      0 in its zone, 0 on its host     the best place
//!                    a/h2      1, 0
//!                    a/h1      1, 1                             better than a missing replica
//! ```
//!
//! A new peer goes to a store with the least closeness. Balancing never increases the closeness, and
//! [`separate`](Context::separate) only decreases it, so neither undoes the other. A store without labels is close to
//! no other store.

use std::collections::BTreeMap;

use proto::StoreId;
use proto::metapb;

use super::filter::StoreRole;
use super::fullness::Fullness;
use super::operator::{Kind, Operator};
use super::{ClusterView, Context};
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// The numbers of other replicas in the same zone and on the same host as a replica.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Closeness {
    in_zone: u32,
    on_host: u32,
}

/// The replicas that stay where they are, while one is added, moved or removed.
pub(super) struct Placement<'a> {
    others: Vec<&'a metapb::Store>,
    /// The closeness of the replica that leaves.
    pub(super) present: Closeness,
}

impl Placement<'_> {
    pub(super) fn closeness(&self, store: &Store) -> Closeness {
        let metapb::Store { zone, host, .. } = &store.meta;
        let mut found = Closeness::default();
        for other in self.others.iter().filter(|other| other.zone == *zone) {
            found.in_zone += u32::from(!zone.is_empty());
            found.on_host += u32::from(!host.is_empty() && other.host == *host);
        }
        found
    }

    /// Returns whether the replica may move to `store` without coming closer to the others.
    pub(super) fn allows(&self, store: &Store) -> bool {
        self.others.iter().all(|other| other.store_id() != store.id())
            && self.closeness(store) <= self.present
    }
}

impl<'a> ClusterView<'a> {
    /// Returns the placement of the replicas on `stores`, of which the one on `from` leaves.
    pub(super) fn placement(
        self,
        stores: impl Iterator<Item = StoreId>,
        from: Option<StoreId>,
    ) -> Placement<'a> {
        let known = &self.cluster.stores;
        let others = stores.filter(|&id| Some(id) != from).filter_map(|id| known.get(id));
        let others = others.map(|store| &store.meta).collect();
        let mut placement = Placement { others, present: Closeness::default() };
        if let Some(store) = from.and_then(|id| known.get(id)) {
            placement.present = placement.closeness(store);
        }
        placement
    }

    /// Returns whether a move keeps the replicas of a region at least as far apart as they are.
    pub fn keeps_apart(self, region: &RegionInfo, from: StoreId, to: StoreId) -> bool {
        let placement = self.placement(region.stores(), Some(from));
        self.cluster.stores.get(to).is_some_and(|store| placement.allows(store))
    }

    /// Returns the closeness of the replica of a region that is closest to the others.
    pub(super) fn crowding(self, region: &RegionInfo) -> Option<Closeness> {
        let of = |store| self.placement(region.stores(), Some(store)).present;
        region.stores().map(of).max()
    }

    /// Returns the stores that only `source` has, and those that only `target` has. Stores of the same zone are at the
    /// same position, so that the replicas stay apart while `source` moves to the stores of `target` one by one.
    pub(super) fn differences(self, source: &RegionInfo, target: &RegionInfo) -> [Vec<StoreId>; 2] {
        let zone = |id: StoreId| self.cluster.stores.get(id).map(|store| &store.meta.zone);
        [(source, target), (target, source)].map(|(region, other)| {
            let mut own: Vec<StoreId> =
                region.stores().filter(|&store| other.peer_on(store).is_none()).collect();
            own.sort_by_key(|&id| (other.stores().all(|store| zone(store) != zone(id)), zone(id)));
            own
        })
    }
}

impl Context<'_> {
    /// Returns the best store for a new peer, which may replace the peer on `from`: the emptiest one of those that are
    /// farthest from the other replicas. A replica that is close is better than one that never gets its data.
    pub(super) fn target_for_new_peer(
        &self,
        region: &RegionInfo,
        from: Option<StoreId>,
    ) -> Option<StoreId> {
        let placement = self.view.placement(region.stores(), from);
        self.best_target(region, &placement, |store| region.peer_on(store.id()).is_none())
    }

    pub(super) fn best_target(
        &self,
        region: &RegionInfo,
        placement: &Placement<'_>,
        fits: impl Fn(&Store) -> bool,
    ) -> Option<StoreId> {
        let stores = self.fullness().into_iter();
        let free = stores.filter(|it| {
            self.allows(StoreRole::PeerTarget, it.store)
                && it.store.has_room_for(region.size_mib)
                && fits(it.store)
        });
        let cost = |it: &Fullness<'_>| {
            let has_failed = it.store.has_recent_learner_failure(self.view.now);
            let (free_space, level) = it.rank();
            // A repair does not wait for the emptiest store. Balancing can move the peer there later.
            let must_wait = !self.may_receive(it.store.id(), Kind::REPLICA);
            // Tuples are compared from left to right, so these are the criteria in the order of their importance.
            (has_failed, placement.closeness(it.store), free_space, must_wait, level)
        };
        Some(free.min_by_key(cost)?.store.id())
    }

    /// Returns an operator that moves a peer away from the others, if a store is farther from them.
    pub(super) fn separate(&mut self, region: &RegionInfo) -> Option<Operator> {
        let better_place = |from: StoreId| {
            let placement = self.view.placement(region.stores(), Some(from));
            if placement.present == Closeness::default() {
                return None;
            }
            // A store with a recent learner failure is tried, too. The attempt costs only a learner, and its zone may
            // have no other store.
            self.best_target(region, &placement, |store| {
                placement.closeness(store) < placement.present && placement.allows(store)
            })
        };
        let targets: BTreeMap<StoreId, StoreId> =
            region.stores().filter_map(|from| Some((from, better_place(from)?))).collect();
        if targets.is_empty() || !region.is_healthy() || !self.view.may_add_peer(region) {
            return None;
        }
        let sources = self.fullness().into_iter().filter(|it| targets.contains_key(&it.store.id()));
        let from = sources.max_by_key(Fullness::rank)?.store.id();
        let to = targets[&from];
        let peer = self.id_for_repair(region, Some(from), to)?;
        self.view.move_peer("move-to-better-location", region, from, (to, peer), Kind::REPLICA)
    }
}
