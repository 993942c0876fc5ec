//! How full each store is: its bytes in relation to the size of its disk, and its free space.
//!
//! The free space matters only when little is left. It reflects a move only after a compaction, so a scheduler that
//! balanced it would move too many peers, and then move them back.

use std::cmp::Reverse;

use super::Context;
use super::filter::StoreRole;
use crate::cluster::stores::Store;

/// Fixed weight of a region in addition to its data. Empty regions cost memory too, and often fill soon.
const REGION_MIB: u64 = 16;

/// A store with less free space gets peers only from stores that have even less, or as the only choice for a repair.
const AMPLE_PERCENT: u64 = 20;

/// A store with less free space gives peers to stores with more than twice as much, however few peers it has. With a
/// smaller difference they would come back. An almost full store gives them to every store that accepts them.
const SHORT_PERCENT: u64 = 10;

/// Two stores are balanced if each is within `1 / TOLERANCE_PARTS` of their mean. Sizes change all the time.
const TOLERANCE_PARTS: u64 = 200;

/// The expected usage of a store after all operators have finished.
#[derive(Clone, Copy)]
pub(super) struct Fullness<'a> {
    pub(super) store: &'a Store,
    /// The size of its regions.
    pub(super) mib: u64,
    weight: u64,
    disk_gib: u64,
    /// At most [`AMPLE_PERCENT`].
    free_percent: u64,
}

impl Fullness<'_> {
    /// Returns a value that is greater for a fuller store.
    pub(super) fn rank(&self) -> (Reverse<u64>, u64) {
        (Reverse(self.free_percent), self.level(self.weight))
    }

    /// Returns whether the move of a region of this size evens the stores out, so that it would not be moved back.
    pub(super) fn should_give(&self, mib: u64, target: &Self) -> bool {
        if !target.store.has_room_for(mib) {
            return false;
        }
        let is_short =
            self.free_percent < SHORT_PERCENT && target.free_percent > 2 * self.free_percent;
        // A store that runs out of space gives peers away, however little data it has compared with the target.
        if is_short || !self.store.has_space() {
            return true;
        }
        if target.free_percent < self.free_percent {
            return false;
        }
        // A small region counts as large as the tolerance, so that it does not move between stores that are nearly
        // equal.
        let tolerance = self.weight.min(target.weight) / TOLERANCE_PARTS;
        let moved = (mib + REGION_MIB).max(tolerance);
        // If the target ended up fuller than the source, the next round could move the region back.
        let source_after = self.level(self.weight.saturating_sub(moved));
        let target_after = target.level(target.weight + moved);
        source_after >= target_after
    }

    /// Returns whether the store should give peers away for the sake of its disk.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.free_percent < SHORT_PERCENT || !self.store.has_space()
    }

    /// Returns a weight in relation to the size of the disk. The factor keeps the division from rounding
    /// differences away.
    fn level(&self, weight: u64) -> u64 {
        weight.saturating_mul(1 << 24) / self.disk_gib
    }
}

impl<'a> Context<'a> {
    /// Estimates how many more peers must move until each store has its share of the data.
    pub(super) fn peers_to_balance(&self) -> u64 {
        let mut stores = self.fullness();
        stores.retain(|it| self.allows(StoreRole::PeerTarget, it.store));
        let weight: u64 = stores.iter().map(|it| it.weight).sum();
        let disk_gib: u64 = stores.iter().map(|it| it.disk_gib).sum();
        let peers: u64 = stores.iter().map(|it| it.store.load.regions).sum();
        let weight_of_peer = (weight / peers.max(1)).max(1);
        // However large its disk is, a store has at most one peer of each region.
        let weight_max = weight / self.view.cluster.replicas().max(1) as u64;
        let missing = stores.iter().map(|it| {
            let share = (weight.saturating_mul(it.disk_gib) / disk_gib).min(weight_max);
            let tolerated = share / TOLERANCE_PARTS;
            share.saturating_sub(it.weight + tolerated) / weight_of_peer
        });
        missing.sum()
    }

    /// Returns the fullness of all stores, in the order of their ids.
    pub(super) fn fullness(&self) -> Vec<Fullness<'a>> {
        let cluster = self.view.cluster;
        let disk = |store: &Store| {
            let stats = store.stats.as_ref().filter(|stats| stats.capacity > 0)?;
            Some((stats.capacity, stats.available.saturating_mul(100) / stats.capacity))
        };
        // A store that has not reported its disk yet must not look full.
        let largest = cluster.stores.iter().filter_map(disk).max().unwrap_or_default().0;
        let loads = self.expected_loads().values();
        let all = cluster.stores.iter().zip(loads).map(|(store, load)| {
            let (capacity, free_percent) = disk(store).unwrap_or((largest, AMPLE_PERCENT));
            Fullness {
                store,
                mib: load.region_mib,
                weight: load.region_mib + load.regions * REGION_MIB,
                disk_gib: (capacity >> 30).max(1),
                free_percent: free_percent.min(AMPLE_PERCENT),
            }
        });
        all.collect()
    }
}
