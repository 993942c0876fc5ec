//! Administrators change the stores of a simulated cluster at random. No region may ever lose its majority by that.
//!
//! Each round, an administrator changes a random store, without knowing what the others do. All stores that are
//! drained stop together as soon as the scheduler permits it, and start again later. A store fails permanently if the
//! regions survive that. The scheduler restarts, sometimes without its regions. Forgotten stores never come back, and
//! new stores take their addresses.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::StoreId;
use proto::metapb;
use proto::tinykvext::StoreChange;
use util::clock::Instant;

use super::convergence::Simulation;
use crate::cluster::stores::{DISCONNECTED_AFTER, Store};
use crate::time::id::Ids;

const CHANGES: [StoreChange; 4] =
    [StoreChange::Remove, StoreChange::Forget, StoreChange::Drain, StoreChange::Resume];

/// The cluster, and what happened to its stores.
struct Scenario {
    sim: Simulation,
    /// Stores that were stopped for maintenance.
    stopped: BTreeSet<u64>,
    /// Stores that have failed permanently.
    lost: BTreeSet<u64>,
    /// Removed stores whose address a new store has taken.
    replaced: BTreeSet<u64>,
    stores: u64,
    restarts: u64,
    /// Number of accepted changes, by their index in `CHANGES`, and of stops for maintenance.
    done: [u64; 5],
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let sim = Simulation::new(seed, 5, 8);
        let stopped = BTreeSet::new();
        let lost = BTreeSet::new();
        let replaced = BTreeSet::new();
        Scenario { sim, stopped, lost, replaced, stores: 5, restarts: 0, done: [0; 5] }
    }

    fn round(&mut self) {
        match self.sim.rng.below(12) {
            0 => self.restart_scheduler(),
            1 => self.lose_store(),
            2..=5 => self.stop_drained_stores(),
            6 => self.start_stores(),
            _ => {
                let store = 1 + self.sim.rng.below(self.stores);
                let change = usize::try_from(self.sim.rng.below(4)).unwrap();
                self.change(store, change);
            }
        }
        let seconds = 1 + self.sim.rng.below(60);
        for _ in 0..seconds {
            self.sim.pass(1);
            for region in self.sim.regions.values() {
                assert!(
                    self.sim.has_majority(&region.meta),
                    "{region:?} has no majority; stopped {:?}, lost {:?}",
                    self.stopped,
                    self.lost
                );
            }
        }
    }

    fn change(&mut self, store: u64, change: usize) {
        let Simulation { core, now, .. } = &mut self.sim;
        let Ok(record) = core.cluster.changed_store(StoreId::new(store), CHANGES[change], *now)
        else {
            return;
        };
        self.done[change] +=
            u64::from(core.cluster.stores.get(StoreId::new(store)).unwrap().meta != record);
        core.cluster.stores.put(record, *now);
        let is_free =
            |store: &&Store| store.is_tombstone() && !self.replaced.contains(&store.id().get());
        let gone = core.cluster.stores.iter().find(is_free).map(|store| store.meta.clone());
        if let Some(metapb::Store { id, address, .. }) = gone {
            self.stores += 1;
            self.replaced.insert(id);
            let new = metapb::Store { id: self.stores, address, ..metapb::Store::default() };
            let new = core.cluster.stores.registered(&new).unwrap();
            core.cluster.stores.put(new, *now);
            self.sim.alive.insert(self.stores);
        }
    }

    /// Stops all drained stores immediately, if the scheduler permits that for each of them.
    fn stop_drained_stores(&mut self) {
        let Simulation { core, now, .. } = &self.sim;
        let drained = core.cluster.stores.iter().filter(|store| store.is_drained());
        let may_stop =
            |store: &&Store| store.load.leaders == 0 && core.obstacle(store, *now).is_none();
        for id in drained.filter(may_stop).map(|store| store.meta.id).collect::<Vec<_>>() {
            self.done[4] += u64::from(self.sim.alive.remove(&id));
            self.stopped.insert(id);
        }
    }

    /// Starts the stopped stores. A store that was forgotten meanwhile is rejected.
    fn start_stores(&mut self) {
        for id in std::mem::take(&mut self.stopped) {
            let stores = &self.sim.core.cluster.stores;
            let record = stores.get(StoreId::new(id)).unwrap().meta.clone();
            if stores.registered(&record).is_ok() && !self.lost.contains(&id) {
                self.sim.alive.insert(id);
            }
        }
    }

    /// A store fails permanently, and the scheduler notices it. Until then, the scheduler could add a peer that costs a
    /// region its majority, whatever the administrators do.
    fn lose_store(&mut self) {
        let place = usize::try_from(self.sim.rng.below(5)).unwrap();
        let Some(&store) = self.sim.alive.iter().nth(place) else { return };
        let alive = self.sim.alive.clone();
        self.sim.alive.remove(&store);
        let stores = self.sim.core.cluster.stores.iter().filter(|store| store.is_up());
        let left = stores.filter(|store| self.sim.alive.contains(&store.id().get())).count();
        let mut regions = self.sim.regions.values();
        if left >= 4 && regions.all(|region| self.sim.has_majority(&region.meta)) {
            self.lost.insert(store);
            let down_time = DISCONNECTED_AFTER + Duration::from_secs(1);
            let now = self.sim.now.since(Instant::default());
            let last = Instant::from_start(now.saturating_sub(down_time));
            let store = self.sim.core.cluster.stores.get_mut(StoreId::new(store)).unwrap();
            store.last_heartbeat = Some(last);
            store.known_since = last;
        } else {
            self.sim.alive = alive;
        }
    }

    fn restart_scheduler(&mut self) {
        let is_blank = self.sim.rng.chance(1, 2);
        let Simulation { core, now, .. } = &mut self.sim;
        let meta = core.cluster.meta;
        let stores = &core.cluster.stores;
        let records: Vec<_> = stores.iter().map(|store| store.meta.clone()).collect();
        let regions = core.cluster.regions.iter().map(|region| region.meta.clone()).collect();
        core.reset(*now);
        core.cluster.meta = meta;
        self.restarts += 1;
        core.ids = Ids::after(self.restarts * 2_000_000);
        core.ids.extended(self.restarts * 2_000_000 + 1_000_000);
        for record in records {
            core.cluster.stores.put(record, *now);
        }
        if !is_blank {
            core.load_regions(regions);
        }
    }
}

#[test]
fn no_order_of_changes_costs_a_region_its_majority() {
    let mut done = [0; 5];
    for seed in 1..=30 {
        let mut scenario = Scenario::new(seed);
        scenario.sim.pass(300);
        (0..150).for_each(|_| scenario.round());
        scenario.start_stores();
        for store in 1..=scenario.stores {
            scenario.change(store, 3);
        }
        scenario.sim.pass(3600);
        let stores = scenario.sim.core.cluster.stores.iter().filter(|store| store.is_up());
        let whole: Vec<u64> = stores
            .map(|store| store.meta.id)
            .filter(|id| scenario.sim.alive.contains(id))
            .collect();
        scenario.sim.assert_healthy(&whole);
        (0..5).for_each(|place| done[place] += scenario.done[place]);
    }
    assert!(done.iter().all(|&count| count > 30), "insufficient coverage: {done:?}");
}
