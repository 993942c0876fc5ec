//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::keys::{Distribution, Values};
use crate::workload::Workload;

/// Measure the throughput and latency of key-value stores under load.
///
/// Each --system, --playground and --peer is a system. The other systems are compared with the first one. The
/// workloads run one after the other. In each round of a workload, every system runs once.
#[derive(Debug, Parser)]
#[command(name = "tinykv-bench", version, args_conflicts_with_subcommands = true)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,

    #[command(flatten)]
    pub(crate) options: Options,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Compare two results.
    Compare {
        /// File written by --json: the earlier result.
        before: PathBuf,
        /// File written by --json: the later result.
        after: PathBuf,
    },
    /// Start clusters, cause events such as the crash of a leader, and compare the measured effects with targets.
    Trial(Box<Trials>),
    /// Increment two counters, as one process of the trial `transactions`.
    #[command(hide = true)]
    Count(Count),
    /// Serve etcd's API and store nothing, until killed.
    #[command(hide = true)]
    Bare {
        /// Address to listen on.
        #[arg(long)]
        address: SocketAddr,
        /// Size of a value, in bytes.
        #[arg(long)]
        value_bytes: usize,
    },
}

/// The arguments of the subcommand `count`.
#[derive(Debug, Args)]
pub(crate) struct Count {
    /// Address of the system, as for --system.
    pub(crate) address: String,
    /// End of the warm-up, in seconds since 1970.
    #[arg(value_parser = seconds)]
    pub(crate) begin: Duration,
    /// Length of the measurement, in seconds.
    #[arg(value_parser = some_seconds)]
    pub(crate) length: Duration,
    /// Seed of all random choices.
    pub(crate) seed: u64,
}

/// A system for comparison, which the tool starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Peer {
    /// The etcd of Debian, with three members.
    Etcd,
    /// The redis of Debian, one process.
    Redis,
    /// A gRPC server that stores nothing.
    Bare,
}

/// A running system: the name that the user gives it, and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    pub(crate) name: String,
    pub(crate) address: String,
}

fn named(text: &str) -> Result<Named, String> {
    let (name, address) = text.split_once('=').ok_or("write it as NAME=ADDRESS")?;
    if name.is_empty() || address.is_empty() {
        return Err("neither the name nor the address may be empty".to_owned());
    }
    Ok(Named { name: name.to_owned(), address: address.to_owned() })
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|_| "not a number of seconds")?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

fn some_seconds(text: &str) -> Result<Duration, String> {
    let length = seconds(text)?;
    if length.is_zero() { Err("must be more than 0".to_owned()) } else { Ok(length) }
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let bytes: usize = text.parse().map_err(|_| "not a number of bytes")?;
    let max = Values::BYTES_MAX;
    if bytes <= max { Ok(bytes) } else { Err(format!("values have at most {max} bytes")) }
}

/// The flags of a benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Start a TinyKV cluster with this number of stores, and stop it afterwards.
    #[arg(long, value_name = "STORES", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub(crate) playground: Option<u16>,

    /// With --playground: also start a cluster whose connections are encrypted, as `tinykv tls`.
    #[arg(long, requires = "playground")]
    pub(crate) tls: bool,

    /// A running system: HOST:PORT of a TinyKV scheduler, etcd://HOST:PORT, redis://HOST:PORT, or http://HOST:PORT of a
    /// gateway. Can be repeated.
    #[arg(long = "system", value_name = "NAME=ADDRESS", value_parser = named)]
    pub(crate) systems: Vec<Named>,

    /// Also start this system, for comparison. Several names are separated by commas.
    #[arg(long = "peer", value_name = "NAME", value_delimiter = ',')]
    pub(crate) peers: Vec<Peer>,

    /// Directory in which `make etcd` and `make redis` unpack the programs.
    #[arg(long, value_name = "DIR", default_value = "target/debian")]
    pub(crate) debian: PathBuf,

    /// Operations of the clients. Several names are separated by commas.
    #[arg(
        long = "workload",
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "put,get"
    )]
    pub(crate) workloads: Vec<Workload>,

    /// Run the operations in transactions, instead of on raw keys.
    #[arg(long)]
    pub(crate) transactions: bool,

    /// Measure each TinyKV cluster a second time, as `NAME batched`: with the requests of all clients in batches, over
    /// one stream to each store.
    #[arg(long)]
    pub(crate) batched: bool,

    /// Number of concurrent clients. Several numbers, separated by commas, are several runs. Clients share connections,
    /// but their transactions are independent.
    #[arg(long, value_name = "NUMBER", value_delimiter = ',', default_value = "64",
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) clients: Vec<u32>,

    /// Start this number of operations per second, even if earlier operations have not finished. Latency then counts
    /// from the planned start. Without --rate, each client starts an operation when its previous one has finished.
    #[arg(long, value_name = "PER SECOND",
          value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) rate: Option<u64>,

    /// Length of each run, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = some_seconds)]
    pub(crate) seconds: Duration,

    /// Length of the warm-up before each run, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    pub(crate) warm_up: Duration,

    /// Number of rounds. In each round, every system runs once.
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,

    /// Number of keys, or of accounts in the workload `bank`, at the beginning.
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(2..=1_000_000_000))]
    pub(crate) keys: u64,

    /// Size of a value, in bytes.
    #[arg(long, value_name = "BYTES", default_value = "100", value_parser = value_bytes)]
    pub(crate) value_bytes: usize,

    /// Number of rows that each scan of the workload `scan` reads.
    #[arg(long, value_name = "NUMBER", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) scan_rows: u32,

    /// How often each key is requested. Without it, the workload decides.
    #[arg(long, value_name = "NAME")]
    pub(crate) distribution: Option<Distribution>,

    /// Seed of all random choices.
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub(crate) seed: u64,

    /// Text to store with the results.
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,

    /// Write all results to this file, for `compare`.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Write one line for each run to this CSV file.
    #[arg(long, value_name = "FILE")]
    pub(crate) csv: Option<PathBuf>,

    /// Write an HTML page with plots over time to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

/// A trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Trial {
    /// Memory of a store after a million puts.
    Memory,
    /// Number of disk syncs for each put.
    Syncs,
    /// Throughput while a store receives a snapshot.
    Snapshot,
    /// Many regions, leader crashes, a slow disk, a memory ceiling, a restore, and the loss of a zone.
    Growth,
    /// Latency at half of the maximum load, compared with etcd.
    HalfLoad,
    /// Throughput of reads that a majority confirms, compared with reads under a lease.
    ReadIndex,
    /// Throughput and memory during ten minutes of puts.
    Endurance,
    /// Latency, disk and memory while transactions overwrite and delete keys.
    Aging,
    /// Transactions, compared with raw puts; many processes on two keys, compared with one process and with etcd.
    Transactions,
    /// All trials.
    All,
}

/// A row of the trial `growth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Row {
    /// Cores that idle regions take.
    Idle,
    /// Puts beside idle regions, compared with puts alone.
    Beside,
    /// Downtime after a leader crash, beside idle regions and alone.
    Crash,
    /// Puts into many regions, compared with one.
    Spread,
    /// Puts while the syncs of one store take 200 ms. Needs `cc`.
    SlowDisk,
    /// Latency of one client's put, compared with etcd.
    Latency,
    /// Elections and pauses with more data than memory. Needs the right to make cgroups.
    Ceiling,
    /// Speed of a restore, compared with a backup.
    Restore,
    /// Regions that stop when one of three zones dies.
    Zones,
}

/// A part of the trial `aging`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// First key, disk and regions of a queue after a rest, compared with the young queue.
    Rest,
    /// Growth of disk, memory and p99 under steady overwrites.
    Overwrites,
    /// Growth of disk, memory and p99 under a steady queue.
    Queue,
    /// Throughput with garbage collection, compared with none.
    Cost,
}

/// The arguments of the subcommand `trial`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Trials {
    /// Trials to run.
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<Trial>,

    /// Directory in which `make etcd` unpacks etcd.
    #[arg(long, value_name = "DIR", default_value = "target/debian")]
    pub(crate) debian: PathBuf,

    /// Number of concurrent clients.
    #[arg(long, value_name = "NUMBER", default_value_t = 256,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) clients: u32,

    /// Length of each measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = some_seconds)]
    pub(crate) seconds: Duration,

    /// Length of the warm-up before each measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    pub(crate) warm_up: Duration,

    /// Number of rounds of a comparison, and of snapshots in the trial `snapshot`.
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,

    /// Number of keys that the clients write and read.
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(8..=1_000_000_000))]
    pub(crate) keys: u64,

    /// Trials `memory` and `aging`: number of keys to write.
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) puts: u64,

    /// Trial `snapshot`: size of the region, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 96,
          value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) region_mib: u64,

    /// Trial `growth`: rows to measure, separated by commas.
    #[arg(
        long,
        value_name = "ROW",
        value_delimiter = ',',
        default_value = "idle,beside,crash,spread,slow-disk,latency,ceiling,restore,zones"
    )]
    pub(crate) rows: Vec<Row>,

    /// Trial `growth`: how long to watch idle regions, a slow disk, and the load under the ceiling, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = some_seconds)]
    pub(crate) watch: Duration,

    /// Trial `growth`: number of idle regions.
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000,
          value_parser = clap::value_parser!(u64).range(1..1_000_000))]
    pub(crate) idle_regions: u64,

    /// Trial `growth`: number of regions over which puts are spread.
    #[arg(long, value_name = "NUMBER", default_value_t = 1000,
          value_parser = clap::value_parser!(u64).range(8..1_000_000))]
    pub(crate) busy_regions: u64,

    /// Trial `growth`: data of each store under the ceiling, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 5120,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) data_mib: u64,

    /// Trial `growth`: memory ceiling of each store, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 1024,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) ceiling_mib: u64,

    /// Trial `growth`: size of the backup, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 512,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) backup_mib: u64,

    /// Trial `growth`: number of leaders to kill.
    #[arg(long, value_name = "NUMBER", default_value_t = 10,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) kills: u32,

    /// Trial `transactions`: number of processes that change the same two keys.
    #[arg(long, value_name = "NUMBER", default_value_t = 32,
          value_parser = clap::value_parser!(u32).range(2..=256))]
    pub(crate) processes: u32,

    /// Trial `endurance`: length of the load, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = some_seconds)]
    pub(crate) endurance: Duration,

    /// Trial `aging`: parts to run, separated by commas.
    #[arg(
        long,
        value_name = "PART",
        value_delimiter = ',',
        default_value = "rest,overwrites,queue,cost"
    )]
    pub(crate) parts: Vec<Part>,

    /// Trial `aging`: life time of old versions, period of their collection, and pause before a merge, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = some_seconds)]
    pub(crate) period: Duration,

    /// Trial `aging`: length of the rest after the last write, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "180", value_parser = seconds)]
    pub(crate) rest: Duration,

    /// Trial `aging`: length of each steady load, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "1200", value_parser = some_seconds)]
    pub(crate) steady: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        parse_all(line).map(|line| line.options)
    }

    fn parse_all(line: &str) -> Result<CommandLine, String> {
        let words = std::iter::once("tinykv-bench").chain(line.split_whitespace());
        CommandLine::try_parse_from(words).map_err(|error| error.to_string())
    }

    #[test]
    fn trials_have_their_own_names_and_settings() {
        let line = parse_all("trial growth memory --kills 2 --seconds 0.5").unwrap();
        let Some(Command::Trial(trials)) = line.command else { panic!("not a trial") };
        assert_eq!(trials.names, [Trial::Growth, Trial::Memory]);
        assert_eq!((trials.kills, trials.seconds), (2, Duration::from_millis(500)));
        assert_eq!(trials.endurance, Duration::from_mins(10));
    }

    #[test]
    fn lists_may_have_commas_and_systems_have_names() {
        let options = parse("--system a=127.0.0.1:1 --system b=etcd://h:2,i:3 --workload put,ycsb-a --clients 1,256 --seconds 0.5").unwrap();
        assert_eq!(options.systems[1].address, "etcd://h:2,i:3");
        assert_eq!(options.workloads, [Workload::Put, Workload::YcsbA]);
        assert_eq!(options.clients, [1, 256]);
        assert_eq!(options.seconds, Duration::from_millis(500));
        assert_eq!(parse("").unwrap().workloads, [Workload::Put, Workload::Get]);
        assert!(parse("--batched").unwrap().batched && !options.batched);
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        let cases = [
            ("--system 127.0.0.1:1", "write it as NAME=ADDRESS"),
            ("--system =x", "may be empty"),
            ("--seconds 0", "must be more than 0"),
            ("--seconds=-1", "negative"),
            ("--value-bytes 999999999", "at most 524288 bytes"),
            ("--clients 0", "not in 1..=10000"),
            ("--keys 1", "not in 2..=1000000000"),
            ("--workload sing", "possible values"),
            ("trial", "<NAME>..."),
            ("trial sing", "possible values"),
        ];
        for (line, expected) in cases {
            let error = parse(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
