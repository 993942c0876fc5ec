//! The replica checker: each region has the right number of peers, on stores that remain in the cluster.
//!
//! The first row that applies decides:
//!
//! | problem | repair |
//! |---|---|
//! | the leader completes a replacement, or its learner is catching up and still necessary | none |
//! | a [learner](super::learners) has failed, or is surplus | remove the learner |
//! | too many peers | remove the peer that is least useful, or close to another, or on the fullest store |
//! | a peer or its store has been down for long, or a store is offline | replace the peer |
//! | too few peers | add a peer on the emptiest of the stores that are farthest from the others |
//! | a store is [damaged](super::evacuation) | replace the peer, after a comparison of the replicas |
//! | two peers share a zone or a host | move one of them, if a store is farther away |
//!
//! The old peer remains a voter until its replacement has the data, because a store that is down may return. If it
//! returns before that, the replacement is canceled. Only the peer of a removed store, which never returns, is removed
//! without a replacement if no store can take one.

use std::cmp::Reverse;

use proto::replacement::Stage;
use proto::schedulerpb::OperatorStatus;
use proto::{PeerId, StoreId};

use super::Context;
use super::builder;
use super::fullness::Fullness;
use super::operator::{Kind, Operator, Priority, Step};
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// The reason for which a peer is replaced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    /// The store was removed, or it has been down for long.
    Lost,
    /// The peer has been unresponsive for long, on a store that sends heartbeats.
    Unresponsive,
    /// The store is offline.
    Offline,
}

/// What a region gets from a peer. If the region has too many peers, the least useful one goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Usefulness {
    /// The peer has been gone for so long that it would be replaced.
    Lost,
    /// The peer does not respond at the moment.
    Silent,
    /// The store is offline or damaged. Its peer still votes, so the region would be closer to losing its majority if this peer went before
    /// a silent one.
    Leaving,
    /// The peer is catching up.
    Lagging,
    Healthy,
}

impl Context<'_> {
    /// Returns an operator that repairs the region, or `None` if the region is healthy.
    pub fn repair(&mut self, region: &RegionInfo) -> Option<Operator> {
        let replicas = self.view.cluster.replicas();
        // The health of a peer on an unknown store is unknown.
        let is_known = |store: StoreId| self.view.cluster.stores.get(store).is_some();
        if !region.stores().all(is_known) {
            return None;
        }
        if self.awaits_replacement(region) {
            return None;
        }
        if let Some(store) = self.view.removable_learner(region) {
            let operator = self.view.remove_peer("remove-learner", region, store, Kind::REPLICA);
            return operator.map(Operator::with_high_priority);
        }
        let bad_peer = self.bad_peer(region);
        let peers = region.meta.peers.len();
        if peers > replicas {
            let store = self.surplus_peer(region)?;
            if self.awaits_comparison(region, Some(store)) {
                return None;
            }
            let operator =
                self.view.remove_peer("remove-extra-replica", region, store, Kind::REPLICA)?;
            // A surplus peer is urgent only if one of the peers has a problem.
            return Some(if bad_peer.is_some() { operator.with_high_priority() } else { operator });
        }
        if let Some((store, problem)) = bad_peer {
            return self.replace(region, store, problem).map(Operator::with_high_priority);
        }
        if peers < replicas {
            if !self.view.may_add_peer(region) {
                return None;
            }
            let store = self.target_for_new_peer(region, None)?;
            let peer = self.id_for_repair(region, None, store)?;
            return Some(builder::add_peer("make-up-replica", region, store, peer, Kind::REPLICA));
        }
        self.evacuate(region).map(Operator::with_high_priority).or_else(|| self.separate(region))
    }

    /// Returns the id for a new peer on `to`, which may replace the one on `from`. Returns `None` if the stores have no
    /// [budget](super::budget) for the snapshot now, or if the region must be compared first; the next patrol tries again.
    pub(super) fn id_for_repair(
        &mut self,
        region: &RegionInfo,
        from: Option<StoreId>,
        to: StoreId,
    ) -> Option<PeerId> {
        if self.awaits_comparison(region, from) {
            return None;
        }
        if !self.may_copy(region, from, Kind::REPLICA) || !self.may_receive(to, Kind::REPLICA) {
            return None;
        }
        self.ids.take_peer_id()
    }

    /// Returns whether the leader should continue the region's replacement. It needs no operator for that, so a
    /// repair survives a split and a restart of the scheduler.
    fn awaits_replacement(&self, region: &RegionInfo) -> bool {
        match region.meta.replacement_stage() {
            None => false,
            Some(Stage::Joint | Stage::Demoted) => true,
            Some(Stage::Filling) => {
                // The new peer is still a learner, so it is not too late to give the replacement up.
                let latest = self.operators.status(region.id(), self.view.now);
                let has_timed_out = matches!(latest, Some((_, OperatorStatus::Timeout)));
                if has_timed_out || self.view.failed_learner(region).is_some() {
                    return false;
                }
                // If the old peer works and may stay, the region does not need the new one.
                let Some(outgoing) = region.meta.outgoing_peer() else { return false };
                !self.is_healthy_and_staying(region, outgoing.on_store())
            }
        }
    }

    /// Returns whether an operator replaces a peer that has returned in time.
    pub(super) fn is_repair_obsolete(&self, operator: &Operator) -> bool {
        let Some(region) = self.view.cluster.regions.get(operator.region) else { return false };
        // The checker also moves healthy peers to better zones, with a normal priority. Those moves must go on.
        let is_repair =
            operator.kind.contains(Kind::REPLICA) && operator.priority == Priority::High;
        if !is_repair {
            return false;
        }
        if region.meta.next_replacement_change().is_some() {
            // It is too late, because the leader completes the replacement by itself.
            return false;
        }
        let Some(replaced) = operator.replaced_store() else { return false };
        self.is_healthy_and_staying(region, replaced)
    }

    /// Returns whether an operator waits for a lost peer to return, and so keeps that peer from being replaced.
    pub(super) fn blocks_repair(&self, operator: &Operator) -> bool {
        let Some(region) = self.view.cluster.regions.get(operator.region) else { return false };
        if !operator.adds_peer() || region.meta.is_changing_peers() {
            return false;
        }
        let Some((store, problem)) = self.bad_peer(region) else { return false };
        // The peer of an offline store still votes. And an operator that replaces the lost peer is itself the repair.
        let is_other_lost = problem != Problem::Offline && operator.replaced_store() != Some(store);
        is_other_lost && !self.view.may_add_peer(region)
    }

    /// Returns whether an operator would change a region whose replicas differ. Any of them may be the last good copy, and
    /// new replicas are copies of the leader, so only an administrator may remove one or choose the leader.
    pub(super) fn disturbs_difference(&self, operator: &Operator) -> bool {
        let cluster = self.view.cluster;
        let ids = [operator.region].into_iter().chain(operator.merge_target());
        let mut regions = ids.filter_map(|id| cluster.regions.get(id));
        let Some(region) = regions.find(|region| cluster.differs(&region.meta)) else {
            return false;
        };
        // No copy is lost if a peer is added, if a learner goes, or if the store of the peer is gone for good.
        let is_harmless = |step: &Step| match *step {
            Step::AddPeer { .. } => true,
            Step::RemovePeer { store } => {
                region.meta.voters().all(|peer| peer.on_store() != store)
                    || cluster.stores.get(store).is_some_and(Store::is_tombstone)
            }
            Step::TransferLeader { .. } | Step::Merge { .. } | Step::Split { .. } => false,
        };
        !operator.kind.contains(Kind::ADMIN) && !operator.steps().iter().all(is_harmless)
    }

    /// Returns whether the peer on a store works, has its data, and may stay.
    fn is_healthy_and_staying(&self, region: &RegionInfo, store: StoreId) -> bool {
        let is_store_sound = |store: &Store| {
            store.has_recent_heartbeat(self.view.now)
                && !store.is_damaged
                && self.problem(region, store).is_none()
        };
        region.peer_on(store).is_some_and(|peer| region.is_peer_healthy(peer.peer_id()))
            && self.view.cluster.stores.get(store).is_some_and(is_store_sound)
    }

    fn problem(&self, region: &RegionInfo, store: &Store) -> Option<Problem> {
        let most = self.config.max_store_down_time.get();
        // A store can send heartbeats while one of its peers is corrupt and does not respond.
        let peer = region.peer_on(store.id());
        let is_peer_down =
            peer.and_then(|peer| region.peer_down_time(peer.peer_id())).is_some_and(|t| t > most);
        if self.is_lost(store) {
            Some(Problem::Lost)
        } else if is_peer_down {
            Some(Problem::Unresponsive)
        } else if !store.is_up() {
            Some(Problem::Offline)
        } else {
            None
        }
    }

    /// Returns the number of peers that are missing, or on stores that are lost, leaving or damaged.
    pub(super) fn peers_to_repair(&self) -> u64 {
        let cluster = self.view.cluster;
        let is_gone = |store: &&Store| !store.is_up() || store.is_damaged || self.is_lost(store);
        let misplaced: u64 = cluster.stores.iter().filter(is_gone).map(|it| it.load.regions).sum();
        misplaced + cluster.regions.missing_replicas(cluster.replicas())
    }

    /// Returns the store of the peer with the worst problem. [`Problem`] lists the worst first.
    fn bad_peer(&self, region: &RegionInfo) -> Option<(StoreId, Problem)> {
        let with_problem = |id: StoreId| {
            let store = self.view.cluster.stores.get(id)?;
            let problem = self.problem(region, store)?;
            Some((id, problem))
        };
        region.stores().filter_map(with_problem).min_by_key(|(_, problem)| *problem)
    }

    fn replace(
        &mut self,
        region: &RegionInfo,
        from: StoreId,
        problem: Problem,
    ) -> Option<Operator> {
        // An operator that has to wait would occupy the slot of a repair that can proceed.
        if !self.view.may_replace_peer(region, from) {
            return None;
        }
        let Some(to) = self.target_for_new_peer(region, Some(from)) else {
            // No store can take a new peer. The old peer stays in case its store returns, which a removed store
            // never does.
            if self.view.is_removed(from) && self.view.keeps_majority_without(region, from) {
                return self.view.remove_peer("remove-lost-replica", region, from, Kind::REPLICA);
            }
            return None;
        };
        let desc = match problem {
            Problem::Lost | Problem::Unresponsive => "replace-down-replica",
            Problem::Offline => "replace-offline-replica",
        };
        self.replace_with(desc, region, from, to)
    }

    /// Returns an operator that replaces the peer on `from` by one on `to`, if that may begin now.
    pub(super) fn replace_with(
        &mut self,
        desc: &'static str,
        region: &RegionInfo,
        from: StoreId,
        to: StoreId,
    ) -> Option<Operator> {
        let peer = self.id_for_repair(region, Some(from), to)?;
        if self.is_damaged(from) {
            // If this store still leads, no follower is better off. So the leader, which has read the region in the
            // comparison, sends the snapshot itself.
            return Some(builder::move_with_role(desc, region, from, to, peer, Kind::REPLICA));
        }
        self.view.move_peer(desc, region, from, (to, peer), Kind::REPLICA)
    }

    fn usefulness(&self, region: &RegionInfo, peer: PeerId, store: &Store) -> Usefulness {
        let problem = self.problem(region, store);
        if matches!(problem, Some(Problem::Lost | Problem::Unresponsive)) {
            Usefulness::Lost
        } else if store.is_disconnected(self.view.now) || region.peer_down_time(peer).is_some() {
            Usefulness::Silent
        } else if problem == Some(Problem::Offline) || store.is_damaged {
            Usefulness::Leaving
        } else if region.is_pending(peer) {
            Usefulness::Lagging
        } else {
            Usefulness::Healthy
        }
    }

    /// Returns the store whose peer the region needs least, or `None` if that peer is healthy and its store is busy.
    fn surplus_peer(&self, region: &RegionInfo) -> Option<StoreId> {
        let fullness = self.fullness();
        // Of equally useful peers, the one that is closest to the others goes, and then the one on the fullest store.
        let burden = |id: StoreId| {
            let closeness = self.view.placement(region.stores(), Some(id)).present;
            let rank = fullness.iter().find(|it| it.store.id() == id).map(Fullness::rank);
            (closeness, rank)
        };
        let candidates = region.meta.peers.iter().filter_map(|peer| {
            let store = self.view.cluster.stores.get(peer.on_store())?;
            Some((store, self.usefulness(region, peer.peer_id(), store)))
        });
        // Of several equal peers, this is the first one, which is the oldest.
        let (store, usefulness) = candidates
            .min_by_key(|(store, usefulness)| (*usefulness, Reverse(burden(store.id()))))?;
        if usefulness == Usefulness::Healthy && store.is_busy() {
            return None;
        }
        Some(store.id())
    }
}
