//! Reads the keys that were changed between two timestamps, for incremental backups and watches.

use bytes::Bytes;
use proto::region::is_before_end;
use proto::tinykvext::{KeyChange, ScanChangesRequest, ScanChangesResponse};
use rpc::keys::{encode, first_key};

use super::Snapshot;
use super::validate::check_ranges;
use crate::KeyRange;
use crate::into_bytes::IntoBytes;
use proto::Timestamp;
use rpc::Environment;
use rpc::error::{Cause, Result};
use rpc::request::{Operation, Requests, check_error};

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
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn changes_page(
        &self,
        since: Timestamp,
        start: impl IntoBytes,
        end: impl IntoBytes,
    ) -> Result<ChangesPage> {
        let request = ScanChangesRequest {
            start_key: start.into_bytes(),
            end_key: end.into_bytes(),
            since: since.get(),
            version: self.version().get(),
            ..ScanChangesRequest::default()
        };
        let (response, next) = scan_changes(&self.requests, request).await?;
        let changes = response.changes.into_iter().map(into_pair).collect();
        Ok(ChangesPage { changes, next })
    }

    /// Returns whether a range delete after this snapshot may have removed keys of a range. A scan would just miss them.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn has_range_delete(&self, range: KeyRange) -> Result<bool> {
        if !is_before_end(&range.start, &range.end) {
            return Ok(false);
        }
        let check = async |operation: &mut Operation| {
            let ranges = vec![range.clone()];
            match check_ranges(&self.requests, operation, ranges, self.version()).await {
                Err(Cause::RolledBack(_)) => Ok(true),
                checked => checked.map(|()| false),
            }
        };
        self.requests.run("look for range deletes", check).await
    }
}

/// Returns the key of a change with its value, or `None` if it is deleted.
pub(crate) fn into_pair(change: KeyChange) -> (Bytes, Option<Bytes>) {
    (change.key, (!change.is_deleted).then_some(change.value))
}

/// Reads one page, after resolving its locks. Returns it with the start of the next page in the range.
pub(crate) async fn scan_changes(
    requests: &Requests<impl Environment>,
    request: ScanChangesRequest,
) -> Result<(ScanChangesResponse, Option<Bytes>)> {
    let region_key = encode(&request.start_key);
    let scan = async |operation: &mut Operation| loop {
        let (mut response, region) = requests.send(operation, &region_key, &request).await?;
        if response.is_history_lost {
            return Err(Cause::HistoryLost(response.error));
        }
        check_error(std::mem::take(&mut response.error))?;
        if !response.locks.is_empty() {
            let version = Timestamp::new(request.version);
            Box::pin(requests.resolve_for_read(operation, response.locks, version)).await?;
            continue;
        }
        let next = if response.next_key.is_empty() {
            first_key(&region.end_key)
        } else {
            response.next_key.clone()
        };
        let is_inside = !next.is_empty() && is_before_end(&next, &request.end_key);
        return Ok((response, is_inside.then_some(next)));
    };
    requests.run("read changes", scan).await
}
