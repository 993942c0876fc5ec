//! Simulates whole stores, with one seed or with many. `--help` lists the options.
//!
//! Every fourth seed also runs as a bank. Every hundredth seed runs twice and must produce the same run.

use std::fmt::Debug;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Mutex;

use sim::bank;
use sim::marks::{self, Reached};
use sim::outcome::Failure;
use sim::store::{Counts, Kind, LINES, Run, SchedulerCounts, run_in};
use sim::swarm::Seeds;
use util::clock::{Clock, SystemClock};
use util::mark;

/// The text of `--help`.
const HELP: &str = "\
Simulate whole stores with faults, and check that no property is violated.

  --seed N             run the seed N twice, and print the events before a violation
  --bank N             the same for the bank with the seed N: transactions on the simulated stores
  --from N             first seed of many (1)
  --count N            number of seeds (200)
  --seconds N          run new seeds for N seconds, instead of --from and --count
  --cores N            number of seeds that run at the same time (1)
  --lines N            number of events that a violation prints (80)
  --keep-going 1       continue after a violation
  --only-bank 1        run the seeds only as banks
  --hard 1             make several faults as severe as in real clusters
  --real-scheduler 1   use the real scheduler instead of random operators

The exit code is 0 if no property was violated and every expected event was frequent enough.";

/// The options of the command line.
#[derive(Clone, Copy)]
struct Options {
    seed: Option<u64>,
    bank: Option<u64>,
    only_bank: bool,
    kind: Kind,
    seeds: Seeds,
    cores: usize,
    lines: usize,
    keep_going: bool,
}

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--help") {
        say(HELP);
        return ExitCode::SUCCESS;
    }
    let options = match parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(problem) => {
            say(&problem);
            return ExitCode::from(2);
        }
    };
    // The failure contains the message of the panic, so the panic itself prints nothing.
    std::panic::set_hook(Box::new(|_| {}));
    match (options.seed, options.bank) {
        (Some(seed), _) => replay(seed, &options),
        (None, Some(seed)) => replay_bank(seed, &options),
        (None, None) => simulate(&options),
    }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options {
        seed: None,
        bank: None,
        only_bank: false,
        kind: Kind::default(),
        seeds: Seeds { from: 1, count: 200, seconds: None },
        cores: 1,
        lines: LINES,
        keep_going: false,
    };
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or(format!("{name} needs a value"))?;
        let value: u64 = value.parse().map_err(|_| format!("{name} needs a number"))?;
        match name.as_str() {
            "--seed" => options.seed = Some(value),
            "--bank" => options.bank = Some(value),
            "--real-scheduler" => options.kind.has_real_scheduler = value > 0,
            "--hard" => options.kind.is_hard = value > 0,
            "--only-bank" => options.only_bank = value > 0,
            "--seconds" => options.seeds.seconds = Some(value),
            "--cores" => options.cores = size(value).max(1),
            "--from" => options.seeds.from = value,
            "--count" => options.seeds.count = value,
            "--lines" => options.lines = size(value),
            "--keep-going" => options.keep_going = value > 0,
            _ => return Err(format!("unknown option {name}")),
        }
    }
    Ok(options)
}

fn size(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

impl Options {
    fn stores(&self, seed: u64) -> Result<(Run, SchedulerCounts), Box<Failure>> {
        run_in(self.kind, seed, self.lines)
    }

    fn bank(&self, seed: u64) -> Result<bank::Run, Box<Failure>> {
        bank::run_in(self.kind, seed, self.lines)
    }
}

/// Runs a seed, once or twice. Returns an error if a property is violated or if the two runs differ.
fn examine<R: PartialEq + Debug>(
    seed: u64,
    is_twice: bool,
    run: impl Fn(u64) -> Result<R, Box<Failure>>,
) -> Result<R, String> {
    let run = |seed| run(seed).map_err(|failure| failure.to_string());
    let first = run(seed)?;
    if is_twice {
        let second = run(seed)?;
        if first != second {
            return Err(format!("two runs of seed {seed} differ: {first:?}, {second:?}"));
        }
    }
    Ok(first)
}

/// Prints the result of a seed, and returns the exit code.
fn finish(ended: Result<String, String>) -> ExitCode {
    let (text, code) = match ended {
        Ok(text) => (text, ExitCode::SUCCESS),
        Err(problem) => (problem, ExitCode::FAILURE),
    };
    say(&text);
    code
}

fn replay(seed: u64, options: &Options) -> ExitCode {
    let examined = examine(seed, true, |seed| options.stores(seed));
    finish(examined.map(|(Run { counts, trace }, scheduler_counts)| {
        let text = format!("seed {seed}: no violation, trace hash {trace:016x}\n{counts}");
        if options.kind.has_real_scheduler {
            format!("{text}\nscheduler: {scheduler_counts}")
        } else {
            text
        }
    }))
}

fn replay_bank(seed: u64, options: &Options) -> ExitCode {
    let examined = examine(seed, true, |seed| options.bank(seed));
    finish(examined.map(|bank::Run { counts, trace }| {
        format!("bank {seed}: no violation, trace hash {trace:016x}\n{counts}")
    }))
}

/// The sums of all runs.
#[derive(Default)]
struct Sum {
    counts: Counts,
    scheduler_counts: SchedulerCounts,
    banks: bank::Counts,
    marks: Reached,
    failures: u64,
}

impl Sum {
    /// Adds the marks that this thread has reached since the last call.
    fn add_marks(&mut self) {
        for (name, count) in mark::take() {
            *self.marks.entry(name).or_default() += count;
        }
    }

    /// Returns what no seed has covered.
    fn gaps(&self) -> String {
        let (pairs, all) = self.counts.pairs.missing();
        let count = pairs.len();
        let pairs: Vec<String> = pairs.into_iter().map(|pair| format!("\n  {pair}")).collect();
        let marks = marks::missing(&self.marks).map(|text| format!("\n{text}")).unwrap_or_default();
        format!(
            "{count} of {all} pairs of a fault and an activity never occurred:{}{marks}",
            pairs.concat()
        )
    }
}

fn simulate(options: &Options) -> ExitCode {
    let start = SystemClock.now();
    let sum = Mutex::new(Sum::default());
    options.seeds.each(options.cores, |seed| {
        let is_twice = seed.is_multiple_of(100);
        let mut problems = Vec::new();
        if !options.only_bank {
            match examine(seed, is_twice, |seed| options.stores(seed)) {
                Ok((run, scheduler_counts)) => {
                    let mut sum = sum.lock().expect("no thread panics with the lock");
                    sum.counts += run.counts;
                    sum.scheduler_counts += scheduler_counts;
                }
                Err(problem) => problems.push(problem),
            }
        }
        if !options.kind.has_real_scheduler && (options.only_bank || seed.is_multiple_of(4)) {
            match examine(seed, is_twice, |seed| options.bank(seed)) {
                Ok(run) => sum.lock().expect("no thread panics with the lock").banks += run.counts,
                Err(problem) => problems.push(problem),
            }
        }
        for problem in &problems {
            say(problem);
        }
        let mut all = sum.lock().expect("no thread panics with the lock");
        all.failures += problems.len() as u64;
        all.add_marks();
        drop(all);
        if problems.is_empty() || options.keep_going {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    let sum = sum.into_inner().expect("no thread panics with the lock");
    let seconds = SystemClock.now().since(start).as_secs_f64();
    let mut missing = Vec::new();
    if !options.only_bank {
        let minutes = sum.counts.millis / 60_000;
        say(&format!("{}\n{seconds:.1} s for {minutes} simulated minutes", sum.counts));
        // With the real scheduler, no snapshot is damaged on disk, and its own counts show what is missing.
        if !options.kind.has_real_scheduler {
            missing.extend(sum.counts.missing());
        }
    }
    if options.kind.has_real_scheduler {
        say(&format!("scheduler: {}", sum.scheduler_counts));
        missing.extend(sum.scheduler_counts.missing());
    } else {
        say(&format!("banks: {}", sum.banks));
        missing.extend(sum.banks.missing());
    }
    if !options.only_bank {
        say(&sum.gaps());
    }
    if sum.failures > 0 {
        say(&format!("{} seeds failed", sum.failures));
        return ExitCode::FAILURE;
    }
    if !missing.is_empty() {
        say(&format!(
            "the run proves too little, because these events were too rare: {}",
            missing.join(", ")
        ));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Prints a text. No other function of this program prints.
fn say(text: &str) {
    #![expect(clippy::print_stdout, reason = "it is what the program is for")]
    println!("{text}");
}
