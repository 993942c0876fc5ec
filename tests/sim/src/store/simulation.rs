//! One run of the simulation: stores, clients, faults and checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use proto::RegionId;
use raftstore::ReadDelegate;
use test_support::stores::settings::draw;
use test_support::stores::{EventOutcome, SimulatedCluster};
use util::Rng;

use super::check::{Checks, STORES, cover, leaders, region_states};
use super::degraded::StoreFault;
use super::hard::Hard;
use super::params::Params;
use super::real_scheduler::RealScheduler;
use super::workload::{APPENDS, Workload, name};
use super::{Counts, Scenario, Verdict};

/// The ids of the alarms (timers). Higher ids belong to appends.
const CLIENTS: u64 = 1;
const FAULTS: u64 = 2;
const OPERATORS: u64 = 3;
const CHECKS: u64 = 4;
/// The base id of the alarms that retry corrupting a received file. The offset is the number of
/// remaining tries.
pub(super) const CORRUPTION_RETRIES: u64 = 100;
const SCHEDULER_TICKS: u64 = 5;
const HARD_FAULTS: u64 = 6;
const MERGES: u64 = 7;
/// The base id of the alarms that restart a store. The offset is the id of the store.
pub(super) const RESTARTS: u64 = 1000;

/// A run of the simulation; see the [module](self).
pub(crate) struct Simulation {
    pub(crate) cluster: SimulatedCluster,
    pub(crate) params: Params,
    pub(super) rng: Rng,
    pub(super) workload: Workload,
    pub(super) checks: Checks,
    /// Whether all faults are repaired.
    pub(crate) is_healed: bool,
    /// Whether clients start no new operations.
    pub(crate) is_quiet: bool,
    /// Where operators split regions. These are the keys of the clients, unless others replace them.
    pub(crate) split_keys: Vec<Bytes>,
    /// Regions that may have lost a replica, because of a corrupted snapshot.
    pub(super) corrupted_regions: BTreeSet<u64>,
    /// The real scheduler, in the scenario with the real scheduler.
    pub(super) real_scheduler: Option<RealScheduler>,
    /// The additional state of the hard scenario.
    pub(super) hard: Option<Hard>,
    /// The stores that stay broken during the degraded phase.
    pub(super) store_faults: BTreeMap<u64, StoreFault>,
    /// The region that is to be merged into its left neighbour.
    pub(super) merge_source: Option<u64>,
    /// The target of a merge that a partitioned store misses.
    pub(super) missed_target: Option<RegionId>,
    /// The observed steps of merges: region, `version` and `conf_ver`.
    pub(super) merge_steps: BTreeSet<(u64, u64, u64)>,
    /// Whether the nemesis pauses. Operators continue.
    pub(super) is_calm: bool,
    /// One in this many events is followed by the checks of its store.
    pub(crate) check_period: u64,
    /// The last observed peers of each region that has existed.
    members: BTreeMap<u64, BTreeSet<u64>>,
}

impl Simulation {
    /// Creates the environment of a seed, with all its stores.
    pub(crate) fn new(scenario: Scenario, seed: u64, lines: usize) -> Verdict<Self> {
        Self::adjusted(scenario, seed, lines, |_| {})
    }

    /// Like `new`, but `adjust` changes the parameters of the seed.
    pub(crate) fn adjusted(
        scenario: Scenario,
        seed: u64,
        lines: usize,
        adjust: impl FnOnce(&mut Params),
    ) -> Verdict<Self> {
        let rng = Rng::new(seed);
        let mut params = Params::draw(&mut rng.fork("params"));
        let hard = scenario.is_hard.then(|| Hard::new(&mut params, rng.fork("hard")));
        let real_scheduler = scenario
            .has_real_scheduler
            .then(|| RealScheduler::new(&mut params, rng.fork("governor")));
        adjust(&mut params);
        let mut cluster = SimulatedCluster::new(seed, params.settings.clone(), lines);
        cluster.trace.event(seed, || format!("seed {seed}: {params:?}"));
        cluster.counts = Counts { seeds: 1, ..Counts::default() };
        let failed = |error: raftstore::Error| STORES.violated(error.to_string());
        cluster.bootstrap(params.stores, params.members).map_err(failed)?;
        let mut simulation = Simulation {
            workload: Workload::new(params.rates.clone(), rng.fork("clients")),
            rng: rng.fork("nemesis"),
            split_keys: (0..params.rates.keys).map(name).collect(),
            cluster,
            params,
            checks: Checks::default(),
            is_healed: false,
            is_quiet: false,
            corrupted_regions: BTreeSet::new(),
            real_scheduler,
            hard,
            store_faults: BTreeMap::new(),
            merge_source: None,
            missed_target: None,
            merge_steps: BTreeSet::new(),
            is_calm: false,
            check_period: 1,
            members: BTreeMap::new(),
        };
        if simulation.real_scheduler.is_some() {
            simulation.cluster.scheduler().keep_reports();
            simulation.cluster.alarm(Duration::from_millis(1), SCHEDULER_TICKS);
        }
        for store in simulation.stores() {
            simulation.start(store)?;
        }
        for alarm in [CLIENTS, FAULTS, OPERATORS, CHECKS] {
            simulation.cluster.alarm(Duration::from_millis(1), alarm);
        }
        if simulation.hard.is_some() {
            simulation.cluster.alarm(Duration::from_millis(1), HARD_FAULTS);
        }
        if simulation.params.merges > 0 {
            simulation.cluster.scheduler().expect_merges();
            simulation.cluster.alarm(Duration::from_millis(1), MERGES);
        }
        Ok(simulation)
    }

    pub(super) fn start(&mut self, store: u64) -> Verdict {
        if !self.live_stores().contains(&store)
            || self.store_faults.get(&store) == Some(&StoreFault::Down)
        {
            return Ok(());
        }
        self.change_settings(store);
        self.cluster
            .start(store)
            .map_err(|error| STORES.violated(format!("store {store} does not start: {error}")))?;
        self.check_disk(store)
    }

    /// The phase with faults.
    pub(crate) fn disturbed(&mut self) -> Verdict {
        while self.cluster.now() < self.params.length {
            self.step()?;
        }
        Ok(())
    }

    /// Performs one event, and the checks that it requires.
    pub(crate) fn step(&mut self) -> Verdict {
        self.cluster.crashes_receivers = !self.is_healed && !self.is_calm;
        let happened = self.cluster.step()?;
        self.deliver_reports()?;
        self.workload.collect(&mut self.cluster, &mut self.checks)?;
        let is_checked = self.cluster.counts.events.is_multiple_of(self.check_period);
        match happened {
            EventOutcome::Peers(store) if is_checked => self.check_peers(store),
            EventOutcome::Data(store) if is_checked => self.check_disk(store),
            EventOutcome::Crashed(store) => {
                self.schedule_restart(store);
                self.workload.collect(&mut self.cluster, &mut self.checks)
            }
            EventOutcome::Alarm(number) => self.alarm(number),
            EventOutcome::Peers(_) | EventOutcome::Data(_) | EventOutcome::Nothing => Ok(()),
        }
    }

    fn alarm(&mut self, number: u64) -> Verdict {
        match number {
            CLIENTS if !self.is_quiet => {
                self.workload.begin(&mut self.cluster, &mut self.checks)?;
                let pause = self.workload.pause();
                self.cluster.alarm(pause, CLIENTS);
            }
            FAULTS if !self.is_healed => {
                if !self.is_calm {
                    self.disturb()?;
                }
                let pause = draw(&mut self.rng, &(Duration::ZERO..self.params.fault_pace));
                self.cluster.alarm(pause, FAULTS);
            }
            OPERATORS if !self.is_healed => {
                if self.real_scheduler.is_some() {
                    self.disturb_scheduler()?;
                } else {
                    self.operate();
                }
                let pause = draw(&mut self.rng, &(Duration::ZERO..self.params.operator_pace));
                self.cluster.alarm(pause, OPERATORS);
            }
            SCHEDULER_TICKS => {
                self.tick_scheduler()?;
                self.cluster.alarm(self.params.settings.config.tick.get(), SCHEDULER_TICKS);
            }
            HARD_FAULTS if !self.is_healed => {
                if !self.is_calm {
                    self.inject_hard_fault();
                }
                let pause = self.hard.as_mut().map_or_default(Hard::pause);
                self.cluster.alarm(pause, HARD_FAULTS);
            }
            MERGES if !self.is_healed => {
                self.advance_merge();
                let most = self.params.settings.config.tick.get() * 2;
                self.cluster.alarm(draw(&mut self.rng, &(Duration::ZERO..most)), MERGES);
            }
            CHECKS => {
                self.check_all()?;
                self.cluster.alarm(self.params.settings.config.tick.get() * 10, CHECKS);
            }
            APPENDS.. => {
                self.workload.write_back(&mut self.cluster, &mut self.checks, number - APPENDS);
            }
            CORRUPTION_RETRIES..RESTARTS => {
                return self.corrupt_received_file(number - CORRUPTION_RETRIES);
            }
            RESTARTS.. => return self.start(number - RESTARTS),
            _ => {}
        }
        self.workload.collect(&mut self.cluster, &mut self.checks)
    }

    fn check_peers(&mut self, store: u64) -> Verdict {
        let Some(peers) = self.cluster.peers(store) else { return Ok(()) };
        peers.check_invariants();
        let elected = self.checks.leaders.observe(peers)?;
        self.cluster.counts.elections += elected;
        self.check_leases(store)
    }

    /// Compares the leases of a store with those of all other stores, each according to its own
    /// clock.
    fn check_leases(&mut self, store: u64) -> Verdict {
        let own = self.leases(store);
        if own.is_empty() {
            return Ok(());
        }
        for other in self.stores() {
            if other != store {
                let others = self.leases(other);
                leaders::check_leases((store, &own), (other, &others))?;
            }
        }
        Ok(())
    }

    fn leases(&mut self, store: u64) -> Vec<ReadDelegate> {
        let now = self.cluster.clock_of(store);
        let mut delegates = self.cluster.router(store).map_or_default(raftstore::Router::delegates);
        delegates.retain(|delegate| delegate.lease_until.is_some_and(|until| now < until));
        delegates
    }

    /// Checks the region states of a store, and the data of one of its regions.
    fn check_disk(&mut self, store: u64) -> Verdict {
        if self.cluster.has_failed_disk(store) {
            return Ok(());
        }
        let kv = self.cluster.engines(store).kv;
        self.checks.region_states.observe(store, &*kv, &mut self.cluster.counts)?;
        let regions = region_states::live_regions(&*kv)
            .map_err(|error| STORES.violated(error.to_string()))?;
        if let Some(region) = self.rng.pick(&regions)
            && !self.params.ingests()
        {
            self.checks.replicas.observe(store, &*kv, region)?;
        }
        for region in &regions {
            self.disturb_merge(region);
        }
        Ok(())
    }

    /// Performs the checks that concern all stores together.
    fn check_all(&mut self) -> Verdict {
        let newest = self.newest()?;
        let violations = self.cluster.scheduler().violations();
        STORES.require(violations.is_empty(), || violations.join("; "))?;
        if self.stores().into_iter().any(|store| self.cluster.has_failed_disk(store)) {
            return Ok(());
        }
        cover::check(&newest)?;
        let counts = &mut self.cluster.counts;
        for region in newest.values() {
            let now: BTreeSet<u64> = region.peers.iter().map(|peer| peer.id).collect();
            if let Some(before) = self.members.insert(region.id, now.clone()) {
                counts.changes += now.symmetric_difference(&before).count() as u64;
            }
        }
        counts.splits = self.members.len() as u64 - 1;
        counts.merges = (self.members.len() - newest.len()) as u64;
        Ok(())
    }

    /// Returns the newest state of each region on any disk, without regions that were merged away.
    pub(crate) fn newest(&self) -> Verdict<BTreeMap<u64, proto::metapb::Region>> {
        let failed = |error: raftstore::Error| STORES.violated(error.to_string());
        let mut all = Vec::new();
        let mut merged = BTreeSet::new();
        for store in self.stores() {
            if self.cluster.has_failed_disk(store) {
                continue;
            }
            let kv = self.cluster.engines(store).kv;
            all.extend(region_states::live_regions(&*kv).map_err(failed)?);
            merged.extend(region_states::merged(&*kv).map_err(failed)?);
        }
        all.retain(|region| !merged.contains(&region.id));
        Ok(cover::newest(all))
    }

    /// Returns the read delegate of a region on a store.
    pub(super) fn delegate(&self, store: u64, region: RegionId) -> Option<ReadDelegate> {
        self.cluster.router(store)?.delegate(region)
    }
}
