//! A scheduler that responds immediately, and records the heartbeats that it gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use proto::metapb::{Region, Store};
use proto::schedulerpb::StoreStats;
use proto::{PeerId, RegionId};

use crate::ports::{RegionHeartbeat, SchedulerClient, SchedulerError};

/// All clones are the same scheduler.
#[derive(Clone, Default)]
pub struct TestScheduler(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    last_id: u64,
    is_down: bool,
    bootstrapped: Option<Region>,
    stores: BTreeMap<u64, Store>,
    regions: BTreeMap<u64, Region>,
    heartbeats: Vec<RegionHeartbeat>,
    /// The response to the next bootstrap request is lost, although the scheduler executes it.
    loses_response: bool,
}

impl TestScheduler {
    /// Creates a scheduler whose ids begin after those that the tests choose themselves.
    pub fn new() -> Self {
        let scheduler = TestScheduler::default();
        scheduler.state().last_id = 1000;
        scheduler
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn reached(&self) -> Result<MutexGuard<'_, State>, SchedulerError> {
        let state = self.state();
        if state.is_down { Err(SchedulerError("no response".into())) } else { Ok(state) }
    }

    /// Lets all requests fail, or succeed again.
    pub fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
    }

    /// Loses the response to the next bootstrap request.
    pub fn lose_next_response(&self) {
        self.state().loses_response = true;
    }

    /// Adds a region to the ones that the scheduler knows.
    pub fn know(&self, region: &Region) {
        self.state().regions.insert(region.id, region.clone());
    }

    /// Forgets a region, as the scheduler does after a merge.
    pub fn forget(&self, region: RegionId) {
        self.state().regions.remove(&region.get());
    }

    /// Returns the first region, once a store has bootstrapped the cluster.
    pub fn bootstrapped(&self) -> Option<Region> {
        self.state().bootstrapped.clone()
    }

    /// Returns the region heartbeats since the last call.
    pub fn heartbeats(&self) -> Vec<RegionHeartbeat> {
        std::mem::take(&mut self.state().heartbeats)
    }
}

impl SchedulerClient for TestScheduler {
    fn alloc_id(&self) -> Result<u64, SchedulerError> {
        let mut state = self.reached()?;
        state.last_id += 1;
        Ok(state.last_id)
    }

    fn is_bootstrapped(&self) -> Result<bool, SchedulerError> {
        Ok(self.reached()?.bootstrapped.is_some())
    }

    fn bootstrap(&self, _store: &Store, region: &Region) -> Result<bool, SchedulerError> {
        let mut state = self.reached()?;
        if state.bootstrapped.is_some() {
            return Ok(false);
        }
        state.bootstrapped = Some(region.clone());
        state.regions.insert(region.id, region.clone());
        if std::mem::take(&mut state.loses_response) {
            return Err(SchedulerError("the response was lost".into()));
        }
        Ok(true)
    }

    fn put_store(&self, store: &Store) -> Result<(), SchedulerError> {
        self.reached()?.stores.insert(store.id, store.clone());
        Ok(())
    }

    fn store_heartbeat(&self, _stats: &StoreStats) -> Result<(), SchedulerError> {
        self.reached().map(drop)
    }

    fn region_heartbeat(&self, heartbeat: RegionHeartbeat) -> Result<(), SchedulerError> {
        let mut state = self.reached()?;
        let known = state.regions.entry(heartbeat.region.id).or_default();
        if !heartbeat.region.epoch().is_older_than(&known.epoch()) {
            *known = heartbeat.region.clone();
        }
        state.heartbeats.push(heartbeat);
        Ok(())
    }

    fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>), SchedulerError> {
        let id = self.alloc_id()?;
        let peers = region
            .peers
            .iter()
            .map(|_| self.alloc_id().map(PeerId::new))
            .collect::<Result<_, _>>()?;
        Ok((RegionId::new(id), peers))
    }

    fn region_at(&self, key: &[u8]) -> Result<Option<Region>, SchedulerError> {
        Ok(self.reached()?.regions.values().find(|region| region.contains(key)).cloned())
    }

    fn region(&self, id: RegionId) -> Result<Option<Region>, SchedulerError> {
        Ok(self.reached()?.regions.get(&id.get()).cloned())
    }
}
