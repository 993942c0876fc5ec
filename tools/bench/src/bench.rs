//! Compares systems under the same loads, in alternating rounds.
//!
//! ```text
//!   for each workload    write the keys that it needs into each system
//!     for each number of clients
//!       round 1          tinykv   etcd     bare      the order changes with the round, so that noise
//!       round 2          etcd     bare     tinykv    on the machine does not always affect the same system
//!       round 3          bare     tinykv   etcd
//! ```
//!
//! All systems run all the time, and all but one are idle. Compare the systems within one round, because the speed of
//! the machine changes. A TinyKV cluster may be in the comparison twice: with separate and with batched requests.

use std::sync::Arc;
use std::time::Duration;

use util::clock::Clock;

use crate::arguments::{Named, Options, Peer};
use crate::cluster::{Cluster, ClusterError, FAST_HEARTBEATS, Settings};
use crate::drive::{DriveError, Shape, run};
use crate::fill::{FillError, fill};
use crate::keys::Values;
use crate::number::{float, tenths};
use crate::output;
use crate::process::{StartError, Started};
use crate::results::{Load, Results, Run};
use crate::system::tinykv::TinyKv;
use crate::system::{ConnectError, Failure, System};
use crate::usage::own_cpu;
use crate::wait::{INTERVAL, wait_for};
use crate::workload::{Generator, Workload};

/// Why a benchmark failed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The command line names no system.
    #[error("name a system: --playground 3, --system NAME=ADDRESS, or --peer etcd")]
    NoSystem,
    /// Two systems have the same name.
    #[error("two systems have the name {0}")]
    DuplicateName(String),
    /// The workload works only with transactions.
    #[error("the workload {0} needs --transactions")]
    NeedsTransactions(String),
    /// All workloads were skipped for all systems.
    #[error("none of these systems supports these workloads")]
    NoRuns,
    /// The TinyKV cluster does not start.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// Another system does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// There is no connection to a system.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The keys of a system could not be written.
    #[error("{0}: {1}")]
    Fill(String, #[source] FillError),
    /// A run failed.
    #[error("{0}: {1}")]
    Drive(String, #[source] DriveError),
    /// The total money in the bank has changed.
    #[error("{0}: {1}")]
    Bank(String, #[source] Failure),
}

/// A system with its name in the results.
struct NamedSystem {
    name: String,
    system: System,
    is_batched: bool,
    /// The index of its servers in [`Bench::deployments`].
    deployment: usize,
}

/// The servers of a system. With `--batched`, two systems share them.
struct Deployment {
    started: Started,
    /// Whether the keys exist.
    has_keys: bool,
    /// Whether the accounts of the bank exist.
    has_bank: bool,
}

/// Runs a benchmark.
pub async fn bench(options: &Options, clock: &Arc<dyn Clock>) -> Result<Results, BenchError> {
    for workload in &options.workloads {
        if workload.needs_transactions() && !options.transactions {
            return Err(BenchError::NeedsTransactions(workload.name()));
        }
    }
    let mut bench = Bench {
        options,
        clock: Arc::clone(clock),
        values: Arc::new(Values::new(options.value_bytes)),
        systems: Vec::new(),
        deployments: Vec::new(),
        results: Results { about: about(options, clock.as_ref()), ..Results::default() },
    };
    bench.add_systems().await?;
    for workload in &options.workloads {
        bench.compare(*workload).await?;
    }
    if bench.results.runs.is_empty() { Err(BenchError::NoRuns) } else { Ok(bench.results) }
}

struct Bench<'a> {
    options: &'a Options,
    clock: Arc<dyn Clock>,
    values: Arc<Values>,
    systems: Vec<NamedSystem>,
    deployments: Vec<Deployment>,
    results: Results,
}

impl Bench<'_> {
    /// Starts the systems, and connects to them. A peer that cannot be started is skipped.
    async fn add_systems(&mut self) -> Result<(), BenchError> {
        for Named { name, address } in &self.options.systems {
            let running = Started::new(address.clone(), address.clone(), Vec::new(), None);
            let system = self.connect(&running).await?;
            self.add(name, system, running).await?;
        }
        let encrypted = self.options.tls.then_some(("tinykv tls", true));
        for (name, tls) in [("tinykv", false)].into_iter().chain(encrypted) {
            let Some(stores) = self.options.playground else { break };
            output::report("starting a cluster ...");
            let settings = Settings { stores: &FAST_HEARTBEATS, tls, ..Settings::DEFAULT };
            let cluster = Cluster::start(&self.clock, stores.into(), settings).await?;
            self.add_when_serving(name, cluster.into_started()).await?;
        }
        for peer in &self.options.peers {
            let (name, started) = match peer {
                Peer::Etcd => ("etcd", Started::etcd(&self.options.debian, &[])),
                Peer::Bare => ("bare", Started::bare(self.options.value_bytes)),
            };
            match started {
                Ok(started) => self.add_when_serving(name, started).await?,
                Err(error) => self.skip(format!("{name}: {error}")),
            }
        }
        if self.systems.is_empty() { Err(BenchError::NoSystem) } else { Ok(()) }
    }

    /// Adds a system. With `--batched`, adds a TinyKV cluster a second time, with batched requests.
    async fn add(
        &mut self,
        name: &str,
        system: System,
        started: Started,
    ) -> Result<(), BenchError> {
        let is_tinykv = matches!(system, System::TinyKv(_));
        self.register(name.to_owned(), system, false, &started.about)?;
        if self.options.batched && is_tinykv {
            let batched = self.connect_batched(&started).await?;
            let about = "the same cluster with batched requests";
            self.register(format!("{name} batched"), batched, true, about)?;
        }
        self.deployments.push(Deployment { started, has_keys: false, has_bank: false });
        Ok(())
    }

    /// Registers a system of the deployment that is added next.
    fn register(
        &mut self,
        name: String,
        system: System,
        is_batched: bool,
        about: &str,
    ) -> Result<(), BenchError> {
        if self.systems.iter().any(|system| system.name == name) {
            return Err(BenchError::DuplicateName(name));
        }
        self.results.systems.push((name.clone(), about.to_owned()));
        self.systems.push(NamedSystem {
            name,
            system,
            is_batched,
            deployment: self.deployments.len(),
        });
        Ok(())
    }

    fn skip(&mut self, what: String) {
        output::report(&format!("skipped: {what}"));
        self.results.skipped.push(what);
    }

    async fn connect(&self, started: &Started) -> Result<System, ConnectError> {
        let Started { address, security, .. } = started;
        System::connect(address, security, &self.values, self.options.transactions).await
    }

    async fn connect_batched(&self, started: &Started) -> Result<System, ConnectError> {
        let Started { address, security, .. } = started;
        let transactions = self.options.transactions;
        Ok(System::TinyKv(
            TinyKv::connect(address, security, &self.values, transactions, true).await?,
        ))
    }

    /// Adds a system that was just started, as soon as it serves.
    async fn add_when_serving(
        &mut self,
        name: &str,
        mut started: Started,
    ) -> Result<(), BenchError> {
        let mut last = ConnectError(started.address.clone());
        let connect = async || {
            if let Err(error) = started.check() {
                return Some(Err(error));
            }
            match self.connect(&started).await {
                Ok(system) => return Some(Ok(system)),
                Err(error) => last = error,
            }
            None
        };
        let connected = wait_for(self.clock.as_ref(), INTERVAL, "a connection", connect).await;
        let system = connected.map_err(|_| last)??;
        self.add(name, system, started).await
    }

    /// Runs one workload on all systems, in all rounds.
    async fn compare(&mut self, workload: Workload) -> Result<(), BenchError> {
        let mut able = Vec::new();
        for index in 0..self.systems.len() {
            let NamedSystem { name, system, .. } = &self.systems[index];
            if let Some(why) = system.unsupported(workload, self.options.transactions) {
                self.skip(format!("{name} under {}: {why}", workload.name()));
                continue;
            }
            self.prepare(index, workload).await?;
            able.push(index);
        }
        for clients in &self.options.clients {
            for round in 1..=self.options.rounds {
                let first = (round as usize - 1) % able.len().max(1);
                for index in able[first..].iter().chain(&able[..first]) {
                    self.run(*index, workload, *clients as usize, round).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes the keys that a workload needs, unless they exist.
    async fn prepare(&mut self, index: usize, workload: Workload) -> Result<(), BenchError> {
        let Options { keys, seed, .. } = *self.options;
        let NamedSystem { name, system, deployment, .. } = &self.systems[index];
        let deployment = &mut self.deployments[*deployment];
        let failed = |error: FillError| BenchError::Fill(name.clone(), error);
        if workload.needs_keys() && !deployment.has_keys {
            output::report(&format!("writing {keys} keys to {name} ..."));
            fill(system, keys, seed).await.map_err(failed)?;
            deployment.has_keys = true;
        }
        if let (System::TinyKv(tinykv), Workload::Bank, false) =
            (system, workload, deployment.has_bank)
        {
            tinykv.create_bank(keys).await.map_err(|failure| failed(failure.into()))?;
            deployment.has_bank = true;
        }
        Ok(())
    }

    async fn run(
        &mut self,
        index: usize,
        workload: Workload,
        clients: usize,
        round: u32,
    ) -> Result<(), BenchError> {
        let options = self.options;
        let NamedSystem { name, system, is_batched, deployment } = &self.systems[index];
        let scan_rows = options.scan_rows as usize;
        let generator = Generator::new(workload, options.distribution, options.keys, scan_rows);
        // A single task serves each connection, here and in the server, so further threads need further connections.
        let started = &self.deployments[*deployment].started;
        let mut connections = vec![system.clone()];
        for _ in 1..options.threads {
            let connection = if *is_batched {
                self.connect_batched(started).await
            } else {
                self.connect(started).await
            };
            connections.push(connection?);
        }
        let mut sessions = Vec::new();
        for (_, connection) in (0..clients).zip(connections.iter().cycle()) {
            sessions.push(connection.session().await?);
        }
        let seed = options.seed.wrapping_mul(1_000_003).wrapping_add(u64::from(round));
        let warm_up = options.warm_up;
        let length = options.seconds;
        let shape = Shape { rate: options.rate, warm_up, length, seed };
        let load = Load { workload: workload_name(options, workload), clients, rate: options.rate };
        let title = format!("{name}, {}, round {round} of {}", load.title(), options.rounds);
        let servers_cpu = || self.deployments[*deployment].started.cpu();
        let client_before = own_cpu();
        let servers_before = servers_cpu();
        let clock = Arc::clone(&self.clock);
        let measured = run(sessions, Arc::new(generator), &shape, clock, &title).await;
        let measured = measured.map_err(|error| BenchError::Drive(name.clone(), error))?;
        // The CPU time includes the warm-up, so the number of operations must include it, too.
        let whole = (warm_up + length).as_secs_f64() / length.as_secs_f64();
        let operations = float(measured.counts.done.max(1)) * whole;
        let per_operation = |before: Option<Duration>, after: Option<Duration>| {
            Some(tenths(after?.saturating_sub(before?).as_secs_f64() * 1e6 / operations))
        };
        let client_us = per_operation(client_before, own_cpu());
        let servers_us = per_operation(servers_before, servers_cpu());
        if let (System::TinyKv(tinykv), Workload::Bank) = (system, workload) {
            let checked = tinykv.check_bank(options.keys).await;
            checked.map_err(|failure| BenchError::Bank(name.clone(), failure))?;
        }
        let per_second = float(measured.counts.done) / length.as_secs_f64();
        output::report(&format!("{title}: {per_second:.0}/s"));
        self.results.runs.push(Run {
            load,
            system: name.clone(),
            round,
            seconds: length.as_secs_f64(),
            per_second: tenths(per_second),
            client_us,
            servers_us,
            measured,
        });
        Ok(())
    }
}

/// Returns the name of a workload for the results, which also says whether it ran in transactions.
fn workload_name(options: &Options, workload: Workload) -> String {
    let both = options.transactions && !workload.needs_transactions();
    let suffix = if both && workload != Workload::Timestamps { " in transactions" } else { "" };
    format!("{}{suffix}", workload.name())
}

/// Describes the machine and the load.
fn about(options: &Options, clock: &dyn Clock) -> Vec<String> {
    let Options { keys, value_bytes, rounds, seconds, warm_up, seed, .. } = options;
    let load = format!(
        "{keys} keys of 16 bytes with values of {value_bytes} bytes; rounds: {rounds}, each of {seconds:?} after a \
         warm-up of {warm_up:?}; seed {seed}"
    );
    [machine(clock), load].into_iter().chain(options.note.clone()).collect()
}

/// Describes the machine, and gives the time in seconds since 1970.
pub fn machine(clock: &dyn Clock) -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!(
        "{cores} cores ({}), {} {}; Unix time {}",
        model.unwrap_or("unknown model"),
        std::env::consts::OS,
        kernel.trim(),
        clock.wall().as_secs(),
    )
}
