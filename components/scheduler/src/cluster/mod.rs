//! The known state of the cluster: its stores, its regions and its settings.
//!
//! Nothing here uses a clock or the network. Functions such as [`Stores::registered`] compute a new record.
//! The caller writes the record and then adds it to the cluster, so that memory is never ahead of the disk.

pub(crate) mod differences;
pub mod findings;
pub mod gateways;
pub mod gc;
pub mod heartbeat;
pub mod lifecycle;
pub mod majority;
pub mod region;
pub mod regions;
pub mod service_safe_points;
pub mod shortage;
pub mod stores;
pub mod tokens;
pub mod waits;

use std::collections::BTreeMap;
use std::time::Duration;

use proto::metapb::{self, Region, StoreState};
use proto::tinykvext::Comparisons;
use proto::{RegionId, StoreId, Timestamp};
use util::clock::Instant;

use crate::cluster::gc::Rounds;
use crate::error::{Error, Result};
use gateways::Gateways;
use regions::Regions;
use service_safe_points::ServiceSafePoints;
use stores::{Store, Stores};
use tokens::Tokens;

/// Percentage of all regions, and of the regions of each store, that must have sent heartbeats before the
/// scheduler creates operators.
const PREPARED_PERCENT: u64 = 80;

/// The longest time that the scheduler waits for these heartbeats.
const PREPARE_TIMEOUT: Duration = Duration::from_mins(5);

/// The known state of the cluster.
#[derive(Debug)]
pub struct Cluster {
    /// The cluster's id and its number of replicas. `None` until the first store bootstraps the cluster.
    pub meta: Option<metapb::Cluster>,
    /// The stores.
    pub stores: Stores,
    /// The gateways.
    pub gateways: Gateways,
    /// The regions.
    pub regions: Regions,
    /// The GC safe point. No transaction reads versions below it.
    pub safe_point: Timestamp,
    /// The service safe points, which the GC safe point does not pass.
    pub service_safe_points: ServiceSafePoints,
    /// The GC rounds, which advance the safe point.
    pub gc: Rounds,
    /// The access tokens of clients without certificates.
    pub tokens: Tokens,
    /// What the comparisons of replicas have found.
    pub comparisons: Comparisons,
    /// What they have found in the regions of damaged stores.
    findings: BTreeMap<RegionId, findings::Recorded>,
    /// The counts of regions that have sent heartbeats since the start.
    pub prepared: Prepared,
}

/// The state of the cluster at one time.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    /// The cluster.
    pub cluster: &'a Cluster,
    /// The time.
    pub now: Instant,
}

impl Cluster {
    /// Creates an unknown cluster. `now` is the time of the start.
    pub fn new(now: Instant) -> Self {
        Cluster {
            meta: None,
            stores: Stores::default(),
            gateways: Gateways::default(),
            regions: Regions::default(),
            safe_point: Timestamp::ZERO,
            service_safe_points: ServiceSafePoints::default(),
            gc: Rounds::default(),
            tokens: Tokens::default(),
            comparisons: Comparisons::default(),
            findings: BTreeMap::new(),
            prepared: Prepared::new(now),
        }
    }

    /// Returns the state of the cluster at `now`.
    pub fn view(&self, now: Instant) -> ClusterView<'_> {
        ClusterView { cluster: self, now }
    }

    /// Returns the cluster's id and its number of replicas.
    pub fn meta(&self) -> Result<&metapb::Cluster> {
        self.meta.as_ref().ok_or(Error::NotBootstrapped)
    }

    /// Returns the number of replicas that each region needs.
    pub fn replicas(&self) -> usize {
        self.meta.as_ref().map_or(0, |meta| meta.max_peer_count as usize)
    }

    /// Checks that the epoch in a request is not older than the known one. It can be newer, if the heartbeat is
    /// still in flight.
    pub fn check_is_current(&self, region: &Region) -> Result<()> {
        let known = self.regions.at(&region.start_key).ok_or(Error::RegionNotFound(None))?;
        let asked = region.region_epoch.unwrap_or_default();
        let known_epoch = known.epoch();
        if asked.version < known_epoch.version || asked.conf_ver < known_epoch.conf_ver {
            return Err(Error::Stale {
                region: RegionId::new(region.id),
                reported: asked,
                known: known_epoch,
            });
        }
        Ok(())
    }

    /// Returns whether the scheduler knows enough of the cluster to create operators.
    ///
    /// An operator that is based on half of the regions would overload the stores of the other half. The number
    /// of all regions is known only when the known regions cover all keys. A scheduler that starts without
    /// regions would otherwise mistake the first one for the whole cluster.
    pub fn is_prepared(&mut self, now: Instant) -> bool {
        if self.prepared.is_done {
            return true;
        }
        let enough = |collected: u64, all: u64| collected * 100 >= all * PREPARED_PERCENT;
        let prepared = &self.prepared;
        let is_collected = self.regions.covers_all_keys()
            && enough(prepared.regions, self.regions.len() as u64)
            && self.stores.iter().filter(|store| store.is_up()).all(|store| {
                // Peers move in the meantime, so the threshold is computed from the current number of regions.
                let all = self.regions.load(store.id()).regions;
                enough(all - self.regions.leaderless_on(store.id()), all)
            });
        self.prepared.is_done = is_collected || now.since(prepared.start) > PREPARE_TIMEOUT;
        self.prepared.is_done
    }

    /// Returns the offline stores that have no peers left.
    pub fn empty_offline_stores(&self, now: Instant) -> Vec<StoreId> {
        let empty =
            self.stores.iter().filter(|store| store.is_offline() && self.is_empty(store, now));
        empty.map(Store::id).collect()
    }

    /// Returns whether a store has no peers. An administrator may then wipe its disk, so two conditions must
    /// hold:
    ///
    /// - The leaders of all regions have sent heartbeats since the start, and no region has a peer on the
    ///   store. A scheduler that knows no regions yet cannot decide.
    /// - The store itself reports no peers, or is disconnected. The last heartbeat of a region may come from a
    ///   deposed leader.
    fn is_empty(&self, store: &Store, now: Instant) -> bool {
        let is_unnamed = self.regions.load(store.id()).regions == 0;
        let says_so = store.stats.as_ref().is_some_and(|stats| stats.region_count == 0);
        let is_known = self.regions.is_complete() && (says_so || store.is_disconnected(now));
        is_unnamed && is_known
    }

    /// Returns the tombstone record of an empty offline store.
    pub fn tombstone(&self, id: StoreId, now: Instant) -> Result<metapb::Store> {
        let store = self.stores.require(id)?;
        if !store.is_offline() || !self.is_empty(store, now) {
            return Err(Error::invalid(format!("store {id} is not known to be empty")));
        }
        Ok(metapb::Store { state: StoreState::Tombstone.into(), ..store.meta.clone() })
    }
}

/// Counts the regions that have sent a heartbeat since the start.
#[derive(Debug)]
pub struct Prepared {
    start: Instant,
    regions: u64,
    is_done: bool,
}

impl Prepared {
    fn new(start: Instant) -> Self {
        Prepared { start, regions: 0, is_done: false }
    }

    /// Counts a region after its first heartbeat.
    pub fn collect(&mut self) {
        self.regions += 1;
    }

    /// Returns the number of regions that have sent a heartbeat.
    pub fn regions(&self) -> u64 {
        self.regions
    }
}
