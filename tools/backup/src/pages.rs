//! Reads a range of keys page by page.
//!
//! All pages have about the same size in bytes, whatever the size of the values. So a reader needs little memory.

use std::time::Duration;

use bytes::Bytes;
use rpc::Cluster as _;
use tinykv_client::{Client, Timestamp};
use tokio::time::Instant;

use crate::cluster::{Page, Source};
use crate::data_file::Pair;
use crate::{Error, Result};

/// The usual size of a page.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// The number of pairs in the first page. They may be large.
const PAGE_FIRST: usize = 16;

/// Maximum growth factor of the number of pairs from one page to the next.
const GROWTH: usize = 16;

/// Maximum number of pairs in a page.
const PAGE_MAX: usize = 16_384;

/// How long a page may be unavailable before the read fails. A region may have no leader for a while, and a client
/// that died in the middle of a commit leaves locks for some minutes.
pub(crate) const UNAVAILABLE_TIMEOUT: Duration = Duration::from_mins(5);

/// The pages of a range.
pub(crate) struct Pages {
    source: Source,
    /// The start of the next page, or `None` at the end.
    next: Option<Bytes>,
    end: Bytes,
    /// The number of pairs in the next page.
    limit: usize,
    /// The target size of a page.
    bytes: usize,
}

impl Pages {
    /// Returns the pages of a range. Each has about this size in bytes.
    pub(crate) fn new(source: Source, (start, end): (Bytes, Bytes), bytes: usize) -> Self {
        let limit = if bytes < PAGE_BYTES { 1 } else { PAGE_FIRST };
        Pages { source, next: Some(start), end, limit, bytes }
    }

    /// Returns the next page, without the restore marker, or `None` at the end. A page may be empty.
    pub(crate) async fn next(&mut self) -> Result<Option<Page>> {
        let Some(start) = self.next.clone() else { return Ok(None) };
        let mut page = self.read(start).await?;
        page.pairs.retain(|(key, _)| !self.source.is_marker(key));
        page.deleted.retain(|(key, _)| !self.source.is_marker(key));
        self.next.clone_from(&page.next);
        // The next values may be larger.
        let most = self.limit.saturating_mul(GROWTH);
        self.limit = next_limit(&page.pairs, self.bytes).unwrap_or(self.limit).min(most);
        Ok(Some(page))
    }

    /// Reads a page, and retries for a while if it is unavailable.
    async fn read(&self, start: Bytes) -> Result<Page> {
        let begin = Instant::now();
        let mut limit = self.limit;
        loop {
            match self.source.page(start.clone(), self.end.clone(), limit).await {
                Err(Error::Cluster(error)) if error.attempts().latest().any(|it| it.is_corrupt) => {
                    let what = format!(
                        "some of the {limit} keys from \"{}\" on are unreadable: {error}",
                        start.escape_ascii()
                    );
                    let advice = "run `tinykv-ctl status`; if no intact replica exists, export the ranges before and after \
                                  the corrupt block with --start and --end";
                    return Err(Error::rejected(what, advice));
                }
                Err(Error::Cluster(error))
                    if error.is_retryable() && begin.elapsed() < UNAVAILABLE_TIMEOUT =>
                {
                    // The connection may be too slow for this size.
                    limit = (limit / 4).max(1);
                }
                done => return done,
            }
        }
    }
}

/// Returns the size of keys and values together.
pub(crate) fn size_of(pairs: &[Pair]) -> usize {
    pairs.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Returns how many pairs the next page should have for this size, if they are as large as the previous ones.
fn next_limit(pairs: &[Pair], wanted: usize) -> Option<usize> {
    let limit = pairs.len().saturating_mul(wanted).checked_div(size_of(pairs))?;
    Some(limit.clamp(1, PAGE_MAX))
}

/// Returns a clearer error if GC caused a failed read. `reader` is a noun, such as "backup".
pub(crate) async fn explain(
    client: &Client,
    timestamp: Timestamp,
    error: Error,
    reader: &str,
) -> Error {
    if let Error::Cluster(_) = error
        && let Ok(status) = client.scheduler().gc_status().await
        && status.safe_point > timestamp.get()
    {
        let what = format!(
            "the garbage collection has removed versions that the {reader} needs: the timestamp {timestamp} of the \
             {reader} is before the safe point {}",
            Timestamp::new(status.safe_point)
        );
        let advice = format!(
            "its service safe point has expired; delete what it has written, and run the {reader} again"
        );
        return Error::rejected(what, advice);
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_have_about_the_same_size() {
        let pairs = |count: usize, bytes: usize| {
            vec![(Bytes::from_static(b"k"), Bytes::from(vec![0; bytes - 1])); count]
        };
        let next_limit = |pairs: Vec<Pair>| next_limit(&pairs, 4 << 20);
        assert_eq!(next_limit(vec![]), None);
        assert_eq!(next_limit(pairs(9, 1 << 10)), Some(4096));
        assert_eq!(next_limit(pairs(9, 1)), Some(16_384));
        assert_eq!(next_limit(pairs(2, 6 << 20)), Some(1));
    }
}
