//! Spreads the leaders of hot regions, which the stores name in their heartbeats.
//!
//! A leader moves only if its new store then has a clearly lower QPS than its old store has now. So a region with one
//! hot key stays where it is, and the other hot regions leave its store:
//!
//! ```text
//! store 1        store 2             store 1   store 2
//! 9000 + 2000    1000         -->    9000      1000 + 2000
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use proto::{RegionId, StoreId};

use super::balance_leader::healthy_followers;
use super::filter::StoreRole;
use super::operator::{Kind, Operator};
use super::{ClusterView, Context, builder};
use crate::cluster::region::RegionInfo;

/// The time until the heartbeats of the stores show the whole effect of a transfer.
pub(super) const PAUSE: Duration = Duration::from_secs(30);

impl ClusterView<'_> {
    /// Returns the QPS of a region, or zero if it is not hot. After a transfer, the old store still reports it.
    pub(super) fn region_qps(self, region: &RegionInfo) -> u64 {
        let stores = region.stores().filter_map(|id| self.cluster.stores.get(id));
        let stores = stores.filter(|store| store.has_recent_heartbeat(self.now));
        let hot = stores.filter_map(|store| store.stats.as_ref()).flat_map(|it| &it.hot_regions);
        hot.filter(|it| it.region_id == region.meta.id).map(|it| it.calls).max().unwrap_or(0)
    }

    /// Returns whether the leadership of a region would give `to` a higher QPS than the leader's store has now.
    pub(super) fn would_overheat(self, region: &RegionInfo, to: StoreId) -> bool {
        let qps = self.region_qps(region);
        let from = region.leader_store().unwrap_or_default();
        qps > 0 && self.store_qps(to).saturating_add(qps) > self.store_qps(from)
    }

    fn store_qps(self, store: StoreId) -> u64 {
        let stats = self.cluster.stores.get(store).and_then(|store| store.stats.as_ref());
        stats.map_or(0, |stats| stats.calls)
    }
}

impl Context<'_> {
    /// Returns operators that transfer hot leaders. Each store loses at most one, and gains at most one.
    pub fn spread_hot_leaders(&self) -> Vec<Operator> {
        let view = self.view;
        let sources = self.stores(StoreRole::LeaderSource).filter_map(|it| it.stats.as_ref());
        let mut sources: Vec<_> = sources.collect();
        sources.sort_by_key(|stats| Reverse(stats.calls));
        let targets =
            self.stores(StoreRole::LeaderTarget).map(|it| (it.id(), view.store_qps(it.id())));
        let mut targets: BTreeMap<StoreId, u64> = targets.collect();
        let mut operators = Vec::new();
        for source in sources {
            let transfers = source.hot_regions.iter().filter_map(|hot| {
                let region = view.cluster.regions.get(RegionId::new(hot.region_id))?;
                let followers = healthy_followers(region).into_iter();
                let (qps, to) = followers.filter_map(|id| Some((*targets.get(&id)?, id))).min()?;
                let after = qps.saturating_add(hot.calls);
                // The margin is greater than the error of the stores' samples.
                let helps = after <= source.calls / 5 * 4
                    && region.leader_store() == Some(StoreId::new(source.store_id))
                    && self.operators.get(region.id()).is_none();
                helps.then_some((after.max(source.calls.saturating_sub(hot.calls)), region, to))
            });
            if let Some((_, region, to)) = transfers.min_by_key(|(peak, ..)| *peak) {
                targets.remove(&to);
                let desc = "transfer-hot-leader";
                operators.extend(builder::transfer_leader(desc, region, to, Kind::BALANCE));
            }
        }
        operators
    }
}
