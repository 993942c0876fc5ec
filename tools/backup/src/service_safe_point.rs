//! Service safe points, which keep GC from removing the versions that backups need.
//!
//! A backup reads old versions, and an incremental one also the delete records since its base. GC removes both up to
//! the safe point. So backups register service safe points with the scheduler:
//!
//! ```text
//!   backup-RUN    ── at 100 ──                ── at 100 ──                 while a backup runs
//!   chain-100                ─────────────────────────────                 for the next incremental backup
//!   chain-200                                            ─────────────
//! ```
//!
//! Every service safe point has a TTL. No backup depends on one for its correctness: stores reject every read before
//! the safe point.

use std::time::Duration;

use rpc::lease::{BACKUP_PREFIX, CHAIN_PREFIX, EXPORT_PREFIX, REVERT_PREFIX};
use tinykv_client::{Client, Timestamp};
use tokio::task::JoinSet;

use crate::Result;

/// The TTL for a running backup or export, and for the preview of a revert.
pub(crate) const LEASE: Duration = Duration::from_mins(2);

/// The TTL for a backup or a revert that `--resume` can continue. It is less than the time from one nightly backup to the next, so
/// that garbage can be collected in between if all of them fail.
pub(crate) const RESUMABLE: Duration = Duration::from_hours(12);

/// The TTL for a chain. A daily backup may fail twice, and the next one can still be incremental.
pub(crate) const CHAIN: Duration = Duration::from_hours(72);

/// For how long a complete revert can be undone, at least.
pub(crate) const UNDO: Duration = Duration::from_mins(10);

/// How often a run renews its service safe point.
const RENEWAL: Duration = Duration::from_secs(20);

/// A service safe point.
#[derive(Clone)]
pub(crate) struct ServiceSafePoint {
    client: Client,
    name: String,
    at: Timestamp,
}

impl ServiceSafePoint {
    /// Returns the service safe point of a running backup.
    pub(crate) fn of_run(client: &Client, run: u64, at: Timestamp) -> Self {
        ServiceSafePoint { client: client.clone(), name: format!("{BACKUP_PREFIX}{run}"), at }
    }

    /// Returns the service safe point of a running export.
    pub(crate) fn of_export(client: &Client, run: Timestamp, at: Timestamp) -> Self {
        ServiceSafePoint { client: client.clone(), name: format!("{EXPORT_PREFIX}{run}"), at }
    }

    /// Returns the service safe point of the revert that was planned at `seen`. All runs of that revert share it.
    pub(crate) fn of_revert(client: &Client, seen: Timestamp, at: Timestamp) -> Self {
        ServiceSafePoint { client: client.clone(), name: format!("{REVERT_PREFIX}{seen}"), at }
    }

    /// Returns the service safe point for the next incremental backup after the one with this timestamp.
    pub(crate) fn of_chain(client: &Client, timestamp: u64) -> Self {
        ServiceSafePoint {
            client: client.clone(),
            name: format!("{CHAIN_PREFIX}{timestamp}"),
            at: Timestamp::new(timestamp),
        }
    }

    /// Registers the service safe point with this TTL. Returns the GC safe point.
    pub(crate) async fn set(&self, period: Duration) -> Result<Timestamp> {
        Ok(self.client.set_service_safe_point(&self.name, self.at, period).await?)
    }

    /// Renews the service safe point until the result is dropped.
    pub(crate) fn renew(self, period: Duration) -> JoinSet<()> {
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL).await;
                // The TTL allows for several failures.
                let _ = self.set(period).await;
            }
        });
        task
    }

    /// Removes the service safe point. After an error, it expires by itself.
    pub(crate) async fn release(self) {
        let _ = self.set(Duration::ZERO).await;
    }
}
