//! Builds the tests of a lesson, and runs each in a process of its own, so that an endless loop fails only that test.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use serde::Deserialize;

use super::output::{self, wrap};
use super::{Options, Outcomes, variable};
use crate::Result;

/// Starts a test. A loop that allocates must not exhaust the machine's memory, but not every system has this limit.
const LAUNCH: &str = r#"ulimit -d 2097152 2>/dev/null; exec "$0" "$@" 2>&1"#;

/// After this time, the student is told that a test is still running.
const SLOW: Duration = Duration::from_secs(20);

/// What the cluster of a test runs on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    /// The tests have no cluster.
    None,
    Simulated,
    /// Real threads and RocksDB.
    Real,
}

/// The result of one test.
pub(super) struct Outcome {
    pub(super) has_passed: bool,
    /// What the test has printed, as far as a student needs it.
    pub(super) output: String,
}

impl Outcome {
    /// Returns the number of events or steps to which a failure was shrunk.
    pub(super) fn history_length(&self) -> Option<u64> {
        let mut lines = self.output.lines();
        let line = lines.find_map(|line| line.strip_prefix("The shortest history found has "))?;
        let (before, _) = line.split_once(" events").or_else(|| line.split_once(" steps"))?;
        before.rsplit(' ').next()?.parse().ok()
    }

    /// Returns the seed with which a failure can be replayed.
    pub(super) fn seed(&self) -> Option<u64> {
        let command = self.output.lines().find_map(|line| line.strip_prefix("replay with: "))?;
        command.split(' ').find_map(|word| word.strip_prefix("SEED="))?.parse().ok()
    }
}

/// One run of the tests that some arguments of `cargo test` select.
pub(super) struct Suite<'a> {
    pub(super) root: &'a Path,
    pub(super) lesson: &'a str,
    pub(super) options: &'a Options,
    pub(super) backend: Backend,
}

/// A test binary, as Cargo reports it.
#[derive(Deserialize)]
struct Binary {
    executable: PathBuf,
    manifest_path: PathBuf,
    profile: Profile,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

impl Binary {
    fn package(&self) -> &Path {
        self.manifest_path.parent().expect("a manifest is in a directory")
    }
}

impl Suite<'_> {
    /// `arguments` are those of Cargo, and after `--` the filters for the names of tests.
    pub(super) fn run(&self, arguments: &str) -> Result<Outcomes> {
        let (targets, filters) = arguments.split_once(" -- ").unwrap_or((arguments, ""));
        let mut outcomes = Outcomes::new();
        for binary in self.build(targets)? {
            let tests = self.list(&binary, filters)?;
            outcomes.extend(self.run_all(&binary, &tests));
        }
        Ok(outcomes)
    }

    fn build(&self, targets: &str) -> Result<Vec<Binary>> {
        let mut cargo = Command::new(variable("CARGO").unwrap_or_else(|| "cargo".to_owned()));
        cargo.args(["test", "--no-run", "--message-format=json-render-diagnostics"]);
        cargo.args(targets.split_whitespace());
        if self.backend != Backend::None {
            cargo.args(variable("CLUSTER_OPTIONS"));
        }
        if self.backend != Backend::Real {
            cargo.arg("--no-default-features");
        }
        if !self.options.is_quiet {
            cargo.stderr(Stdio::inherit());
        }
        let Output { status, stdout, stderr } = cargo.output()?;
        if !status.success() {
            let messages = String::from_utf8_lossy(&stderr);
            let first = messages.lines().find(|line| line.starts_with("error"));
            return Err(first.unwrap_or("the tests do not compile").into());
        }
        let messages = String::from_utf8(stdout)?;
        let binaries =
            messages.lines().filter_map(|line| serde_json::from_str::<Binary>(line).ok());
        Ok(binaries.filter(|binary| binary.profile.test).collect())
    }

    fn list(&self, binary: &Binary, filters: &str) -> Result<Vec<String>> {
        let mut list = Command::new(&binary.executable);
        list.args(["--list", "--format", "terse"]).args(filters.split_whitespace());
        let listed = String::from_utf8(list.output()?.stdout)?;
        let suffix = self.options.only.as_ref().map(|only| format!("::{only}")).unwrap_or_default();
        let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(tests.filter(|test| test.ends_with(&suffix)).map(str::to_owned).collect())
    }

    fn run_all(&self, binary: &Binary, tests: &[String]) -> Outcomes {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let jobs = if self.backend == Backend::Real { 2 } else { cores };
        let next = AtomicUsize::new(0);
        let is_any_stuck = AtomicBool::new(false);
        let work = || {
            let taken = std::iter::from_fn(|| tests.get(next.fetch_add(1, Relaxed)));
            let run = |test: &String| {
                (short_name(test).to_owned(), self.run_one(binary, test, &is_any_stuck))
            };
            taken.map(run).collect::<Vec<_>>()
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            workers.into_iter().flat_map(|it| it.join().expect("a worker does not panic")).collect()
        })
    }

    /// Runs a test, and prints its line.
    fn run_one(&self, binary: &Binary, test: &str, is_any_stuck: &AtomicBool) -> Outcome {
        let name = short_name(test);
        // One endless loop usually blocks all tests.
        let patience =
            if is_any_stuck.load(Relaxed) { Some("1".to_owned()) } else { variable("STUCK_AFTER") };
        let mut command = self.command(binary, test, patience.as_deref().unwrap_or("5"));
        let (has_passed, whole) = self.announce_if_slow(name, || execute(&mut command));
        let package = binary.package().strip_prefix(self.root).unwrap_or(binary.package());
        let mut lines = output::shorten(&whole, self.root, package);
        if has_passed {
            let is_note =
                |line: &&String| line.starts_with("Verdict: ") || line.starts_with(output::PAGE);
            let notes: Vec<_> =
                lines.iter().filter(is_note).map(|it| format!("\n       {it}")).collect();
            self.say(&format!("ok     {name}{}", notes.concat()));
            return Outcome { has_passed, output: lines.join("\n") };
        }
        let expected = output::expectation(binary.package(), test);
        if output::abort(&lines).is_some() {
            is_any_stuck.store(true, Relaxed);
            // The process has ended without its page. A traced run writes the page as it goes.
            let (_, traced) = execute(self.command(binary, test, "1").env("TRACE", "1"));
            lines.extend(output::unfinished_page(&traced));
        }
        let reason = output::reason(&lines, expected.as_deref()).map(|it| format!(": {it}"));
        self.say(&format!("FAILED {name}{}", reason.unwrap_or_default()));
        if let Some(expected) = expected {
            lines.insert(0, wrap(&format!("Expected: {expected}")));
        }
        Outcome { has_passed, output: lines.join("\n") }
    }

    /// The watchdog in `tests/support` ends the test after `stuck_after` seconds without progress.
    fn command(&self, binary: &Binary, test: &str, stuck_after: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", LAUNCH]).arg(&binary.executable).current_dir(binary.package());
        command.args(["--exact", test, "--include-ignored", "--nocapture", "--test-threads", "1"]);
        command.env("STUCK_AFTER", stuck_after).env("RUST_BACKTRACE", "1");
        command.env("LESSON", self.lesson).env("SEEDS", self.options.seeds.to_string());
        if self.options.is_quiet {
            command.env("SEED", self.options.seed.to_string());
        }
        if self.backend == Backend::Real {
            command.env("BACKEND", "real");
        }
        command
    }

    fn announce_if_slow<T>(&self, name: &str, run: impl FnOnce() -> T) -> T {
        let (running, ended) = sync_channel::<()>(0);
        thread::scope(|scope| {
            scope.spawn(move || {
                if ended.recv_timeout(SLOW) == Err(RecvTimeoutError::Timeout) {
                    self.say(&format!("       still running: {name}"));
                }
            });
            let result = run();
            drop(running);
            result
        })
    }

    fn say(&self, text: &str) {
        if !self.options.is_quiet {
            println!("{text}");
        }
    }
}

/// Returns whether a test has passed, and its output.
fn execute(command: &mut Command) -> (bool, String) {
    let Output { status, stdout, .. } = match command.output() {
        Ok(output) => output,
        Err(error) => return (false, format!("The test cannot be started: {error}")),
    };
    let text = String::from_utf8_lossy(&stdout).into_owned();
    // The exit code proves nothing, because the code under test may call `exit(0)`.
    if status.success() && !text.lines().any(|line| line.starts_with("test result: ok. 1 passed")) {
        return (false, format!("{text}\nThe process has exited before the end of the test."));
    }
    (status.success(), text)
}

/// Returns the name of a test within its lesson.
fn short_name(test: &str) -> &str {
    let test = test.strip_prefix("tests::").unwrap_or(test);
    let within = test.split_once("project").and_then(|(_, rest)| rest.split_once("::"));
    within.map_or(test, |(_, name)| name)
}

#[test]
fn a_test_passes_only_if_it_reaches_its_end() {
    let passes = |script| execute(Command::new("sh").args(["-c", script])).0;
    assert!(passes("echo 'test result: ok. 1 passed; 0 failed'"));
    assert!(!passes("echo 'test result: ok. 0 passed; 0 failed'"));
    assert!(!passes("echo 'running 1 test'; exit 0"));
}
