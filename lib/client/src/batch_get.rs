//! Batch gets, with one request for up to [`KEYS_MAX`] keys of a region.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::kvrpcpb::KvPair;
use proto::tikvpb::{BatchGetRequest, RawBatchGetRequest};
use rpc::keys::{check_key, encode};

use crate::entry::Versions;
use crate::scan::{PAGE_BYTES, fills_page};
use crate::txn::{is_rejected, key_of};
use crate::{Entry, IntoBytes, Raw, Snapshot};
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use rpc::request::Operation;

/// Maximum number of keys in a request. If their values do not fit into a response, the client asks for fewer.
const KEYS_MAX: usize = 256;

const NAME: &str = "batch get";

/// Returns how many of the sorted keys of a request the store has read for this response.
fn count_read(asked: &[Bytes], pairs: &[KvPair]) -> usize {
    match pairs.last() {
        Some(last) if fills_page(pairs) => asked.partition_point(|key| key <= key_of(last)),
        Some(_) | None => asked.len(),
    }
}

/// Validates, sorts and deduplicates keys.
fn sorted(keys: impl IntoIterator<Item = impl IntoBytes>) -> Result<Vec<Bytes>> {
    let keys: BTreeSet<Bytes> = keys.into_iter().map(IntoBytes::into_bytes).collect();
    keys.iter()
        .try_for_each(|key| check_key(key))
        .map_err(|cause| Error::without_attempts(NAME, cause))?;
    Ok(keys.into_iter().collect())
}

pub(crate) fn by_key(entries: Vec<Entry>) -> BTreeMap<Bytes, Entry> {
    entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect()
}

impl Raw {
    /// Returns the values of those keys that exist. The result is not a snapshot.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let keys = sorted(keys)?;
        let get = async |operation: &mut Operation| {
            let mut rest = keys.as_slice();
            let mut most = KEYS_MAX;
            let mut found = BTreeMap::new();
            while let Some(first) = rest.first() {
                let route = self.requests.locate(operation, first).await?;
                let count = rest.partition_point(|key| route.region.contains(key)).min(most);
                let request = RawBatchGetRequest {
                    keys: rest[..count].to_vec(),
                    page_bytes: PAGE_BYTES,
                    ..Default::default()
                };
                match self.requests.try_read(operation, &route, &request).await {
                    Ok(Some(response)) => {
                        rest = &rest[count_read(&request.keys, &response.pairs)..];
                        found.extend(response.pairs.into_iter().map(|pair| (pair.key, pair.value)));
                    }
                    Ok(None) => {}
                    // The response may have been too large, so try fewer keys.
                    Err(Cause::Rejected(_)) if count > 1 => most = count.div_ceil(4),
                    Err(cause) => return Err(cause),
                }
            }
            Ok(found)
        };
        self.requests.run(NAME, get).await
    }
}

impl<E: Environment> Snapshot<E> {
    /// Returns the values of those keys that exist.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        Ok(self.entries(keys, Versions::Without).await?.into_iter().map(Into::into).collect())
    }

    /// Returns the values of those keys that exist, with their versions.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn batch_get_versioned(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<BTreeMap<Bytes, Entry>> {
        Ok(by_key(self.entries(keys, Versions::With).await?))
    }

    pub(crate) async fn entries(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
        versions: Versions,
    ) -> Result<Vec<Entry>> {
        let keys = sorted(keys)?;
        let version = self.version().get();
        let need_commit_ts = versions != Versions::Without;
        let get = async |operation: &mut Operation| {
            let mut rest = keys.as_slice();
            let mut most = KEYS_MAX;
            let mut found = Vec::new();
            while let Some(first) = rest.first() {
                let route = self.requests.locate(operation, &encode(first)).await?;
                let count =
                    rest.partition_point(|key| route.region.contains(&encode(key))).min(most);
                let request = BatchGetRequest {
                    context: None,
                    keys: rest[..count].to_vec(),
                    version,
                    need_commit_ts,
                    page_bytes: PAGE_BYTES,
                    key_only: versions == Versions::Only,
                };
                let Some(response) = self.requests.try_read(operation, &route, &request).await?
                else {
                    continue;
                };
                // The response may have been too large, so try fewer keys.
                if is_rejected(&response.pairs) && count > 1 {
                    most = count.div_ceil(4);
                    continue;
                }
                rest = &rest[count_read(&request.keys, &response.pairs)..];
                found.extend(self.values_of(operation, response.pairs, versions).await?);
            }
            Ok(found)
        };
        self.requests.run(NAME, get).await
    }
}
