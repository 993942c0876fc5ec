//! Periodic work, counted in ticks.
//!
//! A state machine does not read the clock. Its driver tells it when a tick has passed. A [`Ticker`] belongs
//! to the driver and derives ticks from the clock. A [`Schedule`] belongs to the state machine, and returns the
//! work that is due at a tick.
//!
//! Both *drop* missed ticks. After a pause, because of a slow disk or a suspended machine, a
//! hundred ticks in a burst would make every follower believe that it had not received a heartbeat for
//! a hundred ticks. All periodic work would also run a hundred times.
//!
//! ```text
//! tick           1  2  3  4  5  6  7  8  9
//! heartbeat /2      x     x     x     x
//! log gc    /4, phase 1
//!                1        .  x           x      without a phase it would share every tick
//!                                               of the heartbeat
//! ```

use std::time::Duration;

use crate::clock::Instant;

/// Returns when a tick is due, at a fixed interval.
#[derive(Clone, Debug)]
pub struct Ticker {
    interval: Duration,
    next: Instant,
}

impl Ticker {
    /// Creates a ticker whose first tick is due one interval after `now`. The interval must not be
    /// zero.
    pub fn new(interval: Duration, now: Instant) -> Self {
        assert!(!interval.is_zero(), "a ticker needs an interval");
        Ticker { interval, next: now + interval }
    }

    /// Returns whether a tick is due. At most one tick is due, even after a long pause. The next
    /// one is due one interval after the last one, or after `now` if that time has passed as well.
    pub fn is_due(&mut self, now: Instant) -> bool {
        if now < self.next {
            return false;
        }
        // The next tick is counted from the last one, so the average interval is right even if the
        // caller always asks a little late.
        self.next = self.next + self.interval;
        if self.next <= now {
            self.next = now + self.interval;
        }
        true
    }

    /// Returns how long the caller may wait until it must ask again.
    pub fn until_due(&self, now: Instant) -> Duration {
        self.next.since(now)
    }
}

/// Periodic work with its intervals. `D` names the kinds of work.
#[derive(Clone, Debug)]
pub struct Schedule<D> {
    /// The number of ticks since the start.
    now: u64,
    tasks: Vec<Task<D>>,
}

#[derive(Clone, Debug)]
struct Task<D> {
    name: D,
    interval: u64,
    phase: u64,
    /// The tick at which the work is due next.
    next: u64,
}

impl<D: Copy + PartialEq> Schedule<D> {
    /// Creates an empty list.
    pub const fn new() -> Self {
        Schedule { now: 0, tasks: Vec::new() }
    }

    /// Adds work that is due every `interval` ticks. An interval of zero disables it.
    #[must_use]
    pub fn every(self, interval: u64, name: D) -> Self {
        self.every_with_phase(interval, 0, name)
    }

    /// Adds work that is due when the tick modulo `interval` equals `phase`. With different phases,
    /// not all work is due at the same tick. The id of a region is a good phase.
    #[must_use]
    pub fn every_with_phase(mut self, interval: u64, phase: u64, name: D) -> Self {
        if let Some(phase) = phase.checked_rem(interval) {
            let next = next_due(self.now, interval, phase);
            self.tasks.push(Task { name, interval, phase, next });
        }
        self
    }

    /// Counts one tick, and returns the work that is due, in the order in which it was added.
    #[must_use = "work that is due is returned only once"]
    pub fn tick(&mut self) -> Vec<D> {
        self.pass(1)
    }

    /// Counts several ticks. Work that became due in this time is returned once, and not once for
    /// each tick.
    #[must_use = "work that is due is returned only once"]
    pub fn pass(&mut self, ticks: u64) -> Vec<D> {
        self.now += ticks;
        // Usually nothing is due, and an empty list allocates nothing.
        let mut due = Vec::new();
        for task in &mut self.tasks {
            if task.next <= self.now {
                task.next = next_due(self.now, task.interval, task.phase);
                due.push(task.name);
            }
        }
        due
    }

    /// Makes work due at the next tick. Its later ticks do not change.
    pub fn run_early(&mut self, name: D) {
        for task in self.tasks.iter_mut().filter(|task| task.name == name) {
            task.next = self.now + 1;
        }
    }
}

impl<D: Copy + PartialEq> Default for Schedule<D> {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the first tick after `now` whose remainder modulo `interval` is `phase`.
fn next_due(now: u64, interval: u64, phase: u64) -> u64 {
    let candidate = now - now % interval + phase;
    if candidate > now { candidate } else { candidate + interval }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Task {
        Heartbeat,
        LogGc,
        Never,
    }

    fn tasks() -> Schedule<Task> {
        Schedule::new()
            .every(2, Task::Heartbeat)
            .every_with_phase(4, 1, Task::LogGc)
            .every(0, Task::Never)
    }

    #[test]
    fn tasks_are_due_at_their_interval_and_phase() {
        let mut tasks = tasks();
        let due: Vec<_> = (1..=9).map(|_| tasks.tick()).collect();
        let beat = [Task::Heartbeat].as_slice();
        let gc = [Task::LogGc].as_slice();
        assert_eq!(due, [gc, beat, &[], beat, gc, beat, &[], beat, gc]);
    }

    #[test]
    fn missed_ticks_are_dropped_and_the_interval_is_kept() {
        let mut tasks = tasks();
        assert_eq!(tasks.pass(1001), [Task::Heartbeat, Task::LogGc]);
        assert_eq!(tasks.tick(), [Task::Heartbeat], "tick 1002");
        assert_eq!(tasks.pass(3), [Task::Heartbeat, Task::LogGc], "tick 1005");
        assert!(tasks.pass(0).is_empty());
    }

    #[test]
    fn work_that_runs_early_keeps_its_interval() {
        let mut tasks = tasks();
        assert_eq!(tasks.tick(), [Task::LogGc]);
        tasks.run_early(Task::LogGc);
        tasks.run_early(Task::Never);
        assert_eq!(tasks.tick(), [Task::Heartbeat, Task::LogGc]);
        let later: Vec<_> = (3..=5).map(|_| tasks.tick().contains(&Task::LogGc)).collect();
        assert_eq!(later, [false, false, true]);
    }

    #[test]
    fn a_ticker_keeps_its_interval_but_does_not_catch_up() {
        let at = |ms| Instant::from_start(Duration::from_millis(ms));
        let mut ticker = Ticker::new(Duration::from_millis(100), at(0));
        assert_eq!(ticker.until_due(at(30)), Duration::from_millis(70));
        // (time, whether a tick is due): a delay of 10 does not move the next ticks, and a delay of
        // 250 drops two of them.
        let asked = [(99, false), (110, true), (199, false), (200, true), (550, true)];
        for (ms, due) in asked.into_iter().chain([(551, false), (649, false), (650, true)]) {
            assert_eq!(ticker.is_due(at(ms)), due, "at {ms} ms");
        }
        assert_eq!(ticker.until_due(at(1000)), Duration::ZERO);
    }
}
