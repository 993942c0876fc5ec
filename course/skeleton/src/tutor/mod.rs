//! The commands of a student: `make project2ab`, `make hint` and `make progress`. They run in the root of a workspace.
//! The command of a teacher, [`grade`], runs the same tests for each submission.
//!
//! `docs/course/README.md` explains the variables that they read.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "these commands print their results"
)]

pub mod grade;
mod hint;
mod output;
mod progress;
mod seeds;
mod suite;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;
use std::{env, fs};

use self::output::wrap;
use self::suite::{Backend, Outcome, Suite, Test};
use crate::Result;
use crate::lesson::{self, Exercise, Lesson};

/// Unless the student chooses seeds, each test begins with those from 1 to this one.
const FIXED_SEEDS: u64 = 5;

/// For how many seconds a lesson then tries new seeds, unless `SECONDS` is set.
const SEARCH_SECONDS: u64 = 20;

/// The number of lines that are shown of a failure.
const LINES: usize = 80;

/// The outcomes of the tests of a lesson, by name.
type Outcomes = BTreeMap<String, Outcome>;

/// Returns an environment variable. `make` passes an empty one for `ONLY=`.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn number<T: FromStr>(name: &str, default: T) -> Result<T> {
    let Some(text) = variable(name) else { return Ok(default) };
    text.parse().map_err(|_| format!("{name} must be a number").into())
}

fn target_directory() -> String {
    variable("CARGO_TARGET_DIR").unwrap_or_else(|| "target".to_owned())
}

/// The seeds that the tests get after their first ones.
enum FurtherSeeds {
    None,
    /// The seeds that have failed before, and then new ones for this time. The first failure ends the search.
    Search(Duration),
    /// These seeds, for each test that has passed so far. A grade must not depend on chance, or on the speed of the machine.
    Exactly(Range<u64>),
}

/// Which tests run, and how.
struct Options {
    /// The name of a single test.
    only: Option<String>,
    /// The first seed of the simulated clusters, and their number.
    seed: u64,
    seeds: u64,
    further_seeds: FurtherSeeds,
    /// Whether the tests of a cluster also run on real threads and disks.
    is_real: bool,
    /// Whether the output of Cargo and the line for each test are left out.
    is_quiet: bool,
}

impl Options {
    fn from_environment() -> Result<Self> {
        let only = variable("ONLY");
        let seed: u64 = number("SEED", 1)?;
        let seeds = number("SEEDS", FIXED_SEEDS)?;
        seed.checked_add(seeds.max(1)).ok_or("SEED is too large")?;
        let has_chosen_seeds = variable("SEED").or_else(|| variable("SEEDS")).is_some();
        let is_debugging = only.is_some() || number("TRACE", 0)? != 0;
        let further_seeds = if variable("SECONDS").is_some() {
            FurtherSeeds::Search(Duration::from_secs(number("SECONDS", 0)?))
        } else if has_chosen_seeds {
            FurtherSeeds::None
        } else if is_debugging {
            // The seeds that have failed are still replayed, because the student may be debugging one of them.
            FurtherSeeds::Search(Duration::ZERO)
        } else {
            FurtherSeeds::Search(Duration::from_secs(SEARCH_SECONDS))
        };
        Ok(Options {
            only,
            seed,
            seeds,
            further_seeds,
            is_real: number("REAL", 1)? != 0,
            is_quiet: false,
        })
    }
}

/// Returns the text of a module, and of those in `directory` that it declares. A missing file counts as empty.
fn read_module(file: &Path, directory: &Path) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut children = String::new();
    for (name, _) in text.split("mod ").skip(1).filter_map(|rest| rest.split_once(';')) {
        if name.is_empty() || !name.chars().all(|it| it.is_alphanumeric() || it == '_') {
            continue;
        }
        let child = directory.join(name);
        children += &read_module(&child.with_extension("rs"), &child);
        children += &read_module(&child.join("mod.rs"), &child);
    }
    text + &children
}

/// Returns the crates that a student writes in the second track.
fn own_crates(lessons: &[Lesson]) -> BTreeSet<&String> {
    lessons.iter().flat_map(|lesson| &lesson.crates).collect()
}

/// The workspace of a student.
pub struct Tutor {
    root: PathBuf,
    lessons: Vec<Lesson>,
    /// The position of the lesson with which the student has begun.
    first: usize,
    /// The text of the files with exercises. A backup beside them would still have its markers, so it is left out.
    sources: String,
}

impl Tutor {
    /// Reads the lessons and the sources.
    pub fn open(root: &Path) -> Result<Self> {
        let root = root.canonicalize()?;
        let lessons = lesson::all_in(&root)?;
        let exercises = lessons.iter().flat_map(|lesson| &lesson.exercises);
        let files: BTreeSet<_> = exercises.filter_map(|it| it.file.clone()).collect();
        let read = |file| fs::read_to_string(root.join(file)).ok();
        let mut sources: String = files.iter().filter_map(read).collect();
        for name in own_crates(&lessons) {
            let directory = root.join("components").join(name).join("src");
            sources += &read_module(&directory.join("lib.rs"), &directory);
        }
        let first = fs::read_to_string(root.join(lesson::FIRST)).unwrap_or_default();
        let first = lessons.iter().position(|lesson| lesson.name == first).unwrap_or_default();
        Ok(Tutor { root, lessons, first, sources })
    }

    /// Returns the lessons in the order in which the student takes them. The second track has no solutions, so the stages
    /// that the student has skipped come last.
    fn ahead(&self) -> impl Iterator<Item = &Lesson> + Clone {
        let (skipped, chosen) = self.lessons.split_at(self.first);
        chosen.iter().chain(skipped)
    }

    /// Runs the tests of all lessons whose names begin with `prefix`, until one is incomplete. Shows one failure in
    /// full. Returns whether all are complete.
    pub fn test(&self, prefix: &str) -> Result<bool> {
        self.warn_of_dependencies();
        let options = Options::from_environment()?;
        let mut passed = 0;
        let mut unwritten = Vec::new();
        for lesson in lesson::chosen(&self.lessons, prefix)? {
            println!("Lesson {}: {}", lesson.name, lesson.title);
            let outcomes = self.run(lesson, &options)?;
            let failed = failures(&outcomes).count();
            passed += outcomes.len() - failed;
            unwritten = self.unwritten(lesson);
            if let Some((name, outcome)) = clearest_first(&outcomes).first() {
                print_failure(lesson, name, outcome)?;
                let handout = format!("The handout is docs/course/{}.md.", lesson.name);
                println!("\n{passed} of {} tests pass. {handout}", passed + failed);
                if !unwritten.is_empty() {
                    println!("{}", wrap(&format!("Not written yet: {}", unwritten.join(" "))));
                }
                return Ok(false);
            }
            if !unwritten.is_empty() {
                break;
            }
            if let Some(score) = score(&outcomes).filter(|_| options.only.is_none()) {
                println!("{}{score}.", output::SCORE);
            }
        }
        if passed == 0 {
            let why = options.only.map(|only| format!(", because none has the name {only}"));
            return Err(format!("no test ran{}", why.unwrap_or_default()).into());
        }
        println!("All {passed} tests pass.");
        let is_complete = unwritten.is_empty() || options.only.is_some();
        if !is_complete {
            println!("But these still have a placeholder or a todo: {}", unwritten.join(" "));
        }
        Ok(is_complete)
    }

    /// The grader uses the manifests of the skeleton, so a solution with another dependency would not build there.
    fn warn_of_dependencies(&self) {
        for name in own_crates(&self.lessons) {
            let path = self.root.join("components").join(name).join("Cargo.toml");
            let text = fs::read_to_string(path).unwrap_or_default();
            let manifest: toml::Table = text.parse().unwrap_or_default();
            let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
            for (added, _) in dependencies.into_iter().flatten().filter(|(it, _)| *it != "judge") {
                eprintln!("Warning: `make grade` builds {name} without its dependency {added}.");
            }
        }
    }

    fn run(&self, lesson: &Lesson, options: &Options) -> Result<Outcomes> {
        let suite = Suite { root: &self.root, lesson: &lesson.name, options };
        let mut outcomes = Outcomes::new();
        let mut tests = Vec::new();
        let cluster = self.cluster_tests(lesson, &suite);
        for (arguments, backend) in parts(lesson.unit.as_deref(), cluster, options) {
            let part = suite.tests(arguments, backend)?;
            merge(&mut outcomes, suite.run_each(&part));
            tests.extend(part);
        }
        suite.try_further_seeds(&tests, &mut outcomes)?;
        suite.remember_failed_seeds(&outcomes)?;
        if let Some(cluster) = cluster
            && options.is_real
            && all_pass(&outcomes)
        {
            println!("On real threads and disks:");
            self.script("system-packages", &[])?;
            self.script("first-build", &[&target_directory(), "6 to 12"])?;
            merge(&mut outcomes, suite.run_each(&suite.tests(cluster, Backend::Real)?));
        }
        Ok(outcomes)
    }

    /// Returns the arguments of Cargo for the tests of a cluster.
    fn cluster_tests<'a>(&self, lesson: &'a Lesson, suite: &Suite<'_>) -> Option<&'a str> {
        if let Some(after) = &lesson.after {
            let mut needed = self.lessons.iter().filter(|it| it.name == after.lesson);
            if needed.all(|it| self.unwritten(it).is_empty()) {
                return Some(&after.cluster);
            }
            suite.say(&format!("One test is left out until lesson {} is written.", after.lesson));
        }
        lesson.cluster.as_deref()
    }

    fn script(&self, name: &str, arguments: &[&str]) -> Result<()> {
        let status = Command::new(self.root.join("scripts").join(name)).args(arguments).status()?;
        if status.success() { Ok(()) } else { Err("RocksDB cannot be built".into()) }
    }

    /// Returns whether a function still has its `todo!` or its placeholder.
    fn is_unwritten(&self, lesson: &Lesson, exercise: &Exercise) -> bool {
        self.sources.contains(&exercise.marker(&lesson.name))
    }

    fn unwritten<'a>(&self, lesson: &'a Lesson) -> Vec<&'a str> {
        let open = lesson.exercises.iter().filter(|it| self.is_unwritten(lesson, it));
        open.map(|exercise| exercise.function.as_str()).collect()
    }
}

/// Returns the arguments of Cargo for the tests of a lesson that need no real disks.
fn parts<'a>(
    unit: Option<&'a str>,
    cluster: Option<&'a str>,
    options: &Options,
) -> Vec<(&'a str, Backend)> {
    let unit = unit.map(|unit| (unit, Backend::None));
    let cluster = cluster.filter(|_| options.seeds != 0);
    unit.into_iter().chain(cluster.map(|cluster| (cluster, Backend::Simulated))).collect()
}

fn failures(outcomes: &Outcomes) -> impl Iterator<Item = (&String, &Outcome)> {
    outcomes.iter().filter(|(_, outcome)| !outcome.has_passed)
}

/// Returns the failures, beginning with the shortest history.
fn clearest_first(outcomes: &Outcomes) -> Vec<(&String, &Outcome)> {
    let mut failures: Vec<_> = failures(outcomes).collect();
    failures.sort_by_key(|(_, outcome)| outcome.history_length().unwrap_or(u64::MAX));
    failures
}

fn all_pass(outcomes: &Outcomes) -> bool {
    failures(outcomes).next().is_none()
}

/// Returns the score that a test has measured, such as "98.5, which is level 2 of 3". It counts only if all tests pass.
fn score(outcomes: &Outcomes) -> Option<&str> {
    outcomes.values().find_map(|outcome| outcome.score.as_deref()).filter(|_| all_pass(outcomes))
}

/// Adds the outcomes of further runs. A test that has failed once has failed.
fn merge(outcomes: &mut Outcomes, runs: Vec<(&Test, Outcome)>) {
    for (test, outcome) in runs {
        if outcomes.get(test.name()).is_none_or(|earlier| earlier.has_passed) {
            outcomes.insert(test.name().to_owned(), outcome);
        }
    }
}

fn print_failure(lesson: &Lesson, name: &str, outcome: &Outcome) -> Result<()> {
    println!("\nThe output of {name}:");
    let lines = outcome.last_lines(number("LINES", LINES)?);
    for line in &lines {
        println!("{line}");
    }
    if !lines.iter().any(|it| it.starts_with("replay with: ") || it.starts_with("once more: ")) {
        let seeds = outcome.seed.map_or_default(|seed| format!(" SEED={seed} SEEDS=1"));
        println!("replay with: make project{} ONLY={name}{seeds}", lesson.name);
    }
    Ok(())
}
