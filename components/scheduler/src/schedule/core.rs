//! The scheduler without I/O: it takes heartbeats and ticks, and returns commands.
//!
//! The process and the simulation use the same core. The caller passes in the time and a random generator.

use std::sync::Arc;

use proto::metapb::{self, Peer, Region};
use proto::schedulerpb::StoreStats;
use proto::{RegionId, StoreId};
use util::Rng;
use util::clock::Instant;

use crate::cluster::Cluster;
use crate::cluster::heartbeat::Accepted;
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;
use crate::cluster::waits::WaitForGraph;
use crate::error::{Error, Result};
use crate::schedule::config::Config;
use crate::schedule::controller::{Command, Controller};
use crate::schedule::coordinator::{Coordinator, TickContext};
use crate::schedule::operator::{Kind, Operator};
use crate::schedule::{Context, merge_checker, workload};
use crate::time::id::Ids;

/// The cluster state, the operators, and the schedulers in PD's sense, such as balance-region.
#[derive(Debug)]
pub struct Core {
    /// The known cluster.
    pub cluster: Cluster,
    /// The operators in progress.
    pub controller: Controller,
    /// The schedulers.
    pub coordinator: Coordinator,
    /// The id allocator, with the ids reserved in the metadata.
    pub ids: Ids,
    /// The wait-for graph of transactions, for deadlock detection.
    pub waits: WaitForGraph,
    config: Config,
    rng: Rng,
}

impl Core {
    /// Creates an empty core. It issues ids only after the caller has set `ids`.
    pub fn new(config: Config, rng: Rng, now: Instant) -> Self {
        let mut cluster = Cluster::new(now);
        cluster.stores.set_disconnected_after(config.max_store_disconnect_time.get());
        Core {
            cluster,
            controller: Controller::default(),
            coordinator: Coordinator::new(&config, now),
            ids: Ids::after(0),
            waits: WaitForGraph::default(),
            config,
            rng,
        }
    }

    /// Deletes the state, because this scheduler is no longer the leader.
    pub fn reset(&mut self, now: Instant) {
        let rng = self.rng.fork("term");
        *self = Core::new(self.config.clone(), rng, now);
    }

    /// Changes the limits and intervals of the schedulers. All schedulers run in the next tick.
    pub fn set_config(&mut self, config: Config, now: Instant) {
        self.coordinator.end_pauses(&config, now);
        self.cluster.stores.set_disconnected_after(config.max_store_disconnect_time.get());
        self.config = config;
    }

    /// Adds a store, or replaces the metadata of a known store.
    pub fn put_store(&mut self, store: metapb::Store, now: Instant) {
        self.ids.seen(store.id);
        self.cluster.stores.put(store, now);
    }

    /// Adds the regions that were stored on disk. Their leaders are unknown until the next heartbeats.
    pub fn load_regions(&mut self, regions: Vec<Region>) {
        for region in regions {
            note_ids(&mut self.ids, &region);
            self.cluster.regions.put(Arc::new(RegionInfo::new(region, None)));
        }
        self.cluster.update_all_loads();
    }

    /// Handles a heartbeat of a region. Returns its effect, and the next command for the region's leader.
    pub fn region_heartbeat(
        &mut self,
        mut region: RegionInfo,
        now: Instant,
    ) -> Result<(Accepted, Option<Command>)> {
        self.cluster.meta()?;
        check(&region)?;
        region.reported = Some(now);
        // The heartbeat will replace the known region, so what the scheduler has learned over time is carried over
        // first.
        if let Some(known) = self.cluster.regions.get(region.id()) {
            region.smooth_rates(known, now);
        }
        region.last_hot = workload::last_hot(&self.cluster, &region, &self.config, now);
        let stable_since = merge_checker::stable_since(&self.cluster, &region);
        region.stable_since = stable_since.or(Some(now));
        region.failed_merges = merge_checker::failed_merges(&self.cluster, &region);
        let reported = self.cluster.region_heartbeat(region)?;
        // A merged region sends no more heartbeats. Its operator ends when the target reports the keys of both.
        for evicted in &reported.evicted {
            self.controller.finish_merge(evicted.id(), reported.region.id(), now);
        }
        // If the metadata was restored from an old copy, the region may use ids that would otherwise be issued again.
        if reported.is_meta_changed {
            note_ids(&mut self.ids, &reported.region.meta);
        }
        let operator = self.controller.get(reported.region.id());
        let is_overdue = operator.is_some_and(|operator| operator.is_overdue(now));
        self.cluster.note_failing_learners(&reported.region, is_overdue, now);
        let command = self.controller.dispatch(self.cluster.view(now), &reported.region);
        Ok((reported, command))
    }

    /// Handles a heartbeat of a store.
    pub fn store_heartbeat(&mut self, stats: StoreStats, now: Instant) -> Result<()> {
        self.cluster.meta()?;
        let id = StoreId::new(stats.store_id);
        let store = self.cluster.stores.get_mut(id).ok_or(Error::StoreNotFound(id))?;
        if store.is_tombstone() {
            return Err(Error::StoreTombstone(id));
        }
        let is_newly_damaged = stats.is_damaged && !store.is_damaged;
        store.on_heartbeat(stats, now);
        if is_newly_damaged {
            self.cluster.forget_findings_on(id);
        }
        Ok(())
    }

    /// Returns why a store cannot be taken offline now, or why a drained store must not be stopped yet.
    pub fn obstacle(&self, store: &Store, now: Instant) -> Option<String> {
        if let Some(error) = self.cluster.obstacle(store, now) {
            return Some(error.to_string());
        }
        if !store.is_drained() {
            return None;
        }
        // A new peer may be a member already, although no heartbeat has shown it.
        let operator = |region: &RegionInfo| self.controller.get(region.id());
        let mut regions = self.cluster.regions.on_store(store.id());
        let growing = regions.find(|region| operator(region).is_some_and(Operator::adds_peer))?;
        Some(format!("region {} is getting a new replica", growing.id()))
    }

    /// Returns the regions that should be compared now, because they have a replica to move off a damaged store. The caller
    /// passes each result to [`Cluster::record_finding`].
    pub fn regions_to_compare(&mut self, now: Instant) -> Vec<Region> {
        self.cluster.forget_findings();
        let ids = self.context(now).regions_to_compare();
        let regions = ids.into_iter().filter_map(|id| self.cluster.regions.get(id));
        regions.map(|region| region.meta.clone()).collect()
    }

    /// Runs the schedulers that are due, and returns the commands for the leaders.
    pub fn tick(&mut self, now: Instant) -> Vec<Command> {
        if self.cluster.meta.is_none() || !self.cluster.is_prepared(now) {
            return Vec::new();
        }
        let tick = TickContext {
            cluster: &self.cluster,
            controller: &mut self.controller,
            ids: &mut self.ids,
            rng: &mut self.rng,
            config: &self.config,
        };
        self.coordinator.tick(tick, now)
    }

    /// Starts an operator that moves the peers of a region to the stores with the fewest regions. The caller
    /// can describe a region that is not known yet.
    pub fn scatter(
        &mut self,
        id: RegionId,
        described: Option<(Region, Option<Peer>)>,
        now: Instant,
    ) -> Result<Option<Command>> {
        let known = self.cluster.regions.get(id).map(Arc::clone);
        let described = described.map(|(region, leader)| Arc::new(RegionInfo::new(region, leader)));
        let region = known.or(described).ok_or(Error::RegionNotFound(Some(id)))?;
        let operator = self.context(now).scatter(&region)?;
        let Some(operator) = operator else { return Ok(None) };
        let added = self.controller.add(self.cluster.view(now), operator);
        added.map_err(|rejected| Error::invalid(rejected.to_string()))
    }

    /// Starts an operator that moves the peer of a region from one store to another.
    pub fn move_peer(
        &mut self,
        id: RegionId,
        from: StoreId,
        to: StoreId,
        now: Instant,
    ) -> Result<Option<Command>> {
        let region = self.cluster.regions.get(id).ok_or(Error::RegionNotFound(Some(id)))?;
        let region = Arc::clone(region);
        if region.peer_on(from).is_none() {
            return Err(Error::invalid(format!("region {id} has no peer on store {from}")));
        }
        if region.peer_on(to).is_some() {
            return Err(Error::invalid(format!("region {id} already has a peer on store {to}")));
        }
        // The check of the zones below would count a peer that is about to leave.
        if region.meta.is_changing_peers() {
            let text = format!("region {id} is in a membership change; try again when it is done");
            return Err(Error::invalid(text));
        }
        if !self.cluster.view(now).may_add_peer(&region) {
            let text =
                format!("region {id} is being repaired; wait until all its replicas respond");
            return Err(Error::invalid(text));
        }
        if !self.context(now).may_get_peer(to) {
            let text = format!(
                "store {to} cannot get a peer now: it is unknown, disconnected, offline, busy or full"
            );
            return Err(Error::invalid(text));
        }
        if !self.cluster.view(now).keeps_apart(&region, from, to) {
            return Err(Error::invalid(format!(
                "store {to} shares its zone or host with another replica of region {id}; choose another store"
            )));
        }
        let peer = self.ids.take_peer_id().ok_or_else(Error::no_ids)?;
        let view = self.cluster.view(now);
        let operator = view.move_peer("move-peer", &region, from, (to, peer), Kind::ADMIN);
        let leaderless = || Error::invalid(format!("region {id} has no other peer that can lead"));
        let added = self.controller.add(view, operator.ok_or_else(leaderless)?);
        added.map_err(|rejected| Error::invalid(rejected.to_string()))
    }

    /// Starts an operator that merges a region into its left neighbour, regardless of their sizes.
    pub fn merge(&mut self, id: RegionId, now: Instant) -> Result<Option<Command>> {
        let source = self.cluster.regions.get(id).ok_or(Error::RegionNotFound(Some(id)))?;
        let source = Arc::clone(source);
        let rejected = |why: &str| Error::invalid(format!("region {id} cannot be merged: {why}"));
        let operator = self.context(now).merge(&source, Kind::ADMIN).map_err(rejected)?;
        let view = self.cluster.view(now);
        self.controller.add(view, operator).map_err(|reason| rejected(&reason.to_string()))
    }

    /// Returns the ids for a split: one for the new region, and one for each of its peers.
    pub fn ask_split(&mut self, region: &Region) -> Result<Option<Vec<u64>>> {
        self.cluster.meta()?;
        // The new region gets a peer on each store of this one, so an outdated request may ask for the wrong number of
        // ids. The split itself is not recorded here: the scheduler learns of it from the heartbeats of both parts.
        self.cluster.check_is_current(region)?;
        Ok(self.ids.take_all(1 + region.peers.len()))
    }

    /// Returns the context for a scheduler.
    pub fn context(&mut self, now: Instant) -> Context<'_> {
        let view = self.cluster.view(now);
        Context::new(view, &self.controller, &self.config, &mut self.ids, &mut self.rng)
    }
}

/// Records that the ids of a region and its peers are in use.
fn note_ids(ids: &mut Ids, region: &Region) {
    let peers = region.peers.iter().flat_map(|peer| [peer.id, peer.store_id]);
    peers.chain([region.id]).for_each(|id| ids.seen(id));
}

/// Checks the heartbeat of a region.
fn check(region: &RegionInfo) -> Result<()> {
    let id = region.id();
    let reject = |problem: &str| Err(Error::invalid(format!("invalid region {id}: {problem}")));
    if id == RegionId::new(0) {
        return reject("zero region id");
    }
    if region.meta.peers.is_empty() {
        return reject("zero region peer count");
    }
    let start = &region.meta.start_key;
    let end = &region.meta.end_key;
    if !end.is_empty() && start >= end {
        return reject("it ends before it starts");
    }
    let Some(leader) = region.leader else { return reject("the leader is missing") };
    if region.peer_on(leader.on_store()).is_none_or(|peer| peer.id != leader.id) {
        return reject("the leader is not one of the region's peers");
    }
    Ok(())
}
