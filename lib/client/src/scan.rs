//! Scans a range page by page, across regions.
//!
//! After a full page, the scan continues after the last key. After any other page, it continues at the end of
//! the region. A region may split between two pages. The page then ends at the boundary that came with its
//! response, so the scan skips no key. A reverse scan does the same from the end of its range.

use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, Stream, TryStreamExt as _};
use proto::kvrpcpb::KvPair;
use proto::metapb::Region;
use proto::region::is_before_end;
use rpc::Result;
use rpc::keys::after;

use crate::entry::Versions;
use crate::{Entry, KeyRange};

/// A store ends the response to a scan or a batch get at this size. A [budget](crate::Budget) can count a response only
/// after it has arrived, so responses must be small.
pub(crate) const PAGE_BYTES: u32 = 1 << 20;

/// Returns whether the store may have ended a response because of [`PAGE_BYTES`], so that more keys may follow its last one.
pub(crate) fn fills_page(pairs: &[KvPair]) -> bool {
    let bytes: usize = pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
    bytes >= PAGE_BYTES as usize
}

/// The order in which a scan reads its range. In both, the range includes its start and excludes its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The smallest key first.
    Forward,
    /// The largest key first.
    Reverse,
}

/// The pairs of one response, and where the next page begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page<T = (Bytes, Bytes)> {
    /// The pairs in the order of the scan. Only the last page of a range may be empty.
    pub pairs: Vec<T>,
    /// The start of the remaining range, or in a reverse scan its end. `None` if nothing remains.
    pub next: Option<Bytes>,
}

pub(crate) type Pairs = Vec<Entry>;

/// What a scan reads.
pub(crate) trait Source: Send + Sync {
    /// Reads at most a page of pairs, and advances a position that has more to read. A region may have no pair for it.
    fn read<'a>(&'a self, position: &'a mut Position) -> BoxFuture<'a, Result<Pairs>>;
}

/// A scan of a range. Await it for all pairs, or turn it into a stream.
///
/// ```
/// # example_cluster::run(async |client| {
/// use futures_util::TryStreamExt as _;
/// use tinykv_client::{Direction, KeyRange};
///
/// client.put("fruit/apple", "red").await?;
/// client.put("fruit/banana", "yellow").await?;
/// let txn = client.begin().await?;
///
/// let last_ten = txn.scan("a".."m").direction(Direction::Reverse).limit(10).await?;
/// assert_eq!(last_ten[0].0, "fruit/banana");
///
/// let mut fruits = txn.scan(KeyRange::prefix("fruit/")).into_stream();
/// while let Some((key, value)) = fruits.try_next().await? {
///     println!("{key:?} is {value:?}");
/// }
/// # Ok(())
/// # });
/// ```
///
/// It reads one page after the other, and each page has its own timeout. So has each region in which it finds nothing.
#[must_use = "a scan reads nothing until it is awaited"]
pub struct Scan<'a, T = (Bytes, Bytes)> {
    source: Box<dyn Source + 'a>,
    position: Position,
    /// The number of pairs that the scan may still return.
    limit: Option<usize>,
    item: PhantomData<fn() -> T>,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(source: impl Source + 'a, range: KeyRange, page: u32) -> Self {
        let KeyRange { start, end } = range;
        let position = Position {
            start,
            end,
            is_reverse: false,
            keys_only: false,
            versions: Versions::Without,
            page,
            is_done: false,
        };
        Scan { source: Box::new(source), position, limit: None, item: PhantomData }
    }

    /// Returns an [`Entry`] with its version instead of each pair.
    pub fn versioned(self) -> Scan<'a, Entry> {
        let Scan { source, position, limit, .. } = self;
        let position = Position { versions: Versions::With, ..position };
        Scan { source, position, limit, item: PhantomData }
    }
}

impl<'a, T: From<Entry> + Send + 'a> Scan<'a, T> {
    /// Returns empty values, which the stores then neither read nor send.
    pub fn keys_only(mut self) -> Self {
        self.position.keys_only = true;
        self
    }

    /// Sets the order. The default is forward.
    pub fn direction(mut self, direction: Direction) -> Self {
        self.position.is_reverse = direction == Direction::Reverse;
        self
    }

    /// Ends the scan after this many pairs.
    pub fn limit(self, limit: usize) -> Self {
        Scan { limit: Some(limit), ..self }
    }

    /// Returns the pairs one by one, and keeps only a page of them in memory. The stream ends after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<T>> + Send + Unpin + 'a {
        let pages = stream::try_unfold(self, async |mut scan| -> Result<_> {
            let pairs = scan.next_pairs().await?;
            Ok((!pairs.is_empty()).then(|| (stream::iter(pairs.into_iter().map(Ok)), scan)))
        });
        Box::pin(pages.try_flatten())
    }

    /// Returns the first pairs as one response of a store contains them: at most the limit, and about 1 MiB. This is for a
    /// caller that continues later, or in another process.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn page(mut self) -> Result<Page<T>> {
        if let Some(limit) = self.limit {
            self.position.page = u32::try_from(limit).unwrap_or(u32::MAX);
        }
        let pairs = self.next_pairs().await?;
        Ok(Page { pairs, next: self.position.next() })
    }

    /// Returns the next page, which is empty after the last one.
    async fn next_pairs(&mut self) -> Result<Vec<T>> {
        let left = self.limit.map_or(u32::MAX, |limit| u32::try_from(limit).unwrap_or(u32::MAX));
        if left == 0 {
            return Ok(Vec::new());
        }
        self.position.page = self.position.page.min(left);
        let mut pairs = Vec::new();
        // Under one timeout, a scan could never get past many regions whose keys are all deleted, or newer than its snapshot.
        while pairs.is_empty() && self.position.has_more() {
            pairs = self.source.read(&mut self.position).await?;
        }
        if self.position.keys_only {
            // Locked keys and a transaction's own writes come with their values.
            for entry in &mut pairs {
                entry.value = Bytes::new();
            }
        }
        self.limit = self.limit.map(|limit| limit.saturating_sub(pairs.len()));
        Ok(pairs.into_iter().map(T::from).collect())
    }
}

impl<'a, T: From<Entry> + Send + 'a> IntoFuture for Scan<'a, T> {
    type Output = Result<Vec<T>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.into_stream().try_collect())
    }
}

/// The part of its range that a scan has not read.
#[derive(Clone)]
pub(crate) struct Position {
    pub(crate) start: Bytes,
    /// Exclusive. An empty key stands for the end of the key space.
    pub(crate) end: Bytes,
    pub(crate) is_reverse: bool,
    pub(crate) keys_only: bool,
    pub(crate) versions: Versions,
    /// Maximum number of pairs in a page.
    pub(crate) page: u32,
    is_done: bool,
}

impl Position {
    pub(crate) fn has_more(&self) -> bool {
        !self.is_done && is_before_end(&self.start, &self.end)
    }

    /// Returns the start of the remaining range, or in a reverse scan its end.
    pub(crate) fn next(&self) -> Option<Bytes> {
        self.has_more().then(|| if self.is_reverse { &self.end } else { &self.start }.clone())
    }

    /// Returns the range that the scan has covered since an earlier position.
    pub(crate) fn passed_since(&self, earlier: &Position) -> KeyRange {
        let mut passed = KeyRange { start: earlier.start.clone(), end: earlier.end.clone() };
        match self.next() {
            Some(next) if self.is_reverse => passed.start = next,
            Some(next) => passed.end = next,
            None => {}
        }
        passed
    }

    /// Returns `start_key` and `end_key` of the next request. A reverse request starts at the end of its range.
    pub(crate) fn request_keys(&self) -> (Bytes, Bytes) {
        let start = self.start.clone();
        let end = self.end.clone();
        if self.is_reverse { (end, start) } else { (start, end) }
    }

    /// Returns the boundary at which the scan leaves a region.
    pub(crate) fn exit<'a>(&self, region: &'a Region) -> &'a Bytes {
        if self.is_reverse { &region.start_key } else { &region.end_key }
    }

    /// Reduces the page size after a store has rejected a page. If the values are large, fewer of them fit
    /// into a response. A single pair always fits, so a rejection then has another reason. Returns whether to
    /// try again.
    pub(crate) fn shrink(&mut self) -> bool {
        let was_larger = self.page > 1;
        self.page = (self.page / 4).max(1);
        was_larger
    }

    /// Continues after a page with this last key. A page that is not full was the last one of its region.
    pub(crate) fn advance(&mut self, last: Option<&Bytes>, is_full: bool, exit: &Bytes) {
        match last.filter(|_| is_full) {
            Some(last) => self.resume_after(last),
            None if exit.is_empty() => self.is_done = true,
            None if self.is_reverse => self.end = exit.clone(),
            None => self.start = exit.clone(),
        }
    }

    /// Continues with the key that follows `last` in the order of the scan.
    pub(crate) fn resume_after(&mut self, last: &Bytes) {
        self.is_done = false;
        if self.is_reverse {
            self.end = last.clone();
        } else {
            self.start = after(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_advances_by_key_or_by_region() {
        let key = |text: &'static str| Bytes::from_static(text.as_bytes());
        let new = |is_reverse| Position {
            start: key("a"),
            end: key("m"),
            is_reverse,
            keys_only: false,
            versions: Versions::Without,
            page: 2,
            is_done: false,
        };
        let mut forward = new(false);
        forward.advance(Some(&key("c")), true, &key("f"));
        assert_eq!(forward.next(), Some(key("c\0")));
        forward.advance(Some(&key("d")), false, &key("f"));
        assert_eq!(forward.next(), Some(key("f")));
        forward.advance(None, false, &key("m"));
        assert_eq!(forward.next(), None, "the end is exclusive");

        let mut reverse = new(true);
        reverse.advance(Some(&key("k")), true, &key("f"));
        assert_eq!(reverse.next(), Some(key("k")));
        reverse.advance(None, false, &key(""));
        assert_eq!(reverse.next(), None, "the first region has ended");
    }
}
