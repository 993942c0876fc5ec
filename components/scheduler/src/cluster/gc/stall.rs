//! Notices that garbage collection is stuck: it has work, and makes no progress.
//!
//! A service safe point is not a stall, because its owner needs the old versions.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::StoreId;
use proto::tinykvext::GcStats;
use util::clock::Instant;

use super::Config;
use crate::cluster::Cluster;
use crate::cluster::stores::Store;

/// GC is stuck after this multiple of `gc.period` without progress, but not before [`STALL_MIN`].
const STALL_PERIODS: u32 = 5;
const STALL_MIN: Duration = Duration::from_secs(10);

/// The last progress of the rounds and of each store.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The start of the first round after the last successful one.
    waiting_since: Option<Instant>,
    stores: BTreeMap<StoreId, Instant>,
}

impl Stalls {
    pub(super) fn round_began(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    /// Records a round that has advanced the safe point, or had no reason to.
    pub(super) fn round_succeeded(&mut self) {
        self.waiting_since = None;
    }

    /// Compares the GC statistics of a store with the previous ones, if those are recent.
    pub(super) fn report(&mut self, before: Option<GcStats>, stats: &GcStats, now: Instant) {
        let has_advanced = |before: GcStats| {
            stats.removed != before.removed || stats.regions_pending < before.regions_pending
        };
        if stats.regions_pending == 0 || before.is_none_or(has_advanced) {
            self.stores.insert(StoreId::new(stats.store_id), now);
        }
    }
}

impl Cluster {
    /// Returns why garbage collection is stuck, or `None` if it is not.
    pub fn gc_stall(&self, config: &Config, now: Instant) -> Option<String> {
        let gc = &self.gc;
        let limit = config.period.get().saturating_mul(STALL_PERIODS).max(STALL_MIN);
        // Without periodic rounds, nothing would notice that a lock is gone.
        let is_expected = config.enabled || gc.is_serving;
        if is_expected && gc.stalls.waiting_since.is_some_and(|since| now.since(since) > limit) {
            return Some(match gc.progress.living {
                _ if !gc.error.is_empty() => gc.error.clone(),
                Some(start) => {
                    format!("the transaction {start} keeps a lock; see `tinykv-ctl locks`")
                }
                None => "the search for old locks does not end".to_owned(),
            });
        }
        let is_stalled = |store: &&Store| {
            let progressed = gc.stalls.stores.get(&store.id()).copied();
            store.has_recent_heartbeat(now)
                && now.since(progressed.unwrap_or(store.known_since.max(gc.since))) > limit
        };
        let store = self.stores.members().find(is_stalled)?;
        Some(format!("store {} does not delete its old versions", store.id()))
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb;

    use super::*;

    fn at(minutes: u64) -> Instant {
        Instant::from_start(Duration::from_mins(minutes))
    }

    #[test]
    fn rounds_are_stuck_after_five_periods_without_success() {
        let config = Config::default();
        let mut cluster = Cluster::new(at(0));
        cluster.gc.error = "region 2 has no leader".to_owned();
        for minute in 1..=6 {
            assert!(cluster.gc.poll(&config, at(minute), minute * 60_000).is_some());
            assert_eq!(cluster.gc_stall(&config, at(minute)), None);
        }
        assert_eq!(cluster.gc_stall(&config, at(7)).unwrap(), "region 2 has no leader");
        cluster.gc.progress.living = Some(9.into());
        cluster.gc.finished(false);
        assert_eq!(
            cluster.gc_stall(&config, at(7)).unwrap(),
            "the transaction 9 keeps a lock; see `tinykv-ctl locks`"
        );
        cluster.gc.finished(true);
        assert_eq!(cluster.gc_stall(&config, at(7)), None);
    }

    #[test]
    fn a_running_store_is_stuck_if_its_pending_regions_stay() {
        for (regions_pending, removed_per_second, is_stuck) in
            [(0, 0, false), (3, 1, false), (3, 0, true)]
        {
            let mut cluster = Cluster::new(at(0));
            cluster.stores.put(metapb::Store { id: 4, ..metapb::Store::default() }, at(0));
            for second in 0..=360 {
                let removed = second * removed_per_second;
                let stats = GcStats { store_id: 4, regions_pending, removed, ..GcStats::default() };
                cluster.gc.report(stats, at(0) + Duration::from_secs(second));
            }
            assert_eq!(cluster.gc_stall(&Config::default(), at(6)), None, "the store is down");
            cluster.stores.get_mut(StoreId::new(4)).unwrap().last_heartbeat = Some(at(6));
            assert_eq!(cluster.gc_stall(&Config::default(), at(6)).is_some(), is_stuck);
        }
    }
}
