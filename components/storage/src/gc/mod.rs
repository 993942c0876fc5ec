//! Garbage collection: deletes versions that no reader can see any more.
//!
//! The *safe point* is a timestamp that the scheduler determines. A version can be deleted if no
//! snapshot at the safe point or later sees it:
//!
//! ```text
//!   records of a key, safe point 20               why
//!    31  put(30)        kept                      newer than the safe point
//!    19  rollback(19)   deleted                   prewrites at 19 are rejected from now on
//!    18  put(17)        kept                      the newest value at the safe point
//!    12  lock(11)       deleted                   readers ignore it
//!     9  put(8)         deleted, with its value   superseded by 18
//! ```
//!
//! If the record at 18 were a delete, it would be deleted as well, but after all older records.
//! Otherwise an old value could become visible again.
//!
//! Two things must have happened before:
//!
//! 1. The scheduler has resolved the locks up to the safe point, **in all regions**. The record at
//!    the primary key determines a transaction's outcome. If it were deleted first, the other locks would
//!    be rolled back although the transaction is committed. An old transaction that locks a key
//!    later also commits later, so its record stays.
//! 2. The store has raised its safe point. From then on it rejects older reads, and prewrites at or
//!    below the safe point.
//!
//! If a client checks the status of a transaction after its records were deleted, it gets the
//! response that the transaction was rolled back. This may be wrong, but it has no effect: a client
//! uses the response only for locks of this transaction, and after step 1 there are none.
//!
//! A `Pass` reads each record once, and deletes with ordinary writes, one page of records at a time. It may stop after
//! any page. It needs no latches, because no command makes garbage visible again.

pub(crate) mod unlocked;
pub(crate) mod worker;

use bytes::Bytes;
use engine::{Cf, KeyRange, WriteBatch};
use proto::Timestamp;
use proto::kvrpcpb::Context;

use crate::backend::{Changes, Reader, Storage};
use crate::error::Result;
use crate::mvcc::encode_ts;
use crate::mvcc::{Write, WriteKind, split_key};

/// The maximum number of records that a page reads.
pub const GC_PAGE_RECORDS: usize = 4096;

/// The number of deleted records and values at which a page ends.
pub const GC_PAGE_DELETES: usize = 2048;

/// The size of the deletes at which a page ends. Keys may be so long that a full page would not fit
/// into a log entry.
pub const GC_PAGE_BYTES: usize = 1 << 20;

/// To estimate value sizes, a pass reads the first `SAMPLE` values, and then one in `SAMPLE`.
const SAMPLE: u64 = 61;

/// The counts of a pass so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// The records that the pass has deleted.
    pub(crate) removed: u64,
    /// The records that stay.
    pub(crate) kept: u64,
    /// The kept records that a later safe point will delete.
    pub(crate) garbage: u64,
    /// Their approximate size, with their values.
    pub(crate) garbage_bytes: u64,
    /// The approximate size of the newest values, with their keys.
    pub(crate) live_bytes: u64,
    /// The lowest safe point that deletes another record.
    pub(crate) due: Option<Timestamp>,
}

/// One pass over the records of a region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pass {
    pub(crate) safe_point: Timestamp,
    pub(crate) counts: Counts,
    pub(crate) is_finished: bool,
    /// The record at which the next page begins.
    next: Bytes,
    /// The encoded user key of the last record.
    user: Vec<u8>,
    /// The timestamp of the last put or delete of this key. It supersedes the records that follow.
    covered_at: Option<Timestamp>,
    /// The record of a delete of this key, which must stay until all older ones are gone.
    deferred_delete: Option<Bytes>,
    /// The number of puts with a long value that stay.
    puts: u64,
    /// The size of the last value that was read.
    value_bytes: usize,
}

impl Pass {
    pub(crate) fn new(safe_point: Timestamp) -> Self {
        Pass { safe_point, ..Pass::default() }
    }

    /// Deletes the garbage among the next `records`. The pass advances only if the write succeeds.
    pub(crate) async fn collect_page(
        &mut self,
        storage: &dyn Storage,
        context: &Context,
        reader: &dyn Reader,
        records: usize,
    ) -> Result<()> {
        assert!(self.safe_point <= storage.safe_point(), "the safe point must be raised before GC");
        let mut advanced = self.clone();
        let batch = advanced.read_page(reader, records)?;
        if !batch.is_empty() {
            let mut changes = Changes::new(reader.term_epoch(), batch, None);
            changes.safe_point = Some(storage.safe_point());
            storage.write(context, changes).await?;
        }
        *self = advanced;
        Ok(())
    }

    /// Returns the deletes of the next page.
    fn read_page(&mut self, reader: &dyn Reader, records: usize) -> Result<WriteBatch> {
        let mut batch = WriteBatch::new();
        let mut cursor = reader.cursor(Cf::Write, KeyRange::from(&self.next))?;
        let mut is_valid = cursor.seek_to_first()?;
        let mut read = 0;
        while is_valid {
            let (key, record) = cursor.entry();
            let is_full = batch.len() >= GC_PAGE_DELETES || batch.size_bytes() >= GC_PAGE_BYTES;
            if is_full || read == records {
                util::mark!("a page of garbage was full");
                self.next = Bytes::copy_from_slice(key);
                return Ok(batch);
            }
            self.visit(reader, key, record, &mut batch)?;
            is_valid = cursor.next()?;
            read += 1;
        }
        self.leave_key(&mut batch);
        self.is_finished = true;
        Ok(batch)
    }

    /// Deletes or keeps one record.
    fn visit(
        &mut self,
        reader: &dyn Reader,
        key: &[u8],
        record: &[u8],
        batch: &mut WriteBatch,
    ) -> Result<()> {
        let (user, ts) = split_key(key)?;
        let (write, short_value) = Write::parse_with_value(record)?;
        if user != self.user {
            self.leave_key(batch);
            user.clone_into(&mut self.user);
        }
        // The lowest safe point that deletes the record. The safe point zero deletes nothing.
        let due = if write.kind == WriteKind::Put {
            self.covered_at
        } else {
            Some(ts.max(Timestamp::new(1)))
        };
        if matches!(write.kind, WriteKind::Put | WriteKind::Delete) {
            self.covered_at = Some(ts);
        }
        if due.is_none_or(|due| due > self.safe_point) {
            return self.keep(reader, write, short_value, due);
        }
        self.counts.removed += 1;
        let key = Bytes::copy_from_slice(key);
        if write.kind == WriteKind::Delete && self.deferred_delete.is_none() {
            self.deferred_delete = Some(key);
            return Ok(());
        }
        batch.delete(Cf::Write, key);
        if write.kind == WriteKind::Put && short_value.is_none() {
            batch.delete(Cf::Default, self.value_key(write));
        }
        Ok(())
    }

    fn leave_key(&mut self, batch: &mut WriteBatch) {
        self.covered_at = None;
        if let Some(key) = self.deferred_delete.take() {
            batch.delete(Cf::Write, key);
        }
    }

    /// Counts a record that stays until the safe point `due`, or forever.
    fn keep(
        &mut self,
        reader: &dyn Reader,
        write: Write,
        short_value: Option<&[u8]>,
        due: Option<Timestamp>,
    ) -> Result<()> {
        let mut bytes = self.user.len() as u64;
        if let Some(value) = short_value {
            bytes += value.len() as u64;
        } else if write.kind == WriteKind::Put {
            if self.puts < SAMPLE || self.puts.is_multiple_of(SAMPLE) {
                let value = reader.get(Cf::Default, &self.value_key(write))?;
                self.value_bytes = value.unwrap_or_default().len();
            }
            self.puts += 1;
            bytes += self.value_bytes as u64;
        }
        let counts = &mut self.counts;
        counts.kept += 1;
        if let Some(due) = due {
            counts.garbage += 1;
            counts.garbage_bytes += bytes;
            counts.due = Some(due.min(counts.due.unwrap_or(Timestamp::MAX)));
        } else {
            counts.live_bytes += bytes;
        }
        Ok(())
    }

    fn value_key(&self, put: Write) -> Vec<u8> {
        [self.user.as_slice(), &encode_ts(put.start_ts)].concat()
    }
}
