//! Writes pairs into a cluster, in the form that stores ingest: large batches of ascending keys.
//!
//! A batch of transactional keys is one transaction. Within a region it commits in one phase, so it writes no locks.

use etcd_layer::restore;
use tinykv_client::{Client, RESERVED_PREFIX, batch_len};
use tokio::task::JoinSet;

use crate::data_file::Pair;
use crate::marker::{self, Marker};
use crate::save::finished;
use crate::{Report, Result};

/// The number of batches that are written concurrently. Stores receive one while they ingest the other.
const BATCHES: usize = 2;

/// Maximum number of attempts for a write that conflicts, or whose outcome is unknown.
const ATTEMPTS: usize = 10;

/// What happens to the keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Put,
    /// The values are ignored.
    Delete,
    /// The values are in their stored form.
    RawPut,
}

/// The cluster that gets the data.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) client: Client,
    /// The marker that a restore must own.
    pub(crate) marker: Option<Marker>,
}

impl Target {
    /// Writes pairs whose keys ascend. Returns a notice if some of them are dropped.
    pub(crate) async fn write(&self, change: Change, pairs: Vec<Pair>) -> Result<Option<Report>> {
        let notice = if change == Change::Put { describe_dropped(&pairs) } else { None };
        let has_etcd_keys = change != Change::RawPut
            && pairs.iter().any(|(key, _)| key.starts_with(RESERVED_PREFIX));
        self.write_batches(change, pairs).await?;
        let mut attempts = 1;
        while has_etcd_keys && let Err(error) = restore::compact(&self.client).await {
            if attempts == ATTEMPTS || !may_retry(&error) {
                return Err(error.into());
            }
            attempts += 1;
        }
        Ok(notice)
    }

    async fn write_batches(&self, change: Change, pairs: Vec<Pair>) -> Result<()> {
        let mut pairs = pairs.into_iter();
        let mut running = JoinSet::new();
        loop {
            while running.len() < BATCHES
                && let count @ 1.. = batch_len(pairs.as_slice())
            {
                let batch: Vec<_> = pairs.by_ref().take(count).collect();
                let target = self.clone();
                running.spawn(async move {
                    match change {
                        Change::Put | Change::Delete => {
                            target.write_transaction(change, &batch).await
                        }
                        Change::RawPut => target.write_raw(&batch).await,
                    }
                });
            }
            let Some(written) = running.join_next().await else { return Ok(()) };
            finished(written)?;
        }
    }

    async fn write_transaction(&self, change: Change, pairs: &[Pair]) -> Result<()> {
        let mut attempts = 0;
        loop {
            let mut txn = self.client.clone().with_reserved_keys().begin().await?;
            if let Some(marker) = &self.marker {
                marker.check(txn.get(marker::KEY).await?.as_ref())?;
            }
            for (key, value) in pairs {
                let value = (change != Change::Delete).then_some(value);
                restore::write(&mut txn, key, value).await?;
            }
            attempts += 1;
            match txn.commit().await {
                Ok(committed) => {
                    committed.settled().await;
                    return Ok(());
                }
                Err(error) if attempts < ATTEMPTS && may_retry(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn write_raw(&self, pairs: &[Pair]) -> Result<()> {
        let raw = self.client.raw().in_stored_form();
        if let Some(marker) = &self.marker {
            marker.check(self.client.begin().await?.get(marker::KEY).await?.as_ref())?;
        }
        let mut attempts = 1;
        while let Err(error) = raw.batch_put(pairs).await {
            if attempts == ATTEMPTS || !may_retry(&error) {
                return Err(error.into());
            }
            attempts += 1;
        }
        Ok(())
    }
}

fn describe_dropped(pairs: &[Pair]) -> Option<Report> {
    let dropped = pairs.iter().filter_map(|(key, value)| restore::dropped(key, value));
    let lines: Vec<_> = dropped
        .map(|key| format!("dropped, because it has a lease of etcd's API: {}", key.escape_ascii()))
        .collect();
    (!lines.is_empty()).then(|| Report::Notice(lines.join("\n")))
}

/// Returns whether to retry a write. Writes are idempotent, so an unknown outcome does not matter.
pub(crate) fn may_retry(error: &tinykv_client::Error) -> bool {
    error.is_retryable() || error.is_undetermined()
}
