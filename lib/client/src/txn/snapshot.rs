//! Reads at a timestamp.
//!
//! A snapshot consists only of a timestamp. It always sees exactly the transactions that committed at or
//! before it. The transaction of an older lock may have committed before the timestamp, so the client checks
//! its status before it continues. Locks of newer transactions do not matter.

use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::{GetRequest, KvPair, ScanRequest};

use super::{encode, first_key};
use crate::environment::{Environment, Network};
use crate::error::{Cause, Result};
use crate::failure::KeyFailure;
use crate::into_bytes::{IntoBytes, prefix_end};
use crate::paged_scan::{Page, PagedScan};
use crate::request::{Operation, Requests, check_key};
use crate::timestamp::Timestamp;

/// Maximum number of pairs in a response.
const PAGE: u32 = 256;

/// The data at a timestamp.
pub struct Snapshot<E = Network> {
    pub(super) requests: Arc<Requests<E>>,
    pub(super) version: Timestamp,
}

impl<E> Clone for Snapshot<E> {
    fn clone(&self) -> Self {
        Snapshot { requests: Arc::clone(&self.requests), version: self.version }
    }
}

impl<E: Environment> Snapshot<E> {
    pub(crate) fn new(requests: Arc<Requests<E>>, version: Timestamp) -> Self {
        Snapshot { requests, version }
    }

    /// Returns the timestamp.
    pub fn version(&self) -> Timestamp {
        self.version
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        let get = async |operation: &mut Operation| self.try_get(operation, key.clone()).await;
        self.requests.run("get", get).await
    }

    pub(super) async fn try_get(
        &self,
        operation: &mut Operation,
        key: Bytes,
    ) -> Result<Option<Bytes>, Cause> {
        check_key(&key)?;
        let encoded = encode(&key);
        let version = self.version.get();
        let request = GetRequest { key, version, ..GetRequest::default() };
        loop {
            let (response, _) = self.requests.send(operation, &encoded, &request).await?;
            match response.error.map(|error| KeyFailure::from_key_error(*error)) {
                None => return Ok((!response.not_found).then_some(response.value)),
                Some(KeyFailure::Locked(lock)) => {
                    Box::pin(self.requests.resolve(operation, vec![lock])).await?;
                }
                Some(KeyFailure::Final(cause)) => return Err(cause),
            }
        }
    }

    /// Returns the first `limit` pairs from `start` to `end`, exclusive. An empty `end` stands for the end of
    /// the key space.
    pub async fn scan(
        &self,
        start: impl IntoBytes,
        end: impl IntoBytes,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let range = (start.into_bytes(), end.into_bytes());
        let scan = async |operation: &mut Operation| {
            let (mut scan, mut pairs) = (PagedScan::new(range.clone(), PAGE), Vec::new());
            while let Some(page) = scan.page_size(limit.saturating_sub(pairs.len())) {
                pairs.extend(self.read_page(operation, &mut scan, page).await?);
            }
            Ok(pairs)
        };
        self.requests.run("scan", scan).await
    }

    /// Returns the first pairs from `start` to `end`, exclusive, as one response of a store contains them: at most
    /// `limit` pairs, and at most 64 MiB. Each page has a time limit of its own, so this also reads ranges that are too
    /// large for [`scan`](Self::scan).
    pub async fn scan_page(
        &self,
        start: impl IntoBytes,
        end: impl IntoBytes,
        limit: u32,
    ) -> Result<Page> {
        let range = (start.into_bytes(), end.into_bytes());
        let read = async |operation: &mut Operation| {
            let (mut scan, mut pairs) = (PagedScan::new(range.clone(), limit), Vec::new());
            while pairs.is_empty()
                && let Some(page) = scan.page_size(usize::MAX)
            {
                pairs = self.read_page(operation, &mut scan, page).await?;
            }
            Ok(scan.into_page(pairs))
        };
        self.requests.run("scan", read).await
    }

    /// Reads the next page of a scan. It is empty if the region has no such keys, or if the store refused the size.
    async fn read_page(
        &self,
        operation: &mut Operation,
        scan: &mut PagedScan,
        page: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Cause> {
        let (start_key, version) = (scan.start.clone(), self.version.get());
        let request = ScanRequest { start_key, limit: page, version, ..ScanRequest::default() };
        let region_key = encode(&scan.start);
        let (response, region) = self.requests.send(operation, &region_key, &request).await?;
        let mut pairs = Vec::new();
        if is_refused(&response.pairs) && scan.shrink(page) {
            return Ok(pairs);
        }
        let is_full = response.pairs.len() >= page as usize;
        let last = self.take(operation, response.pairs, scan, &mut pairs).await?;
        scan.advance(last.as_ref(), is_full, &first_key(&region.end_key));
        Ok(pairs)
    }

    /// Returns the first `limit` pairs whose keys start with `prefix`.
    pub async fn scan_prefix(
        &self,
        prefix: impl IntoBytes,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let start = prefix.into_bytes();
        let end = prefix_end(&start);
        self.scan(start, end, limit).await
    }

    /// Adds the pairs of a page that are in the range. Returns the last key that it has looked at.
    async fn take(
        &self,
        operation: &mut Operation,
        page: Vec<KvPair>,
        scan: &PagedScan,
        pairs: &mut Vec<(Bytes, Bytes)>,
    ) -> Result<Option<Bytes>, Cause> {
        let mut last = None;
        for pair in page {
            let row = match pair.error.map(|error| KeyFailure::from_key_error(*error)) {
                None => Row::Value(pair.key, pair.value),
                Some(KeyFailure::Locked(lock)) => Row::Locked(lock.key),
                Some(KeyFailure::Final(cause)) => return Err(cause),
            };
            last = Some(row.key().clone());
            if !scan.contains(row.key()) {
                break;
            }
            // A separate read of a locked key also resolves its lock.
            let pair = match row {
                Row::Value(key, value) => Some((key, value)),
                Row::Locked(key) => {
                    self.try_get(operation, key.clone()).await?.map(|value| (key, value))
                }
            };
            pairs.extend(pair);
        }
        Ok(last)
    }
}

/// Returns whether the store refused the page. The response has no other field for this error than its pairs.
fn is_refused(page: &[KvPair]) -> bool {
    let refusal = |pair: &KvPair| pair.error.as_ref().is_some_and(|error| !error.abort.is_empty());
    page.first().is_some_and(refusal)
}

enum Row {
    Value(Bytes, Bytes),
    Locked(Bytes),
}

impl Row {
    fn key(&self) -> &Bytes {
        match self {
            Row::Value(key, _) | Row::Locked(key) => key,
        }
    }
}
