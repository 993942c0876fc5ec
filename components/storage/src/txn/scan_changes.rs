//! Finds the keys that were written or deleted between two timestamps, for incremental backups.
//!
//! ```text
//!   since 20, read at 30
//!   key   records, newest first                  result
//!    a    31 put        18 put                   unchanged: 31 is too new, and 18 too old
//!    b    25 delete     18 put                   deleted
//!    c    25 put        22 delete     18 put     written: only the newest change counts
//!    d    27 rollback   26 lock       18 put     unchanged: neither changes the value
//! ```
//!
//! Garbage collection deletes the record of a delete, and later nothing shows that the key existed. Therefore the store
//! rejects the request if the safe point is after `since`. All later records still exist.
//!
//! The search reads a limited number of keys. Its result says where the next request continues.

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange};

use super::resolve_lock::find_locks;
use super::{Keys, Query, View};
use crate::error::{Error, Locked, Result};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::reader::value_is_missing;
use crate::mvcc::{Write, WriteKind, decode_user_key, encode_key, encode_user_key, split_key};
use crate::yield_now::YieldNow;

/// The number of keys that one request reads, with or without a change.
pub const CHANGES_PAGE_KEYS: usize = 65_536;

/// The size of keys and values at which a response ends. The last value may exceed it.
pub const CHANGES_PAGE_BYTES: usize = 4 << 20;

/// The maximum number of locks in a response.
const LOCKS_MAX: usize = 256;

/// The number of keys that the search reads before it yields.
const SEARCH_KEYS_PER_YIELD: usize = 1024;

/// The number of old records of a key that the search steps over before it seeks to the next key.
const STEPS_BEFORE_SEEK: usize = 6;

/// Searches for keys that were changed after one timestamp, and at or before another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanChanges {
    /// The first user key. Empty means the start of the region.
    pub start: Bytes,
    /// Changes at or before this timestamp are left out.
    pub since: u64,
    /// The timestamp to read at. Later changes are left out.
    pub until: u64,
    /// The start timestamps of transactions that commit after `until`. Their locks are ignored.
    pub resolved: Vec<u64>,
}

/// A page of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesFound {
    /// Locks that the client must resolve first. Then there are no changes, and the client retries the request.
    pub locks: Vec<Locked>,
    /// The changed keys in order, each with its value, or `None` if it is deleted.
    pub changes: Vec<(Bytes, Option<Bytes>)>,
    /// The key at which the next request continues, or `None` at the end of the region.
    pub next: Option<Bytes>,
}

impl Query for ScanChanges {
    type Output = ChangesFound;

    fn check(&self, limits: &Limits) -> Result<()> {
        if self.since > self.until {
            return Err(Error::invalid("the end timestamp is before the start timestamp"));
        }
        limits.check_count(self.resolved.len())?;
        limits.check_start(&self.start)
    }

    /// Returns `since`, which must not be below the safe point.
    fn version(&self) -> u64 {
        self.since
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        (Keys::Range(&self.start, b""), self.until)
    }

    async fn execute(&self, view: &View<'_>) -> Result<ChangesFound> {
        let first = encode_user_key(&self.start);
        view.reader.check(&first)?;
        // An old lock may belong to a transaction that is committed already.
        let is_blocking = |lock: &crate::mvcc::Lock| {
            lock.blocks_read_at(self.until) && !self.resolved.contains(&lock.ts)
        };
        let locked = find_locks(view, KeyRange::new(&self.start, b""), LOCKS_MAX, is_blocking)?;
        if !locked.locks.is_empty() {
            let locks = locked.locks.into_iter().map(|(key, lock)| Locked { key, lock }).collect();
            return Ok(ChangesFound { locks, ..ChangesFound::default() });
        }
        // The search for locks may have ended before the region does.
        let end = locked.next.as_deref().map(encode_user_key).unwrap_or_default();
        let mut cursor = view.reader.cursor(Cf::Write, KeyRange::new(&first, &end))?;
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut changes = Vec::new();
        let mut user = Vec::new();
        let mut keys = 0;
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid {
            user.clear();
            user.extend_from_slice(split_key(cursor.key())?.0);
            if keys == CHANGES_PAGE_KEYS || size.bytes() >= CHANGES_PAGE_BYTES {
                let next = Some(decode_user_key(&user)?.into());
                return Ok(ChangesFound { locks: Vec::new(), changes, next });
            }
            keys += 1;
            if keys.is_multiple_of(SEARCH_KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
            if self.seek_change(cursor.as_mut(), &user)? {
                let key = Bytes::from(decode_user_key(&user)?);
                let value = read_value(view, &key, cursor.value())?;
                size.add(&key, value.as_deref().unwrap_or_default())?;
                changes.push((key, value));
            }
            is_valid = leave(cursor.as_mut(), &user)?;
        }
        Ok(ChangesFound { locks: Vec::new(), changes, next: locked.next })
    }
}

impl ScanChanges {
    /// Moves from the first record of a key to its newest put or delete between the timestamps. Returns false if there
    /// is none.
    fn seek_change(&self, cursor: &mut dyn Cursor, user: &[u8]) -> Result<bool> {
        if split_key(cursor.key())?.1 > self.until {
            cursor.seek(&[user, &(!self.until).to_be_bytes()].concat())?;
        }
        while cursor.is_valid() {
            let (key, ts) = split_key(cursor.key())?;
            if key != user || ts <= self.since {
                return Ok(false);
            }
            let write = Write::parse(cursor.value())?;
            match write.kind {
                WriteKind::Put | WriteKind::Delete => return Ok(true),
                WriteKind::Rollback | WriteKind::Lock => cursor.next()?,
            };
        }
        Ok(false)
    }
}

/// Returns the value of a put, or `None` for a delete.
fn read_value(view: &View<'_>, key: &Bytes, record: &[u8]) -> Result<Option<Bytes>> {
    let (write, short_value) = Write::parse_with_value(record)?;
    if write.kind == WriteKind::Delete || short_value.is_some() {
        return Ok(short_value.map(Bytes::copy_from_slice));
    }
    let value = view.reader.get(Cf::Default, &encode_key(key, write.start_ts))?;
    value.map(Some).ok_or_else(|| value_is_missing(write.start_ts))
}

/// Moves to the first record of the next key.
fn leave(cursor: &mut dyn Cursor, user: &[u8]) -> Result<bool> {
    for _ in 0..STEPS_BEFORE_SEEK {
        if !cursor.is_valid() || split_key(cursor.key())?.0 != user {
            return Ok(cursor.is_valid());
        }
        cursor.next()?;
    }
    // The oldest possible version has the timestamp zero, which is inverted.
    Ok(cursor.seek(&[user, &u64::MAX.to_be_bytes(), &[0]].concat())?)
}
