//! Deletes a range of keys, region by region. Each region has its own timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::kvrpcpb::LockInfo;
use proto::region::{ends_within, is_before_end};
use proto::tikvpb::{DeleteRangeRequest, RawDeleteRangeRequest};

use crate::error::{Cause, Result};
use crate::request::{Operation, check_error, check_write};
use crate::txn::{encode, first_key};
use crate::{Client, IntoBytes, Raw};

const NAME: &str = "delete a range";

/// The maximum number of keys that an [`Unlocked`] remembers.
const LEFTOVERS_MAX: usize = 1024;

/// The result of a scan for locks in all regions.
#[doc(hidden)]
#[derive(Debug)]
pub struct Unlocked {
    /// The scan has seen all locks up to this timestamp.
    pub version: u64,
    /// The keys of the locks that were left in place, and the keys that decide them.
    leftovers: Vec<Bytes>,
}

impl Unlocked {
    /// Returns whether another range can be deleted up to the same version.
    pub fn covers(&self, start: &[u8], end: &[u8]) -> bool {
        let is_inside = |key: &Bytes| **key >= *start && is_before_end(key, end);
        self.leftovers.len() < LEFTOVERS_MAX && !self.leftovers.iter().any(is_inside)
    }
}

impl Client {
    /// Deletes the transactional keys from `start` to `end`, exclusive. An empty `end` stands for the end of the key
    /// space. Writes that commit after the delete has started may remain.
    ///
    /// **This is not a transaction, and it also removes old versions**: older snapshots lose the keys, too. After any
    /// error, part of the range may be deleted. A running backup fails, and the next one is a full backup.
    pub async fn delete_range(&self, start: impl IntoBytes, end: impl IntoBytes) -> Result<()> {
        let start = start.into_bytes();
        let end = end.into_bytes();
        let version = self.unlock_range(start.clone(), end.clone(), false).await?.version;
        self.delete_unlocked_range(start, end, version).await
    }

    /// The second step of [`delete_range`](Self::delete_range), for stores. `version` is the result of the first step.
    #[doc(hidden)]
    pub async fn delete_unlocked_range(
        &self,
        start_key: Bytes,
        end_key: Bytes,
        version: u64,
    ) -> Result<()> {
        let mut request =
            DeleteRangeRequest { start_key, end_key, version, ..DeleteRangeRequest::default() };
        loop {
            let delete = async |operation: &mut Operation| {
                check_order(&request.start_key, &request.end_key)?;
                let key = encode(&request.start_key);
                let (response, region) = self.requests.send(operation, &key, &request).await?;
                check_error(response.error).map(|()| first_key(&region.end_key))
            };
            let next = self.requests.run(NAME, delete).await?;
            if ends_within(&request.end_key, &next) {
                return Ok(());
            }
            request.start_key = next;
        }
    }

    /// Resolves the locks in the range, and those in any region that a key in the range decides. Without the commit
    /// record of that key, the rest of a committed transaction would be rolled back.
    ///
    /// With `force`, it rolls live transactions back instead of waiting for them.
    #[doc(hidden)]
    pub async fn unlock_range(&self, first: Bytes, end: Bytes, force: bool) -> Result<Unlocked> {
        let version = self.scheduler().timestamp().await?.get();
        let covers = |key: &Bytes| *key >= first && is_before_end(key, &end);
        let admin = self.admin();
        let mut start = Bytes::new();
        let mut leftovers = Vec::new();
        loop {
            let page = async |operation: &mut Operation| loop {
                let found = admin.scan_locks(start.clone(), version).await;
                let (all, next) = found.map_err(|error| error.cause().clone())?;
                let mut locks = Vec::new();
                for lock in all {
                    let keys =
                        self.deciding_keys(&lock).await.map_err(|error| error.cause().clone())?;
                    if covers(&lock.key) || keys.iter().any(covers) {
                        locks.push(lock);
                    } else if leftovers.len() < LEFTOVERS_MAX {
                        leftovers.push(lock.key);
                        leftovers.extend(keys);
                    }
                }
                if locks.is_empty() {
                    return Ok(next);
                }
                if force {
                    let primaries: BTreeMap<u64, Bytes> = locks
                        .iter()
                        .map(|lock| (lock.lock_version, lock.primary_lock.clone()))
                        .collect();
                    for (lock_ts, primary) in primaries {
                        let status = admin.check_txn_status(primary, lock_ts, u64::MAX).await;
                        status.map_err(|error| error.cause().clone())?;
                    }
                }
                self.requests.resolve(operation, locks).await?;
            };
            start = Box::pin(self.requests.run("resolve the locks of a range", page)).await?;
            if start.is_empty() {
                return Ok(Unlocked { version, leftovers });
            }
        }
    }

    /// Returns the keys whose records decide about a lock.
    async fn deciding_keys(&self, lock: &LockInfo) -> Result<Vec<Bytes>> {
        if !lock.use_async_commit || lock.key != lock.primary_lock {
            return Ok(vec![lock.primary_lock.clone()]);
        }
        // Only a status check returns the secondary keys. At the timestamp zero, it changes nothing.
        let status = self.admin().check_txn_status(lock.key.clone(), lock.lock_version, 0).await?;
        Ok(status.lock_info.map(|lock| lock.secondaries).unwrap_or_default())
    }
}

impl Raw {
    /// Deletes the keys from `start` to `end`, exclusive. An empty `end` stands for the end of the key space.
    ///
    /// After any error, part of the range may be deleted.
    pub async fn delete_range(&self, start: impl IntoBytes, end: impl IntoBytes) -> Result<()> {
        let start_key = start.into_bytes();
        let end_key = end.into_bytes();
        let mut request =
            RawDeleteRangeRequest { start_key, end_key, ..RawDeleteRangeRequest::default() };
        loop {
            let delete = async |operation: &mut Operation| {
                check_order(&request.start_key, &request.end_key)?;
                let (response, region) =
                    self.requests.send(operation, &request.start_key, &request).await?;
                check_write(operation, response.error).map(|()| region.end_key.clone())
            };
            let next = self.requests.run(NAME, delete).await?;
            if ends_within(&request.end_key, &next) {
                return Ok(());
            }
            request.start_key = next;
        }
    }
}

fn check_order(start: &[u8], end: &[u8]) -> Result<(), Cause> {
    if is_before_end(start, end) {
        return Ok(());
    }
    Err(Cause::Invalid("the end of the range must be after its start".to_owned()))
}
