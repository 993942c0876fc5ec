//! Finds the keys that were written or deleted between two timestamps, for incremental backups and watches.
//!
//! ```text
//!   since 20, read at 30
//!   key   records, newest first                  result
//!    a    31 put        18 put                   unchanged: 31 is too new, and 18 too old
//!    b    25 delete     18 put                   deleted
//!    c    25 put        22 delete     18 put     written: a backup gets only the newest change
//!    d    27 rollback   26 lock       18 put     unchanged: neither changes the value
//! ```
//!
//! Garbage collection deletes the record of a delete, and later nothing shows that the key existed. Therefore the store
//! rejects the request if the safe point is after `since`. All later records still exist.
//!
//! The search reads a limited number of keys. Its result says where the next request continues.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange};
use proto::Timestamp;

use super::resolve_lock::find_locks;
use super::{KEYS_PER_YIELD, Keys, Query, ReadPhase, View};
use crate::error::{Error, Locked, Result};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::encode_ts;
use crate::mvcc::reader::value_is_missing;
use crate::mvcc::{
    Write, WriteKind, decode_user_key, encode_bound, encode_key, encode_user_key, split_key,
};
use crate::pipeline::YieldNow;

/// The number of keys that one request reads, with or without a change.
pub const CHANGES_PAGE_KEYS: usize = 65_536;

/// The size of keys and values at which a response ends. The last value may exceed it.
pub const CHANGES_PAGE_BYTES: usize = 4 << 20;

/// The same for a watch, which reads many regions at a time.
const VERSIONS_PAGE_BYTES: usize = 256 << 10;

/// The same for deferred values.
const VALUES_PAGE_BYTES: usize = 1 << 20;

/// The maximum number of changes of one key, or of deferred values, in a response.
const VERSIONS_MAX: usize = 1024;

/// The maximum number of locks in a response.
pub(super) const LOCKS_MAX: usize = 256;

/// The number of keys that the search reads before it yields.
const SEARCH_KEYS_PER_YIELD: usize = 1024;

/// The number of old records of a key that the search steps over before it seeks to the next key.
const STEPS_BEFORE_SEEK: usize = 6;

/// Searches for keys that were changed after one timestamp, and at or before another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanChanges {
    /// The first user key. Empty means the start of the region.
    pub start: Bytes,
    /// The user key before which the search ends. Empty means the end of the region.
    pub end: Bytes,
    /// Changes at or before this timestamp are left out.
    pub since: Timestamp,
    /// The timestamp to read at. Later changes are left out.
    pub until: Timestamp,
    /// The start timestamps of transactions that commit after `until`. Their locks are ignored.
    pub resolved: Vec<Timestamp>,
    /// If set, every change of a key is returned, and not only the newest one.
    pub all_versions: Option<AllVersions>,
}

/// The options of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllVersions {
    /// Later changes are left out, but the page says whether there are any.
    pub until: Timestamp,
    /// A page has this many bytes of values from outside the commit records. Further ones are deferred.
    pub value_bytes: usize,
}

/// A committed put or delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The user key.
    pub key: Bytes,
    /// The commit timestamp.
    pub commit_ts: Timestamp,
    /// The new value, or `None` for a delete.
    pub value: Option<Bytes>,
    /// Whether the value is left empty, for a later [`ReadValues`].
    pub is_deferred: bool,
}

/// A page of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesFound {
    /// Locks that the client must resolve first. Then there are no changes, and the client retries the request.
    pub locks: Vec<Locked>,
    /// The changes in key order, and for each key the oldest first.
    pub changes: Vec<Change>,
    /// The changes are complete up to this timestamp. If a key has too many, it is lower than requested.
    pub until: Timestamp,
    /// Whether the keys of this page may have changes after `until`.
    pub has_more: bool,
    /// The key at which the next request continues, or `None` at the end of the region.
    pub next: Option<Bytes>,
}

impl Query for ScanChanges {
    fn check(&self, limits: &Limits) -> Result<()> {
        if self.since > self.listed_until() {
            return Err(Error::invalid("the end timestamp is before the start timestamp"));
        }
        limits.check_count(self.resolved.len())?;
        limits.check_start(&self.start)?;
        limits.check_start(&self.end)
    }

    /// Returns `since`, which must not be below the safe point.
    fn version(&self) -> Timestamp {
        self.since
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        (Keys::Range(&self.start, &self.end), self.until)
    }
}

impl ReadPhase for ScanChanges {
    type Output = ChangesFound;

    async fn execute(&self, view: &View<'_>) -> Result<ChangesFound> {
        self.search(view, None).await
    }
}

impl ScanChanges {
    /// Searches the range, or only the `candidates`, if no other key can have changed.
    pub(crate) async fn search(
        &self,
        view: &View<'_>,
        candidates: Option<&BTreeSet<Bytes>>,
    ) -> Result<ChangesFound> {
        let first = encode_user_key(&self.start);
        view.reader.check(&first)?;
        let mut found = ChangesFound { until: self.listed_until(), ..ChangesFound::default() };
        // An old lock may belong to a transaction that is committed already.
        let is_blocking = |lock: &crate::mvcc::Lock| {
            lock.blocks_read_at(self.until) && !self.resolved.contains(&lock.ts)
        };
        let locked =
            find_locks(view, KeyRange::new(&self.start, &self.end), LOCKS_MAX, is_blocking)?;
        found.locks = locked.locks.into_iter().map(|(key, lock)| Locked { key, lock }).collect();
        if !found.locks.is_empty() {
            return Ok(found);
        }
        // The search for locks may have ended before the range does.
        found.next = locked.next;
        if candidates.is_some_and(BTreeSet::is_empty) {
            return Ok(found);
        }
        let end = found.next.as_ref().unwrap_or(&self.end);
        let end = encode_bound(end);
        let mut cursor = view.reader.cursor(Cf::Write, KeyRange::new(&first, &end))?;
        let mut candidates = candidates.map(BTreeSet::iter);
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut value_bytes = self.all_versions.map_or(usize::MAX, |it| it.value_bytes);
        let mut user = Vec::new();
        for count in 0.. {
            let is_valid = match &mut candidates {
                Some(keys) => seek_candidate(cursor.as_mut(), keys)?,
                None if count == 0 => cursor.seek_to_first()?,
                None => leave(cursor.as_mut(), &user)?,
            };
            if !is_valid {
                break;
            }
            user.clear();
            user.extend_from_slice(split_key(cursor.key())?.0);
            if count == CHANGES_PAGE_KEYS || size.bytes() >= self.page_bytes() {
                found.next = Some(decode_user_key(&user)?.into());
                break;
            }
            if (count + 1).is_multiple_of(SEARCH_KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
            found.has_more |= split_key(cursor.key())?.1 > found.until;
            let records = self.records(cursor.as_mut(), &user, &mut found.until).await?;
            for (position, (commit_ts, record)) in records.into_iter().enumerate() {
                if position > 0 && size.bytes() >= self.page_bytes() {
                    found.until = commit_ts.prev();
                    break;
                }
                let key = Bytes::from(decode_user_key(&user)?);
                let change = read_change(view, key, commit_ts, &record, &mut value_bytes)?;
                size.add(&change.key, change.value.as_deref().unwrap_or_default())?;
                found.changes.push(change);
            }
        }
        found.has_more |= found.until < self.listed_until();
        Ok(found)
    }

    fn listed_until(&self) -> Timestamp {
        self.all_versions.map_or(self.until, |it| it.until.min(self.until))
    }

    fn page_bytes(&self) -> usize {
        if self.all_versions.is_some() { VERSIONS_PAGE_BYTES } else { CHANGES_PAGE_BYTES }
    }

    /// Returns the puts and deletes of a key up to `until`, the oldest first, each with its commit timestamp. The cursor
    /// is at the first record of the key. If there are too many, this lowers `until`.
    async fn records(
        &self,
        cursor: &mut dyn Cursor,
        user: &[u8],
        until: &mut Timestamp,
    ) -> Result<VecDeque<(Timestamp, Vec<u8>)>> {
        if split_key(cursor.key())?.1 > *until {
            cursor.seek(&[user, &encode_ts(*until)].concat())?;
        }
        let mut records = VecDeque::new();
        let mut visited = 0_usize;
        while cursor.is_valid() {
            let (key, ts) = split_key(cursor.key())?;
            if key != user || ts <= self.since {
                break;
            }
            if matches!(Write::parse(cursor.value())?.kind, WriteKind::Put | WriteKind::Delete) {
                records.push_front((ts, cursor.value().to_vec()));
                if self.all_versions.is_none() {
                    break;
                }
            }
            // The cursor moves from new to old, but a watcher needs the oldest changes first. So the newest ones wait for the next request.
            if records.len() > VERSIONS_MAX
                && let Some((newest_ts, _)) = records.pop_back()
            {
                *until = newest_ts.prev();
            }
            visited += 1;
            if visited.is_multiple_of(SEARCH_KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
            cursor.next()?;
        }
        Ok(records)
    }
}

/// Moves to the first record of the next candidate that has one.
fn seek_candidate<'a>(
    cursor: &mut dyn Cursor,
    keys: impl Iterator<Item = &'a Bytes>,
) -> Result<bool> {
    for key in keys {
        let user = encode_user_key(key);
        if !cursor.seek(&user)? {
            break;
        }
        if split_key(cursor.key())?.0 == user {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the change of a commit record. A value from outside the record is deferred unless it fits into `value_bytes`.
fn read_change(
    view: &View<'_>,
    key: Bytes,
    commit_ts: Timestamp,
    record: &[u8],
    value_bytes: &mut usize,
) -> Result<Change> {
    let (write, short_value) = Write::parse_with_value(record)?;
    if write.kind == WriteKind::Delete || short_value.is_some() {
        let value = short_value.map(Bytes::copy_from_slice);
        return Ok(Change { key, commit_ts, value, is_deferred: false });
    }
    if *value_bytes > 0 {
        let value = long_value(view, &key, write)?;
        *value_bytes = value_bytes.saturating_sub(value.len());
        if *value_bytes > 0 {
            return Ok(Change { key, commit_ts, value: Some(value), is_deferred: false });
        }
    }
    Ok(Change { key, commit_ts, value: Some(Bytes::new()), is_deferred: true })
}

fn long_value(view: &View<'_>, key: &[u8], put: Write) -> Result<Bytes> {
    let value = view.reader.get(Cf::Default, &encode_key(key, put.start_ts))?;
    value.ok_or_else(|| value_is_missing(put.start_ts))
}

/// Reads the values of deferred changes, by their keys and commit timestamps. The result ends when it is large enough,
/// or before a change that GC or a range delete has removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadValues(pub Vec<(Bytes, Timestamp)>);

impl Query for ReadValues {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_count(self.0.len())?;
        self.0.iter().try_for_each(|(key, _)| limits.check_key(key))
    }

    /// A commit record that still exists is valid, however old.
    fn version(&self) -> Timestamp {
        Timestamp::MAX
    }

    /// The changes are committed, so no write in flight matters.
    fn reads(&self) -> (Keys<'_>, Timestamp) {
        (Keys::Many(&[]), Timestamp::ZERO)
    }
}

impl ReadPhase for ReadValues {
    type Output = Vec<Bytes>;

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Bytes>> {
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut values = Vec::new();
        for (key, commit_ts) in self.0.iter().take(VERSIONS_MAX) {
            view.reader.check(&encode_user_key(key))?;
            let Some(record) = view.reader.get(Cf::Write, &encode_key(key, *commit_ts))? else {
                break;
            };
            let (put @ Write { kind: WriteKind::Put, .. }, None) =
                Write::parse_with_value(&record)?
            else {
                break;
            };
            let value = long_value(view, key, put)?;
            size.add(b"", &value)?;
            values.push(value);
            if size.bytes() >= VALUES_PAGE_BYTES {
                break;
            }
            if values.len().is_multiple_of(KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
        }
        Ok(values)
    }
}

/// Moves to the first record of the next key.
pub(super) fn leave(cursor: &mut dyn Cursor, user: &[u8]) -> Result<bool> {
    for _ in 0..STEPS_BEFORE_SEEK {
        if !cursor.is_valid() || split_key(cursor.key())?.0 != user {
            return Ok(cursor.is_valid());
        }
        cursor.next()?;
    }
    // The oldest possible version has the timestamp zero, which is inverted.
    Ok(cursor.seek(&[user, &encode_ts(Timestamp::ZERO), &[0]].concat())?)
}
