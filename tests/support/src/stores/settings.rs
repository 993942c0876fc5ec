//! The settings of the simulated environment: delays, faults of the network, and the configuration
//! of stores.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use raftstore::Config;
use raftstore::snapshot::Limits;
use util::Rng;
use util::log::Level;

/// The settings that are constant while the simulation runs. A test may change them at any time,
/// but the settings of a store take effect only at its next start.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The configuration of the stores, which takes effect at a start.
    pub config: Config,
    /// The limits on snapshots, which take effect at a start.
    pub snapshots: Limits,
    /// The capacity of the apply queue, and that of the other workers' queues. Both take effect at
    /// a start.
    pub queues: (usize, usize),
    /// The maximum error of a store's clock, in thousandths. Each store has a constant error.
    pub skew: u64,
    /// The minimum level of the log lines in a recording.
    pub log_level: Level,

    /// The delay of a message.
    pub latency: Range<Duration>,
    /// Whether messages on a link may arrive in another order.
    pub is_reordering: bool,
    /// The probability that a message is lost, in thousandths.
    pub loss: u64,
    /// The probability that a message arrives twice, in thousandths.
    pub duplicates: u64,
    /// The probability that a message takes up to thirty seconds, in thousandths.
    pub stragglers: u64,
    /// Whether the sender learns of every lost message. Otherwise it learns of only a few.
    pub reports_losses: bool,
    /// The time for the transfer of snapshot files.
    pub snapshot_delay: Range<Duration>,
    /// The percentage of snapshots that are corrupted, incomplete or lost during the transfer.
    pub corruption: u64,

    /// The time for an iteration of the raft thread, and again for a write of the log.
    pub raft: Range<Duration>,
    /// The delay of a tick.
    pub tick_delay: Range<Duration>,
    /// The time until a batch is applied, and again until the raft thread receives the report.
    pub apply: Range<Duration>,
    /// The time until the region worker has completed a task, and again until the raft thread
    /// receives the report.
    pub region: Range<Duration>,
    /// The time for a call to the scheduler, and for its response.
    pub scheduler: Range<Duration>,

    /// The probability that a worker stalls at a disk operation during a step, in thousandths: raft
    /// thread, apply worker, region worker, scheduler worker.
    pub stalls: [u64; 4],
    /// The maximum duration of a stall.
    pub stall: Duration,
    /// The settings of single stores, which replace the ones above.
    pub per_store: BTreeMap<u64, StoreSettings>,
}

/// The settings with which a store starts.
#[derive(Clone, Debug)]
pub struct StoreSettings {
    /// See [`Settings::config`].
    pub config: Config,
    /// See [`Settings::snapshots`].
    pub snapshots: Limits,
    /// See [`Settings::queues`].
    pub queues: (usize, usize),
}

/// Returns a range of durations. The arguments are microseconds, and the end is exclusive.
pub fn micros(range: Range<u64>) -> Range<Duration> {
    Duration::from_micros(range.start)..Duration::from_micros(range.end)
}

/// Returns a duration in microseconds.
pub fn whole_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).expect("the time fits into 64 bits")
}

/// Returns a random duration below `most`, roughly log-uniform: a thousandth of `most` is as likely as a half.
pub fn random_duration(rng: &mut Rng, most: Duration) -> Duration {
    let most = most / (1 << rng.below(11));
    draw(rng, &(Duration::ZERO..most))
}

/// Returns a random duration from a range.
pub fn draw(rng: &mut Rng, range: &Range<Duration>) -> Duration {
    let [start, end] = [range.start, range.end].map(whole_micros);
    Duration::from_micros(rng.range(start..end.max(start + 1)))
}

impl Settings {
    /// Returns settings without faults and with typical delays.
    pub fn calm(config: Config) -> Self {
        Settings {
            snapshots: config.snapshot_limits(),
            config,
            queues: (256, 4096),
            skew: 0,
            log_level: Level::Debug,
            latency: micros(200..1000),
            is_reordering: false,
            loss: 0,
            duplicates: 0,
            stragglers: 0,
            reports_losses: false,
            snapshot_delay: micros(2000..5000),
            corruption: 0,
            raft: micros(20..200),
            tick_delay: micros(0..1),
            apply: micros(20..200),
            region: micros(100..1000),
            scheduler: micros(100..1000),
            stalls: [0; 4],
            stall: Duration::ZERO,
            per_store: BTreeMap::new(),
        }
    }

    /// Returns the settings with which a store starts.
    pub fn of(&self, store: u64) -> StoreSettings {
        self.per_store.get(&store).cloned().unwrap_or_else(|| StoreSettings {
            config: self.config.clone(),
            snapshots: self.snapshots,
            queues: self.queues,
        })
    }
}
