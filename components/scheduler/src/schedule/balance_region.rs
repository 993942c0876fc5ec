//! The balance-region scheduler: evens out the amount of data per store.
//!
//! The scheduler moves a peer from the fullest store to the emptiest one, if the two differ by at least twice the size
//! of the region. With a smaller difference, the move would only reverse the imbalance. `fullness.rs` compares the
//! stores, and `placement.rs` decides which of them may take the peer. Beyond the course, a move must stay within the
//! budgets of its stores (`budget.rs`), and must not undo a move for load (`workload.rs`).
//!
//! Of the peers on the full store, the scheduler prefers
//!
//! 1. a peer that lags behind, because the region does not need it yet,
//! 2. then a follower, because its move does not interrupt the leader,
//! 3. and of several such peers the one whose move makes the amounts of data most equal.

use std::cmp::Reverse;
use std::sync::Arc;

use proto::StoreId;

use super::Context;
use super::filter::StoreRole;
use super::fullness::Fullness;
use super::operator::{Kind, Operator};
use crate::cluster::region::RegionInfo;
use crate::cluster::regions::PeerRole;

/// Number of possible moves among which the scheduler chooses.
const CHOICES: usize = 8;

impl<'a> Context<'a> {
    /// Returns an operator that moves one peer, or `None` if the stores are balanced. It tries the fullest source
    /// first. A source must be up and connected, and the filter must allow each store its role.
    pub fn balance_region(&mut self) -> Option<Operator> {
        let mut sources = self.fullness();
        let mut targets = sources.clone();
        // The peers of a store that is down are repaired, and not moved.
        sources.retain(|it| self.allows(StoreRole::PeerSource, it.store) && it.store.is_up());
        // While the best partners have no budget, the others must not pass peers along.
        sources.retain(|it| !self.snapshots().is_gaining(it.store.id()));
        targets.retain(|it| !self.snapshots().is_losing(it.store.id()));
        sources.sort_by_cached_key(|it| Reverse(it.rank()));
        targets.retain(|it| self.allows(StoreRole::PeerTarget, it.store));
        targets.retain(|it| self.may_receive(it.store.id(), Kind::BALANCE));
        targets.sort_by_cached_key(Fullness::rank);
        sources.iter().find_map(|source| self.move_from(source, &targets))
    }

    /// Returns an operator that moves a peer from `source` to one of `targets`, which begin with the emptiest store.
    /// The new peer gets an unused id.
    fn move_from(&mut self, source: &Fullness<'_>, targets: &[Fullness<'_>]) -> Option<Operator> {
        // A store that should not even get an empty region is no target for any region.
        let targets: Vec<_> = targets.iter().filter(|it| source.should_give(0, it)).collect();
        if targets.is_empty() {
            return None;
        }
        let from = source.store.id();
        // The peers whose move disturbs their region least come first.
        for role in [PeerRole::Pending, PeerRole::Follower, PeerRole::Leader] {
            let regions = self.movable(from, role);
            let with_target = |region: &'a Arc<RegionInfo>| {
                if !self.may_copy(region, Some(from), Kind::BALANCE) {
                    return None;
                }
                let placement = self.view.placement(region.stores(), Some(from));
                for target in &targets {
                    if !source.should_give(region.size_mib, target) {
                        continue;
                    }
                    // The target must have no peer of the region, and be no closer to the other peers than the source.
                    if !placement.allows(target.store) {
                        continue;
                    }
                    // A disk that is filling up matters more than an even load.
                    if source.is_short_of_space()
                        || self.load_allows_move(region, from, target.store.id())
                    {
                        return Some((region, target));
                    }
                }
                None
            };
            let moves = regions.filter_map(with_target).take(CHOICES);
            // The source loses what the target gains, so a move changes their difference by twice the region's size.
            let best = moves.min_by_key(|(region, target)| {
                source.mib.abs_diff(target.mib + 2 * region.size_mib)
            });
            if let Some((region, target)) = best {
                let new = (target.store.id(), self.ids.take_peer_id()?);
                return self.view.move_peer("balance-region", region, from, new, Kind::BALANCE);
            }
        }
        None
    }

    /// Returns a random sample of the regions whose peer on `store` has this role and may move now.
    fn movable(
        &mut self,
        store: StoreId,
        role: PeerRole,
    ) -> impl Iterator<Item = &'a Arc<RegionInfo>> + use<'a> {
        let view = self.view;
        let operators = self.operators;
        let merging = operators.merge_targets();
        view.cluster.regions.sample(store, role, self.rng).filter(move |region| {
            let has_all_peers = region.meta.peers.len() == view.cluster.replicas();
            // A region with a lagging peer is not healthy, so `is_movable` alone would never let that peer move.
            let may_move = view.is_movable(region) || (role == PeerRole::Pending && has_all_peers);
            may_move && operators.get(region.id()).is_none() && !merging.contains(&region.id())
        })
    }
}
