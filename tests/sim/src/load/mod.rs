//! The real scheduler with a cluster of 3 to 200 model stores, whose clients send as much as the busiest store can take.
//!
//! The scheduler gets what real stores would report: rates from samples, up to two periods late, and CPU times that grow
//! less than the load. A seed chooses the cluster and the [`Shape`] of the load. These properties must hold:
//!
//! - **Rest:** the operators end, and none follows for longer than the pause before a merge.
//! - **Balance:** the busiest store then has at most a quarter more load than in the best possible placement, unless it is a
//!   small store that serves little but the hottest key.
//! - **Pauses:** while the load pauses for a few minutes, no region that had a heavy load moves.
//! - **No useless work:** a load that no split can divide causes no split, and no move of a replica.
//! - **Zones:** each region still has its replicas in three zones.

mod shape;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use proto::RegionId;
use proto::schedulerpb::{CpuUsage, RegionRates};
use scheduler::cluster::region::RegionInfo;
use scheduler::schedule::config::Config;
use scheduler::schedule::operator::Operator;
use util::Rng;
use util::units::Period;

pub use self::shape::Shape;
use self::shape::{Distribution, KEYS};
use crate::growth::is_placed;
use crate::model_cluster::{ModelCluster, TICKS_PER_SECOND, ZONES};

/// The period of the heartbeats and of the samples, in seconds.
const PERIOD: u64 = 10;

/// A store samples one operation in this many, up to a maximum.
const SAMPLE_STRIDE: f64 = 13.0;
const SAMPLED_KEYS_MAX: f64 = 8192.0;

/// The work that one core can do.
const WORK_PER_CORE: f64 = 30_000.0;

/// The cluster is at rest after this time without an operator.
const REST_SECONDS: u64 = 12 * 60;

/// The cluster must be at rest within this time. A store at a threshold accepts a move for size only when its sample happens
/// to be low, so with many stores the last of these moves can come after hours. A cycle of moves exceeds any limit.
const LIMIT_SECONDS: u64 = 6 * 3600;

/// With ascending keys, the last region splits after this time, and so often.
const FILL_SECONDS: u64 = 60;
const FILLS: u64 = 10;

/// The longest pause of the load.
const PAUSE_SECONDS_MAX: u64 = 240;

const SPLIT_MIB: u64 = 256;

const OPERATORS_SHOWN: usize = 10;

/// What a run has shown.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The load.
    pub shape: Shape,
    /// The number of stores.
    pub stores: u64,
    /// The load of the busiest store, relative to the best possible.
    pub ratio: f64,
    /// Seconds until the busiest store was within a quarter of the best possible for good.
    pub balanced_after: u64,
    /// Seconds until the last operator ended.
    pub seconds: u64,
    /// Splits for load.
    pub splits: u64,
    /// Replicas that were copied, for whatever reason.
    pub moves: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outcome { shape, stores, ratio, balanced_after, seconds, splits, moves } = self;
        write!(f, "{shape:?} on {stores} stores: {ratio:.2} of the best, ")?;
        write!(f, "balanced after {balanced_after} s, at rest after {seconds} s, ")?;
        write!(f, "{splits} splits, {moves} moves")
    }
}

/// Runs a seed with at most this many stores. Returns the last adaptation of the cluster, or the violated property.
pub fn play(seed: u64, stores_max: u64) -> Result<Outcome, String> {
    let mut simulation = Simulation::new(seed, stores_max);
    let mut outcome = simulation.adapt()?;
    if simulation.shape == Shape::Moving {
        for _ in 0..2 {
            simulation.load = Distribution::new(Shape::Moving, &mut simulation.cluster.rng);
            outcome = simulation.adapt()?;
        }
    }
    simulation.pause().map_err(|violation| format!("{violation}: {outcome}"))?;
    Ok(outcome)
}

struct Simulation {
    cluster: ModelCluster,
    shape: Shape,
    load: Distribution,
    /// The part of the operations that write.
    writes: f64,
    cores: BTreeMap<u64, u32>,
    /// The operations per second of the whole cluster in the last period.
    rate: f64,
    /// The share of the load that each store has led in the last period.
    led: BTreeMap<u64, f64>,
    splits: u64,
    /// For the report of a failure, each with its second.
    last_operators: VecDeque<(u64, Operator)>,
}

impl Simulation {
    fn new(seed: u64, stores_max: u64) -> Self {
        let mut rng = Rng::new(seed);
        let shape = *rng.pick(&Shape::ALL).expect("there are shapes");
        let most = *rng.pick(&[6, 12, 24, 50, 200]).expect("there are sizes");
        let stores = rng.range(3..most.min(stores_max) + 1);
        // A fast patrol would take most of the CPU time.
        let config = Config { patrol_region_interval: Period::secs(1), ..Config::default() };
        let mut cluster = ModelCluster::new(config, &rng);
        (1..=stores).for_each(|id| cluster.add_store(id));
        // With few stores, the zones would force too much onto the small ones.
        let has_large_stores = stores >= 20 && !shape.is_indivisible() && rng.chance(1, 3);
        let cores = (1..=stores).map(|id| (id, 1 + u32::from(has_large_stores && id % 3 == 0)));
        let writes = if shape == Shape::Ascending { 4 } else { rng.below(5) };
        let mut simulation = Simulation {
            cluster,
            shape,
            load: Distribution::new(shape, &mut rng),
            writes: float(writes) / 4.0,
            cores: cores.collect(),
            rate: 0.0,
            led: BTreeMap::new(),
            splits: 0,
            last_operators: VecDeque::new(),
        };
        let per_store = *rng.pick(&[0, 1, 4, 20, 1000 / stores]).expect("there are sizes");
        // In some clusters, half of the stores are new.
        let old_stores = if rng.chance(1, 3) { (stores / 2).max(3) } else { stores };
        simulation.add_regions((per_store * stores).max(1), old_stores);
        simulation
    }

    fn add_regions(&mut self, count: u64, stores: u64) {
        for number in 0..count {
            let mut candidates: Vec<u64> = (1..=stores).collect();
            self.cluster.rng.shuffle(&mut candidates);
            let mut chosen: Vec<u64> = Vec::new();
            for store in candidates {
                if chosen.len() < 3 && chosen.iter().all(|other| other % ZONES != store % ZONES) {
                    chosen.push(store);
                }
            }
            let range = [number, number + 1].map(|at| boundary(KEYS * at / count));
            let region = self.cluster.new_region(range, &chosen);
            let mib = self.cluster.rng.range(SPLIT_MIB / 2..SPLIT_MIB * 3 / 2);
            self.report(with_size(region, mib << 20));
        }
    }

    /// Runs until the cluster is at rest, and checks the properties.
    fn adapt(&mut self) -> Result<Outcome, String> {
        let mut outcome = Outcome {
            shape: self.shape,
            stores: self.cores.len() as u64,
            ratio: 0.0,
            balanced_after: 0,
            seconds: 0,
            splits: 0,
            moves: 0,
        };
        let mut has_moved_for_load = false;
        let mut second = 0;
        while second < (outcome.seconds + REST_SECONDS).min(LIMIT_SECONDS) {
            if second.is_multiple_of(PERIOD) {
                outcome.ratio = self.end_period();
                if outcome.ratio > self.ratio_max() {
                    outcome.balanced_after = second + PERIOD;
                }
            }
            second += 1;
            let is_full = second.is_multiple_of(FILL_SECONDS) && second <= FILLS * FILL_SECONDS;
            if self.shape == Shape::Ascending && is_full {
                self.split_last_region();
            }
            self.send_heartbeats(second);
            for _ in 0..TICKS_PER_SECOND {
                self.cluster.step();
                self.execute_splits();
                if self.cluster.has_operators() {
                    outcome.seconds = second;
                    self.remember_operators(second);
                    let mut operators = self.cluster.core.controller.iter();
                    has_moved_for_load |= operators.any(|it| it.desc.contains("hot"));
                }
            }
        }
        outcome.splits = std::mem::take(&mut self.splits);
        outcome.moves = std::mem::take(&mut self.cluster.moves);

        let mut regions = self.cluster.core.cluster.regions.iter();
        let violation = if second >= LIMIT_SECONDS {
            "the operators do not end"
        } else if outcome.ratio > self.ratio_max() {
            "the busiest store has too much load"
        } else if self.shape.is_indivisible() && has_moved_for_load {
            "an operator could not help"
        } else if !regions.all(|region| is_placed(&self.cluster, region)) {
            "replicas share a zone"
        } else {
            return Ok(outcome);
        };
        Err(format!("{violation}: {outcome}\n{}", self.describe()))
    }

    /// Stops the load of a cluster that is at rest, and checks that the regions stay on which it depends.
    fn pause(&mut self) -> Result<(), String> {
        // Such a region is heavy for its leader in every sample.
        let is_heavy = |region: &RegionInfo| {
            let leader = region.leader_store().expect("every region has a leader");
            let of_store = self.cluster.core.cluster.regions.load(leader).work;
            let is_busy =
                self.cluster.stores[&leader.get()].cpu.is_some_and(|cpu| cpu.percent >= 50);
            is_busy && region.leader_work() > of_store / 16
        };
        let regions = self.cluster.core.cluster.regions.iter();
        let heavy: Vec<RegionId> = regions.filter(|it| is_heavy(it)).map(|it| it.id()).collect();

        // The regions hibernate before their stores report that they are idle.
        let regions = self.cluster.core.cluster.regions.iter();
        for region in regions.map(|region| RegionInfo::clone(region)).collect::<Vec<_>>() {
            self.cluster.report(RegionInfo {
                is_hibernated: true,
                rates: Some(RegionRates::default()),
                ..region
            });
        }
        for cpu in self.cluster.stores.values_mut().filter_map(|store| store.cpu.as_mut()) {
            cpu.percent = 2;
        }
        let seconds = self.cluster.rng.range(PERIOD..PAUSE_SECONDS_MAX);
        for _ in 0..seconds * TICKS_PER_SECOND {
            self.cluster.step();
            let mut operators = self.cluster.core.controller.iter();
            if let Some(operator) = operators.find(|it| heavy.contains(&it.region)) {
                return Err(format!("a pause of the load causes {operator}"));
            }
        }
        Ok(())
    }

    fn remember_operators(&mut self, second: u64) {
        for operator in self.cluster.core.controller.iter() {
            let is_same = |(_, known): &(u64, Operator)| {
                known.region == operator.region
                    && known.epoch == operator.epoch
                    && known.steps() == operator.steps()
            };
            if !self.last_operators.iter().any(is_same) {
                self.last_operators.push_back((second, operator.clone()));
            }
        }
        let surplus = self.last_operators.len().saturating_sub(OPERATORS_SHOWN);
        self.last_operators.drain(..surplus);
    }

    /// Lists the stores with the most and the least work, in thousandths of the best possible, and the last operators.
    fn describe(&self) -> String {
        let mut stores: Vec<Vec<u32>> = Vec::new();
        for (&store, &cores) in &self.cores {
            let percent = |region: &RegionInfo| {
                let work = self.cost(region.leader_store() == Some(store.into()))
                    * self.load.share(&keys(region));
                whole(1000.0 * work / f64::from(cores) / self.best_level())
            };
            let regions = self.cluster.core.cluster.regions.on_store(store.into());
            let mut regions: Vec<u32> = regions.map(percent).collect();
            regions.sort_unstable_by_key(|work| Reverse(*work));
            stores.push(regions);
        }
        stores.sort_by_key(|regions| Reverse(regions.iter().sum::<u32>()));
        let mut lines = Vec::new();
        for regions in stores.iter().take(3).chain(stores.iter().rev().take(2)) {
            let sum: u32 = regions.iter().sum();
            let largest = &regions[..regions.len().min(8)];
            lines.push(format!(
                "  a store has {sum} in {} regions, led by {largest:?}",
                regions.len()
            ));
        }
        lines.extend(
            self.last_operators
                .iter()
                .map(|(second, operator)| format!("  at {second} s: {operator}")),
        );
        lines.join("\n")
    }

    /// Returns the work that the whole load would cause a leader, or a follower.
    fn cost(&self, leads: bool) -> f64 {
        if leads { 2.0 } else { self.writes }
    }

    /// Computes what the clients and the stores have done in a period. Returns how far the busiest store is from the best.
    fn end_period(&mut self) -> f64 {
        let mut work: BTreeMap<u64, f64> = BTreeMap::new();
        self.led.clear();
        for region in self.cluster.core.cluster.regions.iter() {
            let share = self.load.share(&keys(region));
            for peer in &region.meta.peers {
                let leads = region.leader == Some(*peer);
                *work.entry(peer.store_id).or_default() += self.cost(leads) * share;
                *self.led.entry(peer.store_id).or_default() += if leads { share } else { 0.0 };
            }
        }
        let level = |store: &u64| work.get(store).unwrap_or(&0.0) / f64::from(self.cores[store]);
        let highest = self.cores.keys().map(level).fold(0.0, f64::max);
        // The speed of real machines varies.
        let speed = 0.95 + 0.1 * fraction(&mut self.cluster.rng);
        self.rate = speed * WORK_PER_CORE / highest;
        for (id, store) in &mut self.cluster.stores {
            // A store with less load has smaller batches.
            let percent = whole(2.0 + 98.0 * (level(id) / highest).powf(0.7));
            store.cpu = Some(CpuUsage { millicores: 1000 * self.cores[id], percent });
        }
        highest / self.best_level()
    }

    /// Returns how far the busiest store may be from the best.
    ///
    /// The scheduler makes only moves that help at once. So the hottest key stays on a small store if no large store has room for
    /// it, although one would have room after giving its own regions away.
    fn ratio_max(&self) -> f64 {
        let fewest_cores = self.cores.values().min().copied().unwrap_or(1);
        let alone = 2.0 * self.load.hottest_key() / f64::from(fewest_cores);
        // The other regions leave that store until the key causes nine tenths of its work.
        f64::max(1.25, alone / 0.9 / self.best_level())
    }

    /// Returns a lower bound for the level of the busiest store.
    fn best_level(&self) -> f64 {
        let cores: u32 = self.cores.values().sum();
        let most_cores = self.cores.values().max().copied().unwrap_or(1);
        let evenly = (2.0 + 2.0 * self.writes) / f64::from(cores);
        evenly.max(2.0 * self.load.hottest_key() / f64::from(most_cores))
    }

    fn send_heartbeats(&mut self, second: u64) {
        let regions = self.cluster.core.cluster.regions.iter();
        let due = regions.filter(|region| (region.meta.id / 4 + second).is_multiple_of(PERIOD));
        for region in due.map(|region| RegionInfo::clone(region)).collect::<Vec<_>>() {
            self.report(region);
        }
    }

    /// Sends a heartbeat with the rates that the leader's sample shows.
    fn report(&mut self, mut region: RegionInfo) {
        let keys = keys(&region);
        let leader = region.leader.expect("every region has a leader").store_id;
        let led = self.led.get(&leader).copied().unwrap_or(0.0);
        // A new leader has not seen the requests of its store's last period.
        let is_measured = led > 0.0 && !region.has_new_leader(self.cluster.now());
        let mut rates = RegionRates::default();
        if is_measured {
            let operations = self.rate * led * float(PERIOD);
            let sampled = (operations / SAMPLE_STRIDE).clamp(1.0, SAMPLED_KEYS_MAX);
            let expected = self.load.share(&keys) / led * sampled;
            let rng = &mut self.cluster.rng;
            let reads = poisson(rng, expected * (1.0 - self.writes));
            let writes = poisson(rng, expected * self.writes);
            let rate_of_key = self.rate * led / sampled;
            rates.reads = whole(reads * rate_of_key);
            rates.writes = whole(writes * rate_of_key);
            rates.is_divisible = reads + writes >= 16.0 && self.load.split_key(&keys).is_some();
        }
        region.rates = Some(rates);
        self.cluster.report(region);
    }

    fn execute_splits(&mut self) {
        for id in std::mem::take(&mut self.cluster.wanted_splits) {
            let Some(region) = self.cluster.region(id) else { continue };
            if let Some(key) = self.load.split_key(&keys(&region)) {
                self.splits += 1;
                self.split(id, key);
            }
        }
    }

    fn split_last_region(&mut self) {
        let last = self.cluster.core.cluster.regions.at(&boundary(KEYS - 1));
        let last = RegionInfo::clone(last.expect("the regions cover all keys"));
        if last.is_healthy() {
            let id = last.id();
            let key = keys(&last).start.midpoint(KEYS);
            self.report(with_size(last, (2 * SPLIT_MIB) << 20));
            self.split(id, key);
        }
    }

    fn split(&mut self, id: RegionId, key: u64) {
        let mut left = self.cluster.region(id).expect("the region exists");
        let Range { start, end } = keys(&left);
        left.meta.region_epoch.get_or_insert_default().version += 1;
        let leader = left.leader_store();
        let mut stores: Vec<_> = left.stores().collect();
        stores.sort_by_key(|store| Some(*store) != leader);
        let stores: Vec<u64> = stores.iter().map(|store| store.get()).collect();
        let mut right = self.cluster.new_region([boundary(key), boundary(end)], &stores);
        right.meta.region_epoch = left.meta.region_epoch;
        left.meta.end_key = boundary(key);

        let size = left.size;
        let left_size = size / 1024 * (1024 * (key - start) / (end - start));
        self.report(with_size(left, left_size));
        self.report(with_size(right, size - left_size));
    }
}

fn with_size(region: RegionInfo, size: u64) -> RegionInfo {
    RegionInfo { size, size_mib: (size >> 20).max(1), split_size: SPLIT_MIB << 20, ..region }
}

fn boundary(key: u64) -> Bytes {
    if key.is_multiple_of(KEYS) { Bytes::new() } else { key.to_be_bytes().to_vec().into() }
}

fn keys(region: &RegionInfo) -> Range<u64> {
    let number = |key: &Bytes| key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    number(&region.meta.start_key).unwrap_or(0)..number(&region.meta.end_key).unwrap_or(KEYS)
}

/// Returns how many keys of a sample fall into a region, where this many are expected.
fn poisson(rng: &mut Rng, expected: f64) -> f64 {
    if expected > 30.0 {
        let normal = (0..12).map(|_| fraction(rng)).sum::<f64>() - 6.0;
        return (expected + normal * expected.sqrt()).max(0.0);
    }
    let mut count = 0.0;
    let mut time = -fraction(rng).ln();
    while time < expected {
        count += 1.0;
        time -= fraction(rng).ln();
    }
    count
}

/// Returns a number above zero and below one.
fn fraction(rng: &mut Rng) -> f64 {
    float(rng.range(1..KEYS)) / float(KEYS)
}

#[expect(clippy::cast_precision_loss, reason = "keys have 40 bits")]
fn float(number: u64) -> f64 {
    number as f64
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rates fit")]
fn whole(number: f64) -> u32 {
    number.round() as u32
}
