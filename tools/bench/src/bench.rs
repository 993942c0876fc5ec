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

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use security::Security;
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
    /// The processes, if this benchmark started them. Both systems of one cluster share them.
    started: Option<Arc<Started>>,
    /// The index of the first system that uses the same cluster. This may be the system itself.
    first: usize,
    /// Whether the keys exist. Only the first system of a cluster keeps this up to date.
    has_keys: bool,
    /// Whether the accounts of the bank exist. Only the first system of a cluster keeps this up to date.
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
    results: Results,
}

impl Bench<'_> {
    /// Starts the systems, and connects to them. A peer that cannot be started is skipped.
    async fn add_systems(&mut self) -> Result<(), BenchError> {
        let none = Security::default();
        for Named { name, address } in &self.options.systems {
            let system =
                System::connect(address, &none, &self.values, self.options.transactions).await?;
            self.add(name, system, None, address.clone())?;
            self.add_batched(address, &none).await?;
        }
        let encrypted = self.options.tls.then_some(("tinykv tls", true));
        for (name, tls) in [("tinykv", false)].into_iter().chain(encrypted) {
            let Some(stores) = self.options.playground else { break };
            output::report("starting a cluster ...");
            let settings = Settings { stores: &FAST_HEARTBEATS, tls, ..Settings::default() };
            let cluster = Cluster::start(&self.clock, stores.into(), settings).await?;
            let mut started = cluster.into_started();
            let system = self.connect(&mut started).await?;
            let about = started.about.clone();
            let address = started.address.clone();
            let security = started.security.clone();
            self.add(name, system, Some(started), about)?;
            self.add_batched(&address, &security).await?;
        }
        for peer in &self.options.peers {
            let (name, started) = start(*peer, &self.options.debian, self.options.value_bytes);
            let mut started = match started {
                Ok(started) => started,
                Err(error) => {
                    self.skip(format!("{name}: {error}"));
                    continue;
                }
            };
            let system = self.connect(&mut started).await?;
            let about = started.about.clone();
            self.add(name, system, Some(started), about)?;
        }
        if self.systems.is_empty() { Err(BenchError::NoSystem) } else { Ok(()) }
    }

    fn add(
        &mut self,
        name: &str,
        system: System,
        started: Option<Started>,
        about: String,
    ) -> Result<(), BenchError> {
        if self.systems.iter().any(|system| system.name == name) {
            return Err(BenchError::DuplicateName(name.to_owned()));
        }
        let name = name.to_owned();
        let first = self.systems.len();
        let started = started.map(Arc::new);
        self.results.systems.push((name.clone(), about));
        let has_keys = false;
        let has_bank = false;
        self.systems.push(NamedSystem { name, system, started, first, has_keys, has_bank });
        Ok(())
    }

    /// Adds the last system again, with batched requests, if the user wants this and the system supports it.
    async fn add_batched(&mut self, address: &str, security: &Security) -> Result<(), BenchError> {
        let Some(last) = self.systems.last().filter(|_| self.options.batched) else {
            return Ok(());
        };
        let name = format!("{} batched", last.name);
        let first = last.first;
        let started = last.started.clone();
        let transactions = self.options.transactions;
        let Some(system) =
            last.system.batched(address, security, &self.values, transactions).await?
        else {
            return Ok(());
        };
        self.add(&name, system, None, "the same cluster with batched requests".to_owned())?;
        let added = self.systems.last_mut().expect("the system was just added");
        added.first = first;
        added.started = started;
        Ok(())
    }

    fn skip(&mut self, what: String) {
        output::report(&format!("skipped: {what}"));
        self.results.skipped.push(what);
    }

    /// Connects to a system that was just started, as soon as it serves.
    async fn connect(&self, started: &mut Started) -> Result<System, BenchError> {
        let mut last = ConnectError(started.address.clone());
        let connect = async || {
            if let Err(error) = started.check() {
                return Some(Err(error.into()));
            }
            let transactions = self.options.transactions;
            match System::connect(&started.address, &started.security, &self.values, transactions)
                .await
            {
                Ok(system) => return Some(Ok(system)),
                Err(error) => last = error,
            }
            None
        };
        let connected = wait_for(self.clock.as_ref(), INTERVAL, "a connection", connect).await;
        connected.map_err(|_| last)?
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
        let keys = self.options.keys;
        let seed = self.options.seed;
        let NamedSystem { name, system, first, .. } = &self.systems[index];
        let name = name.clone();
        let system = system.clone();
        let first = *first;
        let failed = |error: FillError| BenchError::Fill(name.clone(), error);
        let first = &mut self.systems[first];
        if workload.needs_keys() && !first.has_keys {
            output::report(&format!("writing {keys} keys to {name} ..."));
            fill(&system, keys, seed).await.map_err(failed)?;
            first.has_keys = true;
        }
        if let (System::TinyKv(tinykv), Workload::Bank, false) = (&system, workload, first.has_bank)
        {
            tinykv.create_bank(keys).await.map_err(|failure| failed(failure.into()))?;
            first.has_bank = true;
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
        let NamedSystem { name, system, started, .. } = &self.systems[index];
        let scan_rows = options.scan_rows as usize;
        let generator = Generator::new(workload, options.distribution, options.keys, scan_rows);
        let mut sessions = Vec::new();
        for _ in 0..clients {
            sessions.push(system.session().await?);
        }
        let seed = options.seed.wrapping_mul(1_000_003).wrapping_add(u64::from(round));
        let warm_up = options.warm_up;
        let length = options.seconds;
        let shape = Shape { rate: options.rate, warm_up, length, seed };
        let load = Load { workload: workload_name(options, workload), clients, rate: options.rate };
        let title = format!("{name}, {}, round {round} of {}", load.title(), options.rounds);
        let servers_cpu = || started.as_ref().and_then(|started| started.cpu());
        let client_before = own_cpu();
        let servers_before = servers_cpu();
        let generator = Arc::new(generator);
        let clock = Arc::clone(&self.clock);
        let measured = run(sessions, generator, &shape, clock, &title).await;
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

fn start(peer: Peer, debian: &Path, bytes: usize) -> (&'static str, Result<Started, StartError>) {
    match peer {
        Peer::Etcd => ("etcd", Started::etcd(debian)),
        Peer::Bare => ("bare", Started::bare(bytes)),
    }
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
