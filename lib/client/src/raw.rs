//! Raw keys and values, without transactions.
//!
//! If the outcome of a raw write is unknown, the client returns this error and does not retry, because a retry could
//! overwrite a newer write:
//!
//! ```text
//!   this client      put k=1 ──► (response lost)              put k=1 again: overwrites k=2
//!   another client                               put k=2 ──► ok
//! ```
//!
//! The client retries a write that was certainly not executed, for example because the store was not the
//! leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::kvrpcpb::{KvPair, RawDeleteRequest, RawGetRequest, RawPutRequest};
use proto::tikvpb::{RawBatchPutRequest, RawCasRequest, RawScanRequest};
use rpc::keys::{check_key, check_pair};

use crate::Entry;
use crate::KeyRange;
use crate::into_bytes::IntoBytes;
use crate::scan::{PAGE_BYTES, Pairs, Position, Scan, Source, fills_page};
use crate::txn::batch_len;
use rpc::error::{Cause, Result};
use rpc::failure::check_space;
use rpc::request::{Operation, Requests, check_error, check_write};

/// Maximum number of pairs in a response.
const PAGE: u32 = 1024;

/// Maximum size of both values of a compare-and-swap together. A message that is too large would end the stream.
const SWAP_BYTES_MAX: usize = 8 << 20;

/// The result of a [compare-and-swap](Raw::compare_and_swap).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Swap {
    /// The key had the expected value, and now has the new one.
    Done,
    /// The key has this value instead, or none. Nothing is written.
    Found(Option<Bytes>),
}

/// Reads and writes raw keys. Raw keys and transactional keys are separate: neither kind sees the other.
#[derive(Clone)]
pub struct Raw {
    pub(crate) requests: Arc<Requests>,
    /// The time to live of the values that this handle writes, in seconds, or zero.
    ttl: u64,
    stored_form: bool,
}

impl Raw {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Raw { requests, ttl: 0, stored_form: false }
    }

    /// Returns a handle whose puts and swaps write keys that expire after `ttl`, rounded up to seconds. Zero means
    /// never. Each write replaces the time to live of its key.
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        let ttl = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0));
        Raw { ttl, ..self.clone() }
    }

    /// Returns a handle whose scans and batch puts have values in their [stored form](codec::expiry), with the expiry.
    #[doc(hidden)]
    #[must_use]
    pub fn in_stored_form(&self) -> Self {
        Raw { stored_form: true, ..self.clone() }
    }

    /// Returns the value of a key, which may be empty.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key).await?.map(|(value, _)| value))
    }

    /// Returns the value of a key, and the time until it expires, if it does.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get_with_ttl(
        &self,
        key: impl IntoBytes,
    ) -> Result<Option<(Bytes, Option<Duration>)>> {
        let key = key.into_bytes();
        let get = async |operation: &mut Operation| {
            check_key(&key)?;
            let request = RawGetRequest { key: key.clone(), ..RawGetRequest::default() };
            let (response, _) = self.requests.send(operation, &key, &request).await?;
            check_error(response.error)?;
            let ttl = (response.ttl > 0).then(|| Duration::from_secs(response.ttl));
            Ok((!response.not_found).then_some((response.value, ttl)))
        };
        self.requests.run("get", get).await
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// Besides the [general causes](crate#errors), [`Cause::Undetermined`] means that the write may or may not take
    /// effect.
    pub async fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<()> {
        let key = key.into_bytes();
        let value = value.into_bytes();
        let put = async |operation: &mut Operation| {
            check_pair(&key, &value)?;
            let request = RawPutRequest { key, value, ttl: self.ttl, ..RawPutRequest::default() };
            let (response, _) = self.requests.send(operation, &request.key, &request).await?;
            check_space(&response.error, response.is_disk_full)?;
            check_write(operation, response.error, response.is_not_done)
        };
        self.requests.run("put", put).await
    }

    /// Writes pairs, with one request for consecutive keys of a region. So sorted keys are fastest. After any error,
    /// some of the pairs may be written.
    ///
    /// # Errors
    ///
    /// Fails for the [general causes](crate#errors), or with [`Cause::Undetermined`].
    pub async fn batch_put(&self, pairs: &[(Bytes, Bytes)]) -> Result<()> {
        let put = async |operation: &mut Operation| {
            for (key, value) in pairs {
                check_pair(key, value)?;
            }
            let mut rest = pairs;
            let mut count_max = usize::MAX;
            while let Some((first, _)) = rest.first() {
                let route = self.requests.locate(operation, first).await?;
                let mut request = RawBatchPutRequest {
                    ttl: self.ttl,
                    stored_form: self.stored_form,
                    ..RawBatchPutRequest::default()
                };
                for (key, value) in rest[..batch_len(rest).min(count_max)].iter().cloned() {
                    if !route.region.contains(&key) {
                        break;
                    }
                    request.pairs.push(KvPair { key, value, ..KvPair::default() });
                }
                let Some(response) = self.requests.try_send(operation, &route, &request).await?
                else {
                    continue;
                };
                check_space(&response.error, response.is_disk_full)?;
                match check_write(operation, response.error, response.is_not_done) {
                    Ok(()) => rest = &rest[request.pairs.len()..],
                    // The store may have a lower limit for one command.
                    Err(Cause::Rejected(_)) if request.pairs.len() > 1 => {
                        count_max = request.pairs.len() / 2;
                    }
                    Err(cause) => return Err(cause),
                }
            }
            Ok(())
        };
        self.requests.run("put", put).await
    }

    /// Writes a key only if it has the `expected` value, or with `None` only if it does not exist.
    ///
    /// # Errors
    ///
    /// Besides the [general causes](crate#errors), [`Cause::Undetermined`] means that the write may or may not take
    /// effect. An unexpected value is not an error, but [`Swap::Found`].
    pub async fn compare_and_swap(
        &self,
        key: impl IntoBytes,
        expected: Option<Bytes>,
        value: impl IntoBytes,
    ) -> Result<Swap> {
        let request = RawCasRequest {
            key: key.into_bytes(),
            value: value.into_bytes(),
            previous_not_exist: expected.is_none(),
            previous_value: expected.unwrap_or_default(),
            ttl: self.ttl,
            ..RawCasRequest::default()
        };
        let swap = async |operation: &mut Operation| {
            check_pair(&request.key, &request.value)?;
            let len = request.value.len() + request.previous_value.len();
            if len > SWAP_BYTES_MAX {
                let text =
                    format!("the two values have {len} bytes, the limit is {SWAP_BYTES_MAX}");
                return Err(Cause::Invalid(text));
            }
            let (response, _) = self.requests.send(operation, &request.key, &request).await?;
            check_space(&response.error, response.is_disk_full)?;
            check_write(operation, response.error, response.is_not_done)?;
            let found = (!response.previous_not_exist).then_some(response.previous_value);
            Ok(if response.succeed { Swap::Done } else { Swap::Found(found) })
        };
        self.requests.run("compare and swap", swap).await
    }

    /// Deletes a key. It succeeds even if the key does not exist.
    ///
    /// # Errors
    ///
    /// Besides the [general causes](crate#errors), [`Cause::Undetermined`] means that the write may or may not take
    /// effect.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<()> {
        let key = key.into_bytes();
        let delete = async |operation: &mut Operation| {
            check_key(&key)?;
            let request = RawDeleteRequest { key: key.clone(), ..RawDeleteRequest::default() };
            let (response, _) = self.requests.send(operation, &key, &request).await?;
            check_write(operation, response.error, response.is_not_done)
        };
        self.requests.run("delete", delete).await
    }

    /// Returns a scan of a range. It is not a snapshot: the client reads the pages one after the other.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan<'static> {
        Scan::new(self.clone(), range.into(), PAGE)
    }

    /// Reads the next response of a scan that has more to read.
    async fn read_page(&self, scan: &mut Position) -> Result<Pairs> {
        let read = async |operation: &mut Operation| {
            loop {
                let limit = scan.page;
                let route = if scan.is_reverse {
                    self.requests.locate_before(operation, &scan.end).await?
                } else {
                    self.requests.locate(operation, &scan.start).await?
                };
                let (start_key, end_key) = scan.request_keys();
                let request = RawScanRequest {
                    start_key,
                    end_key,
                    reverse: scan.is_reverse,
                    key_only: scan.keys_only,
                    limit,
                    page_bytes: PAGE_BYTES,
                    stored_form: self.stored_form,
                    ..Default::default()
                };
                let pairs = match self.requests.try_read(operation, &route, &request).await {
                    Ok(Some(response)) => response.kvs,
                    Ok(None) => continue,
                    Err(Cause::Rejected(_)) if scan.shrink() => continue,
                    Err(cause) => return Err(cause),
                };
                let is_full = pairs.len() >= limit as usize || fills_page(&pairs);
                let exit = scan.exit(&route.region);
                scan.advance(pairs.last().map(|pair| &pair.key), is_full, exit);
                return Ok(pairs.into_iter().map(Entry::of_pair).collect());
            }
        };
        self.requests.run("scan", read).await
    }
}

impl Source for Raw {
    fn read<'a>(&'a self, position: &'a mut Position) -> BoxFuture<'a, Result<Pairs>> {
        Box::pin(self.read_page(position))
    }
}
