//! Shows that the simulation and the model checker of the Raft core can find bugs. The program enables one planted
//! bug after the other, and runs seeds until a property is violated.
//!
//! `util::Mutant` lists the planted bugs. An environment variable selects the bug, and a process reads the variable
//! only once, so each bug runs in a child process. First the program runs seeds without a bug, which must not fail.
//! The program fails if a bug is not found.
//!
//! Then the model checker ([`sim::check_raft`]) must find the same bugs.

use std::process::ExitCode;

use sim::check_raft::{SCOPES, search};
use sim::mutants::{Finding, run_child};
use sim::raft::{LINES, STEPS, run};

/// The planted bugs, and their effects.
const BUGS: [(u32, &str); 10] = [
    (1, "a leader commits an entry of an older term by counting copies"),
    (2, "a vote is not persisted"),
    (3, "an append is acknowledged before it is on disk"),
    (4, "a restarted node forgets its vote"),
    (5, "a node campaigns with a membership change that it has not applied"),
    (6, "a pre-vote does not compare the logs"),
    (7, "a snapshot older than the commit index is accepted"),
    (8, "an append with known entries truncates the entries after them"),
    (28, "a restarted node votes at once, although a lease may still rely on it"),
    (33, "entries may be written with an older hard state"),
];

/// The maximum number of seeds for each bug.
const SEEDS_MAX: u64 = 100_000;

/// The number of seeds without a bug.
const BASELINE: u64 = 1000;

/// The maximum number of states in each scope for each bug.
const STATES_MAX: usize = 1_000_000;

/// The argument of a child process that runs the model checker.
const SEARCH: &str = "search";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    match (arguments.next().as_deref(), arguments.next()) {
        (Some("--child"), Some(what)) if what == SEARCH => search_all(),
        (Some("--child"), Some(seeds)) => child(seeds.parse().unwrap_or(BASELINE)),
        (None, _) => parent(),
        _ => {
            say("this program takes no arguments");
            ExitCode::from(2)
        }
    }
}

/// Runs seeds until one fails, and prints the seed and the violation.
fn child(seeds: u64) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    for seed in 1..=seeds {
        if let Err(failure) = run(seed, STEPS, LINES) {
            let property = failure.violation.property.name;
            let why = failure.violation.detail.lines().next().unwrap_or_default().to_owned();
            say(&format!("{seed}|{property}|{why}"));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Searches one scope after the other until a property is violated, and prints the scope and the violation.
fn search_all() -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    for scope in SCOPES {
        if let Err(found) = search(&scope, STATES_MAX, || false) {
            let (name, worlds) = (scope.name, found.worlds);
            let property = found.violation.property.name;
            let why = found.violation.detail.lines().next().unwrap_or_default();
            say(&format!("{name}, {worlds}|{property}|{why}"));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn parent() -> ExitCode {
    say("| bug | what it does | killed by | seeds | seconds | observation |");
    say("|---|---|---|---:|---:|---|");
    let (baseline, seconds) = run_child(&[&BASELINE.to_string()], None);
    if let Some(finding) = baseline {
        say(&format!(
            "| none | | **{}** in seed {}: {} |",
            finding.property, finding.seed, finding.why
        ));
        return ExitCode::FAILURE;
    }
    say(&format!("| none | the code as it is | nothing | {BASELINE} | {seconds:.1} | |"));
    let mut survivors = 0;
    for (bug, what) in BUGS {
        let (finding, seconds) = run_child(&[&SEEDS_MAX.to_string()], Some(bug));
        if let Some(Finding { seed, property, why }) = finding {
            say(&format!("| {bug} | {what} | {property} | {seed} | {seconds:.1} | {why} |"));
        } else {
            survivors += 1;
            say(&format!("| {bug} | {what} | **nothing** | {SEEDS_MAX} | {seconds:.1} | |"));
        }
    }
    let killed = BUGS.len() - survivors;
    let all = BUGS.len();
    say(&format!("\n{killed} of {all} planted bugs killed by the simulation of the core.\n"));
    survivors += run_model_checker();
    if survivors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the model checker for all bugs, and returns how many were not found.
fn run_model_checker() -> usize {
    say("| bug | killed by | scope, states | seconds | observation |");
    say("|---|---|---|---:|---|");
    let mut survivors = 0;
    for (bug, _) in BUGS {
        let (finding, seconds) = run_child(&[SEARCH], Some(bug));
        if let Some(Finding { seed, property, why }) = finding {
            say(&format!("| {bug} | {property} | {seed} | {seconds:.1} | {why} |"));
        } else {
            survivors += 1;
            say(&format!("| {bug} | **nothing** | | {seconds:.1} | |"));
        }
    }
    let killed = BUGS.len() - survivors;
    say(&format!("\n{killed} of {} planted bugs killed by the model checker.", BUGS.len()));
    survivors
}

/// Prints a text. No other function of this program prints.
fn say(text: &str) {
    #![expect(clippy::print_stdout, reason = "it is what the program is for")]
    println!("{text}");
}
