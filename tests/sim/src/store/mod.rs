//! Simulates whole stores in one thread and from one seed: many regions, disks, snapshots and a
//! scheduler.
//!
//! ```text
//!          ┌────── test_support::stores::SimulatedCluster ──────┐ ──► trace hash
//! seed ──► │ machines, network, snapshot files, scheduler, time │ ──► counts
//!          └────────────────────────────────────────────────────┘
//!              ▲ commands          ▲ faults, operators       │ after each event
//!          Workload             Nemesis                      ▼
//!          registers, lists     crashes, cuts, splits      Checks ──► or a violation
//! ```
//!
//! [`run`] lets a seed decide everything. In the first phase every fault may occur, and every property must hold after
//! each event. In the final phase all faults are repaired. Then every region must get a leader, every command a
//! response, removed peers must be gone, and all replicas must be equal. At the end, the simulation checks the history
//! of the clients. [`run_in`] does the same in another [`Scenario`]: with harder faults, or with the real scheduler
//! instead of random operators.
//!
//! The simulation does not include RocksDB, gRPC, transactions, and disks that lose synced data.

pub(crate) mod check;
mod damage;
mod degraded;
mod hard;
mod hibernation;
mod liveness;
mod merges;
mod nemesis;
mod operators;
mod params;
mod real_scheduler;
pub(crate) mod simulation;
pub(crate) mod workload;

pub use check::{Property, Verdict, Violation};
pub use real_scheduler::SchedulerCounts;
pub use test_support::stores::Counts;

use test_support::stores::settings;

use self::simulation::Simulation;
use crate::outcome::{self, Failure, RunInfo};

/// The result of a successful run.
pub type Run = outcome::Run<Counts>;

/// The default number of events that a failure contains.
pub const LINES: usize = 80;

/// The scenario of the simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scenario {
    /// Whether several faults are as severe as in real clusters.
    pub is_hard: bool,
    /// Whether the real scheduler decides, instead of random operators.
    pub has_real_scheduler: bool,
}

impl Scenario {
    /// Returns the variables for `make simulate` that select this scenario.
    pub(crate) fn settings(self) -> String {
        let hard = if self.is_hard { "SCENARIO=hard " } else { "" };
        let scheduler = if self.has_real_scheduler { "SCHEDULER=real " } else { "" };
        format!("{hard}{scheduler}")
    }
}

/// Runs a seed in the default scenario. A failure contains the last `lines` events.
pub fn run(seed: u64, lines: usize) -> Result<Run, Box<Failure>> {
    run_in(Scenario::default(), seed, lines).map(|(run, _)| run)
}

/// Runs a seed, and also returns the counts of the real scheduler.
pub fn run_in(
    scenario: Scenario,
    seed: u64,
    lines: usize,
) -> Result<(Run, SchedulerCounts), Box<Failure>> {
    outcome::run_traced(lines, |lines| play(scenario, seed, lines))
}

/// Runs a seed once. Unless `lines` is zero, the run is recorded, and gets an HTML trace.
pub fn play(
    scenario: Scenario,
    seed: u64,
    lines: usize,
) -> Result<(Run, SchedulerCounts), Box<Failure>> {
    let replay = format!("make simulate {}SEED={seed}", scenario.settings());
    let info = RunInfo { seed, replay, noun: "store", lines };
    let mut simulation =
        Simulation::new(scenario, seed, lines).map_err(|violation| info.failure(violation))?;
    let verdict = outcome::catch_panic(&check::STORES, || {
        simulation.disturbed()?;
        simulation.check_majorities()?;
        simulation.recover()?;
        simulation.check_hibernation()
    });
    let scheduler_counts =
        simulation.real_scheduler.as_ref().map_or_default(|real_scheduler| real_scheduler.counts);
    let cluster = simulation.cluster;
    let at = cluster.now();
    let mut counts = cluster.counts;
    counts.millis = settings::whole_micros(at) / 1000;
    let after = format!("{} events, at {at:?}", counts.events);
    Ok((info.finish(verdict.map(|()| counts), after, &cluster.trace)?, scheduler_counts))
}
