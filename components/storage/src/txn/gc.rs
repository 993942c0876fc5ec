//! Garbage collection: deletes versions that no reader can see any more.
//!
//! The *safe point* is a timestamp that the administrator or a tool determines, so that every
//! active transaction has started after it. A version can be deleted if no snapshot at the safe
//! point or later sees it:
//!
//! ```text
//!   records of a key, safe point 20            why
//!    31  put(30)        stays                  newer than the safe point
//!    19  rollback(19)   goes                   prewrites at 19 are refused from now on
//!    18  put(17)        stays                  the newest value at the safe point
//!    12  lock(11)       goes                   no reader looks at it
//!     9  put(8)         goes, with its value   covered by 18
//! ```
//!
//! If the record at 18 were a delete, it would be deleted as well, but after all older records.
//! Otherwise an old value could become visible again.
//!
//! The caller performs these steps in order:
//!
//! 1. Raise the safe point. From then on the store refuses older reads, and prewrites at or below
//!    the safe point. So no new transaction depends on old versions.
//! 2. Resolve all locks of transactions that started at or before the safe point, **in all
//!    regions**. The record at the primary key decides about a transaction. If it were deleted
//!    first, the other locks would be rolled back although the transaction is committed.
//! 3. Collect garbage in each region. This command fails if the region contains such a lock. It
//!    cannot check the other regions.
//!
//! If a client checks the status of a transaction after its records were deleted, it gets the
//! answer that the transaction was rolled back. This may be wrong, but it has no effect: a client
//! uses the answer only for locks of this transaction, and after step 2 there are none.
//!
//! Garbage collection consists of ordinary writes in pages. It may stop at any point, and continue
//! later.

use std::ops::ControlFlow;

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange};

use super::resolve_lock::find_locks;
use super::{Command, Outcome, Paged, View};
use crate::error::{Error, KeyError, Locked, Result};
use crate::limits::Limits;
use crate::mvcc::{
    MvccReader, TS_MAX, Write, WriteKind, decode_user_key, encode_key, encode_user_key, split_key,
};

/// The maximum number of keys in one write.
pub const GC_PAGE_KEYS: usize = 256;

/// The maximum number of deleted records and values in one write. A key with more versions takes
/// several writes.
pub const GC_PAGE_DELETES: usize = 1024;

/// Size of the deletes after which garbage collection writes a page. Keys may be so long that a full page would not
/// fit into a log entry.
pub const GC_PAGE_BYTES: usize = 1 << 20;

/// The number of records that are read before other requests can run.
pub const GC_SEARCH_RECORDS: usize = 4096;

/// Deletes the versions that only snapshots before the safe point see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectGarbage {
    safe_point: u64,
    stage: Stage,
    removed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// Checks that there are no old locks, from this user key on.
    Locks(Bytes),
    /// Deletes versions, from this user key on.
    Versions(Bytes),
    Through,
}

impl CollectGarbage {
    /// Deletes the versions that only snapshots before `safe_point` see.
    pub fn new(safe_point: u64) -> Self {
        CollectGarbage { safe_point, stage: Stage::Locks(Bytes::new()), removed: 0 }
    }

    /// Returns the number of deleted records. Their values are not counted.
    pub fn removed(&self) -> u64 {
        self.removed
    }

    /// Checks the next locks.
    fn find_lock(&self, view: &View<'_>, start: &[u8]) -> Result<Stage> {
        let mut found = find_locks(view, start, 1, |lock| lock.ts <= self.safe_point)?;
        if let Some((key, lock)) = found.locks.pop() {
            return Err(KeyError::Locked(Locked { key, lock }).into());
        }
        Ok(found.next.map_or_else(|| Stage::Versions(Bytes::new()), Stage::Locks))
    }

    /// Returns the next keys with garbage, and the next stage.
    fn find_keys(&self, view: &View<'_>, start: &Bytes) -> Result<(Vec<Bytes>, Stage)> {
        let first = if start.is_empty() { Vec::new() } else { encode_user_key(start) };
        let mut cursor = view.reader.cursor(Cf::Write, KeyRange::from(&first))?;
        let mut keys = Vec::new();
        let mut is_valid = cursor.seek_to_first()?;
        let mut looked = 0;
        while is_valid {
            let user = split_key(cursor.key())?.0.to_vec();
            if keys.len() == GC_PAGE_KEYS || looked >= GC_SEARCH_RECORDS {
                return Ok((keys, Stage::Versions(decode_user_key(&user)?.into())));
            }
            if has_garbage(cursor.as_mut(), &user, self.safe_point, &mut looked)? {
                keys.push(decode_user_key(&user)?.into());
            }
            is_valid = seek_past(cursor.as_mut(), user)?;
        }
        Ok((keys, Stage::Through))
    }
}

impl Paged for CollectGarbage {
    type Page = CollectPage;

    fn check(&self, _limits: &Limits) -> Result<()> {
        Ok(())
    }

    fn find(&mut self, view: &View<'_>) -> Result<CollectPage> {
        if self.safe_point > view.safe_point {
            return Err(Error::invalid("the safe point must be raised before it is collected to"));
        }
        let (keys, next) = match &self.stage {
            Stage::Locks(start) => (Vec::new(), self.find_lock(view, start)?),
            Stage::Versions(start) => self.find_keys(view, start)?,
            Stage::Through => (Vec::new(), Stage::Through),
        };
        self.stage = next;
        Ok(CollectPage { keys, safe_point: self.safe_point })
    }

    fn done(&mut self, collected: Collected) {
        self.removed += collected.removed;
        if let Some(unfinished) = collected.unfinished {
            self.stage = Stage::Versions(unfinished);
        }
    }

    fn is_finished(&self) -> bool {
        self.stage == Stage::Through
    }
}

/// Returns whether a key has garbage. The cursor is on the first record of the key.
fn has_garbage(
    cursor: &mut dyn Cursor,
    user: &[u8],
    safe_point: u64,
    looked: &mut usize,
) -> Result<bool> {
    *looked += 1;
    if split_key(cursor.key())?.1 > safe_point {
        let mut target = user.to_vec();
        target.extend_from_slice(&(!safe_point).to_be_bytes());
        if !cursor.seek(&target)? || split_key(cursor.key())?.0 != user {
            return Ok(false);
        }
    }
    match Write::parse(cursor.value())?.kind {
        // This version stays, but all older ones are garbage.
        WriteKind::Put => Ok(cursor.next()? && split_key(cursor.key())?.0 == user),
        WriteKind::Delete | WriteKind::Rollback | WriteKind::Lock => Ok(true),
    }
}

/// Moves to the first record of the next key.
pub(super) fn seek_past(cursor: &mut dyn Cursor, mut user: Vec<u8>) -> Result<bool> {
    if !cursor.is_valid() || split_key(cursor.key())?.0 != user {
        return Ok(cursor.is_valid());
    }
    user.extend_from_slice(&TS_MAX.to_be_bytes()); // inverted: the timestamp zero, which is last
    user.push(0);
    Ok(cursor.seek(&user)?)
}

/// Deletes the garbage of a few keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectPage {
    keys: Vec<Bytes>,
    safe_point: u64,
}

/// The result of a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// The number of deleted records.
    pub removed: u64,
    /// The key that has more garbage than fits into the page.
    pub unfinished: Option<Bytes>,
}

impl Command for CollectPage {
    type Answer = Collected;

    fn check(&self, _limits: &Limits) -> Result<()> {
        Ok(()) // the keys are our own
    }

    /// A prewrite that the store accepted before the safe point was raised may still be running. It
    /// holds its latches, and the records that it reads must not disappear.
    fn keys(&self) -> Vec<Bytes> {
        self.keys.clone()
    }

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<Collected>> {
        let mut outcome = Outcome::unchanged(Collected::default());
        for key in &self.keys {
            if !self.collect(view, key, &mut outcome)? {
                util::mark!("a page of garbage was full");
                outcome.answer.unfinished = Some(key.clone());
                break;
            }
        }
        Ok(outcome)
    }
}

impl CollectPage {
    /// Deletes the garbage of a key. Returns false if the page is full.
    fn collect(
        &self,
        view: &View<'_>,
        key: &Bytes,
        outcome: &mut Outcome<Collected>,
    ) -> Result<bool> {
        // The newest put or delete at the safe point hides all older versions.
        let mut newest: Option<(Write, u64)> = None;
        let full = MvccReader::new(view.reader).walk(key, self.safe_point, |write, ts| {
            let is_data = matches!(write.kind, WriteKind::Put | WriteKind::Delete);
            if is_data && newest.is_none() {
                newest = Some((write, ts));
                return ControlFlow::Continue(());
            }
            let is_full = outcome.writes.len() >= GC_PAGE_DELETES
                || outcome.writes.size_bytes() >= GC_PAGE_BYTES;
            if is_full {
                return ControlFlow::Break(());
            }
            outcome.remove(key, write, ts);
            ControlFlow::Continue(())
        })?;
        if full.is_some() {
            return Ok(false);
        }
        if let Some((write, ts)) = newest.filter(|(write, _)| write.kind == WriteKind::Delete) {
            outcome.remove(key, write, ts);
        }
        Ok(true)
    }
}

impl Outcome<Collected> {
    fn remove(&mut self, key: &Bytes, write: Write, ts: u64) {
        self.writes.delete(Cf::Write, encode_key(key, ts));
        if write.kind == WriteKind::Put {
            self.writes.delete(Cf::Default, encode_key(key, write.start_ts));
        }
        self.answer.removed += 1;
    }
}
