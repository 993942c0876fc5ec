//! The result of a seed: the counts of a successful run, or a violation with the events before it.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use test_support::trace::{Page, Trace};

use crate::raft::{Property, Violation};

/// The result of a successful run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run<C> {
    /// The counts of the run.
    pub counts: C,
    /// The hash of the run's trace. It is the same each time the seed runs.
    pub trace: u64,
    /// A line with the path of the HTML trace, if the run was recorded.
    pub page: Option<String>,
}

/// The result of a run that has violated a property.
#[derive(Debug)]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The violated property, and what was observed.
    pub violation: Violation,
    /// The length of the run until the violation.
    pub after: String,
    /// The last events before the violation.
    pub events: Vec<String>,
    /// The command that replays the seed.
    pub replay: String,
    /// A line with the path of the HTML trace, if the run was recorded.
    pub page: Option<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.events {
            writeln!(f, "    {line}")?;
        }
        writeln!(f, "violation after {}: {}", self.after, self.violation)?;
        write!(f, "replay with: {}", self.replay)?;
        self.page.iter().try_for_each(|page| write!(f, "\n{page}"))
    }
}

/// The parameters of a run that its result reports.
pub(crate) struct RunInfo {
    pub(crate) seed: u64,
    /// The command that replays the seed.
    pub(crate) replay: String,
    /// The label of a timeline in the HTML trace.
    pub(crate) noun: &'static str,
    /// The number of events that a failure contains. With zero, the run is not recorded.
    pub(crate) lines: usize,
}

impl RunInfo {
    /// Returns the failure of a run that could not begin.
    pub(crate) fn failure(&self, violation: Violation) -> Box<Failure> {
        let seed = self.seed;
        let replay = self.replay.clone();
        let after = "the start".to_owned();
        Box::new(Failure { seed, violation, after, events: Vec::new(), replay, page: None })
    }

    /// Returns the result of a run that has ended `after` some time, and writes its HTML trace.
    pub(crate) fn finish<C>(
        &self,
        verdict: Result<C, Violation>,
        after: String,
        trace: &Trace,
    ) -> Result<Run<C>, Box<Failure>> {
        let page = trace.recording().map(|recording| {
            let headline = match &verdict {
                Ok(_) => "No property was violated.".to_owned(),
                Err(violation) => violation.headline(),
            };
            let name = self.replay.trim_start_matches("make ").replace([' ', '='], "-");
            let name = &name.to_lowercase();
            Page { name, headline: &headline, replay: &self.replay, noun: self.noun }
                .write(recording)
        });
        match verdict {
            Ok(counts) => Ok(Run { counts, trace: trace.hash(), page }),
            Err(violation) => {
                let events = trace.recording().map(|it| it.last_lines(self.lines));
                let events = events.unwrap_or_default();
                Err(Box::new(Failure { after, events, page, ..*self.failure(violation) }))
            }
        }
    }
}

/// Runs a seed without a recording. If the run fails, runs the seed again and records it.
pub(crate) fn run_traced<R>(
    lines: usize,
    play: impl Fn(usize) -> Result<R, Box<Failure>>,
) -> Result<R, Box<Failure>> {
    play(0).map_err(|first| play(lines).err().unwrap_or(first))
}

/// Calls `work`. A panic counts as a violation of `property`.
pub(crate) fn catch_panic<T>(
    property: &'static Property,
    work: impl FnOnce() -> Result<T, Violation>,
) -> Result<T, Violation> {
    let ended = catch_unwind(AssertUnwindSafe(work));
    ended.unwrap_or_else(|panic| Err(property.violated(message(panic.as_ref()))))
}

/// Returns the message of a panic.
fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message").into()
}
