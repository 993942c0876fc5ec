//! Workers that stall (*halt*) during a step, for as long as the simulation decides.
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
    /// The worker stops after this number of disk operations.
    pub(crate) halts_after: Option<u64>,
    /// A read fails after this number of successful reads.
    pub(crate) read_fails_after: Option<u64>,
}

/// The place of a worker, which may be stopped during a step.
pub(crate) enum WorkerSlot<W> {
    Idle(W),
    Halted(HaltedStep<W>),
    /// The state during a change, and after a panic.
    Empty,
}

/// A step that was stopped, with its own thread.
pub(crate) struct HaltedStep<W> {
    /// Allows further calls to a disk. When this sender is dropped, the thread unwinds.
    go: Option<SyncSender<u64>>,
    /// The number of writes since the step began.
    written: usize,
    news: Receiver<StepEvent<W>>,
    thread: Option<Thread>,
}

enum StepEvent<W> {
    /// The thread has stopped after this number of writes.
    Halted(usize),
    /// The step is complete, with its result and the marks that it has reached.
    Done(std::thread::Result<(W, Result<()>)>, BTreeMap<&'static str, u64>),
}

/// The faults of the current thread.
#[derive(Default)]
struct HaltState {
    halts_after: u64,
    /// Stops the thread, with the number of writes so far. Returns how many calls may follow, or
    /// `None` if the store is down.
    halt: Option<Box<dyn Fn(usize) -> Option<u64>>>,
    /// The number of calls before and after writes.
    writes: usize,
    read_fails_after: Option<u64>,
}

thread_local! {
    static HALT_STATE: RefCell<HaltState> = RefCell::default();
}

/// Observes every call to a disk.
#[derive(Debug)]
struct Guard;

/// Enables stops and failed reads at these disks.
pub(crate) fn watch(faults: &Faults) {
    faults.set_observer(Arc::new(Guard));
}

impl Observer for Guard {
    fn reads(&self) -> bool {
        pass();
        HALT_STATE.with_borrow_mut(|state| match state.read_fails_after {
            Some(0) => state.read_fails_after.take().is_some(),
            Some(left) => {
                state.read_fails_after = Some(left - 1);
                false
            }
            None => false,
        })
    }

    fn writes(&self) {
        HALT_STATE.with_borrow_mut(|state| state.writes += 1);
        pass();
    }
}

/// Counts a call, and stops the thread if necessary.
fn pass() {
    let (halt, written) = HALT_STATE.with_borrow_mut(|state| {
        let is_over = state.halts_after == 0;
        state.halts_after = state.halts_after.saturating_sub(1);
        (if is_over { state.halt.take() } else { None }, state.writes / 2)
    });
    let Some(halt) = halt else { return };
    // Destructors that run during the unwinding also make calls. They do not stop.
    let Some(calls) = halt(written) else { resume_unwind(Box::new("the store has crashed")) };
    HALT_STATE.with_borrow_mut(|state| {
        state.halts_after = calls;
        state.halt = Some(halt);
    });
}

impl<W: Send + 'static> WorkerSlot<W> {
    /// Returns the worker, unless it is stopped during a step.
    pub(crate) fn idle(&self) -> Option<&W> {
        match self {
            WorkerSlot::Idle(worker) => Some(worker),
            WorkerSlot::Halted(_) | WorkerSlot::Empty => None,
        }
    }

    /// Returns the number of writes in the stopped step.
    pub(crate) fn written(&self) -> Option<usize> {
        match self {
            WorkerSlot::Halted(step) => Some(step.written),
            WorkerSlot::Idle(_) | WorkerSlot::Empty => None,
        }
    }

    /// Performs `work`, or continues the stopped step. Returns the result, or `None` if the worker
    /// is stopped again.
    pub(crate) fn step(
        &mut self,
        faults: StepFaults,
        work: impl FnOnce(&mut W) -> Result<()> + Send + 'static,
    ) -> Option<Result<()>> {
        if let WorkerSlot::Idle(worker) = self
            && faults.halts_after.is_none()
        {
            if faults.read_fails_after.is_none() {
                return Some(work(worker));
            }
            HALT_STATE.with_borrow_mut(|state| state.read_fails_after = faults.read_fails_after);
            let done = catch_unwind(AssertUnwindSafe(|| work(worker)));
            HALT_STATE.with_borrow_mut(|state| state.read_fails_after = None);
            return Some(done.unwrap_or_else(|panic| resume_unwind(panic)));
        }
        let step = match std::mem::replace(self, WorkerSlot::Empty) {
            WorkerSlot::Idle(worker) => HaltedStep::begin(worker, faults, work),
            WorkerSlot::Halted(step) => {
                step.continue_for(faults.halts_after.unwrap_or(u64::MAX));
                step
            }
            WorkerSlot::Empty => unreachable!("a worker that has panicked does nothing more"),
        };
        self.receive(step)
    }

    /// Completes the stopped step, and returns the worker.
    pub(crate) fn finish(mut self) -> W {
        if let WorkerSlot::Halted(_) = self {
            drop(self.step(StepFaults::default(), |_| Ok(())));
        }
        let WorkerSlot::Idle(worker) = self else { unreachable!("nothing has stopped it") };
        worker
    }

    fn receive(&mut self, mut step: HaltedStep<W>) -> Option<Result<()>> {
        match step.news.recv().expect("a thread always sends its result") {
            StepEvent::Halted(written) => {
                step.written = written;
                *self = WorkerSlot::Halted(step);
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

impl<W: Send + 'static> HaltedStep<W> {
    fn begin(
        mut worker: W,
        faults: StepFaults,
        work: impl FnOnce(&mut W) -> Result<()> + Send + 'static,
    ) -> Self {
        let (go, may_go) = sync_channel(1);
        let (sender, news) = sync_channel(1);
        let body = move || {
            let halted = sender.clone();
            let halt = move |written| {
                halted.send(StepEvent::Halted(written)).ok()?;
                may_go.recv().ok()
            };
            HALT_STATE.set(HaltState {
                halts_after: faults.halts_after.unwrap_or(u64::MAX),
                halt: Some(Box::new(halt)),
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
            Thread::spawn("halted-worker", &Alarm::ignored(), body).expect("a thread starts");
        HaltedStep { go: Some(go), written: 0, news, thread: Some(thread) }
    }

    fn continue_for(&self, calls: u64) {
        let go = self.go.as_ref().expect("it exists until the thread has ended");
        go.send(calls).expect("a stopped thread waits for this message");
    }
}

impl<W> HaltedStep<W> {
    fn join(&mut self) {
        self.go = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the thread catches the panic of its worker");
        }
    }
}

impl<W> Drop for HaltedStep<W> {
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
    fn a_worker_stops_between_two_writes_and_continues() {
        let disk = disk();
        let mut slot = WorkerSlot::Idle(Arc::clone(&disk));
        let faults = StepFaults { halts_after: Some(2), ..StepFaults::default() };
        assert!(slot.step(faults, write_two).is_none());
        assert_eq!((slot.idle().is_some(), slot.written()), (false, Some(1)));
        assert!(has(&disk, "first") && !has(&disk, "second"));
        assert!(slot.step(StepFaults::default(), write_two).is_some_and(|ended| ended.is_ok()));
        assert!(has(&disk, "second") && slot.idle().is_some());
    }

    #[test]
    fn a_stopped_worker_of_a_crashed_store_writes_nothing_more() {
        let disk = disk();
        let mut slot = WorkerSlot::Idle(Arc::clone(&disk));
        let faults = StepFaults { halts_after: Some(2), ..StepFaults::default() };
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
        let faults = StepFaults { halts_after: Some(0), read_fails_after: Some(1) };
        assert!(slot.step(faults, read).is_none());
        assert!(slot.step(StepFaults::default(), read).is_some_and(|ended| ended.is_err()));
    }
}
