//! The changes of one round, which arrive in key order and leave in the order of their timestamps.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::tinykvext::KeyChange;
use util_core::memory::Charge;

use super::event::{CHANGE_BYTES, Changes, Event};
use crate::txn::into_pair;
use proto::Timestamp;

/// A request for values chooses among this many of the oldest deferred changes.
const READ_AHEAD_CHANGES: usize = 4096;

/// The approximate size of such a request.
const REQUEST_BYTES: usize = 256 << 10;

/// The commit timestamp and the key of a change.
type Version = (u64, Bytes);

/// The changes up to a timestamp. If they are too many, the newest ones are dropped and the timestamp is lowered.
#[derive(Debug, Default)]
pub(super) struct Window {
    until: u64,
    changes: BTreeMap<Version, Option<Bytes>>,
    /// The changes whose values are not read yet.
    deferred: BTreeSet<Version>,
    bytes: usize,
}

fn size(((_, key), value): (&Version, &Option<Bytes>)) -> usize {
    CHANGE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
}

/// Returns the lower bound of the versions after a timestamp.
fn after(ts: u64) -> Version {
    (ts.saturating_add(1), Bytes::new())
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

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    fn oldest(&self) -> Option<u64> {
        self.changes.keys().next().map(|(ts, _)| *ts)
    }

    /// Returns the size of the oldest transaction, as far as it is known.
    pub(super) fn oldest_bytes(&self) -> usize {
        self.changes.range(..after(self.oldest().unwrap_or(0))).map(size).sum()
    }

    /// Returns the timestamp up to which all changes have left.
    pub(super) fn delivered_until(&self) -> u64 {
        self.oldest().map_or(self.until, |oldest| oldest - 1)
    }

    /// Adds a page that is complete up to a timestamp. The oldest transaction may exceed `bytes_max`.
    pub(super) fn add(&mut self, changes: Vec<KeyChange>, complete_until: u64, bytes_max: usize) {
        self.until = self.until.min(complete_until);
        for change in changes.into_iter().filter(|change| change.commit_ts <= self.until) {
            let version = (change.commit_ts, change.key.clone());
            if change.is_deferred {
                self.deferred.insert(version.clone());
            }
            let value = into_pair(change).1;
            self.bytes += size((&version, &value));
            self.changes.insert(version, value);
        }
        while let Some(last @ (&(newest, _), _)) = self.changes.last_key_value()
            && (newest > self.until || (self.bytes > bytes_max && self.oldest() < Some(newest)))
        {
            self.bytes -= size(last);
            self.changes.pop_last();
            self.until = self.until.min(newest - 1);
        }
        self.deferred.split_off(&after(self.until));
    }

    /// Returns a key of the oldest transaction whose value is not read yet.
    pub(super) fn first_deferred(&self) -> Option<Bytes> {
        let (ts, key) = self.deferred.first()?;
        (self.oldest() == Some(*ts)).then(|| key.clone())
    }

    /// Returns the first deferred changes in a region. Without `reads_ahead`, only those of the oldest transaction.
    pub(super) fn deferred(
        &self,
        reads_ahead: bool,
        is_in_region: impl Fn(&[u8]) -> bool,
    ) -> Vec<KeyChange> {
        let last_ts = if reads_ahead { self.until } else { self.oldest().unwrap_or(0) };
        let mut bytes = 0;
        let oldest = self.deferred.range(..after(last_ts)).take(READ_AHEAD_CHANGES);
        let chosen = oldest.filter(|(_, key)| is_in_region(key)).take_while(|(_, key)| {
            bytes += CHANGE_BYTES + key.len();
            bytes <= REQUEST_BYTES
        });
        chosen
            .cloned()
            .map(|(commit_ts, key)| KeyChange { key, commit_ts, ..KeyChange::default() })
            .collect()
    }

    /// Completes a deferred change.
    pub(super) fn set_value(&mut self, change: &KeyChange, value: Bytes) {
        let version = (change.commit_ts, change.key.clone());
        self.deferred.remove(&version);
        self.bytes += value.len();
        self.changes.insert(version, Some(value));
    }

    /// Removes the oldest transaction if it has all its values. It takes its share of `memory`.
    pub(super) fn pop(&mut self, memory: &mut Charge) -> Option<Event> {
        let at = self.oldest().filter(|_| self.first_deferred().is_none())?;
        let oldest = self.changes.extract_if(..after(at), |_, _| true);
        let changes = oldest.map(|((_, key), value)| (key, value)).collect();
        let event = Event { at: Timestamp::new(at), changes: Changes::new(changes, Some(memory)) };
        self.bytes -= event.bytes();
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, commit_ts: u64, mib: usize) -> KeyChange {
        KeyChange {
            key: key.into(),
            value: vec![0; mib << 20].into(),
            commit_ts,
            ..KeyChange::default()
        }
    }

    fn events(mut window: Window) -> Vec<(u64, usize)> {
        let mut memory = util_core::memory::MemoryQuota::new(usize::MAX, None).charge();
        assert!(memory.grow_to(window.bytes()));
        let events: Vec<_> = std::iter::from_fn(|| window.pop(&mut memory)).collect();
        assert_eq!(window.bytes(), 0);
        events.iter().map(|event| (event.at.get(), event.changes.len())).collect()
    }

    #[test]
    fn a_full_window_keeps_whole_transactions_and_the_oldest_ones() {
        let mut window = Window::new(100);
        window.add(vec![put("a", 30, 2), put("b", 10, 1), put("c", 20, 0)], 100, 4 << 20);
        window.add(vec![put("d", 10, 2)], 100, 4 << 20);
        window.add(vec![put("e", 30, 0), put("f", 20, 0)], 100, 4 << 20);
        assert_eq!(window.until(), 29);
        assert_eq!(events(window), [(10, 2), (20, 2)]);

        let mut window = Window::new(100);
        window.add(vec![put("a", 10, 3), put("b", 10, 3)], 100, 4 << 20);
        assert_eq!((window.until(), events(window)), (100, vec![(10, 2)]));
    }

    #[test]
    fn an_incomplete_page_lowers_the_whole_window() {
        let mut window = Window::new(100);
        window.add(vec![put("a", 10, 0), put("a", 50, 0)], 100, 4 << 20);
        window.add(vec![put("b", 60, 0), put("c", 20, 0)], 40, 4 << 20);
        assert_eq!((window.until(), events(window)), (40, vec![(10, 1), (20, 1)]));
    }
}
