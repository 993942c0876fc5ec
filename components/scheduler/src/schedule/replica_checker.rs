//! The replica checker: each region has the right number of peers, on stores that remain in the cluster.
//!
//! The first row that applies decides:
//!
//! | problem | repair |
//! |---|---|
//! | a [learner](super::learners) has failed, or is surplus | remove the learner |
//! | a peer or its store has been down for long | replace the peer, or remove it if there are too many |
//! | a store leaves the cluster | the same |
//! | too few peers | add a peer on the emptiest of the stores that are farthest from the others |
//! | too many peers | remove an unhealthy peer, or one that is close to another, or the one on the fullest store |
//! | two peers share a zone or a host | move one of them, if a store is farther away |
//!
//! A new peer is added before the old one is removed. So a region with three peers has four for a while, and
//! never two of which one is empty. But a peer on a lost store is removed first if the region needs all others: it
//! counts as a member and confirms nothing, so the region would depend on a fourth voter as well.

use super::Context;
use super::builder;
use super::fullness::Fullness;
use super::operator::{Kind, Operator};
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// The reason for which a peer is replaced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    /// The store was removed, or it has been down for long.
    Lost,
    /// The peer has been silent for long, on a store that sends heartbeats.
    Silent,
    /// The store is being emptied.
    Offline,
}

impl Context<'_> {
    /// Returns an operator that repairs the region, or `None` if the region is healthy.
    pub fn repair(&mut self, region: &RegionInfo) -> Option<Operator> {
        let replicas = self.view.cluster.replicas();
        // The health of a peer on an unknown store is unknown.
        let is_known = |store: u64| self.view.cluster.stores.get(store).is_some();
        if !region.stores().all(is_known) {
            return None;
        }
        if let Some(store) = self.view.needless_learner(region) {
            let operator = self.view.remove_peer("remove-learner", region, store, Kind::REPLICA);
            return operator.map(Operator::with_high_priority);
        }
        if let Some((store, problem)) = self.bad_peer(region) {
            return self.replace(region, store, problem).map(Operator::with_high_priority);
        }
        let peers = region.meta.peers.len();
        if peers < replicas {
            if !self.view.may_add_peer(region) {
                return None;
            }
            let store = self.target_for_new_peer(region, None)?;
            let peer = self.ids.take()?;
            return Some(builder::add_peer("make-up-replica", region, store, peer, Kind::REPLICA));
        }
        if peers > replicas {
            let store = self.surplus_peer(region)?;
            return self.view.remove_peer("remove-extra-replica", region, store, Kind::REPLICA);
        }
        self.separate(region)
    }

    fn bad_peer(&self, region: &RegionInfo) -> Option<(u64, Problem)> {
        let most = self.config.max_store_down_time.get();
        let problem = |store: &Store| {
            // A store can send heartbeats while one of its peers is damaged and does not answer.
            let peer = region.peer_on(store.id());
            let is_peer_down =
                peer.and_then(|peer| region.peer_down_time(peer.id)).is_some_and(|t| t > most);
            if store.is_tombstone() || store.down_time(self.view.now) > most {
                Some(Problem::Lost)
            } else if is_peer_down {
                Some(Problem::Silent)
            } else if !store.is_up() {
                Some(Problem::Offline)
            } else {
                None
            }
        };
        let of = |id: u64| Some((id, problem(self.view.cluster.stores.get(id)?)?));
        region.stores().filter_map(of).min_by_key(|(_, problem)| *problem)
    }

    fn replace(&mut self, region: &RegionInfo, from: u64, problem: Problem) -> Option<Operator> {
        if region.meta.peers.len() > self.view.cluster.replicas() {
            let desc = match problem {
                Problem::Lost | Problem::Silent => "remove-extra-down-replica",
                Problem::Offline => "remove-extra-offline-replica",
            };
            return self.view.remove_peer(desc, region, from, Kind::REPLICA);
        }
        if !self.view.may_add_peer(region) {
            match problem {
                Problem::Lost => {
                    // An operator that has to wait would take the place of a repair that is possible.
                    if !self.view.keeps_majority_without(region, from) {
                        return None;
                    }
                    // A store that is only down may return. Its data is worth more than no replica in its place.
                    if self.view.cluster.stores.get(from).is_some_and(|store| !store.is_tombstone())
                    {
                        self.target_for_new_peer(region, Some(from))?;
                    }
                    let desc = "remove-lost-replica";
                    return self.view.remove_peer(desc, region, from, Kind::REPLICA);
                }
                // Another peer does not work. The one on this store is necessary until the other one is back.
                Problem::Offline => return None,
                // A new peer must be on another store, because the fault may be in this one.
                Problem::Silent => {}
            }
        }
        let to = self.target_for_new_peer(region, Some(from))?;
        let peer = self.ids.take()?;
        let desc = match problem {
            Problem::Lost | Problem::Silent => "replace-down-replica",
            Problem::Offline => "replace-offline-replica",
        };
        self.view.move_peer(desc, region, from, (to, peer), Kind::REPLICA)
    }

    /// Returns the store whose peer the region needs least, or `None` if that store is busy.
    fn surplus_peer(&self, region: &RegionInfo) -> Option<u64> {
        let fullness = self.fullness();
        let rank = |id: u64| {
            let closeness = self.view.placement(region.stores(), Some(id)).present;
            (closeness, fullness.iter().find(|it| it.store.id() == id).map(Fullness::rank))
        };
        let stores = region.meta.peers.iter().filter_map(|peer| {
            let store = self.view.cluster.stores.get(peer.store_id)?;
            let is_weak = !region.is_peer_healthy(peer.id) || store.is_disconnected(self.view.now);
            Some((store, is_weak))
        });
        // Of several equal peers the first one, which is the oldest.
        let (store, is_weak) =
            stores.rev().max_by_key(|(store, is_weak)| (*is_weak, rank(store.id())))?;
        (is_weak || !store.is_busy()).then(|| store.id())
    }
}
