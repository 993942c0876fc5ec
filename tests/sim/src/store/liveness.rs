//! The final phase: all faults are repaired, and the whole cluster must work again.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::StoreId;
use proto::metapb::Region;
use raftstore::state;
use raftstore::worker::raft::RaftWorker;

use super::Verdict;
use super::check::liveness::PROPERTY;
use super::check::replicas::Replicas;
use super::check::{STORES, cover, region_states};
use super::simulation::Simulation;

/// The maximum number of election timeouts for each step of the final phase.
const TIMEOUTS_MAX: u32 = 400;

impl Simulation {
    /// Repairs all faults, waits until the cluster works again, and checks the history of the
    /// clients.
    pub(crate) fn recover(&mut self) -> Verdict {
        self.is_healed = true;
        self.cluster.trace.fault(11, || "all faults are repaired".to_owned());
        self.cluster.heal();
        for store in self.stores() {
            self.start(store)?;
        }
        self.wait_until("the cluster is not repaired", Self::unfinished)?;
        self.wait_until("the regions are not balanced", |simulation| {
            simulation.unfinished_scheduling()
        })?;
        self.is_quiet = true;
        self.wait_until("an operation has no response", |simulation| {
            Ok(simulation.workload.oldest())
        })?;
        self.workload.begin_final_reads();
        self.wait_until("a key cannot be read", |simulation| {
            Ok(simulation.workload.read_remaining_key(&mut simulation.cluster))
        })?;
        self.wait_until("the replicas are not equal", Self::unequal)?;
        self.wait_until("a snapshot file is left over", |simulation| {
            Ok(simulation.leftover_file())
        })?;
        self.wait_until("data is left over", |simulation| simulation.leftover_key())?;
        self.cluster.counts.down_peers_removed = self.cluster.scheduler().removed();
        self.checks.registers.verify()?;
        self.checks.lists.verify(&self.workload.finally)
    }

    pub(super) fn wait_until(
        &mut self,
        what: &str,
        mut unfinished: impl FnMut(&mut Self) -> Verdict<Option<String>>,
    ) -> Verdict {
        let limit = self.recovery_timeout();
        let often = self.params.settings.config.tick.get() * 2;
        let end = self.cluster.now() + limit;
        loop {
            let missing = unfinished(self)?;
            let Some(missing) = missing else { return Ok(()) };
            if self.cluster.now() >= end {
                let what = format!("{what} after {limit:?}: {missing}");
                return Err(PROPERTY.violated(what));
            }
            let next = self.cluster.now() + often;
            while self.cluster.now() < next {
                self.step()?;
            }
        }
    }

    fn recovery_timeout(&self) -> Duration {
        let config = &self.params.settings.config;
        config.tick.get() * config.election_ticks * TIMEOUTS_MAX
    }

    /// Returns a difference between the cluster and a repaired one, if there is one.
    fn unfinished(&mut self) -> Verdict<Option<String>> {
        let newest = self.newest()?;
        cover::check(&newest)?;
        for region in newest.values() {
            if let Some(missing) = self.missing_of(region) {
                return Ok(Some(missing));
            }
        }
        for store in self.live_stores() {
            let kv = self.cluster.engines(store).kv;
            let live_regions = region_states::live_regions(&*kv)
                .map_err(|error| STORES.violated(error.to_string()))?;
            for region in live_regions {
                let own = |region: &Region| region.peer_on_store(StoreId::new(store)).copied();
                let is_member = newest.get(&region.id).and_then(own) == own(&region);
                if !is_member {
                    let what = format!("store {store} still has {region:?}");
                    return Ok(Some(what));
                }
            }
            let of_newest = newest
                .values()
                .filter(|region| region.peer_on_store(StoreId::new(store)).is_some());
            let wanted = of_newest.count();
            let found = self.cluster.peers(store).map_or(0, RaftWorker::peers);
            if wanted != found {
                return Ok(Some(format!("store {store} has {found} peers, not {wanted}")));
            }
        }
        Ok(None)
    }

    /// Returns what a region lacks: all its peers must exist, know the same region and follow the
    /// same leader.
    fn missing_of(&self, region: &Region) -> Option<String> {
        if region.is_changing_peers() {
            return Some(format!("a promotion or a replacement in {region:?} has not ended"));
        }
        if region.merge.is_some() {
            return Some(format!("the merge of {region:?} has not ended"));
        }
        let id = region.region_id();
        let delegates: Vec<_> =
            region.peers.iter().map(|peer| (peer, self.delegate(peer.store_id, id))).collect();
        let leader = delegates
            .iter()
            .filter_map(|(_, delegate)| delegate.as_ref())
            .max_by_key(|delegate| delegate.term);
        let leader = leader.and_then(|delegate| delegate.leader);
        for (peer, delegate) in &delegates {
            let Some(delegate) = delegate else {
                return Some(format!("{peer:?} of {region:?} does not exist"));
            };
            if *delegate.region != *region {
                return Some(format!(
                    "{peer:?} of {region:?} has another state of the region: {delegate:?}"
                ));
            }
            if delegate.leader.is_none() || delegate.leader != leader {
                return Some(format!("{peer:?} of {region:?} has another leader: {delegate:?}"));
            }
        }
        None
    }

    /// Returns a key that a store keeps outside its regions.
    fn leftover_key(&self) -> Verdict<Option<String>> {
        for store in self.live_stores() {
            let orphan = region_states::orphan(&*self.cluster.engines(store).kv);
            if let Some(key) = orphan.map_err(|error| STORES.violated(error.to_string()))? {
                return Ok(Some(format!("{key} on store {store}")));
            }
        }
        Ok(None)
    }

    /// Returns a remaining snapshot file, which is no longer needed.
    fn leftover_file(&self) -> Option<String> {
        let mut stores = self.live_stores();
        // Some stores would delete their files long after the end of the run.
        stores.retain(|store| {
            self.cluster.settings().of(*store).snapshots.age <= self.recovery_timeout()
        });
        let file = stores.into_iter().find_map(|store| self.cluster.snapshot_file(store))?;
        Some(file.display().to_string())
    }

    /// Returns a difference between replicas, or a log that is too long.
    pub(super) fn unequal(&mut self) -> Verdict<Option<String>> {
        if let Some(missing) = self.unfinished()? {
            return Ok(Some(missing));
        }
        if self.params.ingests() {
            self.checks.replicas = Replicas::default();
        }
        for region in self.newest()?.values() {
            let leader = self.cluster.scheduler().leader(region.region_id());
            let mut applied = BTreeMap::new();
            for peer in &region.peers {
                let kv = self.cluster.engines(peer.store_id).kv;
                let seen = match self.checks.replicas.observe(peer.store_id, &*kv, region) {
                    // The difference must disappear when the ingested entry is applied.
                    Err(differs) if self.params.ingests() => return Ok(Some(differs.to_string())),
                    seen => seen?,
                };
                let Some(seen) = seen else {
                    return Ok(Some(format!("{peer:?} of {region:?} has no data")));
                };
                applied.insert(peer.store_id, seen.applied);
                let state = state::apply_state(&*kv, region.region_id())
                    .map_err(|error| STORES.violated(error.to_string()))?;
                let cut = state.unwrap_or_default().truncated_state.unwrap_or_default().index;
                // A log is compacted when the leader's log is too long. Logs of followers may be
                // longer until the next write, if the leader's log began with a snapshot.
                let config = self.cluster.settings().of(peer.store_id).config;
                let log_max = 2 * config.log_gc_count.max(10);
                if leader == Some(*peer) && seen.applied - cut > log_max {
                    return Ok(Some(format!("{peer:?} has a log from {cut} to {seen:?}")));
                }
            }
            if applied.values().min() != applied.values().max() {
                return Ok(Some(format!("region {} is applied up to {applied:?}", region.id)));
            }
        }
        Ok(None)
    }
}
