//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use bench::arguments::{seconds, some_seconds};
use clap::{Parser, ValueEnum};

/// A scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Scenario {
    /// Many busy regions, more data than the block cache holds, transactions across regions, and the refill of a store.
    Sharded,
    /// Hot keys on more and more stores, new stores under load, and too many clients. Needs permission to create cgroups.
    ScaleOut,
    /// The failover of a hot key, and the latency of puts, on disks with slow syncs. Needs Linux and `cc`.
    SlowSyncs,
    /// Number of disk syncs for each put.
    Syncs,
    /// Bytes that a store writes for each byte that clients put.
    Bytes,
    /// Many regions, leader crashes, a restore, and the loss of a zone.
    Growth,
    /// Latency, disk and memory of a queue, before and after its deleted keys are removed.
    Aging,
    /// Transactions, compared with raw puts; many processes on two keys, compared with one process and with etcd.
    Transactions,
    /// Latency of watches, compared with etcd, and their cost.
    Watches,
    /// All scenarios.
    All,
}

/// A part of the scenario `sharded`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ShardedPart {
    /// Puts over many regions, compared with puts and gets in one region.
    Puts,
    /// Gets that miss the block cache.
    Gets,
    /// Transfers between accounts, compared with PostgreSQL.
    Bank,
    /// The speed at which a new store gets the replicas of a lost one.
    Refill,
}

/// A part of the scenario `scale-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ScaleOutPart {
    /// Puts into few keys on several numbers of stores, with and without splits by hand.
    Stores,
    /// Puts while three saturated stores get three more.
    Growth,
    /// Gets and puts of zipfian keys, and a pause of that load.
    Skew,
    /// Puts of up to sixteen times as many clients.
    Overload,
}

/// A row of the scenario `growth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Row {
    /// CPU usage of idle regions.
    Idle,
    /// Puts next to idle regions, compared with puts alone.
    Beside,
    /// Downtime after a leader crash, beside idle regions and alone.
    Crash,
    /// Speed of a restore, compared with a backup.
    Restore,
    /// Regions that stop when one of three zones dies.
    Zones,
}

/// Start clusters, cause events such as the crash of a leader, and compare the measured effects with targets.
#[derive(Clone, Debug, Parser)]
#[command(name = "tinykv-scenarios")]
pub(super) struct Arguments {
    /// Scenarios to run.
    #[arg(value_name = "NAME", required = true)]
    pub(super) names: Vec<Scenario>,

    /// Directory in which `make etcd` unpacks etcd.
    #[arg(long, value_name = "DIR", default_value = "target/debian")]
    pub(super) debian: PathBuf,

    /// Number of concurrent clients.
    #[arg(long, value_name = "NUMBER", default_value_t = 256,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) clients: u32,

    /// Length of each measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = some_seconds)]
    pub(super) seconds: Duration,

    /// Length of the warm-up before each measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    pub(super) warm_up: Duration,

    /// Number of rounds of a comparison.
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) rounds: u32,

    /// Number of keys that the clients write and read.
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(8..=1_000_000_000))]
    pub(super) keys: u64,

    /// Scenario `sharded`: parts to run, separated by commas.
    #[arg(
        long,
        value_name = "PART",
        value_delimiter = ',',
        default_value = "puts,gets,bank,refill"
    )]
    pub(super) sharded: Vec<ShardedPart>,

    /// Scenarios `sharded`, `scale-out` and `slow-syncs`: directory with the servers of another build, to compare with.
    #[arg(long, value_name = "DIR")]
    pub(super) baseline: Option<PathBuf>,

    /// Scenario `sharded`: size of the data for the gets that miss the block cache, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 1152,
          value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(super) uncached_mib: u64,

    /// Scenario `sharded`: size of the data of the store that is refilled, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 2304,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) refill_mib: u64,

    /// Scenario `scale-out`: parts to run, separated by commas.
    #[arg(
        long,
        value_name = "PART",
        value_delimiter = ',',
        default_value = "stores,growth,skew,overload"
    )]
    pub(super) scale_out: Vec<ScaleOutPart>,

    /// Scenario `scale-out`: the numbers of stores to compare.
    #[arg(long, value_name = "NUMBER", value_delimiter = ',', default_value = "3,6,9",
          value_parser = clap::value_parser!(u32).range(3..=100))]
    pub(super) stores: Vec<u32>,

    /// Scenario `scale-out`: the time that a cluster gets to adapt to its load or to new stores, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = some_seconds)]
    pub(super) adapt: Duration,

    /// Scenarios `aging` and `watches`: number of keys to write. Scenario `bytes`: their maximum.
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(super) puts: u64,

    /// Scenario `bytes`: amount of data for each size of values, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 768,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) load_mib: u64,

    /// Scenario `bytes`: the sizes of the values.
    #[arg(
        long,
        value_name = "BYTES",
        value_delimiter = ',',
        default_value = "100,256,496,512,1008,1024,4096,16384,262144,1945600,4194304"
    )]
    pub(super) value_sizes: Vec<usize>,

    /// Scenario `growth`: rows to measure, separated by commas.
    #[arg(
        long,
        value_name = "ROW",
        value_delimiter = ',',
        default_value = "idle,beside,crash,restore,zones"
    )]
    pub(super) rows: Vec<Row>,

    /// Scenarios `growth` and `watches`: how long to measure an idle cluster, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = some_seconds)]
    pub(super) watch: Duration,

    /// Scenario `growth`: number of idle regions.
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000,
          value_parser = clap::value_parser!(u64).range(1..1_000_000))]
    pub(super) idle_regions: u64,

    /// Scenario `growth`: size of the backup, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 512,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) backup_mib: u64,

    /// Scenario `growth`: number of leaders to kill.
    #[arg(long, value_name = "NUMBER", default_value_t = 10,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) kills: u32,

    /// Scenario `transactions`: number of processes that change the same two keys.
    #[arg(long, value_name = "NUMBER", default_value_t = 32,
          value_parser = clap::value_parser!(u32).range(2..=256))]
    pub(super) processes: u32,

    /// Scenario `aging`: GC life time, GC period, and pause before a merge, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = some_seconds)]
    pub(super) period: Duration,

    /// Scenario `aging`: length of the idle period after the last write, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "180", value_parser = seconds)]
    pub(super) rest: Duration,
}
