//! Deletes a range of transactional keys, region by region. Each region has its own timeout.

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::LockInfo;
use proto::region::{ends_within, is_before_end};
use proto::tikvpb::DeleteRangeRequest;

use super::Admin;
use crate::backoff::Reason;
use crate::error::Result;
use crate::keys::{check_order, encode, first_key};
use crate::locks::sweep::{Step, Sweep};
use crate::request::{Operation, check_error};

const NAME: &str = "delete a range";

/// The maximum number of keys that an [`Unlocked`] remembers.
const LEFTOVERS_MAX: usize = 1024;

/// The result of a scan for locks in all regions.
#[derive(Debug)]
pub struct Unlocked {
    /// The scan has seen all locks up to this timestamp.
    pub version: Timestamp,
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

impl Admin {
    /// Deletes the transactional keys of a range. `version` is the result of [`unlock_range`](Self::unlock_range).
    pub async fn delete_unlocked_range(
        &self,
        start_key: Bytes,
        end_key: Bytes,
        version: Timestamp,
    ) -> Result<()> {
        let mut request = DeleteRangeRequest {
            start_key,
            end_key,
            version: version.get(),
            ..DeleteRangeRequest::default()
        };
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
    pub async fn unlock_range(&self, first: Bytes, end: Bytes, force: bool) -> Result<Unlocked> {
        let version = self.scheduler().timestamp().await?;
        let covers = |key: &Bytes| *key >= first && is_before_end(key, &end);
        let mut sweep = Sweep::new(version);
        let mut leftovers = Vec::new();
        loop {
            match sweep.step() {
                Step::Scan(start) => {
                    let (locks, next) = self.scan_locks(start, version).await?;
                    sweep.scanned(locks, next);
                }
                Step::Visit(lock) => {
                    let keys = self.deciding_keys(&lock).await?;
                    if covers(&lock.key) || keys.iter().any(covers) {
                        Box::pin(self.resolve_when_ended(&lock, force)).await?;
                        sweep.resolved(&lock);
                        continue;
                    }
                    if leftovers.len() < LEFTOVERS_MAX {
                        leftovers.push(lock.key);
                        leftovers.extend(keys);
                    }
                    sweep.pass();
                }
                Step::Finished => return Ok(Unlocked { version, leftovers }),
            }
        }
    }

    /// Waits for the end of a transaction, or ends it by `force`, and resolves its lock.
    async fn resolve_when_ended(&self, lock: &LockInfo, force: bool) -> Result<()> {
        let resolve = async |operation: &mut Operation| loop {
            if force {
                let status = self.check_txn_status(lock, Timestamp::MAX).await;
                status.map_err(|error| error.cause().clone())?;
            }
            if self.requests.resolve_ended(operation, vec![lock.clone()]).await?.is_empty() {
                return Ok(());
            }
            self.requests.pause(operation, Reason::Lock).await?;
        };
        self.requests.run("resolve the locks of a range", resolve).await
    }

    /// Returns the keys whose records decide about a lock.
    async fn deciding_keys(&self, lock: &LockInfo) -> Result<Vec<Bytes>> {
        if !lock.use_async_commit || lock.key != lock.primary_lock {
            return Ok(vec![lock.primary_lock.clone()]);
        }
        // Only a status check returns the secondary keys. At the timestamp zero, it changes nothing.
        let status = self.check_txn_status(lock, Timestamp::ZERO).await?;
        Ok(status.lock_info.map_or_default(|lock| lock.secondaries))
    }
}
