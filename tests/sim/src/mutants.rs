//! Shared by the two `mutants` programs: runs a child process with a planted bug, and reads its
//! result.
//!
//! An environment variable selects the bug, and a process reads the variable only once. Therefore
//! each bug has its own child process. A child that finds a violation prints `seed|property|what
//! was seen`, and fails.

use std::process::Command;

use util::clock::{Clock, SystemClock};

/// The violation that a child process has found.
#[derive(Debug)]
pub struct Finding {
    /// The seed of the run.
    pub seed: String,
    /// The name of the violated property.
    pub property: String,
    /// What the child has observed.
    pub why: String,
}

/// Runs this program again as a child process, with `--child`, more arguments, and the given bug or
/// none. Returns the violation, if the child has found one, and the time in seconds.
///
/// # Panics
///
/// Panics if the program cannot start itself.
pub fn run_child(arguments: &[&str], bug: Option<u32>) -> (Option<Finding>, f64) {
    let clock = SystemClock;
    let start = clock.now();
    let program = std::env::current_exe().expect("a program knows its own path");
    let mut command = Command::new(program);
    command.arg("--child").args(arguments).env_remove("TINYKV_MUTANT");
    if let Some(bug) = bug {
        command.env("TINYKV_MUTANT", bug.to_string());
    }
    let output = command.output().expect("a program can start itself");
    let seconds = clock.now().since(start).as_secs_f64();
    if output.status.success() {
        return (None, seconds);
    }
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let mut parts = text.splitn(3, '|').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_else(|| "the process crashed".into());
    (Some(Finding { seed: next(), property: next(), why: next() }), seconds)
}
