//! Scans a range page by page, across regions.
//!
//! After a full page, the scan continues after the last key. After any other page, it continues at the end of
//! the region. A region may split between two pages. The page then ends at the boundary that came with its
//! response, so the scan skips no key. A reverse scan does the same from the end of its range.

use bytes::Bytes;
use proto::metapb::Region;
use proto::region::is_before_end;

use crate::request::after;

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
pub struct Page {
    /// The pairs in the order of the scan. Only the last page of a range may be empty.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// The start of the remaining range, or in a reverse scan its end. `None` if nothing remains.
    pub next: Option<Bytes>,
}

/// The state of a scan.
pub(crate) struct PagedScan {
    /// The start of the remaining range.
    pub(crate) start: Bytes,
    /// The end of the range, exclusive. An empty key stands for the end of the key space.
    pub(crate) end: Bytes,
    pub(crate) is_reverse: bool,
    /// Maximum number of pairs in a page.
    page: u32,
    /// The number of pairs at which the scan stops. With `None`, it stops after the first page that is not empty.
    limit: Option<usize>,
    is_done: bool,
    /// The pairs that the scan has read.
    pub(crate) pairs: Vec<(Bytes, Bytes)>,
}

impl PagedScan {
    /// Returns a scan for one page of a range, with at most `page` pairs.
    pub(crate) fn new(direction: Direction, start: Bytes, end: Bytes, page: u32) -> Self {
        let is_reverse = direction == Direction::Reverse;
        PagedScan { start, end, is_reverse, page, limit: None, is_done: false, pairs: Vec::new() }
    }

    /// Makes the scan read as many pages as it needs for `limit` pairs.
    pub(crate) fn up_to(self, limit: usize) -> Self {
        PagedScan { limit: Some(limit), ..self }
    }

    /// Returns the size of the next page, or `None` if the scan is complete.
    pub(crate) fn page_size(&self) -> Option<u32> {
        let wanted = match self.limit {
            Some(limit) => limit.saturating_sub(self.pairs.len()),
            None if self.pairs.is_empty() => usize::MAX,
            None => 0,
        };
        let size = u32::try_from(wanted).unwrap_or(self.page).min(self.page);
        (wanted > 0 && self.has_more()).then_some(size)
    }

    fn has_more(&self) -> bool {
        !self.is_done && is_before_end(&self.start, &self.end)
    }

    /// Ends the scan, and returns its pairs.
    pub(crate) fn into_page(self) -> Page {
        let next = self.has_more().then_some(if self.is_reverse { self.end } else { self.start });
        Page { pairs: self.pairs, next }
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
    pub(crate) fn shrink(&mut self, pairs: u32) -> bool {
        self.page = (pairs / 4).max(1);
        pairs > 1
    }

    /// Continues after a page with this last key. A page that is not full was the last one of its region.
    pub(crate) fn advance(&mut self, last: Option<&Bytes>, is_full: bool, exit: &Bytes) {
        match last.filter(|_| is_full) {
            Some(last) if self.is_reverse => self.end = last.clone(),
            Some(last) => self.start = after(last),
            None if exit.is_empty() => self.is_done = true,
            None if self.is_reverse => self.end = exit.clone(),
            None => self.start = exit.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_advances_by_key_or_by_region() {
        let key = |text: &'static str| Bytes::from_static(text.as_bytes());
        let new = || PagedScan::new(Direction::Forward, key("a"), key("m"), 2);
        assert_eq!([9, 1, 0].map(|limit| new().up_to(limit).page_size()), [Some(2), Some(1), None]);
        let mut scan = new();
        scan.advance(Some(&key("c")), true, &key("f"));
        assert_eq!((scan.start.as_ref(), scan.page_size()), (&b"c\0"[..], Some(2)));
        scan.advance(Some(&key("d")), false, &key("f"));
        assert_eq!((scan.start.as_ref(), scan.page_size()), (&b"f"[..], Some(2)));
        scan.advance(None, false, &key("m"));
        assert_eq!(scan.page_size(), None, "the end is exclusive");

        let mut scan = new();
        scan.pairs.push((key("a"), key("1")));
        assert_eq!(scan.page_size(), None, "without a limit, one page with pairs is enough");
        assert_eq!(scan.up_to(2).page_size(), Some(1));

        let mut scan = PagedScan::new(Direction::Forward, key("a"), key(""), 10);
        assert_eq!((scan.shrink(9), scan.page_size()), (true, Some(2)));
        assert_eq!((scan.shrink(2), scan.page_size()), (true, Some(1)));
        assert!(!scan.shrink(1), "a single pair always fits");
        assert_eq!(scan.into_page().next, Some(key("a")));

        let mut scan = PagedScan::new(Direction::Forward, key(""), key(""), 2);
        scan.advance(None, false, &key(""));
        assert_eq!(scan.page_size(), None, "there is no region after the last");
        assert_eq!(scan.into_page(), Page::default());
    }
}
