//! Shows that the simulation of whole stores can find bugs. The program enables one planted bug after the other, and
//! prints which property finds each bug, and after which time.
//!
//! An environment variable selects the bug, so each bug runs in a child process. The table is Markdown, for
//! `docs/simulation.md`. The program fails if a bug is not found.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Mutex;

use sim::mutants::{Finding, run_child};
use sim::store::Violation;
use sim::swarm::Seeds;
use sim::{bank, store};

/// The bugs of `util::Mutant` that this simulation must find. The tests of snapshots find bug 16.
const BUGS: [(u32, &str); 12] = [
    (9, "the applied index is written in a separate batch"),
    (10, "log entries are deleted before the data that they produced is on disk"),
    (11, "the epoch is not checked when a command is applied"),
    (12, "the epoch is not checked when a read is served"),
    (13, "a split does not check its key"),
    (14, "no tombstone is written for a removed peer"),
    (15, "a snapshot is accepted whose range overlaps another region"),
    (17, "a response is matched by its index alone"),
    (18, "the lease is kept during a leader transfer"),
    (25, "a change of a region's state is not synced"),
    (27, "a write may be proposed in another term than the term of its snapshot"),
    (29, "a snapshot that was built during a split is sent after the split"),
];

/// The bugs that the bank must find: the bugs in transactions, and the bug in the stores that affects transactions
/// most.
const BANK_BUGS: [(u32, &str); 5] = [
    (19, "a rollback leaves no record"),
    (20, "write conflicts are detected only after the start timestamp, not at it"),
    (21, "a read ignores locks"),
    (22, "the status of a transaction is checked without its latch"),
    (27, "a write may be proposed in another term than the term of its snapshot"),
];

/// The simulation that runs: clients with registers and lists, or the bank.
#[derive(Clone, Copy)]
enum Play {
    Stores,
    Bank,
}

impl Play {
    fn name(self) -> &'static str {
        match self {
            Play::Stores => "stores",
            Play::Bank => "bank",
        }
    }

    /// Returns the violation of a seed, if there is one.
    fn run(self, seed: u64) -> Option<Violation> {
        match self {
            Play::Stores => store::run(seed, 0).err().map(|failure| failure.violation),
            Play::Bank => bank::run(seed, 0).err().map(|failure| failure.violation),
        }
    }
}

/// The number of seeds without a bug.
const BASELINE: u64 = 200;

/// The maximum number of seeds for each bug.
const SEEDS_MAX: u64 = 20_000;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    match arguments.next().as_deref() {
        Some("--child") => {
            let is_bank = arguments.next().as_deref() == Some(Play::Bank.name());
            let play = if is_bank { Play::Bank } else { Play::Stores };
            child(play, arguments.next().and_then(|count| count.parse().ok()))
        }
        Some(number) => parent(number.parse().ok()),
        None => parent(None),
    }
}

/// Runs seeds on two threads until one fails, and prints the seed and the violation.
fn child(play: Play, count: Option<u64>) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let count = count.unwrap_or(SEEDS_MAX);
    let found = Mutex::new(None);
    Seeds { from: 1, count, seconds: None }.each(2, |seed| {
        let Some(violation) = play.run(seed) else { return ControlFlow::Continue(()) };
        let mut found = found.lock().expect("no thread panics with the lock");
        // A seed that was already running may be smaller.
        if found.as_ref().is_none_or(|(first, _)| seed < *first) {
            *found = Some((seed, violation));
        }
        ControlFlow::Break(())
    });
    match found.into_inner().expect("no thread has panicked with the lock") {
        None => ExitCode::SUCCESS,
        Some((seed, violation)) => {
            let detail: String = violation.detail.chars().take(160).collect();
            say(&format!("{seed}|{}|{}", violation.property.name, one_line(&detail)));
            ExitCode::FAILURE
        }
    }
}

fn one_line(text: &str) -> String {
    text.replace(['\n', '|'], " ")
}

/// Runs one child without a bug and one for each bug, or only one for the bug `only`.
fn parent(only: Option<u32>) -> ExitCode {
    say("| in | bug | what it does | killed by | seed | seconds | observation |");
    say("|---|---|---|---|---:|---:|---|");
    let (mut killed, mut all) = (0, 0);
    for (play, bugs) in [(Play::Stores, &BUGS[..]), (Play::Bank, &BANK_BUGS)] {
        let name = play.name();
        if only.is_none() {
            let (baseline, seconds) = run_child(&[name, &BASELINE.to_string()], None);
            if let Some(Finding { seed, property, why }) = baseline {
                say(&format!("| {name} | none | | **{property}** in seed {seed}: {why} |"));
                return ExitCode::FAILURE;
            }
            let what = "the code as it is | nothing";
            say(&format!("| {name} | none | {what} | {BASELINE} | {seconds:.1} | |"));
        }
        for (bug, what) in bugs.iter().filter(|(bug, _)| only.is_none_or(|only| only == *bug)) {
            let (finding, seconds) = run_child(&[name, &SEEDS_MAX.to_string()], Some(*bug));
            all += 1;
            let end = if let Some(Finding { seed, property, why }) = finding {
                killed += 1;
                format!("{property} | {seed} | {seconds:.1} | {why}")
            } else {
                format!("**nothing** | {SEEDS_MAX} | {seconds:.1} |")
            };
            say(&format!("| {name} | {bug} | {what} | {end} |"));
        }
    }
    say(&format!("\n{killed} of {all} planted bugs killed by the simulation of whole stores."));
    if killed == all { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints a text. No other function of this program prints.
fn say(text: &str) {
    #![expect(clippy::print_stdout, reason = "it is what the program is for")]
    println!("{text}");
}
