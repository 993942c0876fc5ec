//! The keys of a cluster, of either kind.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tinykv_client::error::Cause;
use tinykv_client::{Client, Raw, Snapshot, Timestamp};

use crate::data_file::Pair;
use crate::{Error, Result};

/// The number of regions in one request to the scheduler.
const REGIONS_PAGE: u32 = 1024;

/// The kind of the keys in a cluster. A cluster has only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Keys with versions, which transactions write.
    Transactional,
    /// Raw keys.
    Raw,
}

impl Kind {
    /// Returns the name.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Transactional => "transactional",
            Kind::Raw => "raw",
        }
    }

    /// Returns the kind of the data in a cluster, or `None` if there is none. Fails if the first key is a raw one in a
    /// cluster with transactional data, because a backup of raw keys would not contain this data.
    ///
    /// Both kinds store their values in one column family, which raw calls read as it is. There, a transactional key is
    /// encoded and followed by a timestamp. No ordinary raw key has this form.
    pub(crate) async fn find(client: &Client) -> Result<Option<Self>> {
        let first = client.raw().scan("", "", 1).await?;
        let kind = first.first().map(|(key, _)| Kind::of_stored(key));
        if kind == Some(Kind::Raw) && has_transactional(client).await? {
            return Err(Error::refused(
                "the cluster contains raw keys and transactional keys",
                "find the raw ones with `tinykv-ctl raw scan`, and delete them",
            ));
        }
        Ok(kind)
    }

    /// Fails if a cluster contains data of the other kind.
    pub(crate) async fn check(self, client: &Client) -> Result<()> {
        let advice = match Kind::find(client).await? {
            Some(Kind::Raw) if self == Kind::Transactional => "add --raw",
            Some(Kind::Transactional) if self == Kind::Raw => "run the command without --raw",
            Some(_) | None => return Ok(()),
        };
        Err(Error::refused(format!("the cluster contains no {} keys", self.name()), advice))
    }

    fn of_stored(key: &[u8]) -> Self {
        let mut rest = key;
        let is_encoded = codec::bytes::decode(&mut rest).is_ok();
        if is_encoded && rest.len() == size_of::<u64>() { Kind::Transactional } else { Kind::Raw }
    }

    /// Returns the key at a boundary of a region, or `None` if no key of this kind can be there.
    fn of_boundary(self, boundary: &Bytes) -> Option<Bytes> {
        match self {
            Kind::Transactional => {
                codec::bytes::decode(&mut boundary.as_ref()).ok().map(Bytes::from)
            }
            Kind::Raw => Some(boundary.clone()),
        }
    }
}

async fn has_transactional(client: &Client) -> Result<bool> {
    let now = client.scheduler().timestamp().await?;
    match client.snapshot(now).scan_page("", "", 1).await {
        Ok(page) => Ok(!page.pairs.is_empty()),
        // Only a cluster with raw keys has regions that begin at them.
        Err(error) if matches!(error.cause(), Cause::Malformed(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Reads the keys of a cluster.
#[derive(Clone)]
pub(crate) enum Source {
    Transactional(Snapshot),
    /// Only the changes after this timestamp.
    Changes(Snapshot, Timestamp),
    Raw(Raw),
}

impl Source {
    /// Reads all keys. Raw ones have no versions, and are read as they are.
    pub(crate) fn new(client: &Client, kind: Kind, timestamp: Timestamp) -> Self {
        match kind {
            Kind::Transactional => Source::Transactional(client.snapshot(timestamp)),
            Kind::Raw => Source::Raw(client.raw()),
        }
    }

    pub(crate) async fn get(&self, key: &'static [u8]) -> Result<Option<Bytes>> {
        let value = match self {
            Source::Transactional(snapshot) | Source::Changes(snapshot, _) => {
                snapshot.get(key).await
            }
            Source::Raw(raw) => raw.get(key).await,
        };
        Ok(value?)
    }

    /// Reads the first keys of a range, at most `limit` of them. The store determines the number of changes.
    pub(crate) async fn page(&self, start: Bytes, end: Bytes, limit: u32) -> Result<Page> {
        let page = match self {
            Source::Transactional(snapshot) => snapshot.scan_page(start, end, limit).await?,
            Source::Raw(raw) => raw.scan_page(start, end, limit).await?,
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

/// Returns ranges that together cover the key space, one for each region that the scheduler knows.
///
/// Regions that split later do no harm, because the ranges are only a division of the work.
pub(crate) async fn ranges(client: &Client, kind: Kind) -> Result<Vec<(Bytes, Bytes)>> {
    let (mut ranges, mut start, mut location) = (Vec::new(), Bytes::new(), Bytes::new());
    loop {
        let regions = client.scheduler().scan_regions(&location, b"", REGIONS_PAGE).await?;
        let ends = regions.iter().map(|found| &found.region.end_key);
        for end in ends.filter(|end| !end.is_empty()).filter_map(|end| kind.of_boundary(end)) {
            ranges.push((start, end.clone()));
            start = end;
        }
        location = regions.last().map(|found| found.region.end_key.clone()).unwrap_or_default();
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
    fn stored_keys_show_their_kind() {
        let mut stored = Vec::new();
        codec::bytes::encode(&mut stored, b"apple");
        assert_eq!(Kind::of_stored(&stored), Kind::Raw, "the timestamp is missing");
        assert_eq!(Kind::Transactional.of_boundary(&stored.clone().into()), Some("apple".into()));
        stored.extend_from_slice(&(!7_u64).to_be_bytes());
        assert_eq!(Kind::of_stored(&stored), Kind::Transactional);
        for raw in [&b"apple"[..], b"a key of seventeen", &[0; 17], &[0xff; 17]] {
            assert_eq!(Kind::of_stored(raw), Kind::Raw, "{raw:?}");
        }
        assert_eq!(Kind::Transactional.of_boundary(&"m".into()), None);
        assert_eq!(Kind::Raw.of_boundary(&"m".into()), Some("m".into()));
    }
}
