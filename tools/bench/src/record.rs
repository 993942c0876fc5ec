//! Records the results of a run while it runs.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use util::clock::Instant;

use crate::latency::{Latencies, Summary};
use crate::system::{Done, Failure};
use crate::workload::Kind;

/// The length of one point in a plot.
pub(crate) const SLICE: Duration = Duration::from_secs(1);

/// How many different error messages a run keeps.
const ERRORS_MAX: usize = 5;

/// Collects the results of all clients of a run.
#[derive(Default)]
pub struct Recorder {
    begin: Instant,
    end: Instant,
    all: Latencies,
    kinds: BTreeMap<Kind, Latencies>,
    slice: Latencies,
    slices: Vec<Slice>,
    counts: Counts,
    errors: Vec<String>,
    wrong: Option<String>,
}

/// Counts of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Operations that finished during the run.
    pub done: u64,
    /// Rows that these operations read.
    pub rows: u64,
    /// Retries of transactions after a conflict.
    pub retries: u64,
    /// Operations that failed, and certainly had no effect.
    pub failed: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// Operations that were scheduled, but did not start before the end of the run.
    pub not_started: u64,
}

/// The operations of one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Slice {
    pub done: u64,
    pub p50_us: f64,
    pub p99_us: f64,
}

/// All results of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    pub counts: Counts,
    pub latency: Summary,
    /// Latency by kind of operation, if the workload has several kinds.
    pub kinds: BTreeMap<String, Summary>,
    pub slices: Vec<Slice>,
    /// The first error messages.
    pub errors: Vec<String>,
}

impl Recorder {
    /// Creates a recorder. Operations that are scheduled before `begin` belong to the warm-up and are not recorded.
    pub fn new(begin: Instant, end: Instant) -> Self {
        Recorder { begin, end, ..Recorder::default() }
    }

    /// Records an operation that was scheduled for `due` and has ended at `now`.
    pub fn record(&mut self, kind: Kind, due: Instant, now: Instant, ended: Result<Done, Failure>) {
        let done = match ended {
            Ok(done) => done,
            Err(failure) => return self.record_failure(due, &failure),
        };
        if now >= self.begin && now < self.end {
            self.complete_slices(now);
            self.counts.done += 1;
            self.counts.rows += done.rows;
            self.counts.retries += done.retries;
            self.slice.record(now.since(due));
        }
        if due >= self.begin {
            self.all.record(now.since(due));
            self.kinds.entry(kind).or_default().record(now.since(due));
        }
    }

    /// Records operations that were scheduled for these times, but did not start before the end.
    pub(crate) fn record_not_started(&mut self, due: impl Iterator<Item = Instant>) {
        for due in due.filter(|due| *due >= self.begin) {
            self.counts.not_started += 1;
            self.all.record(self.end.since(due));
        }
    }

    fn record_failure(&mut self, due: Instant, failure: &Failure) {
        let text = failure.to_string();
        match failure {
            Failure::Wrong(_) => {
                self.wrong = Some(text);
                return;
            }
            _ if due < self.begin => return,
            Failure::Rejected(_) => self.counts.failed += 1,
            Failure::Unknown(_) => self.counts.unknown += 1,
        }
        if self.errors.len() < ERRORS_MAX && !self.errors.contains(&text) {
            self.errors.push(text);
        }
    }

    /// Completes all slices that end before `now`.
    fn complete_slices(&mut self, now: Instant) {
        let current = now.since(self.begin).as_nanos() / SLICE.as_nanos();
        while (self.slices.len() as u128) < current {
            let Summary { p50_us, p99_us, .. } = self.slice.summary();
            self.slices.push(Slice { done: self.slice.count(), p50_us, p99_us });
            self.slice.reset();
        }
    }

    /// Returns the last complete slice.
    pub(crate) fn latest(&mut self, now: Instant) -> Option<Slice> {
        self.complete_slices(now.min(self.end));
        self.slices.last().copied()
    }

    /// Returns the first wrong response, if there was one.
    pub fn wrong(&self) -> Option<&str> {
        self.wrong.as_deref()
    }

    pub fn finish(&mut self) -> Measurement {
        self.complete_slices(self.end);
        let several = self.kinds.len() > 1;
        let kinds = self.kinds.iter().filter(|_| several);
        Measurement {
            counts: self.counts,
            latency: self.all.summary(),
            kinds: kinds.map(|(kind, all)| (kind.name().to_owned(), all.summary())).collect(),
            slices: std::mem::take(&mut self.slices),
            errors: std::mem::take(&mut self.errors),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_start(Duration::from_millis(ms))
    }

    fn recorder() -> Recorder {
        Recorder::new(at(1000), at(4000))
    }

    #[test]
    fn the_warm_up_does_not_count() {
        let mut recorder = recorder();
        let done = || Ok(Done::rows(1));
        recorder.record(Kind::Get, at(100), at(200), done());
        recorder.record(Kind::Get, at(100), at(300), Err(Failure::Rejected("early".to_owned())));
        recorder.record(Kind::Get, at(900), at(1100), done());
        recorder.record(Kind::Get, at(1100), at(1200), done());
        recorder.record(Kind::Get, at(3900), at(4100), done());
        let measured = recorder.finish();
        assert_eq!(measured.counts.done, 2, "operations that ended during the run");
        assert_eq!(measured.latency.count, 2, "operations due during the run");
        assert_eq!(measured.counts.failed, 0);
        assert_eq!(measured.kinds.len(), 0, "there is only one kind");
    }

    #[test]
    fn every_second_is_a_slice_even_without_operations() {
        let mut recorder = recorder();
        recorder.record(Kind::Get, at(1000), at(1500), Ok(Done::rows(0)));
        assert_eq!(recorder.latest(at(1900)), None, "the first second is not over");
        recorder.record(Kind::Put, at(3100), at(3200), Ok(Done::rows(0)));
        assert_eq!(recorder.latest(at(3300)).map(|slice| slice.done), Some(0));
        let measured = recorder.finish();
        let done: Vec<u64> = measured.slices.iter().map(|slice| slice.done).collect();
        assert_eq!(done, [1, 0, 1]);
        assert_eq!(measured.kinds.keys().collect::<Vec<_>>(), ["get", "put"]);
    }

    #[test]
    fn an_operation_that_did_not_start_counts_with_its_waiting_time() {
        let mut recorder = recorder();
        recorder.record_not_started([at(900), at(2000), at(3000)].into_iter());
        let measured = recorder.finish();
        assert_eq!(measured.counts.not_started, 2);
        assert!((measured.latency.max_us / 2e6 - 1.0).abs() < 0.001, "{:?}", measured.latency);
    }

    #[test]
    fn failures_are_counted_and_a_wrong_response_is_kept() {
        let mut recorder = recorder();
        for _ in 0..3 {
            recorder.record(
                Kind::Put,
                at(1100),
                at(1200),
                Err(Failure::Unknown("lost".to_owned())),
            );
        }
        recorder.record(Kind::Put, at(1100), at(1200), Err(Failure::Rejected("busy".to_owned())));
        assert_eq!(recorder.wrong(), None);
        recorder.record(Kind::Get, at(1), at(2), Err(Failure::Wrong("key 1".to_owned())));
        assert_eq!(recorder.wrong(), Some("wrong response: key 1"));
        let measured = recorder.finish();
        assert_eq!((measured.counts.unknown, measured.counts.failed), (3, 1));
        assert_eq!(measured.errors, ["unknown: lost", "rejected: busy"]);
    }
}
