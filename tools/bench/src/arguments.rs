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
pub struct CommandLine {
    #[command(subcommand)]
    pub command: Option<Command>,

    #[command(flatten)]
    pub options: Options,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Compare two results.
    Compare {
        /// File written by --json: the earlier result.
        before: PathBuf,
        /// File written by --json: the later result.
        after: PathBuf,
    },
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

/// A system for comparison, which the tool starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Peer {
    /// The etcd of Debian, with three members.
    Etcd,
    /// A gRPC server that stores nothing.
    Bare,
}

/// A running system: the name that the user gives it, and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    pub name: String,
    pub address: String,
}

fn named(text: &str) -> Result<Named, String> {
    let (name, address) = text.split_once('=').ok_or("write it as NAME=ADDRESS")?;
    if name.is_empty() || address.is_empty() {
        return Err("neither the name nor the address may be empty".to_owned());
    }
    Ok(Named { name: name.to_owned(), address: address.to_owned() })
}

/// Parses a number of seconds, such as `0.5`.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|_| "not a number of seconds")?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

/// Parses a number of seconds that is more than zero.
pub fn some_seconds(text: &str) -> Result<Duration, String> {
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
pub struct Options {
    /// Start a TinyKV cluster with this number of stores, and stop it afterwards.
    #[arg(long, value_name = "STORES", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub playground: Option<u16>,

    /// With --playground: also start a cluster whose connections are encrypted, as `tinykv tls`.
    #[arg(long, requires = "playground")]
    pub tls: bool,

    /// A running system: HOST:PORT of a TinyKV scheduler, etcd://HOST:PORT, or http://HOST:PORT of a gateway.
    /// Can be repeated.
    #[arg(long = "system", value_name = "NAME=ADDRESS", value_parser = named)]
    pub systems: Vec<Named>,

    /// Also start this system, for comparison. Several names are separated by commas.
    #[arg(long = "peer", value_name = "NAME", value_delimiter = ',')]
    pub peers: Vec<Peer>,

    /// Directory in which `make etcd` unpacks etcd.
    #[arg(long, value_name = "DIR", default_value = "target/debian")]
    pub debian: PathBuf,

    /// Operations of the clients. Several names are separated by commas.
    #[arg(
        long = "workload",
        value_name = "NAME",
        value_delimiter = ',',
        default_value = "put,get"
    )]
    pub workloads: Vec<Workload>,

    /// Number of threads for the clients. Each has its own connections. One thread sends up to about 100,000 operations/s.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub threads: u16,

    /// Run the operations in transactions, instead of on raw keys.
    #[arg(long)]
    pub transactions: bool,

    /// Measure each TinyKV cluster a second time, as `NAME batched`: with the requests of all clients in batches, over
    /// one stream to each store.
    #[arg(long)]
    pub batched: bool,

    /// Number of concurrent clients. Several numbers, separated by commas, are several runs. Clients share connections,
    /// but their transactions are independent.
    #[arg(long, value_name = "NUMBER", value_delimiter = ',', default_value = "64",
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: Vec<u32>,

    /// Start this number of operations per second, even if earlier operations have not finished. Latency then counts
    /// from the planned start. Without --rate, each client starts an operation when its previous one has finished.
    #[arg(long, value_name = "PER SECOND",
          value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub rate: Option<u64>,

    /// Length of each run, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = some_seconds)]
    pub seconds: Duration,

    /// Length of the warm-up before each run, in seconds.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    pub warm_up: Duration,

    /// Number of rounds. In each round, every system runs once.
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,

    /// Number of keys, or of accounts in the workload `bank`, at the beginning.
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(2..=1_000_000_000))]
    pub keys: u64,

    /// Size of a value, in bytes.
    #[arg(long, value_name = "BYTES", default_value = "100", value_parser = value_bytes)]
    pub value_bytes: usize,

    /// Number of rows that each scan of the workload `scan` reads.
    #[arg(long, value_name = "NUMBER", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub scan_rows: u32,

    /// How often each key is requested. Without it, the workload decides.
    #[arg(long, value_name = "NAME")]
    pub distribution: Option<Distribution>,

    /// Seed of all random choices.
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,

    /// Text to store with the results.
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,

    /// Write all results to this file, for `compare`.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,

    /// Write one line for each run to this CSV file.
    #[arg(long, value_name = "FILE")]
    pub csv: Option<PathBuf>,

    /// Write an HTML page with plots over time to this file.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        let words = std::iter::once("tinykv-bench").chain(line.split_whitespace());
        CommandLine::try_parse_from(words)
            .map(|line| line.options)
            .map_err(|error| error.to_string())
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
        ];
        for (line, expected) in cases {
            let error = parse(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
