//! Split and scatter: gives each file of a restore its own region, and moves the region while it is empty.
//!
//! This happens just before the file is written, because the scheduler merges regions that stay empty. Failures are
//! ignored: without the role of an administrator, for example, the regions split and move later, with their data.

use std::time::Duration;

use codec::boundary;
use proto::RegionId;
use proto::schedulerpb::OperatorStatus;
use rpc::Cluster as _;
use tinykv_client::Client;
use tokio::time::{sleep, timeout};

use crate::DataFile;

/// A smaller file shares its region with the next one.
const FILE_BYTES_MIN: u64 = 1 << 20;

/// How long a file waits for the move of its region, and how often it asks the scheduler.
const SCATTER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// Splits the region of `file` before `next`. Returns its id if the cluster has other stores for it.
pub(crate) async fn split(client: &Client, file: &DataFile, next: &DataFile) -> Option<u64> {
    // TinySQL decodes boundaries, so even raw keys are divided by an encoded key.
    let key = if next.is_raw { boundary::first_key(&next.first.0) } else { next.first.0.to_vec() };
    if file.bytes < FILE_BYTES_MIN || key.is_empty() {
        return None;
    }
    let left = client.admin().split(boundary::at(&key)).await.ok()?.swap_remove(0);
    let stores = client.scheduler().stores(false).await.ok()?;
    let replicas = client.scheduler().cluster_config().await.ok()?.max_peer_count;
    (stores.len() > replicas as usize).then_some(left.id)
}

/// Moves a new region to the stores with the fewest regions.
pub(crate) async fn scatter(client: &Client, region: RegionId) {
    let scheduler = client.scheduler();
    let moved = async {
        loop {
            // The scheduler rejects this until the leader has reported all peers. The heartbeat after the split cancels
            // an operator that has started before.
            let is_started = scheduler.scatter_region(region).await.is_ok();
            let status = loop {
                sleep(POLL_PERIOD).await;
                let status = scheduler.operator(region).await.ok().flatten().map(|it| it.status());
                if status != Some(OperatorStatus::Running) {
                    break status;
                }
            };
            if is_started && status != Some(OperatorStatus::Cancel) {
                return;
            }
        }
    };
    let _ = timeout(SCATTER_TIMEOUT, moved).await;
}
