//! Deletes a range of keys with all their versions, without breaking the atomicity of any transaction.
//!
//! The client takes a timestamp, and then resolves the older locks whose key or primary key is in the range. So no lock
//! needs a commit record up to this timestamp. All other records may still determine the outcome of locks outside the
//! range, and are kept:
//!
//! ```text
//!   version 20   records            result
//!    a  b  c     commits up to 20   deleted by one range delete
//!    d           25 put,  9 put     25 stays: its other keys may still be locked
//!    e           lock,    9 put     the lock stays, with its value
//!    f           18 rollback        stays: a late commit must fail
//! ```
//!
//! The request is idempotent. It is not isolated: an older snapshot no longer sees the deleted keys.

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange, WriteBatch};
use proto::Timestamp;

use super::{Command, KEYS_PER_YIELD, Latched, Outcome, ReadPhase, View, check_write_ts};
use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::mvcc::{
    Write, WriteKind, decode_user_key, encode_bound, encode_key, encode_user_key, split_key,
};
use crate::pipeline::{Decision, Writer, YieldNow};

/// The maximum size of a write batch. Only a range in which thousands of records are kept reaches it.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The number of records after which a write begins no further key. A region may have millions, and a request that times
/// out keeps only what it has written.
pub(crate) const RECORDS_PER_WRITE: usize = 100_000;

/// Deletes the committed versions of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// The first user key.
    pub start: Bytes,
    /// The user key before which the range ends. Empty means no end.
    pub end: Bytes,
    /// Commits after this timestamp stay.
    pub version: Timestamp,
}

/// What one write of a range delete achieves.
pub struct Deleted {
    /// The user key at which the next write continues, if one is needed.
    pub(crate) next: Option<Bytes>,
    /// Whether the range has a lock, or a commit after the version.
    pub(crate) has_remainder: bool,
}

/// The deletes of one write, which still need their timestamp.
pub struct PendingDeletes(pub(crate) Outcome<Deleted>);

impl Decision<DeleteRange> for PendingDeletes {
    type Response = Deleted;

    async fn finish(
        self,
        range: &DeleteRange,
        writer: &mut Writer<'_>,
    ) -> Result<Outcome<Deleted>> {
        if !self.0.writes.is_empty() {
            // With this timestamp, no watch and no backup passes the range delete.
            writer.changes.range_deleted_at = Some(writer.write_ts(range.version).await?);
            writer.changes.safe_point = Some(writer.safe_point());
        }
        Ok(self.0)
    }
}

impl Command for DeleteRange {
    fn check(&self, limits: &Limits) -> Result<()> {
        if self.version.is_zero() {
            return Err(Error::invalid("a range delete needs a timestamp"));
        }
        check_write_ts(self.version)?;
        limits.check_start(&self.start)?;
        limits.check_start(&self.end)
    }

    fn latches(&self) -> Latched {
        Latched::Range(self.start.clone(), self.end.clone())
    }

    fn newest_ts(&self) -> Timestamp {
        self.version
    }
}

impl ReadPhase for DeleteRange {
    type Output = PendingDeletes;

    /// Returns one batch of deletes.
    async fn execute(&self, view: &View<'_>) -> Result<PendingDeletes> {
        let reader = view.reader;
        let start = encode_user_key(&self.start);
        reader.check(&start)?;
        let end = encode_bound(&self.end);
        let mut locks = reader.cursor(Cf::Lock, KeyRange::new(&self.start, &self.end))?;
        let mut records = reader.uncached_cursor(Cf::Write, KeyRange::new(&start, &end))?;
        let mut versions = reader.cursor(Cf::Write, KeyRange::new(&start, &end))?;
        let mut has_remainder = locks.seek_to_first()?;
        records.seek_to_first()?;
        let mut deletes = Deletes::default();
        let mut next = None;
        let mut count = 0_usize;
        while records.is_valid() && next.is_none() {
            let encoded = split_key(records.key())?.0.to_vec();
            let key = decode_user_key(&encoded)?;
            if count >= RECORDS_PER_WRITE {
                next = Some(Bytes::from(key));
                break;
            }
            let mut is_entirely_deleted = true;
            while locks.is_valid() && locks.key() <= key.as_slice() {
                deletes.end_run();
                is_entirely_deleted = locks.key() != key;
                locks.next()?;
            }
            while records.is_valid() && records.key().starts_with(&encoded) {
                if self.old_commit(records.as_ref())?.is_none() {
                    is_entirely_deleted = false;
                    has_remainder |= Write::parse(records.value())?.kind != WriteKind::Rollback;
                }
                records.next()?;
                count += 1;
                if count.is_multiple_of(KEYS_PER_YIELD) {
                    YieldNow::default().await;
                }
            }
            if is_entirely_deleted {
                deletes.extend_run(encoded);
            } else {
                deletes.end_run();
                self.delete_versions(versions.as_mut(), &key, &mut deletes)?;
            }
            next = deletes.is_full().then(|| Bytes::from(key));
        }
        deletes.end_run();
        if !deletes.batch.is_empty() {
            // An empty range makes the region count a range delete, even if only single versions are deleted.
            deletes.batch.delete_range(Cf::Write, start.clone(), start);
        }
        let response = Deleted { next, has_remainder };
        Ok(PendingDeletes(Outcome { writes: deletes.batch, response }))
    }
}

impl DeleteRange {
    /// Returns the record at the cursor if it is to be deleted.
    fn old_commit(&self, cursor: &dyn Cursor) -> Result<Option<Write>> {
        let write = Write::parse(cursor.value())?;
        let ts = split_key(cursor.key())?.1;
        Ok((ts <= self.version && write.kind != WriteKind::Rollback).then_some(write))
    }

    /// Deletes the oldest version first, so that no old value becomes visible if the batch fills up midway.
    fn delete_versions(
        &self,
        cursor: &mut dyn Cursor,
        key: &[u8],
        deletes: &mut Deletes,
    ) -> Result<()> {
        let newest = encode_key(key, self.version);
        cursor.seek_for_prev(&encode_key(key, Timestamp::ZERO))?;
        while cursor.is_valid() && cursor.key() >= newest.as_slice() && !deletes.is_full() {
            if let Some(write) = self.old_commit(cursor)? {
                deletes.batch.delete(Cf::Write, cursor.key().to_vec());
                deletes.batch.delete(Cf::Default, encode_key(key, write.start_ts));
            }
            cursor.prev()?;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Deletes {
    batch: WriteBatch,
    /// The first and the last of a run of consecutive encoded keys that are deleted entirely.
    run: Option<(Vec<u8>, Vec<u8>)>,
}

impl Deletes {
    fn extend_run(&mut self, encoded: Vec<u8>) {
        let first = self.run.take().map_or_else(|| encoded.clone(), |(first, _)| first);
        self.run = Some((first, encoded));
    }

    fn end_run(&mut self) {
        let Some((start, mut end)) = self.run.take() else { return };
        end.extend([0xff; 9]); // after all timestamps
        self.batch.delete_range(Cf::Write, start.clone(), end.clone());
        self.batch.delete_range(Cf::Default, start, end);
    }

    fn is_full(&self) -> bool {
        self.batch.size_bytes() >= WRITE_BYTES_MAX
    }
}
