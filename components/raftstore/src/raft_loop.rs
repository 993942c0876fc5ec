//! The thread that drives the [`RaftWorker`].
//!
//! The raft thread never waits for the disk. It passes each write of the log to a thread of its own, and meanwhile collects the
//! next one:
//!
//! ```text
//!   raft    loop ─┐ loop  tick  loop ┌► loop ─┐ loop  loop ┌► loop
//!   log           └► write and sync ─┘        └► write ────┘
//! ```
//!
//! So appends, heartbeats, reads and leader transfers continue while the disk is slow, or hangs.

use std::time::Duration;

use crossbeam_channel::Select;
use util::busy::Activity;
use util::clock::Clock;
use util::disk::Work;
use util::fatal::Fatal;
use util::ticker::Ticker;
use util::worker::Tasks;

use crate::worker::log_write::LogWrite;
use crate::worker::raft::RaftWorker;

/// Runs the worker until the store stops.
pub(crate) fn run(
    mut worker: RaftWorker,
    log_writes: &Tasks<LogWrite>,
    clock: &dyn Clock,
) -> Result<(), Fatal> {
    let mut ticker = Ticker::new(worker.context.config.tick.get(), clock.now());
    // For the watchdog, each tick and each iteration is a step.
    let tracker = worker.context.disk.tracker(Work::RaftLoop).clone();
    loop {
        if let Some(write) = worker.take_write() {
            log_writes.send(write).map_err(|_| "the thread that writes the log has ended")?;
        }
        if worker.is_stopping() && !worker.is_writing() {
            return Ok(());
        }
        let now = clock.now();
        if ticker.is_due(now) {
            tracker.during(|| worker.tick(now)).map_err(|error| Fatal::from(&error))?;
        }
        let now = clock.now();
        let activity = if worker.is_writing() { Activity::Syncing } else { Activity::Waiting };
        worker.metrics.begin(activity, now);
        wait(&worker, ticker.until_due(now));

        let now = clock.now();
        worker.metrics.begin(Activity::Working, now);
        tracker.during(|| worker.run_once(now)).map_err(|error| Fatal::from(&error))?;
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
