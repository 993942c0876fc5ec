//! Checks that the reads of a serializable transaction still hold at its commit timestamp. The course does not have this.
//!
//! This is a read at that timestamp, so it waits for published keys and stops at locks. A writer that comes later commits
//! later.

use bytes::Bytes;
use engine::{Cf, KeyRange};
use proto::Timestamp;
use proto::region::is_before_end;

use super::resolve_lock::find_locks;
use super::scan_changes::{CHANGES_PAGE_KEYS, LOCKS_MAX, leave};
use super::{KEYS_PER_YIELD, Keys, Query, ReadPhase, View};
use crate::error::{Error, Locked, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccReader, decode_user_key, encode_bound, encode_user_key, split_key};
use crate::pipeline::YieldNow;

/// Searches for a put or a delete after one timestamp, and at or before another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Validate {
    /// Sorted ranges of user keys that start in the region. An empty end is the end of the region.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// The timestamp at which the ranges were read. It must not be below the safe point.
    pub since: Timestamp,
    /// The commit timestamp.
    pub until: Timestamp,
    /// The start timestamps of the transaction, and of those that commit after `until`. Their locks are ignored.
    pub resolved: Vec<Timestamp>,
}

/// The result of a validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Validated {
    /// Nothing has changed in the region, or before the key at which the next request continues.
    Unchanged(Option<Bytes>),
    /// A key was written at this timestamp.
    Changed(Bytes, Timestamp),
    /// A range delete may have removed keys at this timestamp.
    RangeDeleted(Timestamp),
    /// The transactions of these locks may commit before `until`.
    Locked(Vec<Locked>),
}

impl Query for Validate {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_count(self.ranges.len() + self.resolved.len())?;
        for (start, end) in &self.ranges {
            limits.check_start(start)?;
            limits.check_start(end)?;
        }
        let is_filled = self.ranges.iter().all(|(start, end)| is_before_end(start, end));
        let is_sorted = self.ranges.is_sorted_by(|(_, end), (start, _)| !is_before_end(start, end));
        if self.ranges.is_empty() || !is_filled || !is_sorted {
            return Err(Error::invalid("a validation needs sorted ranges that are not empty"));
        }
        Ok(())
    }

    fn version(&self) -> Timestamp {
        self.since
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        let (start, _) = &self.ranges[0];
        let (_, end) = &self.ranges[self.ranges.len() - 1];
        (Keys::Range(start, end), self.until)
    }
}

impl ReadPhase for Validate {
    type Output = Validated;

    async fn execute(&self, view: &View<'_>) -> Result<Validated> {
        let range_deletes = view.reader.range_deletes()?;
        let mut keys = 0;
        for (count, (start, end)) in (1..).zip(&self.ranges) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            let first = encode_user_key(start);
            view.reader.check(&first)?;
            let deleted_at = range_deletes.last_in(KeyRange::new(&first, &encode_bound(end)));
            if deleted_at > self.since.get() {
                return Ok(Validated::RangeDeleted(deleted_at.into()));
            }
            let locked = find_locks(view, KeyRange::new(start, end), LOCKS_MAX, self.blocks())?;
            if !locked.locks.is_empty() {
                let locks = locked.locks.into_iter().map(|(key, lock)| Locked { key, lock });
                return Ok(Validated::Locked(locks.collect()));
            }
            // The search for locks may have ended before the range does.
            let last = encode_bound(locked.next.as_ref().unwrap_or(end));
            match self.search(view, KeyRange::new(&first, &last), &mut keys).await? {
                Validated::Unchanged(None) if locked.next.is_none() => {}
                Validated::Unchanged(None) => return Ok(Validated::Unchanged(locked.next)),
                found @ (Validated::Unchanged(Some(_))
                | Validated::Changed(..)
                | Validated::RangeDeleted(_)
                | Validated::Locked(_)) => return Ok(found),
            }
        }
        Ok(Validated::Unchanged(None))
    }
}

impl Validate {
    fn blocks(&self) -> impl Fn(&Lock) -> bool {
        |lock| lock.blocks_read_at(self.until) && !self.resolved.contains(&lock.ts)
    }

    /// Searches the records in a range of encoded keys. `keys` counts the keys of the whole request.
    async fn search(
        &self,
        view: &View<'_>,
        range: KeyRange<'_>,
        keys: &mut usize,
    ) -> Result<Validated> {
        let mut cursor = view.reader.cursor(Cf::Write, range)?;
        let mut is_valid = cursor.seek_to_first()?;
        let mut user = Vec::new();
        while is_valid {
            let (encoded, newest_ts) = split_key(cursor.key())?;
            encoded.clone_into(&mut user);
            if *keys == CHANGES_PAGE_KEYS {
                return Ok(Validated::Unchanged(Some(decode_user_key(&user)?.into())));
            }
            if newest_ts > self.since {
                let key = decode_user_key(&user)?;
                let change = MvccReader::new(view.reader).newest_change(&key, self.until)?;
                if let Some((_, commit_ts)) = change.filter(|(_, ts)| *ts > self.since) {
                    return Ok(Validated::Changed(key.into(), commit_ts));
                }
            }
            *keys += 1;
            if keys.is_multiple_of(KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
            is_valid = leave(cursor.as_mut(), &user)?;
        }
        Ok(Validated::Unchanged(None))
    }
}
