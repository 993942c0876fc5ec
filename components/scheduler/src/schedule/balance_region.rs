//! The balance-region scheduler: equal stores hold equally many regions.
//!
//! Regions fill the disks of the stores. A region is split when it is full, so stores with equally many
//! regions hold about the same amount of data. The scheduler moves a peer from the store with the most
//! regions to the store with the fewest, if the two differ by at least two regions. A smaller difference
//! would only change sides.
//!
//! Of the peers on the full store, the scheduler prefers
//!
//! 1. a peer that lags behind, because the region does not need it yet,
//! 2. then a follower, because its move does not interrupt the leader,
//! 3. and of several such peers the one whose move makes the amounts of data most equal.

use std::cmp::Reverse;

use super::Context;
use super::filter::StoreRole;
use super::operator::{Kind, Operator};
use crate::cluster::regions::{Load, PeerRole};
use crate::cluster::stores::Store;

/// A store, and its load once all operators have finished.
type Candidate = (u64, Load);

impl Context<'_> {
    /// Returns an operator that moves one peer, or `None` if the stores are balanced.
    pub fn balance_region(&mut self) -> Option<Operator> {
        let loads = self.operators.expected_loads(self.view.cluster);
        let candidate = |store: &Store| (store.id(), loads[&store.id()]);
        // The peers of a store that is down are repaired, and not moved: until the new peer has caught up, the region
        // would have two members that confirm nothing.
        let now = self.view.now;
        let is_source = |store: &&Store| store.is_up() && !store.is_disconnected(now);
        let sources = self.stores(StoreRole::PeerSource).filter(is_source);
        let mut sources: Vec<Candidate> = sources.map(candidate).collect();
        sources.sort_by_key(|(_, load)| Reverse(load.fullness()));
        let mut targets: Vec<Candidate> =
            self.stores(StoreRole::PeerTarget).map(candidate).collect();
        targets.sort_by_key(|(_, load)| load.fullness());
        sources.into_iter().find_map(|source| self.move_from(source, &targets))
    }

    fn move_from(&mut self, (source, load): Candidate, targets: &[Candidate]) -> Option<Operator> {
        let low = targets.partition_point(|(_, target)| target.regions + 2 <= load.regions);
        let targets = &targets[..low];
        if targets.is_empty() {
            return None;
        }
        let (cluster, operators) = (self.view.cluster, self.operators);
        // The target of a merge stays where it is, or its source would follow it forever.
        let merging: Vec<u64> = operators.iter().filter_map(Operator::merge_target).collect();
        let roles = [PeerRole::Pending, PeerRole::Follower, PeerRole::Leader];
        let (region, target) = roles.into_iter().find_map(|role| {
            let regions = cluster.regions.sample(source, role, self.rng);
            // The replica checker repairs the other regions first.
            let movable = regions.filter(|region| {
                region.meta.peers.len() == cluster.replicas()
                    && (role == PeerRole::Pending
                        || region.is_healthy() && self.view.may_add_peer(region))
                    && operators.get(region.id()).is_none()
                    && !merging.contains(&region.id())
            });
            let moves = movable.filter_map(|region| {
                let target = targets.iter().find(|(store, _)| region.peer_on(*store).is_none())?;
                Some((region, target))
            });
            moves.min_by_key(|(region, (_, target))| {
                load.region_mib.abs_diff(target.region_mib + 2 * region.size_mib)
            })
        })?;
        let new = (target.0, self.ids.take()?);
        self.view.move_peer("balance-region", region, source, new, Kind::BALANCE)
    }
}
