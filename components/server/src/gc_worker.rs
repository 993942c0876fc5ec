//! Drives the garbage collection of a store: asks the scheduler for the safe point, and runs GC page by page.
//!
//! A page may wait for the disk, so this loop has a dedicated thread.

use std::time::Duration;

use proto::Timestamp;
use proto::tinykvext::GcStats;
use slog::{Logger, debug, warn};
use storage::{Error, GcWorker};
use tokio::time::{sleep, timeout};
use util::clock::{Clock, SystemClock};

use crate::scheduler_adapter::SchedulerAdapter;

/// How often the store reports its progress, and learns the safe point.
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);

/// Average number of regions that an idle GC worker checks per heartbeat.
const IDLE_REGIONS: usize = 2000;

/// How long a region without a majority may delay the others.
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a region has rejected a page.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Collects garbage until the future is dropped.
pub(crate) async fn run(mut gc_worker: GcWorker, scheduler: &SchedulerAdapter, log: &Logger) {
    let mut safe_point = Timestamp::ZERO;
    loop {
        let reported = gc_worker.stats(SystemClock.now());
        safe_point = heartbeat(scheduler, reported, log).await.unwrap_or(safe_point);
        collect(&mut gc_worker, safe_point, log).await;
        // Changes are reported immediately, because `tinykv-ctl gc` waits for them.
        if reported.regions_pending == 0 && gc_worker.stats(SystemClock.now()) == reported {
            sleep(HEARTBEAT_PERIOD).await;
            for _ in 0..gc_worker.region_count() / IDLE_REGIONS {
                if heartbeat(scheduler, reported, log).await.is_some_and(|new| new > safe_point) {
                    break;
                }
                sleep(HEARTBEAT_PERIOD).await;
            }
        }
    }
}

/// Reports to the scheduler, and returns its safe point.
async fn heartbeat(
    scheduler: &SchedulerAdapter,
    stats: GcStats,
    log: &Logger,
) -> Option<Timestamp> {
    let published = scheduler.gc_heartbeat(stats).await;
    published
        .inspect_err(
            |error| debug!(log, "cannot get the safe point from the scheduler"; "error" => %error),
        )
        .ok()
}

/// Runs GC until no region is due, or until the next heartbeat is due.
async fn collect(gc_worker: &mut GcWorker, safe_point: Timestamp, log: &Logger) {
    let end = SystemClock.now() + HEARTBEAT_PERIOD;
    while SystemClock.now() < end {
        let step = gc_worker.step(safe_point, SystemClock.now());
        let pause = match timeout(PAGE_TIMEOUT, step).await {
            Ok(Ok(None)) => return,
            Ok(Ok(Some(pause))) => pause,
            Ok(Err(Error::Region(_))) | Err(_) => RETRY_PAUSE,
            Ok(Err(error)) => {
                warn!(log, "the garbage of a region cannot be collected"; "error" => %error);
                HEARTBEAT_PERIOD
            }
        };
        sleep(pause).await;
    }
}
