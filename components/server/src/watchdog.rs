//! Stops a node whose writes hang.
//!
//! A hung disk or a deadlock returns no error, so the node would stay up and serve nothing. Its supervisor can restart
//! it only if it exits.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use server_common::Failure;
use slog::{Logger, error};
use util::progress::{ProgressTracker, StallDetector};
use util::units::Period;
use util::worker::{Alarm, Runner, Tasks, Worker};

const TICK: Duration = Duration::from_secs(1);

/// Reports a failure if one step of a watched thread exceeds the timeout.
pub(crate) struct Watchdog {
    watched: Vec<(&'static str, ProgressTracker, StallDetector)>,
    timeout: Period,
    failure: Arc<Failure>,
    log: Logger,
}

impl Watchdog {
    /// Watches these progress trackers, each with its name. A timeout of zero watches nothing.
    pub(crate) fn new(
        trackers: Vec<(&'static str, ProgressTracker)>,
        timeout: Period,
        failure: Arc<Failure>,
        log: Logger,
    ) -> Self {
        let enabled = trackers.into_iter().filter(|_| !timeout.get().is_zero());
        let watched = enabled.map(|(name, tracker)| (name, tracker, StallDetector::default()));
        Watchdog { watched: watched.collect(), timeout, failure, log }
    }

    /// Runs on a dedicated thread, which no disk can block, until the returned sender is dropped.
    pub(crate) fn spawn(self) -> io::Result<Tasks<()>> {
        // The panic hook stops the process after a panic on this thread.
        let (alive, worker) = Worker::spawn_ticking("watchdog", 1, TICK, &Alarm::ignored(), self)?;
        drop(worker);
        Ok(alive)
    }
}

impl Runner for Watchdog {
    type Task = ();

    fn run(&mut self, (): ()) {}

    fn tick(&mut self) {
        let timeout = self.timeout;
        self.watched.retain_mut(|(name, tracker, detector)| {
            let has_timed_out = TICK * detector.tick(tracker.running()) >= timeout.get();
            if has_timed_out {
                let reason = format!(
                    "{name} has made no progress for {timeout}; check the disk, and restart the store"
                );
                error!(self.log, "the store hangs, and stops"; "error" => &reason);
                self.failure.report(&reason);
            }
            !has_timed_out
        });
    }
}

/// Wraps a runner, so that the watchdog sees each of its method invocations as a step.
pub(crate) struct Watched<R> {
    pub(crate) runner: R,
    pub(crate) tracker: ProgressTracker,
}

impl<R: Runner> Runner for Watched<R> {
    type Task = R::Task;

    fn run(&mut self, task: R::Task) {
        self.tracker.during(|| self.runner.run(task));
    }

    fn flush(&mut self) {
        self.tracker.during(|| self.runner.flush());
    }

    fn tick(&mut self) {
        self.tracker.during(|| self.runner.tick());
    }

    fn stop(&mut self) {
        self.tracker.during(|| self.runner.stop());
    }
}

#[cfg(test)]
mod tests {
    use util::shutdown::Stop;

    use super::*;

    /// Returns the failure after 100 ticks. Before each tick, `work` gets the tracker and the number of the tick.
    fn failure_after(timeout: u64, work: impl Fn(&ProgressTracker, u32)) -> Option<String> {
        let stop = Stop::new();
        let failure = Arc::new(Failure::new(stop.trigger()));
        let tracker = ProgressTracker::default();
        let watched =
            vec![("idle work", ProgressTracker::default()), ("the work", tracker.clone())];
        let log = Logger::root(slog::Discard, slog::o!());
        let mut watchdog = Watchdog::new(watched, Period::secs(timeout), Arc::clone(&failure), log);
        tracker.advance();
        for tick in 0..100 {
            work(&tracker, tick);
            watchdog.tick();
        }
        assert_eq!(stop.stopping().is_asked(), failure.reason().is_some());
        failure.reason().map(str::to_owned)
    }

    #[test]
    fn only_a_step_that_exceeds_the_timeout_stops_the_node() {
        let slow_steps = |tracker: &ProgressTracker, tick: u32| {
            if tick.is_multiple_of(20) {
                tracker.next_step();
            }
        };
        assert_eq!(failure_after(20, slow_steps), None);
        let reason = failure_after(19, slow_steps).unwrap();
        assert!(reason.starts_with("the work has made no progress for 19s"), "{reason}");
        assert_eq!(failure_after(0, |_, _| ()), None);
    }
}
