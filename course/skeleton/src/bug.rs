//! The mutants for the exercise "find the bug".

use std::path::Path;
use std::process::Command;

use crate::lesson::Lesson;
use crate::{Result, read_all, root};

/// A patch of `tests/mutants`.
#[derive(Debug)]
pub struct Bug {
    name: String,
    /// The arguments of `cargo test -p` for the test that finds the bug.
    test: String,
}

/// Returns the bugs in files that the lessons are about, if a unit test finds them.
pub fn all(lessons: &[Lesson]) -> Result<Vec<Bug>> {
    let exercises = || lessons.iter().flat_map(|lesson| &lesson.exercises);
    let bug = |(name, patch): (String, String)| {
        let test = patch.lines().find_map(|line| line.strip_prefix("Caught by: "))?.to_owned();
        let file = patch.lines().find_map(|line| line.strip_prefix("--- a/"))?;
        let is_taught = exercises().any(|exercise| exercise.file.as_deref() == Some(file));
        (is_taught && test.contains(" --lib ")).then_some(Bug { name, test })
    };
    let mut bugs: Vec<Bug> =
        read_all("tests/mutants", ".patch")?.into_iter().filter_map(bug).collect();
    // A new patch has the highest number, so the others keep their numbers.
    bugs.sort_by_key(|bug| {
        bug.name.split('-').next().and_then(|number| number.parse::<u32>().ok())
    });
    Ok(bugs)
}

/// Returns the bug with this number, from 1 on.
pub fn numbered<'a>(bugs: &'a [Bug], number: &str) -> Result<&'a Bug> {
    let found = number.parse::<usize>().ok().and_then(|number| bugs.get(number.checked_sub(1)?));
    found
        .ok_or_else(|| format!("there is no bug {number}; the bugs are 1 to {}", bugs.len()).into())
}

impl Bug {
    /// Applies the mutant to a copy of the sources.
    pub fn apply(&self, workspace: &Path) -> Result<()> {
        let patch = root().join(format!("tests/mutants/{}.patch", self.name));
        // In a directory of some repository, git would skip the patch and report no error.
        let mut git = Command::new("git");
        git.env("GIT_DIR", "none").current_dir(workspace).arg("apply").arg(patch);
        if !git.status().map_err(|error| format!("cannot run git: {error}"))?.success() {
            return Err("the bug does not fit these sources; have they been changed?".into());
        }
        Ok(())
    }

    /// Returns the command that fails until the bug is fixed.
    pub fn command(&self) -> String {
        format!("cargo test --no-default-features -p {}", self.test)
    }
}
