//! The merge checker: small neighbours become one region.
//!
//! The right region, the *source*, merges into the left one, the *target*. The operator belongs to the source. It moves
//! the peers to the stores of the target, and then starts the merge, which the stores complete without the scheduler:
//!
//! ```text
//!   region 2 [a, m) on 1 2 3                                             region 2 [a, z) on 1 2 3
//!   region 7 [m, z) on 1 2 4   --> add on 3, remove from 4, merge -->
//! ```
//!
//! Merges and splits do not undo each other: a merged region has at most half the size that a split leaves, and a
//! region is not merged for `split-merge-interval` after a split. A region that was split for its load is small, so the
//! same pause follows each heartbeat in which a region is hot. A region whose load is unknown is not merged.
//!
//! A merge needs all its stores, and the source serves nothing until the merge ends. So none starts while one of the
//! stores is slow, and after each rollback the region waits twice as long.

use std::time::Duration;

use proto::StoreId;
use proto::region::ends_within;
use util::clock::Instant;

use super::operator::{Kind, Operator, Step};
use super::{ClusterView, Context};
use crate::cluster::Cluster;
use crate::cluster::region::RegionInfo;

/// The pause after the first rollback of a merge, unless `split-merge-interval` is longer.
const BACKOFF_MIN: Duration = Duration::from_secs(30);

/// How often further rollbacks double the pause.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;

/// Returns the [`RegionInfo::failed_merges`] of a reported region.
pub fn failed_merges(cluster: &Cluster, region: &RegionInfo) -> u32 {
    let Some(known) = cluster.regions.get(region.id()) else { return 0 };
    if known.meta.end_key != region.meta.end_key {
        // The region has split or grown, and the failures were those of another range.
        return 0;
    }
    // The heartbeat of the frozen region may be lost, but the version shows the attempt.
    let has_rolled_back =
        region.epoch().version > known.epoch().version && region.meta.merge.is_none();
    known.failed_merges.saturating_add(has_rolled_back.into())
}

/// Returns how long a region waits after its last rollback.
fn backoff(region: &RegionInfo) -> Duration {
    if region.failed_merges == 0 {
        return Duration::ZERO;
    }
    let doublings = (region.failed_merges - 1).min(BACKOFF_DOUBLINGS_MAX);
    BACKOFF_MIN * (1 << doublings)
}

/// Returns the known [`RegionInfo::stable_since`] of a reported region, or `None` if its pause begins now. The target
/// of a merge may merge again immediately.
pub fn stable_since(cluster: &Cluster, region: &RegionInfo) -> Option<Instant> {
    let known = cluster.regions.get(region.id())?;
    let has_grown = !ends_within(&region.meta.end_key, &known.meta.end_key);
    // If the version has changed and the region has not grown, it has split, or has taken part in an attempt to merge.
    let is_unchanged = known.epoch().version == region.epoch().version;
    if has_grown || is_unchanged { known.stable_since } else { None }
}

impl Context<'_> {
    /// Returns an operator that merges a region into its left neighbour, if both are small and healthy.
    pub fn merge_if_small(&mut self, source: &RegionInfo) -> Option<Operator> {
        let ClusterView { cluster, now } = self.view;
        if source.size >= source.split_size / 2 {
            return None;
        }
        let target = cluster.regions.before(&source.meta.start_key)?;
        let may_merge = |region: &RegionInfo| {
            let pause = self.config.split_merge_interval.get().max(backoff(region));
            source.size.saturating_add(target.size) < region.split_size / 2
                && region.stable_since.is_some_and(|since| now.since(since) >= pause)
                && !region.was_hot_within(pause, now)
                && region.rates.is_some()
                && region.is_healthy()
                && self.operators.get(region.id()).is_none()
        };
        let is_allowed = may_merge(source)
            && may_merge(target)
            && source.meta.peers.len() == target.meta.peers.len()
            && self.operators.count(Kind::MERGE) < self.config.merge_schedule_limit;
        if !is_allowed {
            return None;
        }
        // The stores and the leader of the target get the load of the source, which may be too much for small machines.
        let [surplus, missing] = self.view.differences(source, target);
        let mut moves = surplus.iter().zip(&missing);
        let new_leader = target.leader_store().filter(|it| Some(*it) != source.leader_store());
        if !moves.all(|(&from, &to)| self.load_allows_move(source, from, to))
            || new_leader.is_some_and(|to| !self.load_allows_transfer(source, to))
        {
            return None;
        }
        if let Some(&to) = missing.first()
            && !(self.may_copy(source, None, Kind::MERGE) && self.may_receive(to, Kind::MERGE))
        {
            return None;
        }
        self.merge(source, Kind::default()).ok()
    }

    /// Returns an operator that merges a region into its left neighbour, or the reason why there is none.
    pub fn merge(&mut self, source: &RegionInfo, kind: Kind) -> Result<Operator, &'static str> {
        let target = self.view.merge_target(source)?;
        let is_in_the_way = |operator: &Operator| {
            let merges_into_source = operator.merge_target() == Some(source.id());
            let changes_target = operator.region == target.id()
                && operator.kind.intersects(Kind::REGION.union(Kind::MERGE));
            merges_into_source || changes_target
        };
        if source.meta.merge.is_some()
            || target.meta.merge.is_some()
            || self.operators.iter().any(is_in_the_way)
        {
            return Err("one of the two regions is being changed; try again later");
        }
        if self.view.crowding(target) > self.view.crowding(source) {
            return Err("replicas of its left neighbour share a zone or a host; try again later");
        }
        // Two regions can merge only on the same stores, so the source's replicas first move to those of the target.
        let [surplus, missing] = self.view.differences(source, target);
        let mut removals = surplus.into_iter().map(|store| Step::RemovePeer { store });
        let mut steps = Vec::new();
        for store in missing {
            if !self.may_get_peer(store) {
                return Err("a store of its left neighbour is busy or full; try again later");
            }
            let peer = self.ids.take_peer_id().ok_or("no ids are left; try again later")?;
            steps.push(Step::AddPeer { store, peer });
            steps.extend(removals.next());
        }
        steps.extend(removals);
        let kind = if steps.is_empty() { kind } else { kind.union(Kind::REGION) };
        steps.push(Step::Merge { target: target.id() });
        Ok(Operator::new("merge-region", source, kind.union(Kind::MERGE), steps))
    }
}

impl<'a> ClusterView<'a> {
    /// Returns the region into which `source` can merge, or the reason why there is none.
    fn merge_target(self, source: &RegionInfo) -> Result<&'a RegionInfo, &'static str> {
        let target = self.cluster.regions.before(&source.meta.start_key);
        let target = target.ok_or("it has no left neighbour; name the right one of two regions")?;
        // A fence is an encoded boundary around raw split keys. Without it, transactional keys would be in a region
        // whose boundary TinySQL cannot decode.
        let is_raw =
            |boundary: &[u8]| !boundary.is_empty() && codec::boundary::user_key(boundary).is_none();
        if !is_raw(&source.meta.start_key)
            && (is_raw(&target.meta.start_key) || is_raw(&source.meta.end_key))
        {
            return Err(
                "its first key fences off a raw boundary; merge the regions at that boundary first",
            );
        }
        let is_up = |id: StoreId| {
            let store = self.cluster.stores.get(id);
            store.is_some_and(|store| store.has_recent_heartbeat(self.now)) && !self.is_leaving(id)
        };
        if !source.stores().chain(target.stores()).all(is_up) {
            return Err(
                "a store of the two regions is down, drained or leaving; a merge needs all of them",
            );
        }
        let keeps_up = |id: StoreId| {
            self.cluster.stores.get(id).is_some_and(|store| !store.is_slow() && store.has_space())
        };
        if !source.stores().chain(target.stores()).all(keeps_up) {
            return Err("a store of the two regions is slow or full; a merge needs all of them");
        }
        Ok(target)
    }

    /// Returns whether an operator is a merge that the stores have rolled back, or that can no longer begin.
    pub(super) fn has_merge_failed(self, operator: &Operator, source: &RegionInfo) -> bool {
        let Some(id) = operator.merge_target() else { return false };
        let is_moving = operator.remaining_steps().len() > 1;
        let fits = |target: &RegionInfo| {
            target.id() == id
                && source.epoch().version == operator.epoch.version
                && (is_moving || source.meta.is_on_same_stores_as(&target.meta))
        };
        !source.meta.is_frozen() && !self.merge_target(source).is_ok_and(fits)
    }
}
