//! Reads at a timestamp.
//!
//! A snapshot consists only of a timestamp. It always sees exactly the transactions that committed at or
//! before it. The transaction of an older lock may have committed before the timestamp, so the client checks
//! its status before it continues. Locks of newer transactions do not matter.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::kvrpcpb::{GetRequest, KvPair, ScanRequest};
use proto::region::{ends_within, is_before_end};
use rpc::keys::{check_key, encode, encode_end, first_key};

use crate::entry::Versions;
use crate::into_bytes::IntoBytes;
use crate::scan::{PAGE_BYTES, Pairs, Position, Scan, Source, fills_page};
use crate::{Entry, KeyRange};
use proto::Timestamp;
use rpc::Route;
use rpc::error::{Cause, Result};
use rpc::failure::KeyFailure;
use rpc::request::{Operation, Requests};
use rpc::{Environment, Network};

/// Maximum number of pairs in a response.
pub(super) const PAGE: u32 = 256;

/// The data at a timestamp.
pub struct Snapshot<E = Network> {
    pub(crate) requests: Arc<Requests<E>>,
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
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        Ok(self.entry(key.into_bytes(), Versions::Without).await?.map(|entry| entry.value))
    }

    /// Returns the value of a key with its version.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get_versioned(&self, key: impl IntoBytes) -> Result<Option<Entry>> {
        self.entry(key.into_bytes(), Versions::With).await
    }

    /// Returns the version of a key if it has a value, without loading that value.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn version_of(&self, key: impl IntoBytes) -> Result<Option<Timestamp>> {
        Ok(self.entry(key.into_bytes(), Versions::Only).await?.map(|entry| entry.version))
    }

    pub(crate) async fn entry(&self, key: Bytes, versions: Versions) -> Result<Option<Entry>> {
        if versions == Versions::Only {
            // A get always returns the value, but a batch get can leave it out.
            return Ok(Box::pin(self.entries([key], versions)).await?.pop());
        }
        let get = async |operation: &mut Operation| self.try_get(operation, key, versions).await;
        self.requests.run("get", get).await
    }

    pub(crate) async fn try_get(
        &self,
        operation: &mut Operation,
        key: Bytes,
        versions: Versions,
    ) -> Result<Option<Entry>, Cause> {
        let version = self.version.get();
        let need_commit_ts = versions != Versions::Without;
        let request = GetRequest { context: None, key, version, need_commit_ts };
        loop {
            match get_entry(&self.requests, operation, &request).await? {
                Ok(entry) => return Ok(entry),
                Err(KeyFailure::Locked(lock)) => {
                    Box::pin(self.requests.resolve_for_read(operation, vec![lock], self.version))
                        .await?;
                }
                Err(KeyFailure::Final(cause)) => return Err(cause),
            }
        }
    }

    /// Returns a scan of a range.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan<'static> {
        Scan::new(self.clone(), range.into(), PAGE)
    }

    /// Reads the next response of a scan that has more to read.
    pub(crate) async fn read_page(&self, scan: &mut Position) -> Result<Pairs> {
        let read = async |operation: &mut Operation| {
            loop {
                let limit = scan.page;
                let route = self.locate_page(operation, scan).await?;
                let (mut start_key, end_key) = scan.request_keys();
                let reverse = scan.is_reverse;
                if reverse && !ends_within(&encode(&start_key), &route.region.end_key) {
                    // A raw boundary cannot be expressed as a user key. The empty key stands for the end of the region.
                    start_key.clear();
                }
                let version = self.version.get();
                let request = ScanRequest {
                    start_key,
                    end_key,
                    reverse,
                    limit,
                    page_bytes: PAGE_BYTES,
                    version,
                    key_only: scan.keys_only,
                    need_commit_ts: scan.versions == Versions::With,
                    ..Default::default()
                };
                let Some(response) = self.requests.try_read(operation, &route, &request).await?
                else {
                    continue;
                };
                if is_rejected(&response.pairs) && scan.shrink() {
                    continue;
                }
                let is_full = response.pairs.len() >= limit as usize || fills_page(&response.pairs);
                let exit = first_key(scan.exit(&route.region));
                scan.advance(response.pairs.last().map(key_of), is_full, &exit);
                return self.values_of(operation, response.pairs, scan.versions).await;
            }
        };
        self.requests.run("scan", read).await
    }

    /// Returns the region of the next page.
    async fn locate_page(
        &self,
        operation: &mut Operation,
        scan: &Position,
    ) -> Result<Route, Cause> {
        if !scan.is_reverse {
            return self.requests.locate(operation, &encode(&scan.start)).await;
        }
        let mut end = encode_end(&scan.end);
        loop {
            let route = self.requests.locate_before(operation, &end).await?;
            // A region with a raw boundary may start before the end of the range, and have no key before it.
            if is_before_end(&first_key(&route.region.start_key), &scan.end) {
                return Ok(route);
            }
            end = route.region.start_key.clone();
        }
    }

    /// Returns the keys and values of a response. A separate read of a locked key also resolves its lock.
    pub(crate) async fn values_of(
        &self,
        operation: &mut Operation,
        page: Vec<KvPair>,
        versions: Versions,
    ) -> Result<Vec<Entry>, Cause> {
        let mut pairs = Vec::with_capacity(page.len());
        for mut pair in page {
            match pair.error.take().map(|error| KeyFailure::from_key_error(*error)) {
                None => pairs.push(Entry::of_pair(pair)),
                Some(KeyFailure::Locked(lock)) => {
                    pairs.extend(self.try_get(operation, lock.key, versions).await?);
                }
                Some(KeyFailure::Final(cause)) => return Err(cause),
            }
        }
        Ok(pairs)
    }
}

impl<E: Environment> Source for Snapshot<E> {
    fn read<'a>(&'a self, position: &'a mut Position) -> BoxFuture<'a, Result<Pairs>> {
        Box::pin(self.read_page(position))
    }
}

/// Sends a get until a store executes it.
pub(crate) async fn get_entry<E: Environment>(
    requests: &Requests<E>,
    operation: &mut Operation,
    request: &GetRequest,
) -> Result<Result<Option<Entry>, KeyFailure>, Cause> {
    check_key(&request.key)?;
    let (response, _) = requests.send(operation, &encode(&request.key), request).await?;
    if let Some(error) = response.error {
        return Ok(Err(KeyFailure::from_key_error(*error)));
    }
    let version = response.commit_ts.into();
    let entry = Entry { key: request.key.clone(), value: response.value, version };
    Ok(Ok((!response.not_found).then_some(entry)))
}

/// Returns whether the store rejected the page. The response reports this error only inside its pairs.
pub(crate) fn is_rejected(page: &[KvPair]) -> bool {
    let rejection =
        |pair: &KvPair| pair.error.as_ref().is_some_and(|error| !error.abort.is_empty());
    page.first().is_some_and(rejection)
}

/// Returns the key of a pair, which may be locked.
pub(crate) fn key_of(pair: &KvPair) -> &Bytes {
    let lock = pair.error.as_ref().and_then(|error| error.locked.as_ref());
    lock.map_or(&pair.key, |lock| &lock.key)
}
