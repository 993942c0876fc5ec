//! Raw keys and values, without transactions.
//!
//! If the outcome of a raw write is unknown, the client returns this error and does not repeat the write,
//! because a repetition could overwrite a newer write:
//!
//! ```text
//!   this client      put k=1 ──► (response lost)              put k=1 again: overwrites k=2
//!   another client                               put k=2 ──► ok
//! ```
//!
//! The client repeats a write that was certainly not executed, for example because the store was not the
//! leader.

use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::{RawDeleteRequest, RawGetRequest, RawPutRequest, RawScanRequest};

use crate::error::{Cause, Result};
use crate::into_bytes::{IntoBytes, prefix_end};
use crate::paged_scan::{Page, PagedScan};
use crate::request::{Operation, Requests, check_error, check_key, check_value};

/// Maximum number of pairs in a response.
const PAGE: u32 = 1024;

/// Reads and writes raw keys. Raw keys and transactional keys are separate: neither kind sees the other.
#[derive(Clone)]
pub struct Raw {
    pub(crate) requests: Arc<Requests>,
}

impl Raw {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Raw { requests }
    }

    /// Returns the value of a key, which may be empty.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        let get = async |operation: &mut Operation| {
            check_key(&key)?;
            let request = RawGetRequest { key: key.clone(), ..RawGetRequest::default() };
            let (response, _) = self.requests.send(operation, &key, &request).await?;
            check_error(response.error)?;
            Ok((!response.not_found).then_some(response.value))
        };
        self.requests.run("get", get).await
    }

    /// Writes a key.
    pub async fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<()> {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        let put = async |operation: &mut Operation| {
            check_key(&key)?;
            check_value(&value)?;
            let (key, value) = (key.clone(), value.clone());
            let request = RawPutRequest { key, value, ..RawPutRequest::default() };
            let (response, _) = self.requests.send(operation, &request.key, &request).await?;
            check_error(response.error)
        };
        self.requests.run("put", put).await
    }

    /// Deletes a key. It succeeds also if the key does not exist.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<()> {
        let key = key.into_bytes();
        let delete = async |operation: &mut Operation| {
            check_key(&key)?;
            let request = RawDeleteRequest { key: key.clone(), ..RawDeleteRequest::default() };
            let (response, _) = self.requests.send(operation, &key, &request).await?;
            check_error(response.error)
        };
        self.requests.run("delete", delete).await
    }

    /// Returns the first `limit` pairs from `start` to `end`, exclusive. An empty `end` stands for the end of
    /// the key space. The result is not a snapshot: the client reads the pages one after the other.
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
        let start_key = scan.start.clone();
        let request = RawScanRequest { start_key, limit: page, ..RawScanRequest::default() };
        let sent = self.requests.send(operation, &scan.start, &request);
        let (response, region) = sent.await?;
        if !response.error.is_empty() && scan.shrink(page) {
            return Ok(Vec::new());
        }
        check_error(response.error)?;
        let is_full = response.kvs.len() >= page as usize;
        let last = response.kvs.last().map(|pair| pair.key.clone());
        let wanted = response.kvs.into_iter().filter(|pair| scan.contains(&pair.key));
        let pairs = wanted.map(|pair| (pair.key, pair.value)).collect();
        scan.advance(last.as_ref(), is_full, &region.end_key);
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
}
