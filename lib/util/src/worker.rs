//! Worker threads, and their test double.
//!
//! Slow or ordered work is a [`Runner`], which executes one task after the other and does not know
//! who calls it. In production a [`Worker`] calls it: a thread with a bounded queue. In tests and
//! in the simulator an [`Inline`] calls it, and only when the test asks for a step. Both get their
//! tasks through the same [`Tasks`], so the senders do not notice the difference.
//!
//! ```text
//!             Tasks ──┐   bounded    ┌─ Worker: a thread drains the queue
//!   callers   Tasks ──┼─ [ . . . ] ──┤            or
//!             Tasks ──┘    queue     └─ Inline: taken when the test says `step`
//! ```
//!
//! The rules for every queue:
//!
//! - *Full.* [`Tasks::try_send`] returns the task. The caller drops it, rejects it as busy, or
//!   tries again later. [`Tasks::send`] waits; the threads on which Raft and clients depend never
//!   call it.
//! - *Stop.* A worker ends when all its `Tasks` are dropped, after it has executed all accepted
//!   tasks.
//! - *Panic.* If a worker panics, its queue is closed, and the waiting tasks are dropped. So their
//!   replies are abandoned, and no receiver waits for them. Then the worker's [`Alarm`] is called,
//!   and [`Worker::join`] returns the message of the panic. The worker does not continue, because
//!   its state may be inconsistent.
//!
//! Only this file starts threads.

use std::any::Any;
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select, tick};

use crate::fatal::Fatal;
#[cfg(any(test, feature = "testing"))]
pub use crate::testing::inline::Inline;

/// The maximum number of tasks before a runner must [`flush`](Runner::flush). It is large enough to
/// make a flush worth it, and small enough that the first task does not wait long.
pub const BATCH_MAX: usize = 256;

/// Executes one task after the other.
pub trait Runner: Send + 'static {
    /// The type of the tasks.
    type Task: Send + 'static;

    /// Executes or starts a task.
    fn run(&mut self, task: Self::Task);

    /// Called when no task waits, and after at most [`BATCH_MAX`] tasks. Here the runner writes,
    /// sends or responds to everything that [`run`](Runner::run) has collected.
    fn flush(&mut self) {}

    /// Called between batches, at the interval of [`Worker::spawn_ticking`]. Missed ticks are
    /// dropped.
    fn tick(&mut self) {}

    /// Called once, after all senders are dropped and the last task is executed.
    fn stop(&mut self) {}
}

/// The sending side of a queue.
pub struct Tasks<T> {
    sender: Sender<T>,
    /// To drop tasks that were sent while the queue was closed; see [`Queue`].
    leftover: Receiver<T>,
    is_closed: Arc<AtomicBool>,
    /// True if no thread takes tasks, so that waiting for space would never end.
    is_stepped: bool,
}

/// The receiving side of a queue. Dropping it closes and empties the queue.
///
/// A bounded channel keeps its tasks until the last sender is dropped as well, and a client would
/// wait for the reply in such a task. Therefore dropping the queue empties it. A task may still
/// arrive at the same time, so a sender that finds the queue closed *after* it has sent also
/// empties the queue. One of the two comes last, and drops the task.
///
/// Loops with several queues use this type directly. All others use a [`Worker`].
#[derive(Debug)]
pub struct Queue<T> {
    receiver: Receiver<T>,
    is_closed: Arc<AtomicBool>,
}

impl<T> Drop for Queue<T> {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.receiver.try_iter().for_each(drop);
    }
}

impl<T> Queue<T> {
    /// Returns a waiting task, if there is one.
    pub fn try_take(&self) -> Option<T> {
        self.receiver.try_recv().ok()
    }

    /// Returns the number of waiting tasks.
    pub fn len(&self) -> usize {
        self.receiver.len()
    }

    /// Returns whether no task waits.
    pub fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }

    /// Returns the channel, to wait for several channels at the same time.
    pub fn receiver(&self) -> &Receiver<T> {
        &self.receiver
    }
}

/// Creates a queue for at most `capacity` waiting tasks. `is_stepped` means that a test takes the
/// tasks and not a thread, so no sender may wait for space.
pub fn queue<T>(capacity: usize, is_stepped: bool) -> (Tasks<T>, Queue<T>) {
    assert!(capacity > 0, "the capacity must be positive");
    let (sender, receiver) = bounded(capacity);
    let is_closed = Arc::new(AtomicBool::new(false));
    let queue = Queue { receiver: receiver.clone(), is_closed: Arc::clone(&is_closed) };
    (Tasks { sender, leftover: receiver, is_closed, is_stepped }, queue)
}

impl<T> Tasks<T> {
    /// Adds a task to the queue, or returns it if the queue is full or closed.
    pub fn try_send(&self, task: T) -> Result<(), Rejected<T>> {
        if self.is_closed() {
            return Err(Rejected::Closed(task));
        }
        // The channel never disconnects, because `Tasks` contains both of its ends.
        self.sender.try_send(task).map_err(|error| Rejected::Full(error.into_inner()))?;
        self.discard_if_closed();
        Ok(())
    }

    /// Adds a task to the queue, and waits for space if necessary. Returns the task only if the
    /// worker has ended.
    pub fn send(&self, task: T) -> Result<(), Rejected<T>> {
        assert!(
            !(self.is_stepped && self.sender.is_full()),
            "a blocking send to a full queue that is stepped by hand would never return"
        );
        if self.is_closed() {
            return Err(Rejected::Closed(task));
        }
        self.sender.send(task).map_err(|error| Rejected::Closed(error.into_inner()))?;
        self.discard_if_closed();
        Ok(())
    }

    /// Returns the number of waiting tasks.
    pub fn len(&self) -> usize {
        self.sender.len()
    }

    /// Returns whether no task waits.
    pub fn is_empty(&self) -> bool {
        self.sender.is_empty()
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    fn discard_if_closed(&self) {
        if self.is_closed() {
            self.leftover.try_iter().for_each(drop);
        }
    }
}

impl<T> Clone for Tasks<T> {
    fn clone(&self) -> Self {
        Tasks {
            sender: self.sender.clone(),
            leftover: self.leftover.clone(),
            is_closed: Arc::clone(&self.is_closed),
            is_stepped: self.is_stepped,
        }
    }
}

impl<T> fmt::Debug for Tasks<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tasks({} of {:?})", self.len(), self.sender.capacity())
    }
}

/// Why a task was rejected, with the task itself.
#[derive(PartialEq, Eq, thiserror::Error)]
pub enum Rejected<T> {
    /// The queue is full.
    #[error("the queue is full")]
    Full(T),
    /// The worker has ended, because of a panic or of a shutdown.
    #[error("the worker has ended")]
    Closed(T),
}

impl<T> Rejected<T> {
    /// Returns the rejected task.
    pub fn into_task(self) -> T {
        match self {
            Rejected::Full(task) | Rejected::Closed(task) => task,
        }
    }

    /// Returns whether the caller can try again later.
    pub fn is_full(&self) -> bool {
        matches!(self, Rejected::Full(_))
    }
}

impl<T> fmt::Debug for Rejected<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_full() { "Full(..)" } else { "Closed(..)" })
    }
}

/// A thread that executes the tasks of a runner.
#[derive(Debug)]
#[must_use = "without `join`, the process may end in the middle of the worker's last task"]
pub struct Worker(Thread);

impl Worker {
    /// Starts a thread called `name`, which executes the tasks of the returned `Tasks`. At most
    /// `capacity` tasks wait.
    pub fn spawn<R: Runner>(
        name: &str,
        capacity: usize,
        alarm: &Alarm,
        runner: R,
    ) -> io::Result<(Tasks<R::Task>, Worker)> {
        let (tasks, queue) = queue(capacity, false);
        let thread = Thread::spawn(name, alarm, move || run_until_closed(&queue, runner))?;
        Ok((tasks, Worker(thread)))
    }

    /// Like [`spawn`](Worker::spawn), with several threads that take their tasks from one queue, in no particular order.
    pub fn spawn_pool<R: Runner + Clone>(
        name: &str,
        threads: usize,
        capacity: usize,
        alarm: &Alarm,
        runner: &R,
    ) -> io::Result<(Tasks<R::Task>, Vec<Worker>)> {
        assert!(threads > 0, "a pool must have a thread");
        let (tasks, queue) = queue(capacity, false);
        // The last thread that ends closes the queue.
        let queue = Arc::new(queue);
        let mut workers = Vec::new();
        for _ in 0..threads {
            let queue = Arc::clone(&queue);
            let runner = runner.clone();
            let thread = Thread::spawn(name, alarm, move || run_until_closed(&queue, runner))?;
            workers.push(Worker(thread));
        }
        Ok((tasks, workers))
    }

    /// Like [`spawn`](Worker::spawn), but also calls [`Runner::tick`] every `interval`.
    pub fn spawn_ticking<R: Runner>(
        name: &str,
        capacity: usize,
        interval: Duration,
        alarm: &Alarm,
        runner: R,
    ) -> io::Result<(Tasks<R::Task>, Worker)> {
        let (tasks, queue) = queue(capacity, false);
        let thread = Thread::spawn(name, alarm, move || {
            // This channel contains at most one tick, so missed ticks are dropped.
            run_and_tick_until_closed(&queue, &tick(interval), runner);
        })?;
        Ok((tasks, Worker(thread)))
    }

    /// Waits until the worker has ended. It ends when all its `Tasks` are dropped.
    pub fn join(self) -> Result<(), Fatal> {
        self.0.join()
    }
}

fn run_until_closed<R: Runner>(queue: &Queue<R::Task>, mut runner: R) {
    while let Ok(task) = queue.receiver.recv() {
        run_batch(queue, &mut runner, task);
    }
    runner.stop();
}

fn run_and_tick_until_closed<R: Runner, I>(
    queue: &Queue<R::Task>,
    ticks: &Receiver<I>,
    mut runner: R,
) {
    loop {
        select! {
            recv(queue.receiver) -> task => match task {
                Ok(task) => run_batch(queue, &mut runner, task),
                Err(_) => break,
            },
            recv(ticks) -> _ => runner.tick(),
        }
    }
    runner.stop();
}

pub(crate) fn run_batch<R: Runner>(queue: &Queue<R::Task>, runner: &mut R, first: R::Task) {
    runner.run(first);
    for task in queue.receiver.try_iter().take(BATCH_MAX - 1) {
        runner.run(task);
    }
    runner.flush();
}

/// A named thread that reports its panic. For loops that are not a [`Runner`] with one queue.
#[derive(Debug)]
#[must_use = "without `join`, the process may end in the middle of the thread's work"]
pub struct Thread {
    name: String,
    handle: JoinHandle<Result<(), Fatal>>,
}

impl Thread {
    /// Starts a thread. Linux shows the first 15 bytes of its name.
    pub fn spawn(
        name: &str,
        alarm: &Alarm,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<Thread> {
        Thread::spawn_fallible(name, alarm, || {
            body();
            Ok(())
        })
    }

    /// Starts a thread whose error is reported like a panic.
    #[expect(clippy::disallowed_methods, reason = "this is the place that starts threads")]
    pub fn spawn_fallible(
        name: &str,
        alarm: &Alarm,
        body: impl FnOnce() -> Result<(), Fatal> + Send + 'static,
    ) -> io::Result<Thread> {
        let alarm = alarm.clone();
        let own_name = name.to_owned();
        let guarded = move || {
            // After a panic, everything that the body owned is dropped, so no code sees an
            // inconsistent state.
            let caught = catch_unwind(AssertUnwindSafe(body));
            let result = caught.unwrap_or_else(|payload| Err(panicked(&own_name, &*payload)));
            result.inspect_err(|error| alarm.ring(error))
        };
        let handle = Builder::new().name(name.to_owned()).spawn(guarded).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot start the thread {name}: {error}"))
        })?;
        Ok(Thread { name: name.to_owned(), handle })
    }

    /// Waits until the thread has ended.
    pub fn join(self) -> Result<(), Fatal> {
        // The outer error is a panic in the alarm itself.
        self.handle.join().unwrap_or_else(|payload| Err(panicked(&self.name, &*payload)))
    }
}

/// The function that handles the failures of threads. A node creates one for all its threads.
///
/// It is called on the thread that failed, after the queue was closed and the replies were
/// abandoned.
#[derive(Clone)]
pub struct Alarm(Arc<dyn Fn(&Fatal) + Send + Sync>);

impl Alarm {
    /// Creates an alarm that calls `ring` for each failure.
    pub fn new(ring: impl Fn(&Fatal) + Send + Sync + 'static) -> Self {
        Alarm(Arc::new(ring))
    }

    /// Creates an alarm that does nothing, for owners that notice the panic when they join.
    pub fn ignored() -> Self {
        Alarm::new(|_| {})
    }

    fn ring(&self, error: &Fatal) {
        (self.0)(error);
    }
}

impl fmt::Debug for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Alarm(..)")
    }
}

/// Returns the error of a thread that has panicked.
fn panicked(thread: &str, payload: &(dyn Any + Send)) -> Fatal {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let text = payload.downcast_ref::<&str>().copied().or(formatted).unwrap_or("(no text)");
    format!("thread {thread} panicked: {text}").into()
}
