//! Moves the leaders away from drained stores, also those that are elected later.
//!
//! A store that leads no region can stop without an interruption: clients notice only the loss of a leader.

use std::collections::BTreeMap;

use proto::StoreId;

use super::Context;
use super::balance_leader::healthy_followers;
use super::builder;
use super::filter::StoreRole;
use super::operator::{Kind, Operator, Priority};
use crate::cluster::regions::PeerRole;
use crate::cluster::stores::Store;

impl Context<'_> {
    /// Returns an operator that transfers a leader away from a drained store, to the fittest store, and among
    /// equals to the one with the fewest leaders.
    pub fn drain(&mut self) -> Option<Operator> {
        let cluster = self.view.cluster;
        let is_leading = |store: &&Store| store.is_drained() && store.load.leaders > 0;
        let drained: Vec<StoreId> =
            cluster.stores.iter().filter(is_leading).map(Store::id).collect();
        if drained.is_empty() {
            return None;
        }
        let loads = self.expected_loads();
        // The drained store is about to stop, so even an unfit store is better. Such a store may still get peers.
        let rank = |store: &Store| (store.fitness(), loads[&store.id()].leaders);
        let targets: BTreeMap<_, _> =
            self.stores(StoreRole::PeerTarget).map(|store| (store.id(), rank(store))).collect();
        for store in drained {
            for region in cluster.regions.sample(store, PeerRole::Leader, self.rng) {
                // The transfer replaces the move of a balancer, which may wait for as long as this store is drained.
                let priority = self.operators.get(region.id()).map(|operator| operator.priority);
                if priority == Some(Priority::High) || region.meta.is_frozen() {
                    continue;
                }
                let followers = healthy_followers(region);
                let able = followers.into_iter().filter(|store| targets.contains_key(store));
                if let Some(target) = able.min_by_key(|store| targets[store]) {
                    return builder::transfer_leader("drain-store", region, target, Kind::ADMIN);
                }
            }
        }
        None
    }
}
