//! The changes of one round, which arrive in key order and leave in the order of their timestamps.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::tinykvext::KeyChange;

use super::Event;
use crate::timestamp::Timestamp;
use crate::txn::into_pair;

/// Maximum size of the changes. A single transaction may be larger, because it is delivered as a whole.
const BYTES_MAX: usize = 4 << 20;

/// The memory of a change in addition to its key and value.
const CHANGE_BYTES: usize = 128;

/// The changes up to a timestamp. If they are too many, the newest ones are dropped and the timestamp is lowered.
#[derive(Debug, Default)]
pub(super) struct Window {
    until: u64,
    commits: BTreeMap<u64, Vec<(Bytes, Option<Bytes>)>>,
    bytes: usize,
}

fn size((key, value): &(Bytes, Option<Bytes>)) -> usize {
    CHANGE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
}

impl Window {
    pub(super) fn new(until: u64) -> Self {
        Window { until, ..Window::default() }
    }

    pub(super) fn until(&self) -> u64 {
        self.until
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of transactions.
    pub(super) fn len(&self) -> usize {
        self.commits.len()
    }

    /// Adds a page that is complete up to a timestamp.
    pub(super) fn add(&mut self, changes: Vec<KeyChange>, complete_until: u64) {
        self.until = self.until.min(complete_until);
        for change in changes.into_iter().filter(|change| change.commit_ts <= self.until) {
            let commit = self.commits.entry(change.commit_ts).or_default();
            // Copies, because a slice would keep its whole response in memory.
            let (key, value) = into_pair(change);
            let change =
                (Bytes::copy_from_slice(&key), value.as_deref().map(Bytes::copy_from_slice));
            self.bytes += size(&change);
            commit.push(change);
        }
        while let Some((&newest, changes)) = self.commits.last_key_value()
            && (newest > self.until || (self.bytes > BYTES_MAX && self.commits.len() > 1))
        {
            self.bytes -= changes.iter().map(size).sum::<usize>();
            self.commits.remove(&newest);
            self.until = self.until.min(newest - 1);
        }
    }

    /// Removes the oldest transaction.
    pub(super) fn pop(&mut self) -> Option<Event> {
        let (at, mut changes) = self.commits.pop_first()?;
        self.bytes -= changes.iter().map(size).sum::<usize>();
        changes.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        Some(Event { at: Timestamp::new(at), changes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, commit_ts: u64, mib: usize) -> KeyChange {
        KeyChange {
            key: key.into(),
            value: vec![0; mib << 20].into(),
            is_deleted: false,
            commit_ts,
        }
    }

    fn events(mut window: Window) -> Vec<(u64, usize)> {
        let events: Vec<_> = std::iter::from_fn(|| window.pop()).collect();
        assert_eq!(window.bytes(), 0);
        events.iter().map(|event| (event.at.get(), event.changes.len())).collect()
    }

    #[test]
    fn a_full_window_keeps_whole_transactions_and_the_oldest_ones() {
        let mut window = Window::new(100);
        window.add(vec![put("a", 30, 2), put("b", 10, 1), put("c", 20, 0)], 100);
        window.add(vec![put("d", 10, 2)], 100);
        window.add(vec![put("e", 30, 0), put("f", 20, 0)], 100);
        assert_eq!(window.until(), 29);
        assert_eq!(events(window), [(10, 2), (20, 2)]);

        let mut window = Window::new(100);
        window.add(vec![put("a", 10, 3), put("b", 10, 3)], 100);
        assert_eq!((window.until(), events(window)), (100, vec![(10, 2)]));
    }

    #[test]
    fn an_incomplete_page_lowers_the_whole_window() {
        let mut window = Window::new(100);
        window.add(vec![put("a", 10, 0), put("a", 50, 0)], 100);
        window.add(vec![put("b", 60, 0), put("c", 20, 0)], 40);
        assert_eq!((window.until(), events(window)), (40, vec![(10, 1), (20, 1)]));
    }
}
