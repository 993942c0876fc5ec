//! A worker whose work takes time.
//!
//! The worker does its work at one event, which changes the disks. It reports the result to the
//! raft thread at a later event. In between, anything may happen: the region of a new snapshot may
//! split, its members may change, or the store may crash and never receive the report.
//!
//! ```text
//!   store ──► queue ── one step, at one event ──► reports ── all of them, at a later one ──► store
//! ```
//!
//! Until it has delivered its reports, the worker does nothing else, like a thread that is busy. In
//! the hard scenario it may also [stall](super::stall) during a step.

use raftstore::Completion;
use util::worker::{self, Inline, Queue, Runner, Tasks};

use super::stall::{StepFaults, WorkerSlot};

/// The capacity of the reports. It is larger than the reports of one step, which has one for each
/// waiting batch and for each peer that is destroyed.
const REPORTS_MAX: usize = 4096;

/// A slow worker; see the [module](self).
pub(crate) struct Slow<R: Runner> {
    worker: WorkerSlot<Inline<R>>,
    reports: Queue<Completion>,
    store: Tasks<Completion>,
}

/// The result of [`Slow::advance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Work,
    Report,
    Stall,
}

impl<R: Runner> Slow<R> {
    /// Creates the worker and its queue. `report_to` sets the queue for the worker's reports, and
    /// returns the previous one.
    pub(crate) fn new(
        capacity: usize,
        mut runner: R,
        report_to: fn(&mut R, Tasks<Completion>) -> Tasks<Completion>,
    ) -> (Tasks<R::Task>, Self) {
        let (own, reports) = worker::queue(REPORTS_MAX, true);
        let store = report_to(&mut runner, own);
        let (tasks, worker) = Inline::new(capacity, runner);
        (tasks, Slow { worker: WorkerSlot::Idle(worker), reports, store })
    }

    /// Returns whether the worker has work to do or results to report.
    pub(crate) fn has_work(&self) -> bool {
        self.is_stalled() || self.waiting() > 0 || !self.reports.is_empty()
    }

    /// Returns whether the worker is stalled during a step.
    pub(crate) fn is_stalled(&self) -> bool {
        self.worker.idle().is_none()
    }

    /// Returns the number of writes in the stalled step.
    pub(crate) fn written(&self) -> Option<usize> {
        self.worker.written()
    }

    /// Returns whether the worker has results that are not reported yet.
    pub(crate) fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    fn waiting(&self) -> usize {
        self.worker.idle().map_or(0, Inline::pending)
    }

    /// Reports the results, or performs `work` if there are none.
    pub(crate) fn advance<T: 'static>(
        &mut self,
        faults: StepFaults,
        work: fn(&mut Inline<R>) -> T,
    ) -> Progress {
        if self.reports.is_empty() {
            let work = move |worker: &mut Inline<R>| {
                work(worker);
                Ok(())
            };
            return if self.worker.step(faults, work).is_some() {
                Progress::Work
            } else {
                Progress::Stall
            };
        }
        while let Some(report) = self.reports.try_take() {
            // An error means that the store has stopped.
            drop(self.store.send(report));
        }
        Progress::Report
    }

    /// Completes the waiting work, and stops the worker. There is no store left that could receive
    /// reports.
    pub(crate) fn stop(self) -> R {
        self.worker.finish().stop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports each task.
    struct Reporter(Tasks<Completion>);

    impl Reporter {
        fn report_to(&mut self, completions: Tasks<Completion>) -> Tasks<Completion> {
            std::mem::replace(&mut self.0, completions)
        }
    }

    impl Runner for Reporter {
        type Task = &'static str;

        fn run(&mut self, task: &'static str) {
            self.0.send(Completion::Failed(task.into())).expect("the receiver exists");
        }
    }

    #[test]
    fn a_worker_reports_later_and_does_nothing_else_before() {
        let (reports, store) = worker::queue(8, true);
        let (tasks, mut slow) = Slow::new(8, Reporter(reports), Reporter::report_to);
        for task in ["first", "second"] {
            tasks.try_send(task).expect("there is room");
        }
        for reported in 0..2 {
            assert_eq!(
                (slow.advance(StepFaults::default(), Inline::step), store.len()),
                (Progress::Work, reported)
            );
            assert_eq!(
                (slow.advance(StepFaults::default(), Inline::step), store.len()),
                (Progress::Report, reported + 1)
            );
        }
        assert!(!slow.has_work());
    }
}
