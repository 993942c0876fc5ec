//! Runs the tests of all lessons that the student has started, and says what comes next.

use std::io::{Write as _, stdout};

use super::{Options, Outcomes, Tutor, failures, variable};
use crate::Result;
use crate::lesson::Lesson;

const PASSES: &str = "passes";

/// The state of one lesson.
struct Row<'a> {
    lesson: &'a Lesson,
    state: &'static str,
    /// The number of functions that are not written yet.
    open: usize,
    hints: usize,
    outcomes: Outcomes,
}

impl Tutor {
    /// Prints the state of each lesson, as a table or as JSON.
    pub fn progress(&self) -> Result<()> {
        let options =
            Options { only: None, is_real: false, is_quiet: true, ..Options::from_environment()? };
        if options.seeds == 0 {
            return Err("SEEDS must be at least 1".into());
        }
        let is_json = variable("JSON").is_some();
        let mut next = None;
        let mut rows = Vec::new();
        for lesson in &self.lessons {
            if !is_json {
                print!("{:5}{:34}", lesson.name, lesson.title);
                stdout().flush()?;
            }
            let row = self.row(lesson, &options, next.is_none());
            if row.state != PASSES {
                next.get_or_insert(&lesson.name);
            }
            if !is_json {
                println!("{}", row.text());
            }
            rows.push(row.json());
        }
        if is_json {
            let Options { seed, seeds, .. } = options;
            let next = serde_json::to_string(&next)?;
            let rows = rows.join(",\n  ");
            println!(
                "{{\"seed\": {seed}, \"seeds\": {seeds}, \"next\": {next}, \"lessons\": [\n  {rows}\n]}}"
            );
        } else if let Some(next) = next {
            println!("\nNext: read docs/course/{next}.md, and run make project{next}");
        } else {
            println!("\nAll lessons pass. Run your own cluster with: make playground");
        }
        Ok(())
    }

    /// Does not compile a lesson that has not been started. One without exercises starts when all earlier ones pass.
    fn row<'a>(&self, lesson: &'a Lesson, options: &Options, do_earlier_pass: bool) -> Row<'a> {
        let open = self.unwritten(lesson).len();
        let hints = self.hints_revealed(lesson);
        let row = |state, outcomes| Row { lesson, state, open, hints, outcomes };
        let is_begun = if lesson.exercises.is_empty() {
            do_earlier_pass
        } else {
            open < lesson.exercises.len()
        };
        if !is_begun {
            return row("not begun", Outcomes::new());
        }
        match self.run(lesson, options) {
            Ok(outcomes) => {
                let passes = open == 0 && !outcomes.is_empty() && failures(&outcomes).count() == 0;
                row(if passes { PASSES } else { "fails" }, outcomes)
            }
            Err(error) => {
                eprintln!("{error}");
                row("does not build", Outcomes::new())
            }
        }
    }
}

impl Row<'_> {
    fn passed(&self) -> usize {
        self.outcomes.len() - failures(&self.outcomes).count()
    }

    fn text(&self) -> String {
        let mut parts = vec![self.state.to_owned()];
        if !self.outcomes.is_empty() {
            parts.push(format!(": {} of {} tests", self.passed(), self.outcomes.len()));
        }
        if self.open > 0 {
            parts.push(format!(
                "; {} of {} functions to write",
                self.open,
                self.lesson.exercises.len()
            ));
        }
        parts.concat()
    }

    /// Returns one line, so that a teacher can also use `grep`.
    fn json(&self) -> String {
        let Row { lesson: Lesson { name, title, .. }, state, open, hints, outcomes } = self;
        let failed = failures(outcomes).map(|(test, outcome)| {
            let seed = outcome.seed().map_or("null".to_owned(), |seed| seed.to_string());
            format!("{{\"test\": {test:?}, \"seed\": {seed}}}")
        });
        format!(
            "{{\"lesson\": {name:?}, \"title\": {title:?}, \"state\": {state:?}, \"open\": {open}, \"hints\": {hints}, \
             \"tests\": {}, \"passed\": {}, \"failed\": [{}]}}",
            outcomes.len(),
            self.passed(),
            failed.collect::<Vec<_>>().join(", ")
        )
    }
}
