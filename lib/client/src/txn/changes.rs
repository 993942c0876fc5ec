//! Reads the keys that were changed between two timestamps, for incremental backups.

use bytes::Bytes;
use proto::tinykvext::{KeyChange, ScanChangesRequest};

use super::{Snapshot, encode, first_key};
use crate::error::{Cause, Result};
use crate::into_bytes::IntoBytes;
use crate::request::{Operation, check_error};
use crate::timestamp::Timestamp;

/// A part of the changes, and where the next page begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesPage {
    /// The changed keys in order, each with its value, or `None` if it is deleted. There may be none.
    pub changes: Vec<(Bytes, Option<Bytes>)>,
    /// The start of the next page, or `None` at the end of the range.
    pub next: Option<Bytes>,
}

impl Snapshot {
    /// Returns the keys from `start` to `end`, exclusive, that were written or deleted after `since`, as one response
    /// of a store contains them. An empty `end` stands for the end of the key space.
    ///
    /// Stores reject the request if the safe point is after `since`, because GC removes delete records.
    pub async fn changes_page(
        &self,
        since: Timestamp,
        start: impl IntoBytes,
        end: impl IntoBytes,
    ) -> Result<ChangesPage> {
        let start = start.into_bytes();
        let end = end.into_bytes();
        let read = async |operation: &mut Operation| {
            self.read_changes(operation, since, &start, &end).await
        };
        self.requests.run("read changes", read).await
    }

    async fn read_changes(
        &self,
        operation: &mut Operation,
        since: Timestamp,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<ChangesPage, Cause> {
        let region_key = encode(start);
        let request = ScanChangesRequest {
            context: None,
            start_key: start.clone(),
            since: since.get(),
            version: self.version().get(),
        };
        loop {
            let (response, region) = self.requests.send(operation, &region_key, &request).await?;
            check_error(response.error)?;
            if !response.locks.is_empty() {
                self.requests.resolve_for_read(operation, response.locks, self.version).await?;
                continue;
            }
            let next = if response.next_key.is_empty() {
                first_key(&region.end_key)
            } else {
                response.next_key
            };
            let is_inside = |key: &Bytes| proto::region::is_before_end(key, end);
            let change =
                |change: KeyChange| (change.key, (!change.is_deleted).then_some(change.value));
            let changes = response.changes.into_iter().map(change);
            return Ok(ChangesPage {
                changes: changes.take_while(|(key, _)| is_inside(key)).collect(),
                next: Some(next).filter(|next| !next.is_empty() && is_inside(next)),
            });
        }
    }
}
