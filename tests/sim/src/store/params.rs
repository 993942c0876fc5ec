//! The parameters of a run, which the seed determines (swarm testing).
//!
//! A simulation with fixed probabilities would always lead to similar runs. Therefore each seed
//! first draws its own parameters: the settings of the stores, the delays, the types of faults and
//! their frequency.

use std::time::Duration;

use raftstore::Config;
use raftstore::snapshot::Limits;
use test_support::stores::settings::{Settings, StoreSettings, micros};
use util::Rng;
use util::units::{ByteSize, Period};

use super::workload::Rates;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Params {
    pub(crate) settings: Settings,
    pub(crate) rates: Rates,
    /// The number of stores, and the number of those with a peer of the first region.
    pub(crate) stores: u64,
    pub(crate) members: u64,
    /// The length of the phase with faults.
    pub(crate) length: Duration,
    /// Multiplies the space for snapshots of a store that gets new settings.
    pub(crate) space_factor: u64,
    /// The maximum time between two faults, and the weight of each type.
    pub(crate) fault_pace: Duration,
    pub(crate) faults: [u64; 11],
    /// The maximum time between two operators, and the weight of each type.
    pub(crate) operator_pace: Duration,
    pub(crate) operators: [u64; 4],
    /// The probability that a merge is planned in a tick, in thousandths. Zero means no merges.
    pub(crate) merges: u64,
}

pub(crate) fn pick(rng: &mut Rng, values: &[u64]) -> u64 {
    *rng.pick(values).expect("the lists here are not empty")
}

pub(crate) fn small(value: u64) -> u32 {
    u32::try_from(value).expect("a small number")
}

fn size(value: u64) -> usize {
    usize::try_from(value).expect("a small number")
}

/// Returns random weights. A third of the types almost never occur.
fn weights<const N: usize>(rng: &mut Rng, most: [u64; N]) -> [u64; N] {
    most.map(|most| {
        let drawn = rng.range(1..most + 2);
        let is_rare = rng.chance(1, 3);
        if is_rare { u64::from(most > 0) } else { drawn }
    })
}

impl Params {
    /// Whether stores ingest entries. The data of a replica may then be one entry ahead of its applied index.
    pub(crate) fn ingests(&self) -> bool {
        self.settings.config.ingest_size_min <= self.settings.config.entry_size_max
    }

    /// Draws the parameters of a seed.
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        let stores = pick(rng, &[1, 2, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7]);
        let members = pick(rng, &[1, 3, 3, 5]).min(stores);
        let settings = settings(rng);
        let tick = settings.config.tick.get();
        let election = tick * settings.config.election_ticks;
        Params {
            settings,
            rates: Rates {
                keys: size(pick(rng, &[4, 8, 16, 16, 24, 40])),
                padding: pick(rng, &[0, 10, 40, 100]),
                pace: tick * small(pick(rng, &[1, 1, 2, 8])) / 4,
                thinking: election * small(pick(rng, &[0, 1, 1, 3, 10])),
                weights: weights(rng, [30, 30, 15, 15, 30, 10]),
            },
            stores,
            members,
            length: election * small(pick(rng, &[40, 80, 160])),
            space_factor: 1,
            fault_pace: election * small(pick(rng, &[2, 4, 10, 20])),
            faults: weights(rng, [20, 5, 5, 15, 20, 20, 10, 10, 10, 5, 20]),
            operator_pace: election * small(pick(rng, &[1, 1, 2, 5])),
            operators: weights(rng, [20, 20, 20, 10]),
            merges: pick(rng, &[0, 20, 100, 500]),
        }
    }
}

fn settings(rng: &mut Rng) -> Settings {
    let millis = pick(rng, &[10, 20, 50]);
    let StoreSettings { mut config, snapshots, queues } = store_settings(rng, millis);
    if rng.fork("ingest").chance(1, 4) {
        config.ingest_size_min = ByteSize::new(16);
    }
    let tick = config.tick.get();
    let max = tick.as_micros();
    let split = tick.as_micros() / 2;
    let [tick, half] = [max, split].map(|time| u64::try_from(time).expect("a tick is short"));
    let slow = [tick / 50, tick / 10, tick / 2, 2 * tick];
    Settings {
        snapshots,
        queues,
        skew: pick(rng, &[0, 0, 10, 25]),
        latency: micros(10..pick(rng, &[tick / 20, tick / 5, half, tick, 3 * tick])),
        is_reordering: rng.chance(1, 2),
        loss: pick(rng, &[0, 0, 10, 50, 100, 200]),
        duplicates: pick(rng, &[0, 0, 10, 50, 200]),
        stragglers: pick(rng, &[0, 0, 1, 10]),
        snapshot_delay: micros(100..pick(rng, &[tick, 5 * tick, 30 * tick])),
        corruption: pick(rng, &[0, 0, 10, 30]),
        raft: micros(1..pick(rng, &[tick / 100, tick / 100, tick / 10, tick])),
        tick_delay: micros(0..pick(rng, &[1, 1, tick / 4, tick])),
        apply: micros(1..pick(rng, &[slow[0], slow[0], slow[1], slow[2], slow[3]])),
        region: micros(1..pick(rng, &[slow[0], slow[1], slow[2], 20 * slow[3]])),
        scheduler: micros(1..pick(rng, &[slow[0], slow[1], slow[2], slow[3]])),
        ..Settings::calm(config)
    }
}

/// Draws the settings of a store with this tick.
pub(crate) fn store_settings(rng: &mut Rng, tick_millis: u64) -> StoreSettings {
    let config = config(rng, tick_millis);
    let snapshots = Limits {
        space_bytes: pick(rng, &[64 << 10, 1 << 20, 1 << 30]),
        builds: small(pick(rng, &[1, 2, 8])),
        sends: small(pick(rng, &[1, 2, 8])),
        receives: small(pick(rng, &[1, 2, 8])),
        age: config.snapshot_age_max.get(),
    };
    let queues = (size(pick(rng, &[1, 4, 256])), size(pick(rng, &[16, 64, 4096])));
    StoreSettings { config, snapshots, queues }
}

fn config(rng: &mut Rng, millis: u64) -> Config {
    let period = |ticks: u64| Period::millis(millis * ticks);
    let election_ticks = small(rng.range(6..14));
    let (max, split) = *rng
        .pick(&[(300, 200), (300, 200), (1000, 600), (1 << 30, 1 << 29)])
        .expect("the list is not empty");
    let entry = 8 << 10;
    let mut config = Config {
        tick: period(1),
        heartbeat_ticks: small(rng.range(1..1 + u64::from(election_ticks - 1) / 2)),
        election_ticks,
        hibernate_after: period(pick(&mut rng.fork("sleep"), &[0, 1, 1, 1, 3, 20])),
        log_gc_period: period(pick(rng, &[5, 10, 20])),
        log_gc_count: pick(rng, &[5, 10, 20, 50, 100_000]),
        log_gc_size: ByteSize::new(pick(&mut rng.fork("log size"), &[4 * entry, 72 << 20])),
        log_gc_total: ByteSize::new(pick(&mut rng.fork("logs"), &[entry, 1 << 30])),
        entry_size_max: ByteSize::new(entry),
        split_check_period: period(pick(rng, &[2, 10, 50])),
        region_size_max: ByteSize::new(max),
        region_size_split: ByteSize::new(split),
        region_heartbeat_period: period(pick(rng, &[3, 10, 40])),
        store_heartbeat_period: period(20),
        leader_missing_period: period(pick(rng, &[20, 50, 100])),
        snapshot_gc_period: period(pick(rng, &[5, 50])),
        snapshot_age_max: period(pick(rng, &[20, 100, 300])),
        snapshot_period_max: period(pick(rng, &[20, 60])),
        inbox_size: small(pick(rng, &[16, 64, 16_384])),
        applying_size_max: ByteSize::new(pick(rng, &[entry, 1 << 20])),
        proposing_size_max: ByteSize::new(pick(rng, &[entry, 1 << 20])),
        entry_cache_size: ByteSize::new(pick(rng, &[0, 1000, 1 << 20])),
        in_flight_total: ByteSize::new(pick(
            &mut rng.fork("in flight"),
            &[entry, 1 << 20, 1 << 27],
        )),
        lease_reads: rng.chance(7, 8),
        defer_commit: rng.fork("commits").chance(3, 4),
        ..Config::default()
    };
    // If no region hibernates, the heartbeats alone keep a small inbox overflowing. That would be a fault that never ends.
    if config.hibernate_after.get().is_zero() {
        config.inbox_size = Config::default().inbox_size;
    }
    assert_eq!(config.validate(), Vec::<String>::new(), "{config:?}");
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_the_parameters() {
        let cluster = |seed| format!("{:?}", Params::draw(&mut Rng::new(seed)));
        assert_eq!(cluster(1), cluster(1));
        assert_ne!(cluster(1), cluster(2));
    }
}
