//! The three steps of garbage collection, region by region.

use bytes::Bytes;
use proto::tinykvext::{CollectGarbageRequest, ScanLocksRequest, UpdateSafePointRequest};

use super::{Admin, at};
use crate::error::{Cause, Result};
use crate::request::{Operation, check_error};
use crate::timestamp::Timestamp;
use crate::txn::{encode, first_key};

/// Maximum number of locks in a response.
const PAGE: u32 = 256;

/// The result of resolving the old locks of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The region.
    pub region: u64,
    /// The number of locks that were found.
    pub locks: u64,
    /// The start key of the next region, or an empty key after the last one.
    pub next: Bytes,
}

/// The result of collecting the garbage of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collected {
    /// The region.
    pub region: u64,
    /// The number of records that were deleted.
    pub removed: u64,
    /// The start key of the next region, or an empty key after the last one.
    pub next: Bytes,
}

impl Admin {
    /// Raises the safe point of a store, which never falls. Returns the new one.
    pub async fn raise_safe_point(&self, store: u64, safe_point: Timestamp) -> Result<Timestamp> {
        let request = UpdateSafePointRequest { safe_point: safe_point.get() };
        let raise = async |operation: &mut Operation| {
            loop {
                let ask = self.requests.call_store(store, |mut stub| async move {
                    stub.ext.update_safe_point(request).await
                });
                match ask.await {
                    Ok(response) => return Ok(Timestamp::new(response.new_safe_point)),
                    Err(failure) => {
                        operation.record_failure(at(store), &failure);
                        let Some(reason) = failure.pause() else {
                            return Err(Cause::Refused(failure.to_string()));
                        };
                        operation.pause(reason).await?;
                    }
                }
            }
        };
        self.requests.run("raise the store's safe point", raise).await
    }

    /// Resolves the locks of all transactions that started at or before `upto`, in the region at `start`.
    /// `start` has the encoding in which regions order keys. The call skips regions that can hold only raw keys.
    pub async fn resolve_locks(&self, start: &[u8], upto: Timestamp) -> Result<Resolved> {
        let mut locks = 0;
        let mut from = first_key(start);
        loop {
            // Each page has its own time limit, because a region may have many pages.
            let page =
                async |operation: &mut Operation| self.resolve_page(operation, &from, upto).await;
            let page = self.requests.run("resolve old locks", page).await?;
            locks += page.found;
            match page.on {
                Next::Page(key) => from = key,
                Next::Region(region, next) => return Ok(Resolved { region, locks, next }),
            }
        }
    }

    /// Resolves locks until the scan of a page finds none.
    async fn resolve_page(
        &self,
        operation: &mut Operation,
        from: &Bytes,
        upto: Timestamp,
    ) -> Result<Page, Cause> {
        let mut found = 0;
        loop {
            let request = ScanLocksRequest {
                context: None,
                start_key: from.clone(),
                max_version: upto.get(),
                limit: PAGE,
            };
            let region_key = encode(from);
            let (response, region) = self.requests.send(operation, &region_key, &request).await?;
            check_error(response.error)?;
            if response.locks.is_empty() {
                let on = if response.next_key.is_empty() {
                    Next::Region(region.id, region.end_key.clone())
                } else {
                    Next::Page(response.next_key)
                };
                return Ok(Page { found, on });
            }
            found += response.locks.len() as u64;
            self.requests.resolve(operation, response.locks).await?;
        }
    }

    /// Deletes the versions that only readers before `safe_point` see, in the region at `start`. `start` has
    /// the encoding in which regions order keys. Before that, all stores must have the safe point, and all
    /// regions must be free of older locks.
    pub async fn collect_garbage(&self, start: &[u8], safe_point: Timestamp) -> Result<Collected> {
        let collect = async |operation: &mut Operation| {
            let request = CollectGarbageRequest { context: None, safe_point: safe_point.get() };
            let (response, region) = self.requests.send(operation, start, &request).await?;
            check_error(response.error)?;
            let (region, next) = (region.id, region.end_key.clone());
            Ok(Collected { region, removed: response.removed, next })
        };
        self.requests.run("collect garbage", collect).await
    }
}

/// The result of a page.
struct Page {
    /// The number of locks. A lock counts each time that a scan finds it.
    found: u64,
    on: Next,
}

/// Where the scan continues.
enum Next {
    /// At this user key of the same region.
    Page(Bytes),
    /// The region with this id is complete. The next region starts at this key.
    Region(u64, Bytes),
}
