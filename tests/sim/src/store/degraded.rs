//! The degraded phase: some stores stay broken, and every region with a majority on the other stores must respond.
//!
//! By default, all faults are repaired before the final checks. But a region whose majority runs and is connected must
//! respond within a limited time, whatever happens to the other stores. Therefore a run in the hard scenario has this
//! phase between the fault phase and the final phase. Some stores are broken in different ways throughout, and all
//! other faults are repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::RegionId;
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::Fitness;
use raftstore::{Command, CommandResult, Header, state};
use util::Rng;
use util::reply::Reply;

use super::Verdict;
use super::check::liveness::AVAILABILITY;
use super::check::{STORES, region_states};
use super::hard::Hard;
use super::simulation::Simulation;

/// The maximum number of election timeouts until a region has responded.
const TIMEOUTS_MAX: u32 = 60;

/// The ways in which a store can be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreFault {
    /// The store is down.
    Down,
    /// The store crashes and restarts repeatedly.
    Restarting,
    /// The store can receive messages, but not send them.
    CannotSend,
    /// The store can send messages, but not receive them.
    CannotReceive,
    /// The store can neither send nor receive messages.
    Isolated,
    /// The workers of the store stall often, sometimes for long.
    Stalling,
}

const STORE_FAULTS: [StoreFault; 6] = [
    StoreFault::Down,
    StoreFault::Restarting,
    StoreFault::CannotSend,
    StoreFault::CannotReceive,
    StoreFault::Isolated,
    StoreFault::Stalling,
];

/// The number of times that each region must respond during the phase.
const ROUNDS: u32 = 3;

/// The regions that have responded in a round, and the time since when the simulation waits for each
/// of the others.
#[derive(Default)]
struct Round {
    responded: Arc<Mutex<BTreeSet<u64>>>,
    since: BTreeMap<u64, Duration>,
}

impl Simulation {
    /// Breaks some stores, repairs all other faults, and waits until all regions with a majority
    /// have responded.
    pub(super) fn check_majorities(&mut self) -> Verdict {
        if self.real_scheduler.is_some() {
            // The real scheduler has its own disruptions, in which stores fail permanently.
            return Ok(());
        }
        let Some(mut rng) = self.hard.as_ref().map(Hard::degraded_phase_rng) else { return Ok(()) };
        self.is_healed = true;
        self.cluster.calm();
        for store in self.stores() {
            if rng.chance(1, 3) {
                let fault = *rng.pick(&STORE_FAULTS).expect("there are some");
                self.cluster
                    .trace
                    .event(fault as u64, || format!("degraded phase: store {store} is {fault:?}"));
                self.store_faults.insert(store, fault);
                self.break_store(store, fault);
            }
        }
        for store in self.stores() {
            self.start(store)?;
        }
        for _ in 0..ROUNDS {
            self.wait_for_majorities(&mut rng)?;
        }
        self.cluster.counts.degraded_phases += 1;
        for store in std::mem::take(&mut self.store_faults).into_keys() {
            self.set_fitness(store, Fitness::Fit);
        }
        Ok(())
    }

    /// Stands for the probes of a real server.
    pub(super) fn set_fitness(&self, store: u64, fitness: Fitness) {
        if let Some(router) = self.cluster.router(store) {
            router.set_fitness(fitness);
        }
    }

    fn break_store(&mut self, store: u64, fault: StoreFault) {
        if fault == StoreFault::Stalling {
            self.cluster.stall_often(store);
            self.set_fitness(store, Fitness::Unfit);
        }
        if fault == StoreFault::Down && self.cluster.is_up(store) {
            self.crash_one(store);
        }
        for other in self.stores() {
            if other != store {
                let network = self.cluster.network();
                if matches!(fault, StoreFault::CannotSend | StoreFault::Isolated) {
                    network.set_cut(store, other, true);
                }
                if matches!(fault, StoreFault::CannotReceive | StoreFault::Isolated) {
                    network.set_cut(other, store, true);
                }
            }
        }
    }

    /// Performs one round: each region with a majority must respond once.
    fn wait_for_majorities(&mut self, rng: &mut Rng) -> Verdict {
        let timeout = self.slowest_election();
        let mut round = Round::default();
        // After this time, a leader that the new faults have cut off has stepped down.
        self.pass(timeout * 5)?;
        loop {
            let mut is_missing = false;
            let newest = self.newest()?;
            for region in newest.values() {
                let id = region.id;
                if !self.should_respond(region)? {
                    round.since.remove(&id);
                    continue;
                }
                if round.responded.lock().contains(&id) {
                    continue;
                }
                is_missing = true;
                let since = *round.since.entry(id).or_insert(self.cluster.now());
                let waited = self.cluster.now().saturating_sub(since);
                AVAILABILITY.require(waited < timeout * TIMEOUTS_MAX, || {
                    format!(
                        "{region:?} has not responded since {since:?}, with the broken stores {:?}",
                        self.store_faults
                    )
                })?;
                self.ask(region, &round);
            }
            if !is_missing {
                return Ok(());
            }
            for store in self.stores() {
                if self.store_faults.get(&store) == Some(&StoreFault::Restarting)
                    && rng.chance(1, 10)
                    && self.cluster.is_up(store)
                {
                    self.crash_one(store);
                }
            }
            self.pass(timeout / 2)?;
        }
    }

    pub(super) fn pass(&mut self, time: Duration) -> Verdict {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Sends a read through the log to every store that considers itself the leader of a region.
    fn ask(&mut self, region: &Region, round: &Round) {
        let id = region.region_id();
        for store in self.stores() {
            let Some(delegate) =
                self.delegate(store, id).filter(|delegate| delegate.leader == Some(delegate.peer))
            else {
                continue;
            };
            let header = Header {
                region: id,
                peer: Some(delegate.peer),
                epoch: delegate.region.epoch(),
                term: 0,
            };
            let responded = Arc::clone(&round.responded);
            let reply = Reply::from_fn(move |response: CommandResult| {
                if response.0.is_ok() {
                    responded.lock().insert(id.get());
                }
            });
            self.cluster.command(store, header, Command::LogRead { keys: Vec::new() }, reply);
        }
    }

    /// Returns whether a region must respond: a majority of its peers must have data and be on
    /// working stores. This must be true for the newest peers of the region, and for the peers that
    /// each of these replicas knows. A replica that has missed the last membership change may need
    /// the vote of a removed peer.
    fn should_respond(&self, region: &Region) -> Verdict<bool> {
        if self.corrupted_regions.contains(&region.id) {
            return Ok(false);
        }
        let mut well = Vec::new();
        let live_regions = self.live_stores();
        for peer in &region.peers {
            if live_regions.contains(&peer.store_id)
                && !self.store_faults.contains_key(&peer.store_id)
                && let Some(known) = self.data_of(peer, region.region_id())?
            {
                well.push((*peer, known));
            }
        }
        let is_majority =
            |of: &Region| of.has_majority(|peer| well.iter().any(|(other, _)| other == peer));
        Ok(is_majority(region) && well.iter().all(|(_, known)| is_majority(known)))
    }

    /// Returns the region as this peer knows it, if the peer has all data.
    fn data_of(&self, peer: &Peer, id: RegionId) -> Verdict<Option<Region>> {
        let failed = |error: raftstore::Error| STORES.violated(error.to_string());
        let kv = self.cluster.engines(peer.store_id).kv;
        if state::applying_state(&*kv, id).map_err(failed)?.is_some() {
            return Ok(None);
        }
        let live_regions = region_states::live_regions(&*kv).map_err(failed)?;
        Ok(live_regions
            .into_iter()
            .find(|region| region.region_id() == id && region.peers.contains(peer)))
    }

    /// Returns the longest election timeout of all stores.
    pub(super) fn slowest_election(&self) -> Duration {
        let settings = self.cluster.settings();
        let of = |store| {
            let config = settings.of(store).config;
            config.tick.get() * config.election_ticks
        };
        self.stores().into_iter().map(of).max().unwrap_or_default()
    }
}
