//! Keeps the garbage collection away from what backups need.
//!
//! A backup reads old versions, and an incremental one also the records of deletes since the backup before. Garbage
//! collection removes both up to the *safe point*. So the scheduler holds the safe point for backups:
//!
//! ```text
//!   backup-RUN    ── at 100 ──                ── at 100 ──                 while a backup runs
//!   chain-100                ─────────────────────────────                 for the next incremental backup
//!   chain-200                                            ─────────────
//! ```
//!
//! Every hold ends by itself. No backup depends on a hold for its correctness: stores reject every read before the safe
//! point.

use std::time::Duration;

use tinykv_client::{Client, Timestamp};
use tokio::task::JoinSet;

use crate::Result;

/// How long the hold of a run lasts after its process has ended.
pub(crate) const LEASE: Duration = Duration::from_mins(2);

/// The same for a backup that `--resume` can continue. It is less than the time from one nightly backup to the next, so
/// that garbage can be collected in between if all of them fail.
pub(crate) const RESUMABLE: Duration = Duration::from_hours(12);

/// How long a chain is held. A daily backup may fail twice, and the next one can still be incremental.
pub(crate) const CHAIN: Duration = Duration::from_hours(72);

/// How often a run renews its hold.
const RENEWAL: Duration = Duration::from_secs(20);

/// A hold of the safe point.
#[derive(Clone)]
pub(crate) struct Hold {
    client: Client,
    name: String,
    at: Timestamp,
}

impl Hold {
    /// Returns the hold of a running backup.
    pub(crate) fn of_run(client: &Client, run: u64, at: Timestamp) -> Self {
        Hold { client: client.clone(), name: format!("backup-{run}"), at }
    }

    /// Returns the hold of a running export.
    pub(crate) fn of_export(client: &Client, at: Timestamp) -> Self {
        Hold { client: client.clone(), name: format!("export-{}", at.get()), at }
    }

    /// Returns the hold for the backup that is going to continue the one with this timestamp.
    pub(crate) fn of_chain(client: &Client, timestamp: u64) -> Self {
        Hold {
            client: client.clone(),
            name: format!("chain-{timestamp}"),
            at: Timestamp::new(timestamp),
        }
    }

    /// Lets the hold end after a period. Returns the safe point.
    pub(crate) async fn set(&self, period: Duration) -> Result<Timestamp> {
        Ok(self.client.scheduler().hold_safe_point(&self.name, self.at, period).await?)
    }

    /// Renews the hold until the result is dropped.
    pub(crate) fn renew(self, period: Duration) -> JoinSet<()> {
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL).await;
                // The period allows for several failures.
                let _ = self.set(period).await;
            }
        });
        task
    }

    /// Ends the hold. After an error, the hold ends by itself.
    pub(crate) async fn release(self) {
        let _ = self.set(Duration::ZERO).await;
    }
}
