//! The binary behind the course's targets of `make`. Its arguments are the target and its variables, which may be empty.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool prints")]

use std::path::Path;
use std::process::ExitCode;

use skeleton::tutor::{Tutor, grade};
use skeleton::workspace::Track;
use skeleton::{Result, bug, experiments, lesson, root, workspace};

const USAGE: &str = "make course DIR=../my-tinykv, with either FROM=lesson or BUG=number, or none";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns `false` if a lesson is incomplete.
fn run(arguments: &[&str]) -> Result<bool> {
    let tutor = || Tutor::open(Path::new("."));
    match *arguments {
        ["project", lesson] => return tutor()?.test(lesson),
        ["hint", function] => tutor()?.hint(function)?,
        ["pages"] => experiments::write_pages(Path::new("."))?,
        ["progress"] => tutor()?.progress()?,
        ["report", lesson] => tutor()?.report(lesson)?,
        ["grade", class] => grade::grade(Path::new(class))?,
        ["course", directory, from, bug]
            if !directory.is_empty() && (from.is_empty() || bug.is_empty()) =>
        {
            println!("{}", create(Path::new(directory), from, bug)?);
        }
        _ => return Err(format!("the command is: {USAGE}").into()),
    }
    Ok(true)
}

/// Writes the workspace, and returns what the student does next.
fn create(directory: &Path, from: &str, bug: &str) -> Result<String> {
    let absolute = std::path::absolute(directory)?;
    let parent = absolute.ancestors().find_map(|parent| parent.canonicalize().ok());
    if parent.unwrap_or_default().starts_with(root().canonicalize()?) {
        return Err("DIR must be outside of this repository, such as DIR=../my-tinykv".into());
    }
    let lessons = lesson::all()?;
    let shown = directory.display();
    if bug.is_empty() {
        let open = if from.is_empty() { &lessons } else { lesson::from(&lessons, from)? };
        let first = &open[0].name;
        workspace::create(directory, Track::of(&open[0]), |directory| {
            std::fs::write(directory.join(lesson::FIRST), first)?;
            open.iter().try_for_each(|it| it.cut(directory).map(drop))
        })?;
        return Ok(format!(
            "Your TinyKV is in {shown}. Read docs/course/README.md and docs/course/{first}.md there, and run:\n    \
             cd \"{shown}\"\n    make project{first}"
        ));
    }
    let bugs = bug::all(&lessons)?;
    let bug = bug::numbered(&bugs, bug)?;
    let task =
        format!("This TinyKV has one bug. Find it, so that this passes:\n\n    {}", bug.command());
    workspace::create(directory, Track::First, |directory| {
        bug.apply(directory)?;
        Ok(std::fs::write(directory.join("README.md"), format!("# Find the bug\n\n{task}\n"))?)
    })?;
    Ok(format!("Go to {shown}. {task}"))
}
