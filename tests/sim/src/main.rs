//! The binary `simulate`: runs one of the simulations with one seed or with many, or the model checker.

#![expect(clippy::print_stdout, reason = "the results go to the standard output")]

use std::fmt::{Debug, Display};
use std::ops::{AddAssign, ControlFlow};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Parser};
use parking_lot::Mutex;
use sim::bank::Workload;
use sim::check_raft::{SCOPES, Scope, search};
use sim::marks::{self, Reached};
use sim::outcome::{Failure, Run};
use sim::store::{Scenario, SchedulerCounts};
use sim::swarm::{Seeds, new_seed};
use sim::{bank, growth, load, raft, store};
use util::clock::{Clock, SystemClock};
use util::mark;

/// The maximum number of states of the model checker, which fit into three gibibytes.
const STATES_MAX: usize = 10_000_000;

/// Run TinyKV with simulated faults, and check that no property is violated.
///
/// The exit code is 0 if no property was violated and every expected event was frequent enough.
#[derive(Parser)]
#[command(name = "simulate")]
enum Command {
    /// Simulate a Raft group.
    Raft {
        #[command(flatten)]
        runs: Runs,
        /// Number of events with faults for each seed.
        #[arg(long, default_value_t = raft::STEPS)]
        steps: u64,
    },
    /// Simulate whole stores, with clients that use registers and lists.
    Stores(Stores),
    /// Simulate whole stores, with clients that run transactions.
    Bank(Stores),
    /// Simulate whole stores, and search the history of serializable transactions for cycles.
    Serializable(Stores),
    /// Simulate whole stores, with clients of the etcd layer.
    Etcd(Stores),
    /// Try all runs of three or four Raft nodes within bounds.
    CheckRaft(Bounds),
    /// Let the real scheduler spread a load over 3 to 200 stores.
    Load(Runs),
    /// Let a large cluster with the real scheduler lose one of five zones, and grow to twice its size.
    Growth {
        /// Number of stores in each zone.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
        zone_stores: u64,
        /// Number of regions.
        #[arg(long, default_value_t = 300_000)]
        regions: u64,
    },
}

#[derive(Args)]
struct Runs {
    /// Run only this seed, twice, and write an HTML trace of the run.
    #[arg(long)]
    seed: Option<u64>,
    /// First seed of many. The default is 1, or a new seed with --seconds.
    #[arg(long)]
    from: Option<u64>,
    /// Number of seeds.
    #[arg(long, default_value_t = 200)]
    count: u64,
    /// Run seeds for this time, instead of --count.
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of events that a violation prints. With 0, there is no HTML trace either.
    #[arg(long, default_value_t = store::LINES)]
    lines: usize,
    /// Continue after a violation.
    #[arg(long)]
    keep_going: bool,
}

#[derive(Args)]
struct Stores {
    #[command(flatten)]
    runs: Runs,
    /// Make several faults as severe as in real clusters.
    #[arg(long)]
    hard: bool,
    /// Use the real scheduler instead of random operators.
    #[arg(long)]
    real_scheduler: bool,
}

#[derive(Args)]
struct Bounds {
    /// Search only this scope.
    #[arg(long, value_parser = PossibleValuesParser::new(SCOPES.map(|scope| scope.name)))]
    scope: Option<String>,
    /// Maximum number of states for each scope.
    #[arg(long, default_value_t = 1_000_000)]
    states: usize,
    /// Time limit for all scopes together, instead of --states.
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of new terms. Each scope has its own defaults for this and the following bounds.
    #[arg(long)]
    terms: Option<u64>,
    /// Number of commands of clients.
    #[arg(long)]
    commands: Option<u8>,
    /// Number of crashes.
    #[arg(long)]
    crashes: Option<u8>,
    /// Number of compactions of a log.
    #[arg(long)]
    compactions: Option<u8>,
    /// Number of requests for a leader transfer.
    #[arg(long)]
    transfers: Option<u8>,
    /// Number of rounds of heartbeats.
    #[arg(long)]
    beats: Option<u8>,
}

fn main() -> ExitCode {
    let command = Command::parse();
    // A failure contains the message of its panic, so the panic itself prints nothing.
    std::panic::set_hook(Box::new(|_| {}));
    let has_passed = match command {
        Command::Raft { runs, steps } => runs
            .sum(|seed, lines| raft::play(seed, steps, lines))
            .is_some_and(|counts| runs.prove_enough(&counts.missing())),
        Command::Stores(stores) => stores.run(),
        Command::Bank(stores) => stores.run_banks(Workload::Transfers, bank::Counts::missing),
        Command::Serializable(stores) => {
            let workload = Workload::Dependencies { serializable: true };
            stores.run_banks(workload, bank::Counts::missing_dependencies)
        }
        Command::Etcd(stores) => stores.run_banks(Workload::Etcd, bank::Counts::missing_etcd),
        Command::CheckRaft(bounds) => bounds.search(),
        Command::Load(runs) => runs.spread_loads(),
        Command::Growth { zone_stores, regions } => {
            drop(std::panic::take_hook());
            let [repair, growth] = growth::run(5 * zone_stores, regions);
            println!("repair: {repair}\ngrowth: {growth}");
            repair.misplaced + growth.misplaced == 0
        }
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Runs {
    /// Runs the seeds, and prints the sum of their counts. Returns this sum unless a seed has failed. Every hundredth seed
    /// runs twice, and must produce the same run. The second run of a single or failed seed is recorded.
    fn sum<C>(&self, play: impl Fn(u64, usize) -> Result<Run<C>, Box<Failure>> + Sync) -> Option<C>
    where
        C: AddAssign + Debug + Default + Display + PartialEq + Send,
    {
        let start = SystemClock.now();
        let total = Mutex::new((C::default(), Reached::new(), 0));
        self.seeds().each(|seed| {
            let first = play(seed, 0);
            let second = if first.is_err() || self.seed.is_some() {
                Some(play(seed, self.lines))
            } else {
                seed.is_multiple_of(100).then(|| play(seed, 0))
            };
            let (counts, reached, failures) = &mut *total.lock();
            for (name, count) in mark::take() {
                *reached.entry(name).or_default() += count;
            }
            match (first, second) {
                (_, Some(Err(failure))) | (Err(failure), _) => println!("{failure}"),
                (Ok(first), Some(Ok(second)))
                    if (&first.counts, first.trace) != (&second.counts, second.trace) =>
                {
                    println!("two runs of seed {seed} differ: {first:?}, {second:?}");
                }
                (Ok(first), second) => {
                    if self.seed.is_some() {
                        println!("seed {seed}: no violation, trace hash {:016x}", first.trace);
                    }
                    if let Some(Ok(Run { page: Some(page), .. })) = second {
                        println!("{page}");
                    }
                    *counts += first.counts;
                    return ControlFlow::Continue(());
                }
            }
            *failures += 1;
            if self.keep_going { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let (counts, reached, failures) = total.into_inner();
        if failures > 0 {
            println!("failed seeds: {failures}");
            return None;
        }
        println!("{counts}\n{:.1} s", SystemClock.now().since(start).as_secs_f64());
        if let Some(missing) = marks::missing(&reached) {
            println!("{missing}");
        }
        Some(counts)
    }

    /// Prints a line for each seed, and returns whether all have passed.
    fn spread_loads(&self) -> bool {
        drop(std::panic::take_hook());
        let failures = Mutex::new(0);
        self.seeds().each(|seed| {
            match load::play(seed, 200) {
                Ok(outcome) => println!("seed {seed}: {outcome}"),
                Err(violation) => {
                    println!("seed {seed} has failed, because {violation}");
                    *failures.lock() += 1;
                    if !self.keep_going {
                        return ControlFlow::Break(());
                    }
                }
            }
            ControlFlow::Continue(())
        });
        failures.into_inner() == 0
    }

    fn seeds(&self) -> Seeds {
        if let Some(from) = self.seed {
            return Seeds { from, count: 1, seconds: None };
        }
        let from = self.from.or(self.seconds.map(|_| new_seed())).unwrap_or(1);
        Seeds { from, count: self.count, seconds: self.seconds }
    }

    /// Returns whether the runs have reached all expected events. A single seed does not have to. Runs with a time
    /// limit only report what is missing, because their number depends on the machine.
    fn prove_enough(&self, missing: &[&str]) -> bool {
        let is_enough = missing.is_empty() || self.seed.is_some();
        if !is_enough {
            let missing = missing.join(", ");
            println!("the run proves too little, because these events were too rare: {missing}");
        }
        is_enough || self.seconds.is_some()
    }
}

impl Stores {
    fn scenario(&self) -> Scenario {
        Scenario { is_hard: self.hard, has_real_scheduler: self.real_scheduler }
    }

    fn run(&self) -> bool {
        let scheduler = Mutex::new(SchedulerCounts::default());
        let counts = self.runs.sum(|seed, lines| {
            let (run, counts) = store::play(self.scenario(), seed, lines)?;
            *scheduler.lock() += counts;
            Ok(run)
        });
        let Some(counts) = counts else { return false };
        if self.runs.seed.is_none() {
            let (pairs, all) = counts.pairs.missing();
            println!("{} of {all} pairs of a fault and an activity never occurred:", pairs.len());
            for pair in pairs {
                println!("  {pair}");
            }
        }
        if !self.real_scheduler {
            return self.runs.prove_enough(&counts.missing());
        }
        // With the real scheduler, no snapshot is corrupted on disk, and its own counts show what is missing.
        let scheduler = scheduler.into_inner();
        println!("scheduler: {scheduler}");
        self.runs.prove_enough(&scheduler.missing())
    }

    fn run_banks(
        &self,
        workload: Workload,
        missing: fn(&bank::Counts) -> Vec<&'static str>,
    ) -> bool {
        let counts =
            self.runs.sum(|seed, lines| bank::play(workload, self.scenario(), seed, lines));
        counts.is_some_and(|counts| self.runs.prove_enough(&missing(&counts)))
    }
}

impl Bounds {
    fn apply(&self, mut scope: Scope) -> Scope {
        scope.terms = self.terms.unwrap_or(scope.terms);
        let limits = &mut scope.limits;
        limits.commands = self.commands.unwrap_or(limits.commands);
        limits.crashes = self.crashes.unwrap_or(limits.crashes);
        limits.compactions = self.compactions.unwrap_or(limits.compactions);
        limits.transfers = self.transfers.unwrap_or(limits.transfers);
        limits.beats = self.beats.unwrap_or(limits.beats);
        scope
    }

    fn search(&self) -> bool {
        let mut scopes = SCOPES.map(|scope| self.apply(scope)).to_vec();
        scopes.retain(|scope| self.scope.as_ref().is_none_or(|name| name == scope.name));
        let count = u32::try_from(scopes.len()).expect("scopes are few");
        let limit = self.seconds.map(|seconds| Duration::from_secs(seconds) / count);
        let states_max = if limit.is_some() { STATES_MAX } else { self.states };
        let mut states = 0;
        for scope in &scopes {
            let start = SystemClock.now();
            let passed = || SystemClock.now().since(start);
            println!("{scope}");
            match search(scope, states_max, || limit.is_some_and(|limit| passed() >= limit)) {
                Ok(report) => {
                    states += report.states;
                    println!("    {report}; {:.1} s", passed().as_secs_f64());
                }
                Err(counterexample) => {
                    println!("{counterexample}");
                    return false;
                }
            }
        }
        println!("{states} states, no violation");
        true
    }
}
