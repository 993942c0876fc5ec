//! The balance-leader scheduler: evens out the number of leaders per store.
//!
//! A leader serves the reads and writes of its region, so the scheduler compares the numbers of leaders and
//! not the sizes of the regions. It transfers a leader from the store with the most leaders to a store with at
//! least two leaders fewer. (`schedule.leader-tolerance` can allow a larger difference.)
//!
//! Two such stores may have no region in common. Then a store between them first transfers one of its leaders:
//!
//! ```text
//! store              1  2  3      1 and 2 have common regions, and 2 and 3, but not 1 and 3
//! leaders            3  2  1
//! transfer 2 to 3    3  1  2
//! transfer 1 to 2    2  2  2
//! ```
//!
//! # Termination
//!
//! A leader always moves to a store with fewer leaders, so a transfer never increases an imbalance. Either it
//! decreases the imbalance, or it shortens the path from the store with the most leaders to a store with few.
//! Transfers in progress count as complete, so the scheduler does not correct the same imbalance twice.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use proto::StoreId;

use super::Context;
use super::builder;
use super::filter::StoreRole;
use super::operator::{Kind, Operator};
use crate::cluster::region::RegionInfo;
use crate::cluster::regions::PeerRole;
use crate::cluster::stores::Store;

impl Context<'_> {
    /// Returns an operator that transfers one leader, or `None` if the stores are balanced.
    pub fn balance_leader(&mut self) -> Option<Operator> {
        self.balance_leader_within(usize::MAX)
    }

    /// Like [`balance_leader`](Self::balance_leader), but after `regions_left` regions it tries only the store with the
    /// fewest leaders.
    pub fn balance_leader_within(&mut self, mut regions_left: usize) -> Option<Operator> {
        let regions = &self.view.cluster.regions;
        let operators = self.operators;
        let loads = self.expected_loads().clone();
        let leaders = |store: StoreId| loads.get(&store).map_or(0, |load| load.leaders);
        let mut sources: Vec<StoreId> =
            self.stores(StoreRole::LeaderSource).map(Store::id).collect();
        sources.sort_by_key(|&store| Reverse(leaders(store)));
        let targets: BTreeSet<StoreId> =
            self.stores(StoreRole::LeaderTarget).map(Store::id).collect();
        let (fewest, emptiest) = targets.iter().map(|&store| (leaders(store), store)).min()?;

        let mut visited = BTreeSet::new();
        for first in sources.clone() {
            let is_low = |count: u64| count + self.config.leader_tolerance < leaders(first);
            // The sources are sorted, so if this one is close enough to the emptiest store, all later ones are too.
            if !is_low(fewest) {
                return None;
            }
            // A breadth-first search over the stores, along their common regions.
            let mut queue = VecDeque::from([first]);
            while let Some(source) = queue.pop_front() {
                if !sources.contains(&source) || !visited.insert(source) {
                    continue;
                }
                for region in regions.sample(source, PeerRole::Leader, self.rng) {
                    if regions_left == 0 {
                        // The search has taken too long. One last attempt starts from the other end, at the
                        // emptiest store.
                        let least = fewest + self.config.leader_tolerance;
                        sources.retain(|&store| leaders(store) > least);
                        return self.pull_leader(emptiest, &sources);
                    }
                    regions_left -= 1;
                    if operators.get(region.id()).is_some() {
                        continue;
                    }
                    let mut followers = healthy_followers(region);
                    followers.retain(|&to| {
                        targets.contains(&to) && self.load_allows_transfer(region, to)
                    });
                    followers.sort_by_key(|&store| leaders(store));
                    match followers.first() {
                        Some(&target) if is_low(leaders(target)) => {
                            let desc = "balance-leader";
                            return builder::transfer_leader(desc, region, target, Kind::BALANCE);
                        }
                        // No follower has few enough leaders, but one of them may share a region with a store that has.
                        Some(_) | None => queue.extend(followers),
                    }
                }
            }
        }
        None
    }

    /// Returns an operator that transfers a leader from one of `sources` to `target`. If few of many stores lack
    /// leaders, a search from the others seldom finds a region that has a follower there.
    fn pull_leader(&mut self, target: StoreId, sources: &[StoreId]) -> Option<Operator> {
        let mut followed = self.view.cluster.regions.sample(target, PeerRole::Follower, self.rng);
        let may_transfer = |region: &RegionInfo| {
            let Some(leader) = region.leader_store() else { return false };
            if !sources.contains(&leader) || self.operators.get(region.id()).is_some() {
                return false;
            }
            healthy_followers(region).contains(&target) && self.load_allows_transfer(region, target)
        };
        let region = followed.find(|region| may_transfer(region))?;
        builder::transfer_leader("balance-leader", region, target, Kind::BALANCE)
    }
}

/// Returns the stores of the followers that are up to date. Other followers may lag without blocking a transfer.
pub(super) fn healthy_followers(region: &RegionInfo) -> Vec<StoreId> {
    let mut stores = region.follower_stores();
    stores.retain(|&store| {
        region.peer_on(store).is_some_and(|peer| region.is_peer_healthy(peer.peer_id()))
    });
    stores
}
