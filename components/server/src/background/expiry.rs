//! Drives the removal of [expired raw keys](storage::raw::expiry) in the regions that a store leads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftstore::Router;
use slog::{Logger, warn};
use storage::{Error, Kv};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

/// Maximum time between two passes. Until then, scans have to skip the expired keys.
const PERIOD_MAX: Duration = Duration::from_mins(1);

/// The pause between two pages of a region, which limits a pass to 100,000 keys per second.
const PAGE_PAUSE: Duration = Duration::from_millis(10);

/// How long a region without a majority may delay the others.
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until the future is dropped. A region that fails waits for the next pass.
pub(crate) async fn run(kv: Arc<Kv>, router: Router, period: Duration, log: Logger) {
    loop {
        sleep(period.min(PERIOD_MAX)).await;
        for delegate in router.delegates().iter().filter(|it| it.leader == Some(it.peer)) {
            let mut start = Bytes::new();
            loop {
                match timeout(PAGE_TIMEOUT, kv.raw().remove_expired(&router, delegate, start)).await
                {
                    Ok(Ok(Some(next))) => start = next,
                    Ok(Ok(None) | Err(Error::Region(_))) | Err(_) => break,
                    Ok(Err(error)) => {
                        warn!(log, "expired keys cannot be removed"; "error" => %error);
                        break;
                    }
                }
                sleep(PAGE_PAUSE).await;
            }
            yield_now().await;
        }
    }
}
