//! The binary behind `make course`. Its arguments are the values of `DIR`, `FROM` and `BUG`, which may be empty.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool prints")]

use std::path::Path;
use std::process::ExitCode;

use skeleton::{Result, bug, lesson, workspace};

const USAGE: &str = "make course DIR=../my-tinykv, with either FROM=lesson or BUG=number, or none";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match &arguments[..] {
        [directory, from, bug] if !directory.is_empty() && (from.is_empty() || bug.is_empty()) => {
            create(Path::new(directory), from, bug)
        }
        _ => Err(format!("the command is: {USAGE}").into()),
    };
    match result {
        Ok(next) => {
            println!("{next}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Writes the workspace, and returns what the student does next.
fn create(directory: &Path, from: &str, bug: &str) -> Result<String> {
    let lessons = lesson::all()?;
    let shown = directory.display();
    if bug.is_empty() {
        let open = if from.is_empty() { &lessons } else { lesson::from(&lessons, from)? };
        workspace::create(directory, |directory| {
            open.iter().try_for_each(|it| it.cut(directory).map(drop))
        })?;
        let first = &open[0].name;
        return Ok(format!(
            "Your TinyKV is in {shown}. Read docs/course/README.md and docs/course/{first}.md there, and run:\n    \
             cd \"{shown}\"\n    make project{first}"
        ));
    }
    let bugs = bug::all(&lessons)?;
    let bug = bug::numbered(&bugs, bug)?;
    let task =
        format!("This TinyKV has one bug. Find it, so that this passes:\n\n    {}", bug.command());
    workspace::create(directory, |directory| {
        bug.apply(directory)?;
        Ok(std::fs::write(directory.join("README.md"), format!("# Find the bug\n\n{task}\n"))?)
    })?;
    Ok(format!("Go to {shown}. {task}"))
}
