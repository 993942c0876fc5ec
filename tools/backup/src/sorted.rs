//! The transactional keys of a range in ascending order, from a snapshot or from a chain of backups.
//!
//! Both are a stack of *layers*, in which the top one that has a key decides its value. A snapshot is one layer. Each backup of
//! a chain adds two: its keys, and its deletes. A layer keeps only one page or block in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::region::is_before_end;
use tinykv_client::{Client, KeyRange, Timestamp};
use tokio::task::spawn_blocking;

use crate::chain::Link;
use crate::cluster::{Kind, Source};
use crate::data_file::Pair;
use crate::directory::Blocks;
use crate::location::Location;
use crate::pages::{PAGE_BYTES, Pages};
use crate::save::finished;
use crate::{DataFile, Result};

enum Feed {
    Snapshot(Pages),
    Files { location: Location, unread: VecDeque<DataFile>, open: Option<Blocks> },
}

impl Feed {
    /// Returns the next pairs, which may be none, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<Pair>>> {
        match self {
            Feed::Snapshot(pages) => Ok(pages.next().await?.map(|page| page.pairs)),
            Feed::Files { location, unread, open } => {
                let next = || Some(Blocks::new(location.clone(), unread.pop_front()?));
                let Some(mut blocks) = open.take().or_else(next) else { return Ok(None) };
                let (pairs, blocks) =
                    finished(spawn_blocking(move || (blocks.next(), blocks)).await);
                let pairs = pairs?;
                *open = pairs.is_some().then_some(blocks);
                Ok(Some(pairs.unwrap_or_default()))
            }
        }
    }
}

struct Layer {
    feed: Feed,
    pairs: VecDeque<Pair>,
    /// Whether its keys are deleted.
    is_deleted: bool,
}

impl Layer {
    fn new(feed: Feed, is_deleted: bool) -> Self {
        Layer { feed, pairs: VecDeque::new(), is_deleted }
    }
}

pub(crate) struct Sorted {
    range: KeyRange,
    /// The lowest layer comes first.
    layers: Vec<Layer>,
}

impl Sorted {
    pub(crate) fn of_snapshot(client: &Client, at: Timestamp, range: KeyRange) -> Self {
        let source = Source::new(client, Kind::Transactional, at);
        let pages = Pages::new(source, (range.start.clone(), range.end.clone()), PAGE_BYTES);
        Sorted { range, layers: vec![Layer::new(Feed::Snapshot(pages), false)] }
    }

    /// Reads each file that may have keys of the range to its end, because only then is its checksum known to be right.
    pub(crate) fn of_chain(links: &[Link], range: KeyRange) -> Self {
        let mut layers = Vec::new();
        for link in links {
            for is_deleted in [false, true] {
                let files = link.manifest.files.iter().filter(|file| {
                    !file.is_raw && file.is_deleted == is_deleted && file.overlaps(&range)
                });
                let unread = files.cloned().collect();
                let feed = Feed::Files { location: link.location.clone(), unread, open: None };
                layers.push(Layer::new(feed, is_deleted));
            }
        }
        Sorted { range, layers }
    }

    /// Returns the first key that has not been taken. It may be a deleted one.
    pub(crate) async fn peek(&mut self) -> Result<Option<Bytes>> {
        let KeyRange { start, end } = &self.range;
        for layer in &mut self.layers {
            while layer.pairs.is_empty()
                && let Some(pairs) = layer.feed.next().await?
            {
                let is_inside = |(key, _): &Pair| key >= start && is_before_end(key, end);
                layer.pairs.extend(pairs.into_iter().filter(is_inside));
            }
        }
        Ok(self.layers.iter().filter_map(|layer| Some(&layer.pairs.front()?.0)).min().cloned())
    }

    /// Takes a key that is not after the result of [`Sorted::peek`], and returns its value if it has one.
    pub(crate) fn take(&mut self, key: &Bytes) -> Option<Bytes> {
        let mut value = None;
        for layer in &mut self.layers {
            if let Some((_, found)) = layer.pairs.pop_front_if(|(first, _)| first == key) {
                value = (!layer.is_deleted).then_some(found);
            }
        }
        value
    }
}
