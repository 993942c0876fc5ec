//! The commands of a student: `make project2ab`, `make hint` and `make progress`. They run in the root of a workspace.
//!
//! `docs/course/README.md` explains the variables that they read.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "these commands print their results"
)]

mod hint;
mod output;
mod progress;
mod suite;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::{env, fs};

use self::output::wrap;
use self::suite::{Backend, Outcome, Suite};
use crate::lesson::{self, Exercise, Lesson};
use crate::{Result, read};

/// The outcomes of the tests of a lesson, by name. A test that has also run on real disks has its last outcome.
type Outcomes = BTreeMap<String, Outcome>;

/// Returns an environment variable. `make` passes an empty one for `ONLY=`.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn number<T: FromStr>(name: &str, default: T) -> Result<T> {
    let Some(text) = variable(name) else { return Ok(default) };
    text.parse().map_err(|_| format!("{name} must be a number").into())
}

/// Which tests run, and how.
struct Options {
    /// The name of a single test.
    only: Option<String>,
    /// The first seed of the simulated clusters, and their number.
    seed: u64,
    seeds: u64,
    /// Whether the tests of a cluster also run on real threads and disks.
    is_real: bool,
    /// Whether the output of Cargo and the line for each test are left out.
    is_quiet: bool,
}

impl Options {
    fn from_environment() -> Result<Self> {
        Ok(Options {
            only: variable("ONLY"),
            seed: number("SEED", 1)?,
            seeds: number("SEEDS", 5)?,
            is_real: number("REAL", 1)? != 0,
            is_quiet: false,
        })
    }
}

/// The workspace of a student.
pub struct Tutor {
    root: PathBuf,
    lessons: Vec<Lesson>,
    /// All Rust code in `components`.
    sources: String,
}

impl Tutor {
    /// Reads the lessons and the sources.
    pub fn open(root: &Path) -> Result<Self> {
        let root = root.canonicalize()?;
        let mut sources = String::new();
        read_sources(&root.join("components"), &mut sources)?;
        Ok(Tutor { lessons: lesson::all_in(&root)?, root, sources })
    }

    /// Runs the tests of all lessons whose names begin with `prefix`, until one is incomplete. Shows one failure in
    /// full. Returns whether all are complete.
    pub fn test(&self, prefix: &str) -> Result<bool> {
        let options = Options::from_environment()?;
        let is_chosen = |lesson: &&Lesson| lesson.name.starts_with(&prefix.to_lowercase());
        let chosen: Vec<_> = self.lessons.iter().filter(is_chosen).collect();
        if chosen.is_empty() {
            let names = lesson::names(&self.lessons).join(" ");
            return Err(format!("there is no lesson {prefix}. The lessons are: {names}").into());
        }
        let mut passed = 0;
        let mut unwritten = Vec::new();
        for lesson in chosen {
            println!("Lesson {}: {}", lesson.name, lesson.title);
            let outcomes = self.run(lesson, &options)?;
            let failed = failures(&outcomes).count();
            passed += outcomes.len() - failed;
            unwritten = self.unwritten(lesson);
            let clearest =
                failures(&outcomes).min_by_key(|(_, it)| it.history_length().unwrap_or(u64::MAX));
            if let Some((name, outcome)) = clearest {
                print_failure(lesson, name, outcome, &options)?;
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

    fn run(&self, lesson: &Lesson, options: &Options) -> Result<Outcomes> {
        let run = |arguments: &str, backend| {
            Suite { root: &self.root, lesson: &lesson.name, options, backend }.run(arguments)
        };
        let mut outcomes = Outcomes::new();
        if let Some(unit) = &lesson.unit {
            outcomes.extend(run(unit, Backend::None)?);
        }
        let Some(cluster) = &lesson.cluster else { return Ok(outcomes) };
        if options.seeds != 0 {
            outcomes.extend(run(cluster, Backend::Simulated)?);
        }
        if options.is_real && failures(&outcomes).next().is_none() {
            println!("On real threads and disks:");
            let target = variable("CARGO_TARGET_DIR").unwrap_or_else(|| "target".to_owned());
            self.script("system-packages", &[])?;
            self.script("first-build", &[&target, "6 to 12"])?;
            outcomes.extend(run(cluster, Backend::Real)?);
        }
        Ok(outcomes)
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

fn failures(outcomes: &Outcomes) -> impl Iterator<Item = (&String, &Outcome)> {
    outcomes.iter().filter(|(_, outcome)| !outcome.has_passed)
}

fn print_failure(lesson: &Lesson, name: &str, outcome: &Outcome, options: &Options) -> Result<()> {
    println!("\nThe output of {name}:");
    let lines: Vec<&str> = outcome.output.lines().collect();
    for line in &lines[lines.len().saturating_sub(number("LINES", 60)?)..] {
        println!("{line}");
    }
    if !lines.iter().any(|it| it.starts_with("replay with: ") || it.starts_with("once more: ")) {
        let seeds = format!(" SEED={} SEEDS={}", options.seed, options.seeds);
        let seeds = if lesson.cluster.is_some() || outcome.history_length().is_some() {
            seeds.as_str()
        } else {
            ""
        };
        println!("replay with: make project{} ONLY={name}{seeds}", lesson.name);
    }
    Ok(())
}

fn read_sources(directory: &Path, sources: &mut String) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            read_sources(&path, sources)?;
        } else if path.is_file() && path.extension().is_some_and(|it| it == "rs") {
            sources.push_str(&read(&path)?);
        }
    }
    Ok(())
}
