//! The model checker for the Raft core. It searches one scope after the other. `--help` lists the options.

use std::process::ExitCode;
use std::time::Duration;

use sim::check_raft::{SCOPES, Scope, search};
use util::clock::{Clock, SystemClock};

/// The text of `--help`.
const HELP: &str = "\
Try all runs of three or four Raft nodes within bounds, and check that no property is violated.

  --scope NAME       search only this scope (all scopes)
  --states N         maximum number of states for each scope (1000000)
  --seconds N        time limit for all scopes together, instead of --states
  --terms N          bounds of the scopes: number of new terms,
  --commands N       commands of clients,
  --crashes N        crashes,
  --compactions N    compactions of a log,
  --transfers N      requests for a leader transfer,
  --beats N          and rounds of heartbeats

The exit code is 0 if no property was violated.";

/// The options of the command line.
struct Options {
    scopes: Vec<Scope>,
    states: usize,
    seconds: Option<u64>,
}

/// The maximum number of states, which fit into three gibibytes.
const STATES_MAX: usize = 10_000_000;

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
    // The violation contains the message of the panic, so the panic itself prints nothing.
    std::panic::set_hook(Box::new(|_| {}));
    let count = u32::try_from(options.scopes.len()).expect("scopes are few");
    let limit = options.seconds.map(|seconds| Duration::from_secs(seconds) / count);
    let mut states = 0;
    for scope in &options.scopes {
        let start = SystemClock.now();
        let passed = || SystemClock.now().since(start);
        say(&scope.to_string());
        match search(scope, options.states, || limit.is_some_and(|limit| passed() >= limit)) {
            Ok(report) => {
                states += report.worlds;
                say(&format!("    {report}; {:.1} s", passed().as_secs_f64()));
            }
            Err(counterexample) => {
                say(&counterexample.to_string());
                return ExitCode::FAILURE;
            }
        }
    }
    say(&format!("{states} states, no violation"));
    ExitCode::SUCCESS
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options { scopes: SCOPES.to_vec(), states: 1_000_000, seconds: None };
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or(format!("{name} needs a value"))?;
        if name == "--scope" {
            options.scopes.retain(|scope| scope.name == value);
            if options.scopes.is_empty() {
                let names = SCOPES.map(|scope| scope.name).join(", ");
                return Err(format!("unknown scope {value}; the scopes are {names}"));
            }
            continue;
        }
        let number: u64 = value.parse().map_err(|_| format!("{name} needs a number"))?;
        match name.as_str() {
            "--states" => options.states = usize::try_from(number).unwrap_or(STATES_MAX),
            "--seconds" => {
                options.seconds = Some(number);
                options.states = STATES_MAX;
            }
            _ => bound(&mut options.scopes, &name, number)?,
        }
    }
    Ok(options)
}

/// Sets one bound of all scopes.
fn bound(scopes: &mut [Scope], name: &str, number: u64) -> Result<(), String> {
    let times = u8::try_from(number).map_err(|_| format!("{name} must be less than 256"))?;
    for scope in scopes {
        match name {
            "--terms" => scope.terms = number,
            "--commands" => scope.limits.commands = times,
            "--crashes" => scope.limits.crashes = times,
            "--compactions" => scope.limits.compactions = times,
            "--transfers" => scope.limits.transfers = times,
            "--beats" => scope.limits.beats = times,
            _ => return Err(format!("unknown option {name}")),
        }
    }
    Ok(())
}

/// Prints a text. No other function of this program prints.
fn say(text: &str) {
    #![expect(clippy::print_stdout, reason = "it is what the program is for")]
    println!("{text}");
}
