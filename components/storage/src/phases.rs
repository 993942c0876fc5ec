//! Measures where a request spends its time, so that the server can explain a slow one.
//!
//! The server runs each request under a [`Stopwatch`]. Wherever the request may have to wait, this crate names the phase that
//! begins, and that phase lasts until the next one. The stopwatch is in a thread-local variable while its request is polled, so
//! no function has to pass it on.

use std::cell::Cell;
use std::time::Duration;

use util::clock::{Clock as _, Instant, SystemClock};

/// What a request is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPhase {
    /// It waits for its turn among the scans or query plans. Each request begins in this phase.
    Admission,
    /// It waits for latches, or for the lock of a transaction.
    Locks,
    /// It takes a snapshot, and reads.
    Read,
    /// It waits for the scheduler.
    Timestamp,
    /// It waits until its write is replicated and applied.
    Write,
}

impl RequestPhase {
    /// All phases, in their usual order.
    pub const ALL: [RequestPhase; 5] = [
        RequestPhase::Admission,
        RequestPhase::Locks,
        RequestPhase::Read,
        RequestPhase::Timestamp,
        RequestPhase::Write,
    ];

    /// Returns the name of the phase in the log.
    pub fn name(self) -> &'static str {
        match self {
            RequestPhase::Admission => "admission",
            RequestPhase::Locks => "locks",
            RequestPhase::Read => "read",
            RequestPhase::Timestamp => "timestamp",
            RequestPhase::Write => "write",
        }
    }

    /// Ends the current phase of the running request, if it has a stopwatch.
    pub(crate) fn begin(self) {
        if let Some(mut stopwatch) = RUNNING.get().filter(|it| it.phase != self) {
            stopwatch.lap();
            stopwatch.phase = self;
            RUNNING.set(Some(stopwatch));
        }
    }
}

/// Counts records that a scan of the running request has passed without returning them.
pub(crate) fn count_skipped(versions: u64) {
    if versions > 0
        && let Some(stopwatch) = RUNNING.get()
    {
        RUNNING.set(Some(Stopwatch { skipped: stopwatch.skipped + versions, ..stopwatch }));
    }
}

thread_local! {
    static RUNNING: Cell<Option<Stopwatch>> = const { Cell::new(None) };
}

/// The time that one request has spent in each phase.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    spent: [Duration; RequestPhase::ALL.len()],
    phase: RequestPhase,
    /// The time up to which `spent` is complete.
    counted_until: Instant,
    skipped: u64,
}

impl Stopwatch {
    /// Returns the stopwatch of a request that begins now.
    pub fn start() -> Self {
        let spent = Default::default();
        Stopwatch {
            spent,
            phase: RequestPhase::Admission,
            counted_until: SystemClock.now(),
            skipped: 0,
        }
    }

    /// Calls a function that polls the request.
    pub fn run<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        let outer = RUNNING.replace(Some(*self));
        let result = poll();
        *self = RUNNING.replace(outer).expect("only this function removes a stopwatch");
        result
    }

    /// Counts the current phase up to now.
    pub fn lap(&mut self) {
        let now = SystemClock.now();
        self.spent[self.phase as usize] += now.since(self.counted_until);
        self.counted_until = now;
    }

    /// Returns the time of a phase, up to the last lap.
    pub fn spent(&self, phase: RequestPhase) -> Duration {
        self.spent[phase as usize]
    }

    /// Returns about how many old versions and deleted keys the scans of the request have skipped. They explain a slow
    /// read that returns little.
    pub fn skipped_versions(&self) -> u64 {
        self.skipped
    }

    /// Returns the time of all phases, up to the last lap.
    pub fn total(&self) -> Duration {
        self.spent.iter().sum()
    }
}
