//! Tries further seeds after the fixed ones. A student gets the seeds that have failed before, and then new ones. The grader
//! gives the same further seeds to all students.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use super::suite::{Run, Suite, Test};
use super::{FurtherSeeds, Outcomes, all_pass, failures, merge};
use crate::Result;

/// The file with the seeds that have failed. Each line has a lesson, a test and a seed.
const FAILED: &str = ".seeds";

/// Returns a random seed that is short enough to type.
pub(super) fn new_seed() -> u64 {
    RandomState::new().hash_one(()) % 1_000_000_000
}

fn repeat(test: &Test, seed: u64) -> Run<'_> {
    Run { test, seeds: seed..seed.saturating_add(1), is_search: true }
}

impl Suite<'_> {
    /// Runs the further seeds of the options, and adds the results to the outcomes that the first seeds have had.
    pub(super) fn try_further_seeds(&self, tests: &[Test], outcomes: &mut Outcomes) -> Result<()> {
        // Another seed tells nothing new about a test that has failed, or that uses no seed.
        let is_open = |test: &&Test| {
            let outcome = &outcomes[test.name()];
            outcome.has_passed && outcome.seed.is_some()
        };
        let open: Vec<_> = tests.iter().filter(is_open).collect();
        match &self.options.further_seeds {
            FurtherSeeds::None => {}
            FurtherSeeds::Search(time) => {
                if all_pass(outcomes) {
                    self.replay_failed_seeds(&open, outcomes)?;
                }
                if all_pass(outcomes) {
                    self.try_new_seeds(&open, *time, outcomes);
                }
            }
            FurtherSeeds::Exactly(seeds) => {
                // Each test is worth a point, so a failure must not end the runs of the others.
                let runs = self.run_all(|number| {
                    Some(Run { test: open.get(number)?, seeds: seeds.clone(), is_search: false })
                });
                merge(outcomes, runs);
            }
        }
        Ok(())
    }

    /// Replays the seeds with which these tests have failed, and forgets those that pass now.
    fn replay_failed_seeds(&self, tests: &[&Test], outcomes: &mut Outcomes) -> Result<()> {
        let mut lines = self.failed_seeds();
        let mut runs = Vec::new();
        for test in tests {
            let prefix = self.prefix(test.name());
            let seeds = lines.iter().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok());
            runs.extend(seeds.map(|seed: u64| (*test, seed)));
        }
        if runs.is_empty() {
            return Ok(());
        }
        self.say("Replaying the seeds that have failed before ...");
        let replayed =
            self.run_all(|number| runs.get(number).map(|(test, seed)| repeat(test, *seed)));
        for (test, outcome) in &replayed {
            if let Some(seed) = outcome.seed.filter(|_| outcome.has_passed) {
                lines.remove(&format!("{}{seed}", self.prefix(test.name())));
            }
        }
        merge(outcomes, replayed);
        self.save(&lines)
    }

    /// Runs these tests in turn with new seeds, until one fails or the time is over.
    #[expect(clippy::disallowed_methods, reason = "the student waits in real time")]
    fn try_new_seeds(&self, tests: &[&Test], time: Duration, outcomes: &mut Outcomes) {
        if tests.is_empty() || time.is_zero() {
            return;
        }
        self.say(&format!("Trying new seeds for {} seconds ...", time.as_secs()));
        let start = Instant::now();
        let first = new_seed();
        let tried = self.run_all(|number| {
            // The seed also chooses the test, because the time may not suffice for one round of a lesson with clusters.
            let seed = first + number as u64;
            let test = tests[usize::try_from(seed).ok()? % tests.len()];
            (start.elapsed() < time).then(|| repeat(test, seed))
        });
        if tried.iter().all(|(_, outcome)| outcome.has_passed) {
            self.say(&format!("ok     {} runs with new seeds", tried.len()));
        }
        merge(outcomes, tried);
    }

    /// Remembers the seeds that have failed, unless they are among the fixed ones.
    pub(super) fn remember_failed_seeds(&self, outcomes: &Outcomes) -> Result<()> {
        let mut lines = self.failed_seeds();
        let known = lines.len();
        for (test, outcome) in failures(outcomes) {
            if let Some(seed) = outcome.seed.filter(|seed| !(1..=super::FIXED_SEEDS).contains(seed))
            {
                lines.insert(format!("{}{seed}", self.prefix(test)));
            }
        }
        if lines.len() == known { Ok(()) } else { self.save(&lines) }
    }

    fn prefix(&self, test: &str) -> String {
        format!("{} {test} ", self.lesson)
    }

    fn failed_seeds(&self) -> BTreeSet<String> {
        let text = fs::read_to_string(self.root.join(FAILED)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn save(&self, lines: &BTreeSet<String>) -> Result<()> {
        let text: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
        Ok(fs::write(self.root.join(FAILED), text)?)
    }
}
