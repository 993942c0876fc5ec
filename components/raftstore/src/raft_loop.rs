//! The threads that drive the [`RaftWorker`].
//!
//! The raft thread writes the log itself. A thread for the writes would add two wake-ups on each store to every command.
//! But the raft thread unlocks the worker while it writes, and if the write takes long, a second thread runs the loop:
//!
//! ```text
//!   raft      loop  write  loop  write ─────────────────────────┐      write  loop
//!   standby                            loop  tick  loop  loop   └► loop
//! ```
//!
//! So ticks, heartbeats, reads and leader transfers continue while the disk hangs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::Select;
use parking_lot::Mutex;
use util::busy::Activity;
use util::clock::Clock;
use util::fatal::Fatal;
use util::progress::ProgressTracker;
use util::ticker::Ticker;
use util::worker::{Alarm, Runner, Thread, Worker};

use crate::error::Result;
use crate::worker::raft::RaftWorker;

/// Maximum time for which a write stops the loop. The standby thread polls, so that a fast write need not wake it.
const STANDBY_PERIOD: Duration = Duration::from_millis(25);

struct RaftLoop {
    worker: RaftWorker,
    clock: Arc<dyn Clock>,
    ticker: Ticker,
    /// The watchdog's progress tracker: each tick and each iteration is a step.
    tracker: ProgressTracker,
    /// Why the store stops. Neither thread runs another iteration then.
    failure: Option<Fatal>,
    /// This stays set if a step panics, so that the other thread does not continue on a half-changed state.
    is_in_step: bool,
}

impl RaftLoop {
    fn advance(&mut self) {
        self.is_in_step = true;
        self.failure = self.step().err().as_ref().map(Fatal::from);
        self.is_in_step = false;
    }

    /// Fails if an earlier step has failed.
    fn check(&self) -> std::result::Result<(), Fatal> {
        if self.is_in_step {
            return Err("the other raft thread has panicked".into());
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn step(&mut self) -> Result<()> {
        let mut now = self.clock.now();
        if self.ticker.is_due(now) {
            self.tracker.during(|| self.worker.tick(now))?;
            now = self.clock.now();
        }
        let activity = if self.worker.is_writing() { Activity::Syncing } else { Activity::Waiting };
        self.worker.metrics.begin(activity, now);
        wait(&self.worker, self.ticker.until_due(now));
        let now = self.clock.now();
        self.worker.metrics.begin(Activity::Working, now);
        self.tracker.during(|| self.worker.run_once(now))
    }
}

/// Starts the raft thread, and the standby thread, which ends after it.
pub(crate) fn spawn(
    worker: RaftWorker,
    clock: Arc<dyn Clock>,
    tick: Duration,
    tracker: ProgressTracker,
    alarm: &Alarm,
) -> Result<(Thread, Worker)> {
    let ticker = Ticker::new(tick, clock.now());
    let state = RaftLoop { worker, clock, ticker, tracker, failure: None, is_in_step: false };
    let shared = Arc::new(Mutex::new(state));
    let standby = Standby(Arc::downgrade(&shared));
    let (alive, standby) =
        Worker::spawn_ticking("raft-standby", 1, STANDBY_PERIOD, alarm, standby)?;
    let raft = Thread::spawn_fallible("raft", alarm, move || {
        let _alive = alive;
        run(&shared)
    })?;
    Ok((raft, standby))
}

fn run(shared: &Mutex<RaftLoop>) -> std::result::Result<(), Fatal> {
    loop {
        let mut state = shared.lock();
        state.check()?;
        if let Some(write) = state.worker.take_write() {
            drop(state);
            write.execute().map_err(|error| Fatal::from(&error))?;
        } else if state.worker.is_stopping() {
            return Ok(());
        } else {
            state.advance();
        }
    }
}

struct Standby(Weak<Mutex<RaftLoop>>);

impl Runner for Standby {
    type Task = ();

    fn run(&mut self, (): ()) {}

    fn tick(&mut self) {
        let Some(shared) = self.0.upgrade() else { return };
        let Some(mut state) = shared.try_lock() else { return };
        while state.worker.is_writing() && state.check().is_ok() {
            state.advance();
        }
    }
}

/// Time after which the raft thread offers a task again that did not fit into a worker's queue.
const RETRY: Duration = Duration::from_millis(1);

/// Waits until there is something to do, or a tick is due.
fn wait(worker: &RaftWorker, until_tick: Duration) {
    if worker.has_arrivals() || worker.has_write() {
        return;
    }
    let timeout = if worker.has_work() { until_tick.min(RETRY) } else { until_tick };
    let (inbox, completions) = worker.queues();
    let mut select = Select::new();
    select.recv(inbox.receiver());
    select.recv(completions.receiver());
    // The next iteration finds out which of the two happened.
    let _ = select.ready_timeout(timeout);
}
