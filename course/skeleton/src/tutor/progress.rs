//! Runs the tests of all lessons that the student has started, and says what comes next.

use std::fmt;
use std::io::{Write as _, stdout};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    FIXED_SEEDS, FurtherSeeds, Options, Outcomes, Tutor, all_pass, clearest_first, number, score,
};
use crate::Result;
use crate::lesson::{self, Lesson};

/// The names of these states appear in the JSON of `make progress` and in the CSV of `make grade`.
#[derive(Clone, Copy, Deserialize, PartialEq, Serialize)]
pub(super) enum State {
    #[serde(rename = "not begun")]
    NotBegun,
    #[serde(rename = "does not build")]
    DoesNotBuild,
    #[serde(rename = "fails")]
    Fails,
    #[serde(rename = "passes")]
    Passes,
    #[serde(rename = "timed out")]
    TimedOut,
    #[serde(rename = "cannot be graded")]
    CannotBeGraded,
}

impl fmt::Display for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// The output of `make progress JSON=1`.
#[derive(Serialize)]
struct Report {
    seed: u64,
    seeds: u64,
    next: Option<String>,
    lessons: Vec<Row>,
}

/// The state of one lesson.
#[derive(Deserialize, Serialize)]
pub(super) struct Row {
    lesson: String,
    title: String,
    pub(super) state: State,
    /// The number of functions that are not written yet.
    open: usize,
    hints: usize,
    pub(super) tests: usize,
    passed: usize,
    /// Lower is better. Only some lessons have a score, and only if all their tests pass.
    pub(super) score: Option<f64>,
    /// The clearest failure comes first.
    pub(super) failed: Vec<Failure>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Failure {
    pub(super) test: String,
    pub(super) seed: Option<u64>,
    pub(super) page: Option<String>,
    pub(super) output: String,
}

impl Tutor {
    /// Prints the state of each lesson, as a table or as JSON.
    pub fn progress(&self) -> Result<()> {
        self.warn_of_dependencies();
        let options = quiet_options()?;
        let is_json = number("JSON", 0)? != 0;
        let mut do_earlier_pass = true;
        let mut rows = Vec::new();
        for lesson in &self.lessons {
            if !is_json {
                print!("{:5}{:34}", lesson.name, lesson.title);
                stdout().flush()?;
            }
            let row = self.row(lesson, &options, do_earlier_pass);
            if row.state != State::Passes {
                // No later lesson needs an extra one.
                do_earlier_pass &= lesson.is_extra;
            }
            if !is_json {
                println!("{}", row.text(lesson));
            }
            rows.push(row);
        }
        let is_open =
            |name: &&String| rows.iter().any(|it| it.lesson == **name && it.state != State::Passes);
        let next = self.ahead().map(|lesson| &lesson.name).find(is_open);
        if is_json {
            let Options { seed, seeds, .. } = options;
            let report = Report { seed, seeds, next: next.cloned(), lessons: rows };
            println!("{}", serde_json::to_string_pretty(&report)?);
        } else if let Some(next) = next {
            println!("\nNext: read docs/course/{next}.md, and run make project{next}");
        } else if self.lessons.iter().all(Lesson::is_second_track) {
            println!("\nAll lessons pass.");
        } else {
            println!("\nAll lessons pass. Run your own cluster with: make playground");
        }
        Ok(())
    }

    /// Does not compile a lesson that has not been started. One without exercises starts when all earlier ones pass.
    fn row(&self, lesson: &Lesson, options: &Options, do_earlier_pass: bool) -> Row {
        let open = self.unwritten(lesson).len();
        let hints = self.hints_revealed(lesson);
        let is_begun = if lesson.exercises.is_empty() {
            do_earlier_pass
        } else {
            open < lesson.exercises.len()
        };
        let mut row = if is_begun {
            self.tested(lesson, options)
        } else {
            Row::untested(lesson, State::NotBegun)
        };
        if open > 0 && row.state == State::Passes {
            row.state = State::Fails;
        }
        Row { open, hints, ..row }
    }

    /// Prints the row of a lesson for the grader. Only the tests count, and not a marker that is left in a comment.
    ///
    /// The tests begin with the fixed seeds, as they do for the student, so that no mistake which shows at home gets full
    /// marks. The seeds that the grader has chosen follow.
    pub fn report(&self, name: &str) -> Result<()> {
        let chosen = quiet_options()?;
        let further_seeds = FurtherSeeds::Exactly(chosen.seed..chosen.seed + chosen.seeds);
        let options = Options { seed: 1, seeds: FIXED_SEEDS, further_seeds, ..chosen };
        let row = self.tested(&lesson::from(&self.lessons, name)?[0], &options);
        println!("{}", serde_json::to_string(&row)?);
        Ok(())
    }

    fn tested(&self, lesson: &Lesson, options: &Options) -> Row {
        match self.run(lesson, options) {
            Ok(outcomes) => Row::new(lesson, &outcomes),
            Err(error) => {
                eprintln!("{error}");
                Row::untested(lesson, State::DoesNotBuild)
            }
        }
    }
}

/// Returns the options for all tests, without new seeds and real disks.
pub(super) fn quiet_options() -> Result<Options> {
    let mut options = Options::from_environment()?;
    if let FurtherSeeds::Search(time) = &mut options.further_seeds {
        *time = Duration::ZERO;
    }
    let options = Options { only: None, is_real: false, is_quiet: true, ..options };
    if options.seeds == 0 {
        return Err("SEEDS must be at least 1".into());
    }
    Ok(options)
}

impl Row {
    pub(super) fn untested(lesson: &Lesson, state: State) -> Self {
        Row { state, ..Row::new(lesson, &Outcomes::new()) }
    }

    fn new(lesson: &Lesson, outcomes: &Outcomes) -> Self {
        let failed = clearest_first(outcomes).into_iter().map(|(test, outcome)| Failure {
            test: test.clone(),
            seed: outcome.seed,
            page: outcome.page().map(str::to_owned),
            output: outcome.last_lines(super::LINES).join("\n"),
        });
        Row {
            lesson: lesson.name.clone(),
            title: lesson.title.clone(),
            state: if all_pass(outcomes) { State::Passes } else { State::Fails },
            open: 0,
            hints: 0,
            tests: outcomes.len(),
            passed: outcomes.len() - failed.len(),
            score: score(outcomes).and_then(|text| text.split(',').next()?.parse().ok()),
            failed: failed.collect(),
        }
    }

    fn text(&self, lesson: &Lesson) -> String {
        let mut parts = vec![self.state.to_string()];
        if self.tests > 0 {
            parts.push(format!(": {} of {} tests", self.passed, self.tests));
        }
        if let Some(score) = self.score {
            parts.push(format!("; score {score}"));
        }
        if self.open > 0 {
            parts.push(format!("; {} of {} functions to write", self.open, lesson.exercises.len()));
        }
        parts.concat()
    }
}
