//! Runs the tasks of clients and stores in one thread.
//!
//! The executor polls a task only after something has woken it. So a lost wake-up makes a client wait forever, and
//! the simulation finds it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use parking_lot::Mutex;

/// What a task belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// The process of a client. All its tasks end when it crashes.
    Process(u64),
    /// A request, which continues after its client has given up or crashed.
    Request,
    /// A store, whose tasks never end by themselves.
    Store,
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
    owner: Owner,
}

struct Wakeup {
    task: u64,
    woken: Arc<Mutex<VecDeque<u64>>>,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.woken.lock().push_back(self.task);
    }
}

/// The executor; see the [module](self).
#[derive(Default)]
pub(super) struct Executor {
    tasks: RefCell<BTreeMap<u64, Task>>,
    next_task: Cell<u64>,
    woken: Arc<Mutex<VecDeque<u64>>>,
    crashed: RefCell<BTreeSet<u64>>,
}

impl Executor {
    pub(super) fn spawn(&self, owner: Owner, future: impl Future<Output = ()> + 'static) {
        // The destructors of a crashed process must not release its locks.
        if matches!(owner, Owner::Process(process) if self.crashed.borrow().contains(&process)) {
            return;
        }
        let task = self.next_task.replace(self.next_task.get() + 1);
        let waker = Waker::from(Arc::new(Wakeup { task, woken: Arc::clone(&self.woken) }));
        waker.wake_by_ref();
        self.tasks.borrow_mut().insert(task, Task { future: Box::pin(future), waker, owner });
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.lock().is_empty()
    }

    /// Polls the task that was woken first, and returns its owner.
    pub(super) fn poll_next(&self) -> Option<Owner> {
        loop {
            let number = self.woken.lock().pop_front()?;
            let Some(mut task) = self.tasks.borrow_mut().remove(&number) else { continue };
            let owner = task.owner;
            if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending() {
                self.tasks.borrow_mut().insert(number, task);
            }
            return Some(owner);
        }
    }

    pub(super) fn wake_all(&self) {
        self.woken.lock().extend(self.tasks.borrow().keys());
    }

    pub(super) fn crash(&self, process: u64) {
        self.crashed.borrow_mut().insert(process);
        self.tasks.borrow_mut().retain(|_, task| task.owner != Owner::Process(process));
    }

    /// Returns the number of processes that have crashed.
    pub(super) fn crashes(&self) -> u64 {
        self.crashed.borrow().len() as u64
    }

    /// Returns whether no client and no request is running.
    pub(super) fn is_idle(&self) -> bool {
        self.tasks.borrow().values().all(|task| task.owner == Owner::Store)
    }

    pub(super) fn clear(&self) {
        drop(self.tasks.take());
    }
}
