//! Deletes a range of keys, region by region. Each region has a time limit of its own.

use bytes::Bytes;
use proto::region::{ends_within, is_before_end};
use proto::tinykvext::{DeleteRangeRequest, RawDeleteRangeRequest};

use crate::error::{Cause, Result};
use crate::request::{Operation, check_error};
use crate::txn::{encode, first_key};
use crate::{Client, IntoBytes, Raw};

const NAME: &str = "delete a range";

impl Client {
    /// Deletes the transactional keys from `start` to `end`, exclusive. An empty `end` stands for the end of the key
    /// space. What is committed after the call has begun may remain.
    ///
    /// **This is no transaction, and it also removes history**: older snapshots miss the keys, too. After any error, a
    /// part of the range may be deleted. A running backup fails, and the next one is full.
    pub async fn delete_range(&self, start: impl IntoBytes, end: impl IntoBytes) -> Result<()> {
        let (start_key, end_key) = (start.into_bytes(), end.into_bytes());
        let version = self.scheduler().timestamp().await?.get();
        let mut request = DeleteRangeRequest { context: None, start_key, end_key, version };
        self.resolve_locks_of(&request).await?;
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

    /// Resolves the locks in the range, and those in any region whose primary key is in the range. Without the record
    /// of its primary key, the rest of a committed transaction would be rolled back.
    async fn resolve_locks_of(&self, range: &DeleteRangeRequest) -> Result<()> {
        let covers = |key: &Bytes| *key >= range.start_key && is_before_end(key, &range.end_key);
        let (admin, mut start) = (self.admin(), Bytes::new());
        loop {
            let page = async |operation: &mut Operation| loop {
                let found = admin.scan_locks(start.clone(), range.version).await;
                let (mut locks, next) = found.map_err(|error| error.cause().clone())?;
                locks.retain(|lock| covers(&lock.key) || covers(&lock.primary_lock));
                if locks.is_empty() {
                    return Ok(next);
                }
                self.requests.resolve(operation, locks).await?;
            };
            start = Box::pin(self.requests.run("resolve the locks of a range", page)).await?;
            if start.is_empty() {
                return Ok(());
            }
        }
    }
}

impl Raw {
    /// Deletes the keys from `start` to `end`, exclusive. An empty `end` stands for the end of the key space.
    ///
    /// After any error, a part of the range may be deleted. A running backup fails, and the next one is full.
    pub async fn delete_range(&self, start: impl IntoBytes, end: impl IntoBytes) -> Result<()> {
        let (start_key, end_key) = (start.into_bytes(), end.into_bytes());
        let mut request =
            RawDeleteRangeRequest { start_key, end_key, ..RawDeleteRangeRequest::default() };
        loop {
            let delete = async |operation: &mut Operation| {
                check_order(&request.start_key, &request.end_key)?;
                let (response, region) =
                    self.requests.send(operation, &request.start_key, &request).await?;
                check_error(response.error).map(|()| region.end_key.clone())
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
