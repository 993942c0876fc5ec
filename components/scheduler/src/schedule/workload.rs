//! How much of the cluster's load each store carries, for the CPU time that it has.
//!
//! The scheduler compares stores by their *level*: the [work](RegionInfo::follower_work) of their peers, divided by their
//! cores. It uses the measured CPU time only to tell whether a store needs help at all. CPU time is a poor measure for
//! comparisons, because a store with half the requests has smaller batches, and so is much more than half as busy.
//!
//! Two thresholds around the mean level keep the balancers from undoing each other's moves:
//!
//! ```text
//!   above 1.15    a hot store gives load away (balance_load.rs)
//!   above 1.05    a warm store accepts only idle regions for their size, or for its number of leaders
//! ```
//!
//! When a load pauses, its rates and the CPU times fall to zero, and would allow any move. So the scheduler remembers when each
//! region was last hot, and leaves it where the load has put it.

use std::collections::BTreeMap;

use proto::StoreId;
use util::clock::Instant;

use super::Context;
use super::config::Config;
use super::filter::StoreRole;
use crate::cluster::Cluster;
use crate::cluster::region::{IDLE_AFTER, RegionInfo};
use crate::cluster::stores::{CpuReading, Store};

/// The thresholds, in percent of the mean level. Their gap is greater than the error of the stores' samples.
const OVERLOADED_PERCENT: u64 = 115;
const SATISFIED_PERCENT: u64 = 105;

/// A move helps if its target stays below this percentage of the level that its source has now.
const HELPFUL_PERCENT: u64 = 95;

/// A region is heavy if it causes more than `1 / HEAVY_PARTS` of a store's work.
const HEAVY_PARTS: u64 = 64;

/// The work of a store after all operators have finished.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) work: u64,
    cpu: CpuReading,
}

impl Workload {
    pub(super) fn level(self) -> u64 {
        level(self.work, self.cpu.millicores)
    }

    pub(super) fn plus(self, work: u64) -> Self {
        Workload { work: self.work + work, ..self }
    }

    pub(super) fn minus(self, work: u64) -> Self {
        Workload { work: self.work.saturating_sub(work), ..self }
    }

    /// Returns the share of its CPU time that the store has last used.
    pub(super) fn measured_percent(self) -> u64 {
        self.cpu.percent
    }

    /// Returns whether the busier of two stores is clearly better off after this one has given `work` to `target`. Such moves
    /// lower the highest levels step by step, so they cannot go on for ever.
    pub(super) fn is_relieved_by(self, target: Workload, work: u64) -> bool {
        target.plus(work).level() < self.level() * HELPFUL_PERCENT / 100
    }
}

/// Returns whether a region's `work` is a noticeable part of a store's.
pub(super) fn is_heavy(work: u64, work_of_store: u64) -> bool {
    work > work_of_store / HEAVY_PARTS
}

/// A region is hot if it is heavy for a warm store. Two other regions are together far from being split again.
fn is_hot(cluster: &Cluster, region: &RegionInfo, config: &Config) -> bool {
    let is_hot_on = |store: &Store| {
        let work = region.work_on(store.id(), region.leader_store());
        let is_warm = store.cpu().is_some_and(|cpu| config.is_warm(cpu.percent));
        is_warm && is_heavy(work, store.load.work)
    };
    region.stores().filter_map(|id| cluster.stores.get(id)).any(is_hot_on)
}

/// Returns the [`RegionInfo::last_hot`] of a reported region.
pub(super) fn last_hot(
    cluster: &Cluster,
    region: &RegionInfo,
    config: &Config,
    now: Instant,
) -> Option<Instant> {
    if is_hot(cluster, region, config) {
        return Some(now);
    }
    // The keys of a new region are still known as those of its parent, or else they follow what is left of the parent.
    let start = &region.meta.start_key;
    cluster.regions.at(start).or_else(|| cluster.regions.before(start))?.last_hot
}

fn level(work: u64, millicores: u64) -> u64 {
    work * 1000 / millicores.max(1)
}

/// The workloads of the stores whose load is known.
#[derive(Default)]
pub(super) struct Workloads {
    stores: BTreeMap<StoreId, Workload>,
    /// The totals of the stores that may get load.
    work: u64,
    millicores: u64,
    /// The CPU time that these have used, in percent of a millicore.
    used: u64,
}

impl Workloads {
    pub(super) fn get(&self, store: StoreId) -> Option<Workload> {
        self.stores.get(&store).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (StoreId, Workload)> {
        self.stores.iter().map(|(id, workload)| (*id, *workload))
    }

    fn exceeds_mean(&self, workload: Workload, percent: u64) -> bool {
        workload.level() > level(self.work, self.millicores) * percent / 100
    }

    /// Predicts how busy a store will be. Its heartbeats show the effect of a move only later.
    fn expected_percent(&self, Workload { work, cpu }: Workload) -> u64 {
        let change = work.abs_diff(cpu.work).saturating_mul(self.used) / self.work.max(1);
        let change = change / cpu.millicores;
        if work > cpu.work {
            cpu.percent.saturating_add(change)
        } else {
            cpu.percent.saturating_sub(change)
        }
    }
}

impl Context<'_> {
    pub(super) fn workloads(&self) -> &Workloads {
        self.workloads.get_or_init(|| {
            let mut all = Workloads::default();
            for store in self.view.cluster.stores.iter() {
                let load = self.expected_loads()[&store.id()];
                // A figure that is missing is unknown, and not zero.
                let Some(cpu) = store.cpu().filter(|_| load.unmeasured == 0) else { continue };
                all.stores.insert(store.id(), Workload { work: load.work, cpu });
                if self.allows(StoreRole::LeaderTarget, store) {
                    all.work += load.work;
                    all.millicores += cpu.millicores;
                    all.used += cpu.millicores * cpu.percent;
                }
            }
            all
        })
    }

    /// Returns whether a store should give load away.
    pub(super) fn is_overloaded(&self, workload: Workload) -> bool {
        let all = self.workloads();
        let percent = all.expected_percent(workload).min(workload.cpu.percent);
        self.config.is_hot(percent) && all.exceeds_mean(workload, OVERLOADED_PERCENT)
    }

    /// Returns whether the load allows a transfer of the leadership for the sake of the numbers of leaders.
    pub(super) fn load_allows_transfer(&self, region: &RegionInfo, to: StoreId) -> bool {
        if region.is_idle(self.view.now) {
            return true;
        }
        let work = region.leader_work() - region.follower_work();
        region.leader_store().is_none_or(|from| self.accepts(to, region, work, from))
    }

    /// Returns whether the load allows a move of a peer for the sake of the amounts of data.
    pub(super) fn load_allows_move(&self, region: &RegionInfo, from: StoreId, to: StoreId) -> bool {
        if region.is_idle(self.view.now) {
            return true;
        }
        if region.leader_store() != Some(from) {
            return self.accepts(to, region, region.follower_work(), from);
        }
        match self.view.heir(region) {
            Some(heir) => {
                self.accepts(to, region, region.follower_work(), from)
                    && self.load_allows_transfer(region, heir)
            }
            None => self.accepts(to, region, region.leader_work(), from),
        }
    }

    /// Returns whether a store can take a region without having to give load away afterwards.
    fn accepts(&self, to: StoreId, region: &RegionInfo, work: u64, from: StoreId) -> bool {
        let memory = self.config.split_merge_interval.get().min(IDLE_AFTER);
        let was_hot = region.was_hot_within(memory, self.view.now);
        if was_hot && !is_hot(self.view.cluster, region, self.config) {
            // Its load may only be pausing, and the present figures say nothing about where that load fits.
            return false;
        }
        let all = self.workloads();
        let (Some(source), Some(target)) = (all.get(from), all.get(to)) else { return !was_hot };
        let after = target.plus(work);
        // The stores notice a pause one after the other, so a cool target is no reason to move a hot region.
        if !was_hot && !self.config.is_warm(all.expected_percent(after)) {
            return true;
        }
        if is_heavy(work, target.work) {
            // The errors of the samples would be enough to send a heavy region back and forth, unless its move is good for
            // the load as well.
            return after.level() <= source.minus(work).level();
        }
        !all.exceeds_mean(after, SATISFIED_PERCENT)
    }
}
