//! Region heartbeats: which of them are stale, and what the others change.
//!
//! Heartbeats can overtake each other. The network delays one, a deposed leader continues to send them, and
//! after a split two leaders report parts of a region that a third leader still reports as a whole. The epoch
//! orders them: `version` counts splits and merges, and `conf_ver` counts membership changes.
//!
//! A heartbeat is *stale* if a part of its epoch is smaller than that of
//!
//! 1. the known region with the same id, or
//! 2. another known region that overlaps the reported region, if the region is new or its range has changed.
//!
//! The scheduler ignores a stale heartbeat. Any other heartbeat replaces the region with the same id and
//! removes the regions that it overlaps. For example, region 1 is split at m:
//!
//! ```text
//! known            heartbeat                   known afterwards
//! 1 ["", "") v1    2 [m, "") v2                2 [m, "")          no region is known in ["", m)
//!                  1 ["", "") v1, delayed      2 [m, "")          stale by rule 2
//!                  1 ["", m) v2                1 ["", m), 2 [m, "")
//! ```
//!
//! The epoch cannot order two leaders with the same epoch, because a heartbeat contains no term. The last
//! heartbeat wins. A deposed leader steps down within an election timeout, and a client that goes to the wrong
//! leader retries.

use std::sync::Arc;

use proto::StoreId;

use super::Cluster;
use super::region::RegionInfo;
use crate::error::{Error, Result};

/// The effect of a heartbeat.
#[derive(Debug)]
pub struct Accepted {
    /// The region, as it is known now.
    pub region: Arc<RegionInfo>,
    /// Whether the range, the members or the epoch has changed. Only these are stored on disk.
    pub is_meta_changed: bool,
    /// Regions that were removed, because this region overlaps them.
    pub evicted: Vec<Arc<RegionInfo>>,
}

impl Cluster {
    /// Handles a heartbeat of a region, unless it is stale, and updates the load of each store that gains or loses
    /// a peer. `self.prepared` counts a region that is new, or had no known leader.
    pub fn region_heartbeat(&mut self, region: RegionInfo) -> Result<Accepted> {
        let old = self.regions.get(region.id()).cloned();
        self.check_is_not_stale(&region, old.as_deref())?;
        // A region that was loaded from disk has no leader, so this is the region's first heartbeat in either case.
        if old.as_ref().is_none_or(|old| old.leader.is_none()) {
            self.prepared.collect();
        }
        let region = Arc::new(region);
        let evicted = self.regions.put(Arc::clone(&region));
        // A store that has lost its peer appears only in the old region, or in an evicted one.
        let concerned = old.iter().chain(&evicted).chain([&region]);
        let mut stores: Vec<StoreId> = concerned.flat_map(|region| region.stores()).collect();
        stores.sort_unstable();
        stores.dedup();
        for store in stores {
            self.update_load(store);
        }
        let is_meta_changed = old.is_none_or(|old| old.meta != region.meta);
        Ok(Accepted { region, is_meta_changed, evicted })
    }

    /// Fails if a heartbeat is stale. `known` is the known region with the same id.
    fn check_is_not_stale(&self, region: &RegionInfo, known: Option<&RegionInfo>) -> Result<()> {
        let reported = region.epoch();
        let reject_if_newer = |known: &RegionInfo| {
            let epoch = known.epoch();
            let id = region.id();
            let is_stale = reported.version < epoch.version || reported.conf_ver < epoch.conf_ver;
            if is_stale {
                return Err(Error::Stale { region: id, reported, known: epoch });
            }
            Ok(())
        };
        if let Some(known) = known {
            reject_if_newer(known)?;
        }
        // A delayed heartbeat from before a split or a merge may overlap newer regions with other ids. If the range
        // is the known one, it overlaps no other region.
        let start = &region.meta.start_key;
        let end = &region.meta.end_key;
        let stays = |known: &RegionInfo| known.meta.start_key == start && known.meta.end_key == end;
        if !known.is_some_and(stays) {
            for other in self.regions.scan(start, end).filter(|other| other.id() != region.id()) {
                reject_if_newer(other)?;
            }
        }
        Ok(())
    }

    /// Updates the load of a store, if the store is registered.
    fn update_load(&mut self, store: StoreId) {
        let load = self.regions.load(store);
        if let Some(store) = self.stores.get_mut(store) {
            store.load = load;
        }
    }

    /// Updates the loads of all stores.
    pub fn update_all_loads(&mut self) {
        let ids: Vec<StoreId> = self.stores.iter().map(super::stores::Store::id).collect();
        for id in ids {
            self.update_load(id);
        }
    }
}
