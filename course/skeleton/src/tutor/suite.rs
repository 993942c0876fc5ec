//! Builds the tests of a lesson, and runs each in a process of its own, so that an endless loop fails only that test.

use std::io::{self, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use serde::Deserialize;

use super::output::{self, wrap};
use super::{Options, variable};
use crate::Result;

/// Starts a test. A loop that allocates must not exhaust the machine's memory, but not every system has this limit.
const LAUNCH: &str = r#"ulimit -d 2097152 2>/dev/null; exec "$0" "$@" 2>&1"#;

/// After this time, the student is told that a test is still running.
const SLOW: Duration = Duration::from_secs(20);

/// The reason for a failure that has left no message.
const EXITED: &str = "The process has exited before the end of the test.";

/// How much of the end of a test's output is kept. A loop that prints must not exhaust the memory of this process.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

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
    /// The last seed that the test has started, if it uses seeds.
    pub(super) seed: Option<u64>,
    /// What the test has printed, as far as a student needs it.
    pub(super) output: String,
    /// The score, if the test measures one and has passed.
    pub(super) score: Option<String>,
}

impl Outcome {
    /// Returns the number of events or steps to which a failure was shrunk.
    pub(super) fn history_length(&self) -> Option<u64> {
        let mut lines = self.output.lines();
        let line = lines.find_map(|line| line.strip_prefix("The shortest history found has "))?;
        let (before, _) = line.split_once(" event").or_else(|| line.split_once(" steps"))?;
        before.rsplit(' ').next()?.parse().ok()
    }

    pub(super) fn last_lines(&self, count: usize) -> Vec<&str> {
        let mut lines: Vec<&str> = self.output.lines().collect();
        lines.split_off(lines.len().saturating_sub(count))
    }

    /// Returns the path of the page of a failure.
    pub(super) fn page(&self) -> Option<&str> {
        self.output.lines().rev().find_map(|line| line.strip_prefix(output::PAGE))
    }
}

/// A test that is built.
pub(super) struct Test {
    binary: Binary,
    /// Its full name in the binary.
    path: String,
    backend: Backend,
}

impl Test {
    /// Returns its name within its lesson.
    pub(super) fn name(&self) -> &str {
        let path = self.path.strip_prefix("tests::").unwrap_or(&self.path);
        let within = path.split_once("project").and_then(|(_, rest)| rest.split_once("::"));
        within.map_or(path, |(_, name)| name)
    }
}

/// One process of a test.
pub(super) struct Run<'a> {
    pub(super) test: &'a Test,
    pub(super) seeds: Range<u64>,
    /// Whether the run belongs to a search for a failing seed. Then only a failure is printed, and it ends the search.
    pub(super) is_search: bool,
}

/// Builds and runs the tests of a lesson.
pub(super) struct Suite<'a> {
    pub(super) root: &'a Path,
    pub(super) lesson: &'a str,
    pub(super) options: &'a Options,
}

/// A test binary, as Cargo reports it.
#[derive(Clone, Deserialize)]
struct Binary {
    executable: PathBuf,
    manifest_path: PathBuf,
    profile: Profile,
}

#[derive(Clone, Deserialize)]
struct Profile {
    test: bool,
}

impl Binary {
    fn package(&self) -> &Path {
        self.manifest_path.parent().expect("a manifest is in a directory")
    }
}

impl Suite<'_> {
    /// Builds tests. `arguments` are those of Cargo, and after `--` the filters for the names of tests.
    pub(super) fn tests(&self, arguments: &str, backend: Backend) -> Result<Vec<Test>> {
        let (targets, filters) = arguments.split_once(" -- ").unwrap_or((arguments, ""));
        let mut tests = Vec::new();
        for binary in self.build(targets, backend)? {
            let paths = Self::list(&binary, filters)?.into_iter();
            tests.extend(paths.map(|path| Test { binary: binary.clone(), path, backend }));
        }
        // A test that has been renamed must not silently leave its lesson.
        let is_unused = |filter: &&str| !tests.iter().any(|test| test.path.contains(filter));
        if let Some(filter) = filters.split_whitespace().find(is_unused) {
            return Err(format!("lesson {} has no test {filter}", self.lesson).into());
        }
        if let Some(only) = &self.options.only {
            tests.retain(|test| test.path.ends_with(&format!("::{only}")));
        }
        Ok(tests)
    }

    fn build(&self, targets: &str, backend: Backend) -> Result<Vec<Binary>> {
        let mut cargo = Command::new(variable("CARGO").unwrap_or_else(|| "cargo".to_owned()));
        cargo.args(["test", "--no-run", "--message-format=json-render-diagnostics"]);
        cargo.args(targets.split_whitespace());
        if backend != Backend::None {
            cargo.args(variable("CLUSTER_OPTIONS"));
        }
        cargo.arg("--no-default-features");
        if backend == Backend::Real {
            cargo.arg("--features=rocksdb");
        }
        if self.options.is_quiet {
            cargo.arg("--color=never");
        } else {
            cargo.stderr(Stdio::inherit());
        }
        let Output { status, stdout, stderr } = cargo.output()?;
        if !status.success() {
            let messages = String::from_utf8_lossy(&stderr);
            let errors = messages.lines().skip_while(|line| !line.starts_with("error"));
            let lines: Vec<_> =
                ["the tests do not compile"].into_iter().chain(errors.take(20)).collect();
            return Err(lines.join("\n").into());
        }
        let messages = String::from_utf8(stdout)?;
        let binaries =
            messages.lines().filter_map(|line| serde_json::from_str::<Binary>(line).ok());
        Ok(binaries.filter(|binary| binary.profile.test).collect())
    }

    fn list(binary: &Binary, filters: &str) -> Result<Vec<String>> {
        let mut list = Command::new(&binary.executable);
        list.args(["--list", "--format", "terse"]).args(filters.split_whitespace());
        let listed = String::from_utf8(list.output()?.stdout)?;
        let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(tests.map(str::to_owned).collect())
    }

    /// Runs each test with the seeds of the options.
    pub(super) fn run_each<'t>(&self, tests: &'t [Test]) -> Vec<(&'t Test, Outcome)> {
        // `SEEDS=0` leaves out the clusters. Any other test would pass without doing anything.
        let seeds = self.options.seed..self.options.seed + self.options.seeds.max(1);
        self.run_all(|number| {
            Some(Run { test: tests.get(number)?, seeds: seeds.clone(), is_search: false })
        })
    }

    /// Executes the runs with the numbers from zero on, in parallel, until `numbered` returns none.
    pub(super) fn run_all<'t>(
        &self,
        numbered: impl Fn(usize) -> Option<Run<'t>> + Sync,
    ) -> Vec<(&'t Test, Outcome)> {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let is_real = numbered(0).is_some_and(|run| run.test.backend == Backend::Real);
        let jobs = if is_real { 2 } else { cores };
        let next = AtomicUsize::new(0);
        let is_any_stuck = AtomicBool::new(false);
        let is_over = AtomicBool::new(false);
        let work = || {
            let mut outcomes = Vec::new();
            while !is_over.load(Relaxed)
                && let Some(run) = numbered(next.fetch_add(1, Relaxed))
            {
                let outcome = self.run_one(&run, &is_any_stuck);
                is_over.fetch_or(run.is_search && !outcome.has_passed, Relaxed);
                outcomes.push((run.test, outcome));
            }
            outcomes
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            workers.into_iter().flat_map(|it| it.join().expect("a worker does not panic")).collect()
        })
    }

    /// Runs a test, and prints its line.
    fn run_one(&self, run: &Run<'_>, is_any_stuck: &AtomicBool) -> Outcome {
        let Test { binary, path, .. } = run.test;
        let name = run.test.name();
        // One endless loop usually blocks all tests.
        let patience =
            if is_any_stuck.load(Relaxed) { Some("1".to_owned()) } else { variable("STUCK_AFTER") };
        let mut command = self.command(run, patience.as_deref().unwrap_or("5"));
        let (has_passed, whole) = self.announce_if_slow(name, || execute(&mut command));
        let seed =
            whole.lines().rev().find_map(|line| line.strip_prefix(output::SEED)?.parse().ok());
        let package = binary.package().strip_prefix(self.root).unwrap_or(binary.package());
        let mut lines = output::shorten(&whole, self.root, package);
        if has_passed {
            let is_note = |line: &&String| {
                ["Verdict: ", "Cost: ", output::PAGE].iter().any(|start| line.starts_with(start))
            };
            let notes: Vec<_> =
                lines.iter().filter(is_note).map(|it| format!("\n       {it}")).collect();
            if !run.is_search {
                self.say(&format!("ok     {name}{}", notes.concat()));
            }
            let score = lines.iter().rev().find_map(|line| line.strip_prefix(output::SCORE));
            return Outcome {
                has_passed,
                seed,
                output: String::new(),
                score: score.map(str::to_owned),
            };
        }
        let expected = output::expectation(binary.package(), path);
        if output::abort(&lines).is_some() {
            is_any_stuck.store(true, Relaxed);
            // The process has ended without its page. A traced run writes the page as it goes.
            let (_, traced) = execute(self.command(run, "1").env("TRACE", "1"));
            lines.extend(output::unfinished_page(&traced));
        }
        let reason = output::reason(&lines, expected.as_deref()).unwrap_or_else(|| {
            lines.push(EXITED.to_owned());
            EXITED.to_owned()
        });
        self.say(&format!("FAILED {name}: {reason}"));
        if let Some(expected) = expected {
            lines.insert(0, wrap(&format!("Expected: {expected}")));
        }
        Outcome { has_passed, seed, output: lines.join("\n"), score: None }
    }

    /// The watchdog in `tests/support` ends the test after `stuck_after` seconds without progress.
    fn command(&self, Run { test, seeds, .. }: &Run<'_>, stuck_after: &str) -> Command {
        let Test { binary, path, backend } = test;
        let mut command = Command::new("sh");
        command.args(["-c", LAUNCH]).arg(&binary.executable).current_dir(binary.package());
        command.args(["--exact", path, "--include-ignored", "--nocapture", "--test-threads", "1"]);
        command.env("STUCK_AFTER", stuck_after).env("RUST_BACKTRACE", "1");
        command.env("LESSON", self.lesson).env("SEED", seeds.start.to_string());
        command.env("SEEDS", (seeds.end - seeds.start).to_string());
        if *backend == Backend::Real {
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

    pub(super) fn say(&self, text: &str) {
        if !self.options.is_quiet {
            println!("{text}");
        }
    }
}

/// Returns whether a test has passed, and its output.
fn execute(command: &mut Command) -> (bool, String) {
    let (status, text) = match end_of_output(command) {
        Ok(ended) => ended,
        Err(error) => return (false, format!("The test cannot be started: {error}")),
    };
    // The exit code proves nothing, because the code under test may call `exit(0)`.
    let has_ended = text.lines().any(|line| line.starts_with("test result: ok. 1 passed"));
    (status.success() && has_ended, text)
}

fn end_of_output(command: &mut Command) -> io::Result<(ExitStatus, String)> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut pipe = child.stdout.take().expect("the pipe was requested");
    let mut kept = Vec::new();
    while (&mut pipe).take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut kept)? > 0 {
        kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
    Ok((child.wait()?, String::from_utf8_lossy(&kept).into_owned()))
}

#[test]
fn a_test_passes_only_if_it_reaches_its_end() {
    let passes = |script| execute(Command::new("sh").args(["-c", script])).0;
    assert!(passes("echo 'test result: ok. 1 passed; 0 failed'"));
    assert!(!passes("echo 'test result: ok. 0 passed; 0 failed'"));
    assert!(!passes("echo 'running 1 test'; exit 0"));
}
