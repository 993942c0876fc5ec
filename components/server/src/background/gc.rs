//! Drives the garbage collection of a store: runs GC page by page, up to the safe point of the cluster.
//!
//! A page may wait for the disk, so this loop has a dedicated thread.

use std::time::Duration;

use proto::Timestamp;
use slog::{Logger, warn};
use storage::{Error, GcWorker};
use tokio::time::{sleep, timeout};
use util::clock::{Clock, SystemClock};

use crate::cluster::ClusterView;

/// How often the store reports its progress.
const REPORT_PERIOD: Duration = Duration::from_secs(1);

/// Average number of regions that an idle GC worker checks per period.
const IDLE_REGIONS: usize = 500;

/// How long a region without a majority may delay the others.
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a region has rejected a page.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause between two reports of a worker that has more to do.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// Collects garbage until the future is dropped.
pub(crate) async fn run(mut gc_worker: GcWorker, view: &ClusterView, log: &Logger) {
    let mut published = view.safe_point();
    loop {
        let reported = gc_worker.stats(SystemClock.now());
        view.set_gc_stats(reported);
        let safe_point = *published.borrow();
        collect(&mut gc_worker, safe_point, log).await;
        if reported.regions_pending == 0 && gc_worker.stats(SystemClock.now()) == reported {
            let periods = u32::try_from(1 + gc_worker.region_count() / IDLE_REGIONS).unwrap_or(1);
            let _ =
                timeout(REPORT_PERIOD * periods, published.wait_for(|new| *new > safe_point)).await;
        } else {
            // The other tasks of this thread must run even if no step has had to wait.
            sleep(BUSY_PAUSE).await;
        }
    }
}

/// Runs GC until no region is due, or until the next report is due.
async fn collect(gc_worker: &mut GcWorker, safe_point: Timestamp, log: &Logger) {
    let end = SystemClock.now() + REPORT_PERIOD;
    while SystemClock.now() < end {
        let step = gc_worker.step(safe_point, SystemClock.now());
        let pause = match timeout(PAGE_TIMEOUT, step).await {
            Ok(Ok(None)) => return,
            Ok(Ok(Some(pause))) => pause,
            Ok(Err(Error::Region(_))) | Err(_) => RETRY_PAUSE,
            Ok(Err(error)) => {
                warn!(log, "the garbage of a region cannot be collected"; "error" => %error);
                REPORT_PERIOD
            }
        };
        sleep(pause).await;
    }
}
