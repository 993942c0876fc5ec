//! Ticks the [`DiskMonitor`] of a node, and stops the node if its writes hang.
//!
//! A hung disk or a deadlock returns no error, so the node would stay up and serve nothing. Its supervisor can restart
//! it only if it exits.

use std::io;
use std::sync::Arc;

use server_common::Failure;
use slog::{Logger, error};
use util::disk::{DiskMonitor, TICK, Work};
use util::progress::ProgressTracker;
use util::units::Period;
use util::worker::{Alarm, Runner, Tasks, Worker};

/// The work on which all writes depend. A probe that hangs makes a store unfit, but the store may still replicate.
const WATCHED: [(Work, &str); 3] =
    [(Work::RaftLoop, "the Raft loop"), (Work::Log, "the log"), (Work::Apply, "the apply thread")];

/// Reports a failure if one step of a watched thread exceeds the timeout.
pub(crate) struct Watchdog {
    disk: DiskMonitor,
    timeout: Period,
    failure: Arc<Failure>,
    log: Logger,
}

impl Watchdog {
    /// With a timeout of zero, the watchdog never stops the node.
    pub(crate) fn new(
        disk: DiskMonitor,
        timeout: Period,
        failure: Arc<Failure>,
        log: Logger,
    ) -> Self {
        Watchdog { disk, timeout, failure, log }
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
        self.disk.tick(TICK);
        let timeout = self.timeout;
        if timeout.get().is_zero() || self.failure.reason().is_some() {
            return;
        }
        let hung = WATCHED.into_iter().find(|(work, _)| self.disk.stalled(*work) >= timeout.get());
        if let Some((_, name)) = hung {
            let reason = format!(
                "{name} has made no progress for {timeout}; check the disk, and restart the store"
            );
            error!(self.log, "the store hangs, and stops"; "error" => &reason);
            self.failure.report(reason);
        }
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
        let disk = DiskMonitor::default();
        let tracker = disk.tracker(Work::Log).clone();
        let log = Logger::root(slog::Discard, slog::o!());
        let mut watchdog = Watchdog::new(disk, Period::secs(timeout), Arc::clone(&failure), log);
        tracker.advance();
        for tick in 0..100 {
            work(&tracker, tick);
            watchdog.tick();
        }
        assert_eq!(stop.stopping().is_asked(), failure.reason().is_some());
        failure.reason().map(ToString::to_string)
    }

    #[test]
    fn only_a_step_that_exceeds_the_timeout_stops_the_node() {
        let slow_steps = |tracker: &ProgressTracker, tick: u32| {
            if tick.is_multiple_of(40) {
                tracker.next_step();
            }
        };
        assert_eq!(failure_after(2, slow_steps), None);
        let reason = failure_after(1, slow_steps).unwrap();
        assert!(reason.starts_with("the log has made no progress for 1s"), "{reason}");
        assert_eq!(failure_after(0, |_, _| ()), None);
    }
}
