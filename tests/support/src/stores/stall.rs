//! Workers that stall during a step, for as long as the simulation decides.
//!
//! A real thread may stall at any disk operation, for seconds, while all others continue. A snapshot
//! may then be installed only partly, a batch may be written without a report, or a store may have
//! sent its entries and not written them. To simulate this, a worker may run on a thread of its
//! own. The thread continues until it has made a given number of disk operations, and then waits
//! for its next step.
//!
//! ```text
//!   simulation ──┐          ┌── other events ──┐            ┌──►
//!   worker       └─ write ──┘                  └─ … write ──┘
//! ```
//!
//! Only one of these threads runs at a time, so a run still depends only on its seed. If a store
//! crashes, its stalled workers never make their next call: their threads unwind.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use engine::{Faults, Observer};
use raftstore::Result;
use util::mark;
use util::worker::{Alarm, Thread};

/// The faults in one step of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StepFaults {
    /// The worker stalls after this number of disk operations.
    pub(crate) stalls_after: Option<u64>,
    /// A read fails after this number of successful reads.
    pub(crate) read_fails_after: Option<u64>,
}

/// Holds a worker, which may be stalled during a step.
pub(crate) enum WorkerSlot<W> {
    Idle(W),
    Stalled(StalledStep<W>),
    /// The state during a change, and after a panic.
    Empty,
}

/// A stalled step, with its own thread.
pub(crate) struct StalledStep<W> {
    /// Allows further calls to a disk. When this sender is dropped, the thread unwinds.
    go: Option<SyncSender<u64>>,
    /// The number of writes since the step began.
    written: usize,
    news: Receiver<StepEvent<W>>,
    thread: Option<Thread>,
}

enum StepEvent<W> {
    /// The thread has stalled after this number of writes.
    Stalled(usize),
    /// The step is complete, with its result and the marks that it has reached.
    Done(std::thread::Result<(W, Result<()>)>, BTreeMap<&'static str, u64>),
}

/// The faults of the current thread.
#[derive(Default)]
struct StallState {
    stalls_after: u64,
    /// Stalls the thread, with the number of writes so far. Returns how many calls may follow, or
    /// `None` if the store is down.
    stall: Option<Box<dyn Fn(usize) -> Option<u64>>>,
    /// The number of calls before and after writes.
    writes: usize,
    read_fails_after: Option<u64>,
}

thread_local! {
    static STALL_STATE: RefCell<StallState> = RefCell::default();
}

/// Observes every call to a disk.
#[derive(Debug)]
struct Guard;

/// Enables stalls and failed reads at these disks.
pub(crate) fn watch(faults: &Faults) {
    faults.set_observer(Arc::new(Guard));
}

impl Observer for Guard {
    fn reads(&self) -> bool {
        pass();
        STALL_STATE.with_borrow_mut(|state| match state.read_fails_after {
            Some(0) => state.read_fails_after.take().is_some(),
            Some(left) => {
                state.read_fails_after = Some(left - 1);
                false
            }
            None => false,
        })
    }

    fn writes(&self) {
        STALL_STATE.with_borrow_mut(|state| state.writes += 1);
        pass();
    }
}

/// Counts a call, and stalls the thread if necessary.
fn pass() {
    let (stall, written) = STALL_STATE.with_borrow_mut(|state| {
        let is_over = state.stalls_after == 0;
        state.stalls_after = state.stalls_after.saturating_sub(1);
        (if is_over { state.stall.take() } else { None }, state.writes / 2)
    });
    let Some(stall) = stall else { return };
    // Destructors that run during the unwinding also make calls. They do not stall.
    let Some(calls) = stall(written) else { resume_unwind(Box::new("the store has crashed")) };
    STALL_STATE.with_borrow_mut(|state| {
        state.stalls_after = calls;
        state.stall = Some(stall);
    });
}

impl<W: Send + 'static> WorkerSlot<W> {
    /// Returns the worker, unless it is stalled during a step.
    pub(crate) fn idle(&self) -> Option<&W> {
        match self {
            WorkerSlot::Idle(worker) => Some(worker),
            WorkerSlot::Stalled(_) | WorkerSlot::Empty => None,
        }
    }

    /// Returns the number of writes in the stalled step.
    pub(crate) fn written(&self) -> Option<usize> {
        match self {
            WorkerSlot::Stalled(step) => Some(step.written),
            WorkerSlot::Idle(_) | WorkerSlot::Empty => None,
        }
    }

    /// Performs `work`, or continues the stalled step. Returns the result, or `None` if the worker
    /// stalls again.
    pub(crate) fn step(
        &mut self,
        faults: StepFaults,
        work: impl FnOnce(&mut W) -> Result<()> + Send + 'static,
    ) -> Option<Result<()>> {
        if let WorkerSlot::Idle(worker) = self
            && faults.stalls_after.is_none()
        {
            if faults.read_fails_after.is_none() {
                return Some(work(worker));
            }
            STALL_STATE.with_borrow_mut(|state| state.read_fails_after = faults.read_fails_after);
            let done = catch_unwind(AssertUnwindSafe(|| work(worker)));
            STALL_STATE.with_borrow_mut(|state| state.read_fails_after = None);
            return Some(done.unwrap_or_else(|panic| resume_unwind(panic)));
        }
        let step = match std::mem::replace(self, WorkerSlot::Empty) {
            WorkerSlot::Idle(worker) => StalledStep::begin(worker, faults, work),
            WorkerSlot::Stalled(step) => {
                step.continue_for(faults.stalls_after.unwrap_or(u64::MAX));
                step
            }
            WorkerSlot::Empty => unreachable!("a worker that has panicked does nothing more"),
        };
        self.receive(step)
    }

    /// Completes the stalled step, and returns the worker.
    pub(crate) fn finish(mut self) -> W {
        if let WorkerSlot::Stalled(_) = self {
            drop(self.step(StepFaults::default(), |_| Ok(())));
        }
        let WorkerSlot::Idle(worker) = self else { unreachable!("no stall is injected") };
        worker
    }

    fn receive(&mut self, mut step: StalledStep<W>) -> Option<Result<()>> {
        match step.news.recv().expect("a thread always sends its result") {
            StepEvent::Stalled(written) => {
                step.written = written;
                *self = WorkerSlot::Stalled(step);
                None
            }
            StepEvent::Done(ended, reached) => {
                step.join();
                mark::add(reached);
                let (worker, done) = ended.unwrap_or_else(|panic| resume_unwind(panic));
                *self = WorkerSlot::Idle(worker);
                Some(done)
            }
        }
    }
}

impl<W: Send + 'static> StalledStep<W> {
    fn begin(
        mut worker: W,
        faults: StepFaults,
        work: impl FnOnce(&mut W) -> Result<()> + Send + 'static,
    ) -> Self {
        let (go, may_go) = sync_channel(1);
        let (sender, news) = sync_channel(1);
        let body = move || {
            let stalled = sender.clone();
            let stall = move |written| {
                stalled.send(StepEvent::Stalled(written)).ok()?;
                may_go.recv().ok()
            };
            STALL_STATE.set(StallState {
                stalls_after: faults.stalls_after.unwrap_or(u64::MAX),
                stall: Some(Box::new(stall)),
                writes: 0,
                read_fails_after: faults.read_fails_after,
            });
            let ended = catch_unwind(AssertUnwindSafe(move || {
                let done = work(&mut worker);
                (worker, done)
            }));
            // An error means that the store is down.
            drop(sender.send(StepEvent::Done(ended, mark::take())));
        };
        let thread =
            Thread::spawn("stalled-worker", &Alarm::ignored(), body).expect("a thread starts");
        StalledStep { go: Some(go), written: 0, news, thread: Some(thread) }
    }

    fn continue_for(&self, calls: u64) {
        let go = self.go.as_ref().expect("it exists until the thread has ended");
        go.send(calls).expect("a stalled thread waits for this message");
    }
}

impl<W> StalledStep<W> {
    fn join(&mut self) {
        self.go = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the thread catches the panic of its worker");
        }
    }
}

impl<W> Drop for StalledStep<W> {
    fn drop(&mut self) {
        self.join();
    }
}

#[cfg(test)]
mod tests {
    use engine::{Cf, Durability, Engine as _, Faulty, Layout, WriteBatch};

    use super::*;

    fn disk() -> Arc<Faulty> {
        let faults = Faults::none();
        watch(&faults);
        Arc::new(Faulty::new(Layout::Kv, faults))
    }

    fn write_two(disk: &mut Arc<Faulty>) -> Result<()> {
        for key in ["first", "second"] {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Default, key, "value");
            disk.write(&batch, Durability::Unsynced)?;
        }
        Ok(())
    }

    fn has(disk: &Faulty, key: &str) -> bool {
        disk.get(Cf::Default, key.as_bytes()).expect("it can be read").is_some()
    }

    #[test]
    fn worker_stalls_between_two_writes_and_continues() {
        let disk = disk();
        let mut slot = WorkerSlot::Idle(Arc::clone(&disk));
        let faults = StepFaults { stalls_after: Some(2), ..StepFaults::default() };
        assert!(slot.step(faults, write_two).is_none());
        assert_eq!((slot.idle().is_some(), slot.written()), (false, Some(1)));
        assert!(has(&disk, "first") && !has(&disk, "second"));
        assert!(slot.step(StepFaults::default(), write_two).is_some_and(|ended| ended.is_ok()));
        assert!(has(&disk, "second") && slot.idle().is_some());
    }

    #[test]
    fn stalled_worker_of_a_crashed_store_writes_nothing_more() {
        let disk = disk();
        let mut slot = WorkerSlot::Idle(Arc::clone(&disk));
        let faults = StepFaults { stalls_after: Some(2), ..StepFaults::default() };
        assert!(slot.step(faults, write_two).is_none());
        drop(slot);
        assert!(has(&disk, "first") && !has(&disk, "second"));
        assert_eq!(Arc::strong_count(&disk), 1, "its thread has ended");
    }

    #[test]
    fn a_read_fails_once_and_only_for_the_chosen_worker() {
        let disk = disk();
        let mut slot = WorkerSlot::Idle(Arc::clone(&disk));
        let read = |disk: &mut Arc<Faulty>| {
            disk.get(Cf::Default, b"key")?;
            disk.get(Cf::Default, b"key")?;
            Ok(())
        };
        let faults = StepFaults { read_fails_after: Some(1), ..StepFaults::default() };
        assert!(slot.step(faults, read).is_some_and(|ended| ended.is_err()));
        assert!(!has(&disk, "key"));
        let faults = StepFaults { stalls_after: Some(0), read_fails_after: Some(1) };
        assert!(slot.step(faults, read).is_none());
        assert!(slot.step(StepFaults::default(), read).is_some_and(|ended| ended.is_err()));
    }
}
