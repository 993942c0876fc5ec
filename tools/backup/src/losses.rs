//! A range delete or a `recover` also removes keys from old snapshots, so a backup that reads one cannot succeed any more.

use std::time::Duration;

use rpc::Cluster as _;
use rpc::admin::Losses;
use tinykv_client::Client;
use tokio::time::{Instant, sleep};

use crate::{Error, Result};

/// Minimum pause between two checks.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// A check visits all regions, so the pause is also this many times as long as the last check.
const PAUSE_PER_CHECK: u32 = 20;

/// Maximum pause, because a check may also be slow during an election.
const CHECK_PAUSE_MAX: Duration = Duration::from_mins(1);

/// Runs `read`, and fails as soon as the cluster has other losses than `before`.
pub(crate) async fn guard<T>(
    client: &Client,
    before: Losses,
    read: impl Future<Output = Result<T>>,
) -> Result<T> {
    let check = async || {
        let losses = client.admin().losses().await?;
        if losses == before {
            return Ok(());
        }
        let is_same = losses.recovery == before.recovery;
        let what = if is_same { "a range was deleted" } else { "the cluster was recovered" };
        Err(Error::SnapshotLost(what))
    };
    let lost = async {
        let mut pause = CHECK_PAUSE;
        loop {
            sleep(pause).await;
            let start = Instant::now();
            // An unavailable region may return before the run needs it.
            if let Err(error @ Error::SnapshotLost(_)) = check().await {
                return error;
            }
            pause = (start.elapsed() * PAUSE_PER_CHECK).clamp(CHECK_PAUSE, CHECK_PAUSE_MAX);
        }
    };
    let value = tokio::select! {
        result = Box::pin(read) => result?,
        error = Box::pin(lost) => return Err(error),
    };
    check().await?;
    Ok(value)
}
