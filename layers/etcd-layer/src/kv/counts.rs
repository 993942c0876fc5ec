//! Remembers how many keys a range had at a timestamp, so that a list in pages is counted once, and not for each page.
//!
//! The next page asks for the same range at the same revision, without the keys that it has got. It may have got some of them
//! from another gateway, so the remembered range only has to contain the new one. What is forgotten is counted again.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tinykv_client::{Environment, KeyRange, Snapshot, Timestamp};

use crate::Result;

/// Maximum number of lists in progress. Further ones displace those that have waited longest for their next page.
const LISTS_MAX: usize = 256;

/// A smaller count is cheap to repeat, and should not displace a large one.
const COUNT_MIN: u64 = 1000;

struct Count {
    at: Timestamp,
    range: KeyRange,
    keys: u64,
}

impl Count {
    /// Returns the keys by which the counted range exceeds another one, if it does so at only one end.
    fn excess(&self, at: Timestamp, other: &KeyRange) -> Option<KeyRange> {
        let KeyRange { start, end } = &self.range;
        if self.at != at || other.start < start || *end < other.end {
            None
        } else if *end == other.end {
            Some(KeyRange::new(start.clone(), other.start.clone()))
        } else {
            (*start == other.start).then(|| KeyRange::new(other.end.clone(), end.clone()))
        }
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Counts(Mutex<VecDeque<Count>>);

impl Counts {
    pub(super) fn remember(&self, at: Timestamp, range: KeyRange, keys: u64) {
        if keys < COUNT_MIN {
            return;
        }
        let mut counts = self.0.lock();
        counts.truncate(LISTS_MAX - 1);
        counts.push_front(Count { at, range, keys });
    }

    /// Returns the number of keys in a range, if it follows from a remembered count. That count is then forgotten.
    pub(super) async fn recall<E: Environment>(
        &self,
        snapshot: &Snapshot<E>,
        range: &KeyRange,
    ) -> Result<Option<u64>> {
        let Some((keys, excess)) = self.take(snapshot.version(), range) else { return Ok(None) };
        Ok(keys.checked_sub(snapshot.count(excess).await?))
    }

    fn take(&self, at: Timestamp, range: &KeyRange) -> Option<(u64, KeyRange)> {
        let mut counts = self.0.lock();
        let candidates = counts.iter().enumerate();
        let candidates =
            candidates.filter_map(|(index, it)| Some((index, it.keys, it.excess(at, range)?)));
        let (index, keys, excess) = candidates.min_by_key(|(_, keys, _)| *keys)?;
        counts.remove(index);
        Some((keys, excess))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_serves_a_later_page_of_the_same_list_once() {
        let at = Timestamp::new(7);
        let range = |start: &'static str, end: &'static str| KeyRange::new(start, end);
        let cases = [
            (at, range("c", "x"), Some(range("c", "c"))),
            (at, range("e", "x"), Some(range("c", "e"))),
            (at, range("c", "m"), Some(range("m", "x"))),
            (at, range("e", "m"), None),
            (at, range("b", "x"), None),
            (at, range("c", "y"), None),
            (at.next(), range("c", "x"), None),
        ];
        for (asked_at, asked, excess) in cases {
            let counts = Counts::default();
            counts.remember(at, range("c", "x"), COUNT_MIN);
            assert_eq!(counts.take(asked_at, &asked), excess.map(|it| (COUNT_MIN, it)));
            assert_eq!(counts.take(asked_at, &asked), None);
        }
    }
}
