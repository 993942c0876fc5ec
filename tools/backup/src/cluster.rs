//! Reads the transactional and raw keys of a cluster.

use bytes::Bytes;
use rpc::Cluster as _;
use serde::{Deserialize, Serialize};
use tinykv_client::{Client, Raw, Snapshot, Timestamp};

use crate::data_file::Pair;
use crate::{Result, marker};

/// The number of regions in one request to the scheduler.
const REGIONS_PAGE: u32 = 1024;

/// The kind of a key. Each kind has a key space of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Keys with versions, which transactions write.
    Transactional,
    /// Raw keys.
    Raw,
}

/// Returns whether a cluster has a key of either kind, other than the restore marker.
pub(crate) async fn has_keys(client: &Client) -> Result<bool> {
    has_keys_at(client, client.timestamp().await?).await
}

/// Like [`has_keys`], but reads the transactional keys at a timestamp.
pub(crate) async fn has_keys_at(client: &Client, at: Timestamp) -> Result<bool> {
    let first = client.snapshot(at).scan(..).limit(2).await?;
    Ok(first.iter().any(|(key, _)| *key != marker::KEY)
        || !client.raw().scan(..).limit(1).await?.is_empty())
}

/// Returns the range of the transactional keys between two region boundaries, or `None` if no such key can be there.
pub(crate) fn transactional((start, end): &(Bytes, Bytes)) -> Option<(Bytes, Bytes)> {
    let [from, to] = [start, end].map(|boundary| Bytes::from(codec::boundary::first_key(boundary)));
    (end.is_empty() || from < to).then_some((from, to))
}

/// Reads the keys of a cluster.
#[derive(Clone)]
pub(crate) enum Source {
    Transactional(Snapshot),
    /// Only the changes after this timestamp.
    Changes(Snapshot, Timestamp),
    /// The values are in their stored form, which contains the expiry.
    Raw(Raw),
}

impl Source {
    /// Reads all keys. Raw ones have no versions, and are read as they are.
    pub(crate) fn new(client: &Client, kind: Kind, timestamp: Timestamp) -> Self {
        match kind {
            Kind::Transactional => Source::Transactional(client.snapshot(timestamp)),
            Kind::Raw => Source::Raw(client.raw().in_stored_form()),
        }
    }

    /// Returns whether a key is the restore marker, which is not user data.
    pub(crate) fn is_marker(&self, key: &[u8]) -> bool {
        key == marker::KEY && !matches!(self, Source::Raw(_))
    }

    /// Reads the first keys of a range, at most `limit` of them. For changes, the store chooses the page size.
    pub(crate) async fn page(&self, start: Bytes, end: Bytes, limit: usize) -> Result<Page> {
        let page = match self {
            Source::Transactional(snapshot) => {
                snapshot.scan(start..end).limit(limit).page().await?
            }
            Source::Raw(raw) => raw.scan(start..end).limit(limit).page().await?,
            Source::Changes(snapshot, since) => {
                let found = snapshot.changes_page(*since, start, end).await?;
                let mut page = Page { next: found.next, ..Page::default() };
                for (key, value) in found.changes {
                    match value {
                        Some(value) => page.pairs.push((key, value)),
                        None => page.deleted.push((key, Bytes::new())),
                    }
                }
                return Ok(page);
            }
        };
        Ok(Page { pairs: page.pairs, deleted: Vec::new(), next: page.next })
    }
}

/// A part of a range.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) pairs: Vec<Pair>,
    /// The keys that were deleted, without values.
    pub(crate) deleted: Vec<Pair>,
    /// The start of the next page, or `None` at the end of the range.
    pub(crate) next: Option<Bytes>,
}

/// Returns pairs of boundaries that together cover the key space, one for each region that the scheduler knows.
///
/// Regions that split later do no harm, because the ranges are only a division of the work.
pub(crate) async fn ranges(client: &Client) -> Result<Vec<(Bytes, Bytes)>> {
    let mut ranges = Vec::new();
    let mut start = Bytes::new();
    let mut location = Bytes::new();
    loop {
        let regions = client.scheduler().scan_regions(&location, b"", REGIONS_PAGE).await?;
        let ends = regions.iter().map(|found| &found.region.end_key);
        for end in ends.filter(|end| !end.is_empty()).cloned() {
            ranges.push((start, end.clone()));
            start = end;
        }
        location = regions.last().map_or_default(|found| found.region.end_key.clone());
        if location.is_empty() {
            ranges.push((start, Bytes::new()));
            return Ok(ranges);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transactional_key_is_between_one_pair_of_boundaries() {
        let boundaries = ["", "\0", "m", "user0000a", "user0000b", ""].map(Bytes::from);
        let pairs = boundaries.windows(2).map(|pair| (pair[0].clone(), pair[1].clone()));
        let ranges: Vec<_> = pairs.filter_map(|pair| transactional(&pair)).collect();
        let expected = [("", "m"), ("m", "user0000"), ("user0000", "")];
        assert_eq!(ranges, expected.map(|(start, end)| (Bytes::from(start), Bytes::from(end))));
    }
}
