//! A deterministic executor: it runs futures in one thread, in the order of their wake-ups, with timers in simulated
//! [`Time`].
//!
//! A task is polled only after it was woken. So a lost wake-up makes a client wait forever, and a simulation finds it.

mod time;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

pub use time::{Sleep, Time, Within};

/// The id of the future in [`Executor::block_on`].
const MAIN_TASK: u64 = u64::MAX;

struct Task<O> {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
    owner: O,
}

/// The ids of the woken tasks. Any thread may add one.
#[derive(Default)]
struct RunQueue {
    tasks: Mutex<VecDeque<u64>>,
    changed: Condvar,
}

struct TaskWaker {
    task: u64,
    queue: Arc<RunQueue>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.queue.tasks.lock().push_back(self.task);
        self.queue.changed.notify_one();
    }
}

/// The executor. Each task has an owner of type `O`, such as a simulated process, whose crash cancels it.
pub struct Executor<O = ()> {
    tasks: RefCell<BTreeMap<u64, Task<O>>>,
    next_task: Cell<u64>,
    queue: Arc<RunQueue>,
    crashed: RefCell<BTreeSet<O>>,
}

impl<O> Default for Executor<O> {
    fn default() -> Self {
        Executor {
            tasks: RefCell::default(),
            next_task: Cell::new(0),
            queue: Arc::default(),
            crashed: RefCell::default(),
        }
    }
}

impl<O: Copy + Ord> Executor<O> {
    /// Spawns a task, unless its owner has crashed: the destructors of a crashed process must not release its locks.
    pub fn spawn(&self, owner: O, future: impl Future<Output = ()> + 'static) {
        if self.crashed.borrow().contains(&owner) {
            return;
        }
        let task = self.next_task.replace(self.next_task.get() + 1);
        let waker = self.waker(task);
        waker.wake_by_ref();
        self.tasks.borrow_mut().insert(task, Task { future: Box::pin(future), waker, owner });
    }

    /// Spawns a task, and returns a handle for its result.
    pub fn spawn_with_handle<T: 'static>(
        &self,
        owner: O,
        future: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        let slot = Rc::new(JoinSlot { output: Cell::new(None), waker: Cell::new(None) });
        let handle = JoinHandle(Rc::clone(&slot));
        self.spawn(owner, async move {
            slot.output.set(Some(future.await));
            if let Some(waker) = slot.waker.take() {
                waker.wake();
            }
        });
        handle
    }

    fn waker(&self, task: u64) -> Waker {
        Waker::from(Arc::new(TaskWaker { task, queue: Arc::clone(&self.queue) }))
    }

    /// Returns whether a task was woken and has not been polled yet.
    pub fn has_woken(&self) -> bool {
        !self.queue.tasks.lock().is_empty()
    }

    /// Blocks until another thread wakes a task, at most for `timeout` of real time.
    pub fn park(&self, timeout: Duration) {
        let mut woken = self.queue.tasks.lock();
        if woken.is_empty() {
            self.queue.changed.wait_for(&mut woken, timeout);
        }
    }

    /// Polls the task that was woken first, and returns its owner.
    pub fn poll_next(&self) -> Option<O> {
        loop {
            let id = self.queue.tasks.lock().pop_front()?;
            let Some(mut task) = self.tasks.borrow_mut().remove(&id) else { continue };
            let owner = task.owner;
            if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending() {
                self.tasks.borrow_mut().insert(id, task);
            }
            return Some(owner);
        }
    }

    /// Runs `main` to completion, together with the spawned tasks. Calls `idle` whenever all of them wait.
    pub fn block_on<T>(&self, main: impl Future<Output = T>, mut idle: impl FnMut()) -> T {
        let mut main = pin!(main);
        let waker = self.waker(MAIN_TASK);
        loop {
            // `poll_next` discards the wake-ups of `main`, so `main` is polled after each call.
            if let Poll::Ready(output) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            while !self.has_woken() {
                idle();
            }
            self.poll_next();
        }
    }

    /// Wakes all tasks.
    pub fn wake_all(&self) {
        self.queue.tasks.lock().extend(self.tasks.borrow().keys());
    }

    /// Drops all tasks of an owner, and ignores its future ones.
    pub fn crash(&self, owner: O) {
        self.crashed.borrow_mut().insert(owner);
        self.tasks.borrow_mut().retain(|_, task| task.owner != owner);
    }

    /// Returns the number of owners that have crashed.
    pub fn crashes(&self) -> u64 {
        self.crashed.borrow().len() as u64
    }

    /// Returns whether all remaining tasks belong to this owner.
    pub fn runs_only(&self, owner: O) -> bool {
        self.tasks.borrow().values().all(|task| task.owner == owner)
    }

    /// Drops all tasks.
    pub fn clear(&self) {
        // Outside of the borrow, because a destructor may spawn a task.
        drop(self.tasks.take());
    }
}

struct JoinSlot<T> {
    output: Cell<Option<T>>,
    waker: Cell<Option<Waker>>,
}

/// The result of a task. Dropping the handle does not cancel the task.
pub struct JoinHandle<T>(Rc<JoinSlot<T>>);

impl<T> Future for JoinHandle<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.waker.set(Some(context.waker().clone()));
        self.0.output.take().map_or(Poll::Pending, Poll::Ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_and_a_crash_cancels_tasks() {
        let executor = Executor::default();
        let time = Arc::new(Time::default());
        let sleep = |owner, seconds| {
            let time = Arc::clone(&time);
            executor.spawn_with_handle(owner, async move {
                time.sleep(Duration::from_secs(seconds)).await;
                time.now().as_secs()
            })
        };
        let [late, early, cancelled] = [sleep(1, 5), sleep(1, 2), sleep(2, 1)];
        executor.crash(2);
        let main = async {
            (late.await, early.await, time.within(Duration::from_secs(1), cancelled).await)
        };
        let woken_at = executor.block_on(main, || time.pass_to(time.next_timer().unwrap()));
        assert_eq!(woken_at, (5, 2, None));
    }
}
