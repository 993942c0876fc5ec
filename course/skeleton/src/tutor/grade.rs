//! Grades a directory of submissions, for `make grade`.
//!
//! Each submission gets a new skeleton, with only the files of the exercises from the student. Each lesson then runs there in a
//! process group of its own, which is killed at the time limit.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use std::{env, thread};

use super::output::PAGE;
use super::progress::{Row, State, quiet_options};
use super::seeds::new_seed;
use super::{FIXED_SEEDS, number, target_directory, variable};
use crate::lesson::{self, Lesson};
use crate::workspace::{self, Track, files_in};
use crate::{Result, read, root};

const USAGE: &str = "the command is: make grade DIR=../class LESSONS=2aa,2ab";

const COLUMNS: &str = "student,lesson,points,maximum,state,test,seed,trace,log,score";

/// The number of seeds after the fixed ones, in a lesson without whole stores.
///
/// The rarest mistake that we know applies the rule of Figure 8 to the last entry of the log. In a Raft without an empty
/// entry, 111 of 400 seeds of lesson 6B found it, so the true rate is hardly below 0.23. Even if the fixed seeds miss it, 18
/// further ones then all miss it in under one run of a hundred, and 20 leave a margin.
const FURTHER_SEEDS: u64 = 20;

/// The same for a lesson with whole stores, in which a seed takes about a minute instead of a second. These are still more
/// runs than a student's search for new seeds has time for.
const FURTHER_SEEDS_WITH_STORES: u64 = 5;

/// Runs a command, and kills its process group as soon as the input is closed. That also happens if the grader is killed.
const SUPERVISE: &str =
    r#"exec 3<&0; (read -r _ <&3; kill -s KILL 0) & exec "$0" "$@" </dev/null 3<&-"#;

struct Grader<'a> {
    all_lessons: &'a [Lesson],
    track: Track,
    /// The directory with the workspace and its build. Its path stays the same, so that the libraries are compiled once.
    home: PathBuf,
    /// The directory for the grades, the logs and the pages.
    results: PathBuf,
    /// The first of the further seeds, which are the same for all students.
    seed: u64,
}

/// How a lesson is graded.
struct Exam<'a> {
    lesson: &'a Lesson,
    /// The number of seeds after the fixed ones.
    seeds: u64,
    /// The time that a submission may take, with its build.
    limit: Duration,
}

impl<'a> Exam<'a> {
    fn new(lesson: &'a Lesson) -> Result<Self> {
        let has_stores = lesson.cluster.is_some();
        let default_seeds = if has_stores { FURTHER_SEEDS_WITH_STORES } else { FURTHER_SEEDS };
        let seeds = number("SEEDS", default_seeds)?;
        // The limit is there for code that hangs, so it leaves much room for a slow solution.
        let seconds_per_seed = if has_stores { 120 } else { 20 };
        let seconds = seeds.saturating_add(FIXED_SEEDS).saturating_mul(seconds_per_seed);
        let limit = Duration::from_secs(number("LIMIT", seconds.saturating_add(240))?);
        Ok(Exam { lesson, seeds, limit })
    }
}

/// Grades each subdirectory of `class`.
pub fn grade(class: &Path) -> Result<()> {
    let words = variable("LESSONS").filter(|_| !class.is_empty()).ok_or(USAGE)?;
    let all_lessons = &lesson::all()?;
    let lessons = lesson::chosen(all_lessons, &words)?;
    let exams: Vec<_> = lessons.iter().map(|lesson| Exam::new(lesson)).collect::<Result<_>>()?;
    let class = class.canonicalize().map_err(|error| format!("{}: {error}", class.display()))?;
    let students = students_in(&class)?;
    let grader = Grader::new(all_lessons, Track::of(lessons.first().ok_or(USAGE)?), &class)?;
    let lock = File::create(grader.home.join("lock"))?;
    lock.try_lock().map_err(|_| "another `make grade` is running in this clone")?;

    println!("This is no sandbox: the code of the students runs with your privileges.");
    for Exam { lesson, seeds, .. } in &exams {
        println!(
            "Grading lesson {} with the seeds 1 to {FIXED_SEEDS}, and with SEED={} SEEDS={seeds}.",
            lesson.name, grader.seed
        );
    }
    grader.prepare(None)?;
    let maxima: Vec<usize> = exams.iter().map(|it| grader.maximum(it)).collect::<Result<_>>()?;
    fs::create_dir_all(&grader.results)
        .map_err(|error| format!("{}: {error}", grader.results.display()))?;
    let path = grader.results.join("grades.csv");
    let mut table = File::create(&path)?;
    writeln!(table, "{COLUMNS}")?;
    for submission in students {
        let student = submission.file_name().unwrap_or_default().to_string_lossy();
        fs::create_dir_all(grader.results.join(&*student))?;
        for (exam, maximum) in exams.iter().zip(&maxima) {
            let fields = grader.grade(&submission, &student, exam, *maximum)?;
            writeln!(table, "{}", fields.map(|field| quoted(&field)).join(","))?;
        }
    }
    println!("The grades are in {}.", path.display());
    Ok(())
}

fn students_in(class: &Path) -> Result<Vec<PathBuf>> {
    let mut students = Vec::new();
    for entry in fs::read_dir(class)? {
        let entry = entry?;
        if entry.path().is_dir() && !entry.file_name().to_string_lossy().starts_with('.') {
            students.push(entry.path());
        } else {
            println!(
                "Skipping {}, because a submission is a visible directory.",
                entry.path().display()
            );
        }
    }
    if !students.iter().any(|student| student.join("components").is_dir()) {
        let class = class.display();
        return Err(format!("{class} has no submission, such as {class}/ada/components").into());
    }
    students.sort();
    Ok(students)
}

impl<'a> Grader<'a> {
    fn new(all_lessons: &'a [Lesson], track: Track, class: &Path) -> Result<Self> {
        let results = variable("OUT").unwrap_or_else(|| format!("{}-grades", class.display()));
        if Path::new(&results).exists() {
            return Err(
                format!("{results} exists already; delete it, or choose another OUT").into()
            );
        }
        // Each lesson reads the seeds again, but its complaint would look like the fault of a submission.
        quiet_options()?;
        let home = root().join(target_directory()).join("grading");
        fs::create_dir_all(&home)?;
        let seed = number("SEED", new_seed())?;
        Ok(Grader { all_lessons, track, home, results: results.into(), seed })
    }

    /// Runs one lesson of a submission, keeps its log and its page, and returns the [`COLUMNS`].
    fn grade(
        &self,
        submission: &Path,
        student: &str,
        exam: &Exam<'_>,
        maximum: usize,
    ) -> Result<[String; 10]> {
        let lesson = exam.lesson;
        let name = &lesson.name;
        let log_name = format!("{student}/{name}.txt");
        let mut log = File::create(self.results.join(&log_name))?;
        let row = match self.prepare(Some((submission, lesson))).and_then(|()| self.run(exam, &log))
        {
            Ok(row) => row,
            Err(error) => {
                writeln!(log, "{error}")?;
                Row::untested(lesson, State::CannotBeGraded)
            }
        };
        for failure in &row.failed {
            // The student has neither our pages nor the shrunk history, but the seed gives both again.
            let output = failure.output.replace(" REPLAY=1", "");
            let lines: Vec<_> = output.lines().filter(|line| !line.starts_with(PAGE)).collect();
            writeln!(log, "The output of {}:\n{}\n", failure.test, lines.join("\n"))?;
        }
        // Tests that a student has added earn nothing.
        let points = row.tests.min(maximum).saturating_sub(row.failed.len());
        println!("{student:24} {name:4}{points:3} of {maximum:<3} {}", row.state);

        let clearest = row.failed.first();
        let test = clearest.map(|failure| failure.test.clone());
        let seed = clearest.and_then(|failure| failure.seed).map(|seed| seed.to_string());
        let trace = clearest.and_then(|failure| {
            let copy = format!("{student}/{name}.html");
            let page = Path::new(failure.page.as_ref()?).file_name()?;
            let copied =
                fs::copy(self.home.join("target/traces").join(page), self.results.join(&copy));
            copied.is_ok().then_some(copy)
        });
        let [test, seed, trace] = [test, seed, trace].map(Option::unwrap_or_default);
        let [points, maximum] = [points, maximum].map(|number| number.to_string());
        Ok([
            student.to_owned(),
            name.clone(),
            points,
            maximum,
            row.state.to_string(),
            test,
            seed,
            trace,
            log_name,
            row.score.map_or_default(|score| score.to_string()),
        ])
    }

    /// Makes the workspace equal to a new skeleton with the files of a submission for a lesson.
    fn prepare(&self, submission: Option<(&Path, &Lesson)>) -> Result<()> {
        let fresh = self.home.join("fresh");
        remove(&fresh)?;
        remove(&self.home.join("target/traces"))?;
        workspace::create(&fresh, self.track, |fresh| {
            let lessons = self.all_lessons.iter().filter(|it| self.track.has(it));
            lessons.clone().try_for_each(|lesson| lesson.cut(fresh).map(drop))?;
            submission.map_or(Ok(()), |(submission, graded)| {
                copy_exercises(lessons, graded, submission, fresh)
            })
        })?;
        replace(&self.home.join("workspace"), &fresh)
    }

    /// Returns the number of tests that fail in the skeleton. This also builds the libraries, outside of any time limit.
    fn maximum(&self, exam: &Exam<'_>) -> Result<usize> {
        println!(
            "Building the tests of lesson {}, which takes some minutes the first time ...",
            exam.lesson.name
        );
        let mut command = self.in_workspace(Command::new(env::current_exe()?), exam);
        let output =
            command.args(["report", &exam.lesson.name]).stderr(Stdio::inherit()).output()?;
        let row = serde_json::from_slice::<Row>(&output.stdout).ok().filter(|row| row.tests > 0);
        Ok(row.ok_or("the skeleton cannot be tested")?.failed.len())
    }

    fn run(&self, exam: &Exam<'_>, mut log: &File) -> Result<Row> {
        let Exam { lesson, seeds, limit } = exam;
        let report = self.home.join("report.json");
        let mut command = self.in_workspace(Command::new("sh"), exam);
        command.args(["-c", SUPERVISE]).arg(env::current_exe()?).args(["report", &lesson.name]);
        command.stdout(File::create(&report)?).stderr(log.try_clone()?);
        if !ends_within(&mut command, *limit)? {
            let seed = self.seed;
            writeln!(
                log,
                "The lesson has not ended in {limit:?}. \
                 Does the code sleep, wait for a lock, or print a lot?\n\
                 This names the slow tests: make project{} SEED={seed} SEEDS={seeds}",
                lesson.name
            )?;
            return Ok(Row::untested(lesson, State::TimedOut));
        }
        serde_json::from_str(&read(&report)?)
            .map_err(|_| "the lesson has ended without a result".into())
    }

    fn in_workspace(&self, mut command: Command, exam: &Exam<'_>) -> Command {
        command.current_dir(self.home.join("workspace"));
        command.env("CARGO_TARGET_DIR", self.home.join("target"));
        command.env("CLUSTER_OPTIONS", "--config=.cargo/optimised.toml");
        command.env("SEED", self.seed.to_string()).env("SEEDS", exam.seeds.to_string());
        for name in ["ONLY", "RAFT", "REPLAY", "TRACE", "UPDATE_GOLDENFILES"] {
            command.env_remove(name);
        }
        command
    }
}

/// Copies the files that a student has to change. It follows no link, which could lead to the solution of somebody else.
fn copy_exercises<'a>(
    lessons: impl Iterator<Item = &'a Lesson>,
    graded: &'a Lesson,
    submission: &Path,
    fresh: &Path,
) -> Result<()> {
    // An attempt at an extra lesson must not cost a point in a later one, and an unfinished crate of the second track must
    // not break the build of the stages before it.
    let others = lessons.filter(|lesson| !lesson.is_extra && !lesson.is_second_track());
    let wanted: Vec<_> = others.chain([graded]).flat_map(Lesson::paths).collect();
    let directories: BTreeSet<_> = wanted.iter().filter_map(|path| path.iter().next()).collect();
    let mut files = Vec::new();
    for directory in directories {
        let missing = |error| format!("{error}; lesson {} needs this directory", graded.name);
        files.extend(files_in(submission, Path::new(directory)).map_err(missing)?);
    }
    files.retain(|file| wanted.iter().any(|wanted| file.starts_with(wanted)));
    if files.is_empty() {
        return Err(
            format!("{}/components has no file of an exercise", submission.display()).into()
        );
    }
    files
        .iter()
        .try_for_each(|file| workspace::write(&fresh.join(file), fs::read(submission.join(file))?))
}

/// Replaces a workspace by a fresh one. Unchanged files keep their times, so that Cargo compiles only the others again.
fn replace(workspace: &Path, fresh: &Path) -> Result<()> {
    for file in files_in(fresh, Path::new(""))? {
        let [old, new] = [workspace, fresh].map(|directory| directory.join(&file));
        if old.is_file() && fs::read(&old).ok() == Some(fs::read(&new)?) {
            File::open(new)?.set_modified(old.metadata()?.modified()?)?;
        }
    }
    remove(workspace)?;
    Ok(fs::rename(fresh, workspace)?)
}

fn remove(directory: &Path) -> Result<()> {
    if directory.exists() { Ok(fs::remove_dir_all(directory)?) } else { Ok(()) }
}

/// Runs a command that begins with [`SUPERVISE`], and returns whether it has ended by itself.
fn ends_within(command: &mut Command, limit: Duration) -> Result<bool> {
    let mut child = command.process_group(0).stdin(Stdio::piped()).spawn()?;
    let input = child.stdin.take();
    let (running, ended) = sync_channel::<()>(0);
    thread::scope(|scope| {
        scope.spawn(move || {
            let _running = running;
            child.wait()
        });
        let has_ended = ended.recv_timeout(limit) != Err(RecvTimeoutError::Timeout);
        drop(input);
        Ok(has_ended)
    })
}

/// Returns a field of a CSV file. A spreadsheet must not take a name that a student has chosen for a formula.
fn quoted(field: &str) -> String {
    if field.starts_with(['=', '+', '-', '@']) {
        quoted(&format!("'{field}"))
    } else if field.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", field.replace('"', "\"\""))
    } else {
        field.to_owned()
    }
}

#[test]
fn the_time_limit_ends_all_processes_of_a_lesson() {
    let (output, writer) = std::io::pipe().unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", SUPERVISE, "sh", "-c", "(sleep 30; echo survived) & wait"]).stdout(writer);
    assert!(!ends_within(&mut command, Duration::from_millis(200)).unwrap());
    drop(command);
    assert_eq!(std::io::read_to_string(output).unwrap(), "");
}
