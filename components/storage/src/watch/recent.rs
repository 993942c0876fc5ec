//! An index of the recent commits of one region, so that a watch need not scan its whole range.
//!
//! Within one term and one range, only this store proposes writes to the region. Each is added before it is proposed.
//! So the index may have commits that never happened, but lacks none after its *floor*. The engine is the source of truth.

use std::collections::BTreeSet;

use bytes::Bytes;
use engine::KeyRange;
use proto::Timestamp;

use crate::pipeline::latches::Keys;

/// Maximum number of records. A search reads them under a mutex for which writers wait.
const RECORDS_MAX: usize = 16_384;

/// The memory of a record in addition to its keys.
const RECORD_BYTES: usize = 128;

/// The commit of a key, or the delete of a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    pub(super) ts: Timestamp,
    pub(super) key: Bytes,
    /// The end of a deleted range, which starts at `key`.
    pub(super) end: Option<Bytes>,
}

impl Record {
    pub(super) fn touches(&self, range: KeyRange<'_>) -> bool {
        self.end
            .as_ref()
            .map_or(Keys::One(&self.key), |end| Keys::Range(&self.key, end))
            .overlap(range)
    }

    fn bytes(&self) -> usize {
        RECORD_BYTES + self.key.len() + self.end.as_ref().map_or(0, Bytes::len)
    }
}

/// What the index knows about a range.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The keys that may have changed, or `None` for all.
    pub(super) keys: Option<BTreeSet<Bytes>>,
    /// Whether it is certain that no range delete has touched it.
    pub(super) excludes_range_deletes: bool,
}

/// The index.
#[derive(Debug, Default)]
pub(super) struct RecentCommits {
    records: BTreeSet<Record>,
    bytes: usize,
    /// A timestamp that was issued after the index was created, once the store has got one.
    opened_at: Option<Timestamp>,
    /// The highest timestamp of a record that was evicted.
    evicted: Timestamp,
    /// The same for range deletes.
    evicted_range_delete: Timestamp,
}

impl RecentCommits {
    pub(super) fn is_open(&self) -> bool {
        self.opened_at.is_some()
    }

    pub(super) fn open(&mut self, now: Timestamp) {
        self.opened_at.get_or_insert(now);
    }

    pub(super) fn add(&mut self, record: Record) {
        let bytes = record.bytes();
        if self.records.insert(record) {
            self.bytes += bytes;
        }
    }

    /// Evicts the oldest records beyond the limits.
    pub(super) fn shrink(&mut self, bytes_max: usize) {
        while (self.bytes > bytes_max || self.records.len() > RECORDS_MAX)
            && let Some(oldest) = self.records.pop_first()
        {
            self.bytes -= oldest.bytes();
            self.evicted = self.evicted.max(oldest.ts);
            if oldest.end.is_some() {
                self.evicted_range_delete = self.evicted;
            }
        }
    }

    /// Returns the records of a range with timestamps after `since`.
    fn after<'a>(
        &'a self,
        since: Timestamp,
        range: KeyRange<'a>,
    ) -> impl Iterator<Item = &'a Record> {
        let first = Record { ts: since.next(), key: Bytes::new(), end: None };
        self.records.range(first..).filter(move |record| record.touches(range))
    }

    /// Whether a range may have changed after `since`.
    pub(super) fn may_have_changed(&self, since: Timestamp, range: KeyRange<'_>) -> bool {
        self.opened_at.is_none_or(|opened_at| since < opened_at.max(self.evicted))
            || self.after(since, range).next().is_some()
    }

    /// Returns what may have changed in a range after `since`.
    pub(super) fn candidates(
        &self,
        since: Timestamp,
        until: Timestamp,
        range: KeyRange<'_>,
    ) -> Candidates {
        let reaches_back =
            |opened_at: &Timestamp| since >= self.evicted_range_delete.max(*opened_at);
        let Some(opened_at) = self.opened_at.filter(reaches_back) else {
            return Candidates::default();
        };
        // Stores accept commit timestamps that are slightly ahead of the scheduler. That of a range delete never is.
        let floor = opened_at.plus_ms(Timestamp::AHEAD_MAX_MS).max(self.evicted);
        let mut keys = (since >= floor).then(BTreeSet::new);
        let mut excludes_range_deletes = true;
        for record in self.after(since, range) {
            if record.end.is_some() {
                excludes_range_deletes = false;
            } else if record.ts <= until
                && let Some(keys) = &mut keys
            {
                keys.insert(record.key.clone());
            }
        }
        Candidates { keys, excludes_range_deletes }
    }
}
