//! Simulates the Raft core alone: one thread runs many nodes of one group, and everything around
//! them is simulated.
//!
//! ```text
//!              ┌────────────────────── Simulation ───────────────────────┐
//!   seed ────► │ Params   probabilities and configuration                │
//!              │ Network  links that lose, repeat, reorder, block        │
//!              │ Machine  RawNode + Disk + State + a clock, twelve times │ ───► trace hash
//!              │ Client   writes, reads through ReadIndex and leases     │ ───► counts
//!              │ Checks   all properties, checked after each step        │ ───► or a violation
//!              └─────────────────────────────────────────────────────────┘
//! ```
//!
//! A *step* is one event: a message arrives, time passes, a disk completes a write, a state machine
//! applies, a client sends a request, a machine crashes, a link breaks. A run has two phases. In
//! the *safety phase* every fault may occur, as often as the seed's [`Params`] say, and every
//! property must hold after each step. In the *liveness phase* all faults are repaired. The group
//! must then elect a leader, commit new commands and bring all members to the same log, within a
//! limit of ticks.
//!
//! The drivers of the machines follow the contract of the [`raft`] crate exactly, and use every
//! freedom that it leaves. They take each `Ready` late, complete writes and applies late and report
//! several of them together, and their transports send wrong reports.
//!
//! The simulation does not include disks that lose synced data, forged messages, or nodes that
//! return without their disk. Raft makes no guarantees for these cases.

pub(crate) mod check;
mod client;
mod counts;
pub(crate) mod disk;
mod drive;
mod group;
mod liveness;
pub(crate) mod machine;
mod nemesis;
mod network;
mod params;
mod simulation;
pub(crate) mod state;

pub use check::{Property, Violation};
pub use counts::Counts;
pub use params::Params;

use simulation::Simulation;

use crate::outcome::{self, Failure, RunInfo};

/// The last index of the history with which every group starts, like the regions of a store.
pub(crate) const FIRST_INDEX: raft::Index = 5;

/// The term of that history.
pub(crate) const FIRST_TERM: raft::Term = 5;

/// The default number of steps in the safety phase.
pub const STEPS: u64 = 20_000;

/// The result of a successful run.
pub type Run = outcome::Run<Counts>;

/// The default number of events that a failure contains.
pub const LINES: usize = 60;

/// Runs `seed` with a safety phase of `steps` steps. A failure contains the last `lines` events.
pub fn run(seed: u64, steps: u64, lines: usize) -> Result<Run, Box<Failure>> {
    outcome::run_traced(lines, |lines| play(seed, steps, lines))
}

/// Runs `seed` once. Unless `lines` is zero, the run is recorded, and gets an HTML trace.
pub fn play(seed: u64, steps: u64, lines: usize) -> Result<Run, Box<Failure>> {
    let others = if steps == STEPS { String::new() } else { format!(" STEPS={steps}") };
    let replay = format!("make simulate OF=raft SEED={seed}{others}");
    let info = RunInfo { seed, replay, noun: "node", lines };
    let mut simulation =
        Simulation::new(seed, steps, lines).map_err(|violation| info.failure(violation))?;
    let verdict = outcome::catch_panic(&check::CORE, || {
        for _ in 0..steps {
            simulation.step()?;
        }
        simulation.recover()
    });
    let after = format!("{} steps", simulation.counts.steps);
    info.finish(verdict.map(|()| simulation.counts), after, &simulation.trace)
}
