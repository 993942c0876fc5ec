//! Reveals the three hints of a function, one at a time.

use std::fs;

use super::Tutor;
use crate::Result;
use crate::lesson::{Exercise, Lesson};

/// This file has a line for each hint that was revealed: the lesson and the function.
const REVEALED: &str = ".hints";

impl Tutor {
    /// Prints one more hint for a function. `name` may also be a lesson, or empty for the first unwritten function.
    pub fn hint(&self, name: &str) -> Result<()> {
        if let Some(lesson) = self.lessons.iter().find(|it| it.name.eq_ignore_ascii_case(name)) {
            println!("Lesson {} has hints for these. Choose one with FOR:", name.to_uppercase());
            for exercise in &lesson.exercises {
                println!("    {}", exercise.function);
            }
            return Ok(());
        }
        let Some((lesson, exercise)) = self.find(name) else {
            let unknown = if name.is_empty() {
                String::new()
            } else {
                format!("there is no exercise {name}; ")
            };
            let advice = "name a function or a lesson, as in: make hint FOR=Raft::tick";
            return Err(format!("{unknown}{advice}").into());
        };
        let Exercise { function, question, helpers, recipe, .. } = exercise;
        let hints = [("question", question), ("helpers", helpers), ("recipe", recipe)];
        let record = format!("{} {function}", lesson.name);
        let records = self.revealed();
        let before = records.lines().filter(|line| *line == record).count();
        if before < hints.len() {
            fs::write(self.root.join(REVEALED), format!("{records}{record}\n"))?;
        }
        println!("Lesson {}, {function}", lesson.name.to_uppercase());
        for (stage, (kind, text)) in (1..).zip(hints).take(before + 1) {
            println!("\nHint {stage} of 3, the {kind}:");
            for line in text.lines() {
                println!("    {line}");
            }
        }
        if before + 1 < hints.len() {
            println!("\nTry it first. For more, run: make hint FOR={function}");
        }
        Ok(())
    }

    /// Returns the number of hints of a lesson that were revealed.
    pub(super) fn hints_revealed(&self, lesson: &Lesson) -> usize {
        let prefix = format!("{} ", lesson.name);
        self.revealed().lines().filter(|line| line.starts_with(&prefix)).count()
    }

    fn revealed(&self) -> String {
        fs::read_to_string(self.root.join(REVEALED)).unwrap_or_default()
    }

    /// Of several exercises with this name, returns one that is not written yet.
    fn find(&self, name: &str) -> Option<(&Lesson, &Exercise)> {
        let all = self.ahead().flat_map(|it| it.exercises.iter().map(move |one| (it, one)));
        let is_open =
            |(lesson, exercise): &(&Lesson, &Exercise)| self.is_unwritten(lesson, exercise);
        if name.is_empty() {
            return all.clone().find(is_open);
        }
        // `restore` names the function of that name, if there is one, and not `RaftLog::restore`.
        let mut named: Vec<_> = all.clone().filter(|(_, it)| it.function == name).collect();
        if named.is_empty() {
            named.extend(all.filter(|(_, it)| it.function.ends_with(&format!("::{name}"))));
        }
        named.iter().copied().find(is_open).or(named.first().copied())
    }
}
