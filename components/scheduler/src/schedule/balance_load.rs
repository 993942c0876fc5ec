//! Moves load away from hot stores that have more than their share. The other two balancers try this first.
//!
//! The scheduler relieves the store with the highest level (`workload.rs`) in the cheapest way that helps:
//!
//! 1. It transfers a leadership, which moves all reads and half of the leader's work for the writes.
//! 2. It moves a replica, with its leadership if it has that.
//! 3. It splits a region, if one of the above would help with a part of the region.
//!
//! A move helps only if its target ends up clearly below the present level of its source. So a region with one hot key stays
//! where it is, and the other regions leave its store:
//!
//! ```text
//! store 1        store 2             store 1   store 2
//! 9000 + 2000    1000         -->    9000      1000 + 2000
//! ```

use std::cmp::Reverse;

use proto::StoreId;
use proto::tinykvext::Bottleneck;

use super::balance_leader::healthy_followers;
use super::filter::StoreRole;
use super::operator::{Kind, Operator, Step};
use super::workload::Workload;
use super::{Context, builder};
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// The numbers of regions and of targets for each, among which the scheduler chooses a move.
const REGION_CHOICES: usize = 64;
const TARGET_CHOICES: usize = 8;

/// A region is split only if it causes this percentage of a store's work, because more regions make batches smaller.
const SPLIT_PERCENT: u64 = 12;

/// A region with this percentage of a store's work is split before light regions move, of which it would take very many.
const SPLIT_FIRST_PERCENT: u64 = 50;

/// A split is worth it if one of this many equal pieces could be given away. It may take three splits to get a piece that
/// fits, for example if the other stores are nearly as busy, and have half the cores.
const SPLIT_PIECES: u64 = 8;

/// If one region causes this percentage of a store's work, moving the other regions would gain too little.
const DOMINANT_PERCENT: u64 = 90;

/// A store that should give load away.
struct Source<'a> {
    store: &'a Store,
    workload: Workload,
    /// Its regions that have work and may be changed now, with that work. The most work comes first.
    regions: Vec<(&'a RegionInfo, u64)>,
}

/// A transfer or a move that would help.
struct Relief<'a> {
    region: &'a RegionInfo,
    to: StoreId,
    /// The higher of the two stores' levels afterwards, and the level of the target.
    cost: (u64, u64),
}

/// What to do with a region if no transfer relieves its store.
enum Remedy {
    /// Its replica moves to this store.
    MoveTo(StoreId),
    Split,
}

impl<'a> Context<'a> {
    /// Returns an operator that transfers a leader away from an overloaded store.
    pub fn transfer_for_load(&self) -> Option<Operator> {
        self.sources().find_map(|source| {
            let Relief { region, to, .. } = self.best_transfer(&source)?;
            builder::transfer_leader("transfer-hot-leader", region, to, Kind::BALANCE)
        })
    }

    /// Returns an operator that moves a replica away from an overloaded store, or splits one of its regions.
    pub fn move_for_load(&mut self) -> Option<Operator> {
        let (from, region, remedy) = self.sources().find_map(|source| {
            let (region, remedy) = self.move_or_split(&source)?;
            Some((source.store.id(), region, remedy))
        })?;
        match remedy {
            Remedy::Split => {
                let split = Step::Split { version: region.epoch().version };
                Some(Operator::new("split-hot-region", region, Kind::BALANCE, vec![split]))
            }
            Remedy::MoveTo(to) => {
                let peer = self.ids.take_peer_id()?;
                Some(builder::move_with_role(
                    "move-hot-peer",
                    region,
                    from,
                    to,
                    peer,
                    Kind::BALANCE,
                ))
            }
        }
    }

    /// Returns the region that keeps the busiest store overloaded, if no split can divide that region's load.
    pub(super) fn bottleneck(&self) -> Option<Bottleneck> {
        let source = self.sources().next()?;
        let &(region, work) = source.regions.first()?;
        let is_dominant = work >= source.workload.work * 3 / 4;
        let is_stuck = region.rates.is_some_and(|rates| rates.is_indivisible);
        (is_dominant && is_stuck)
            .then_some(Bottleneck { store_id: source.store.meta.id, region_id: region.meta.id })
    }

    /// Returns the overloaded stores, the one with the highest level first.
    fn sources(&self) -> impl Iterator<Item = Source<'a>> {
        let mut stores = Vec::new();
        // Between the two heartbeats of a split, the work of one half is missing from its stores.
        if self.view.cluster.regions.covers_all_keys() {
            stores.extend(self.workloads().iter().filter(|(_, it)| self.is_overloaded(*it)));
        }
        stores.sort_by_key(|(_, workload)| Reverse(workload.level()));
        stores.into_iter().filter_map(|(id, workload)| self.source(id, workload))
    }

    fn source(&self, id: StoreId, workload: Workload) -> Option<Source<'a>> {
        let cluster = self.view.cluster;
        let store = cluster.stores.get(id).filter(|it| self.allows(StoreRole::LeaderSource, it))?;
        let merging = self.operators.merge_targets();
        let mut regions = Vec::new();
        for region in cluster.regions.on_store(id) {
            let work = region.work_on(id, region.leader_store());
            if work == 0 || merging.contains(&region.id()) || cluster.differs(&region.meta) {
                continue;
            }
            if self.operators.get(region.id()).is_none() {
                regions.push((region, work));
            }
        }
        regions.sort_by_key(|(_, work)| Reverse(*work));
        // If one region causes nearly all the work, moving the other regions would gain too little.
        let is_dominant = |work: u64| work * 100 >= workload.work * DOMINANT_PERCENT;
        if regions.first().is_some_and(|(_, work)| is_dominant(*work)) {
            regions.truncate(1);
        }
        Some(Source { store, workload, regions })
    }

    fn best_transfer(&self, source: &Source<'a>) -> Option<Relief<'a>> {
        let transfers =
            source.regions.iter().flat_map(|(region, _)| self.helpful_transfers(source, region, 1));
        transfers.min_by_key(|relief| relief.cost)
    }

    /// Returns a region whose move or split would relieve `source`.
    fn move_or_split(&self, source: &Source<'a>) -> Option<(&'a RegionInfo, Remedy)> {
        let targets = self.targets_of_moves(source);
        // It would take very many moves of light regions to make up for one that is this heavy.
        if let Some(region) = self.region_to_split(source, &targets, SPLIT_FIRST_PERCENT) {
            return Some((region, Remedy::Split));
        }
        // A transfer copies no data, so the store is left to the balancer of the leaders as long as that can help.
        if self.config.leader_schedule_limit > 0 && self.best_transfer(source).is_some() {
            return None;
        }
        let fits_somewhere = |work: u64| {
            targets.iter().any(|(_, target)| source.workload.is_relieved_by(*target, work))
        };
        let candidates = source.regions.iter().filter(|(_, work)| fits_somewhere(*work));
        let mut moves: Vec<Relief<'a>> = candidates
            .take(REGION_CHOICES)
            .flat_map(|(region, _)| self.helpful_moves(source, region, 1, &targets))
            .collect();
        if moves.is_empty() {
            // No region helps as a whole, but a piece of one may.
            let region = self.region_to_split(source, &targets, SPLIT_PERCENT)?;
            return Some((region, Remedy::Split));
        }
        // If no move has the budget now, one will have it later. That is no reason to split.
        moves.retain(|it| {
            self.may_copy(it.region, None, Kind::BALANCE) && self.may_receive(it.to, Kind::BALANCE)
        });
        let best = moves.into_iter().min_by_key(|relief| relief.cost)?;
        Some((best.region, Remedy::MoveTo(best.to)))
    }

    /// Returns a region with at least `percent` of the store's work, of which only a piece could be given away.
    fn region_to_split(
        &self,
        source: &Source<'a>,
        targets: &[(&'a Store, Workload)],
        percent: u64,
    ) -> Option<&'a RegionInfo> {
        let is_large = |work: u64| work * 100 >= source.workload.work * percent;
        // A large region with an operator may soon be able to move, which would make the split needless.
        let id = source.store.id();
        let mut changing =
            self.operators.iter().filter_map(|it| self.view.cluster.regions.get(it.region));
        let is_large_here = |region: &RegionInfo| {
            region.peer_on(id).is_some() && is_large(region.work_on(id, region.leader_store()))
        };
        if changing.any(|region| is_large_here(region)) {
            return None;
        }
        for &(region, work) in &source.regions {
            if !is_large(work) {
                // The regions are sorted by their work, so no later one is large.
                break;
            }
            // The leader chooses the split key by the load, which a new leader has not measured yet.
            if !is_divisible(region) || region.has_new_leader(self.view.now) {
                continue;
            }
            let helps = |pieces: u64| {
                !self.helpful_transfers(source, region, pieces).is_empty()
                    || !self.helpful_moves(source, region, pieces, targets).is_empty()
            };
            if !helps(1) && helps(SPLIT_PIECES) {
                return Some(region);
            }
        }
        None
    }

    /// Returns the helpful transfers of a region, or of one of its `pieces`.
    fn helpful_transfers(
        &self,
        source: &Source<'a>,
        region: &'a RegionInfo,
        pieces: u64,
    ) -> Vec<Relief<'a>> {
        if region.leader_store() != Some(source.store.id()) {
            return Vec::new();
        }
        // The old leader stays a follower, so only the difference between the two roles moves.
        let work = (region.leader_work() - region.follower_work()) / pieces;
        let followers = healthy_followers(region).into_iter();
        let targets = followers.filter_map(|id| self.target(source, id));
        targets
            .filter_map(|(store, workload)| source.relief(region, work, store, workload))
            .collect()
    }

    /// Returns some helpful moves of a region, or of one of its `pieces`.
    fn helpful_moves(
        &self,
        source: &Source<'a>,
        region: &'a RegionInfo,
        pieces: u64,
        targets: &[(&'a Store, Workload)],
    ) -> Vec<Relief<'a>> {
        if !self.view.is_movable(region) {
            return Vec::new();
        }
        let from = source.store.id();
        let work = region.work_on(from, region.leader_store()) / pieces;
        let placement = self.view.placement(region.stores(), Some(from));
        let allowed = targets.iter().filter(|(store, _)| {
            placement.allows(store) && store.has_room_for(region.size_mib / pieces)
        });
        let helpful =
            allowed.filter_map(|&(store, workload)| source.relief(region, work, store, workload));
        helpful.take(TARGET_CHOICES).collect()
    }

    /// Returns a store with its workload, if it may take load from `source`.
    fn target(&self, source: &Source<'a>, id: StoreId) -> Option<(&'a Store, Workload)> {
        let store = self.view.cluster.stores.get(id)?;
        let workload = self.workloads().get(id)?;
        // A store can be busy with something that no region reports, such as long scans.
        let is_less_busy = workload.measured_percent() < source.workload.measured_percent();
        (is_less_busy && self.allows(StoreRole::LeaderTarget, store)).then_some((store, workload))
    }

    /// Returns the stores that may take replicas from `source`, the one with the lowest level first.
    fn targets_of_moves(&self, source: &Source<'a>) -> Vec<(&'a Store, Workload)> {
        if !self.allows(StoreRole::PeerSource, source.store) {
            return Vec::new();
        }
        let stores = self.fullness().into_iter().filter(|it| !it.is_short_of_space());
        let mut targets: Vec<_> =
            stores.filter_map(|it| self.target(source, it.store.id())).collect();
        // A store that other stores cannot reach stays idle, so it would be the best target each time.
        targets.retain(|(store, _)| !store.has_recent_learner_failure(self.view.now));
        targets.sort_by_key(|(_, workload)| workload.level());
        targets
    }
}

impl<'a> Source<'a> {
    /// Returns what it would do to give `work` to a target, if that helps.
    fn relief(
        &self,
        region: &'a RegionInfo,
        work: u64,
        store: &Store,
        target: Workload,
    ) -> Option<Relief<'a>> {
        let target_level = target.plus(work).level();
        let peak = target_level.max(self.workload.minus(work).level());
        let relief = Relief { region, to: store.id(), cost: (peak, target_level) };
        self.workload.is_relieved_by(target, work).then_some(relief)
    }
}

fn is_divisible(region: &RegionInfo) -> bool {
    region.rates.is_some_and(|rates| rates.is_divisible)
}
