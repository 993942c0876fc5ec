//! The rows that a scan has collected, and the locks among them.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use engine::Cursor;
use proto::Timestamp;

use super::Direction;
use crate::error::{Locked, Result};
use crate::mvcc::key::decode_user_key_into;
use crate::mvcc::lock::Lock;

/// Rows in one buffer, so that a row needs no allocation. A caller that keeps a row shares the
/// buffer with the other rows.
#[derive(Default)]
pub(super) struct Rows {
    bytes: Vec<u8>,
    /// The ends of the key and of the value of each row. The key starts at the end of the row
    /// before.
    ends: Vec<(usize, usize)>,
}

impl Rows {
    /// Creates an empty buffer for as many rows as in the last chunk.
    pub(super) fn with_capacity(rows: usize, bytes: usize) -> Self {
        Rows { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(rows) }
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a row with an encoded key.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        decode_user_key_into(key, &mut self.bytes)?;
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.ends.push((key_end, self.bytes.len()));
        Ok(())
    }
}

/// The remaining rows, and the locks among them, in the order of the scan.
pub(super) struct Chunk<'a> {
    bytes: Bytes,
    rows: std::vec::IntoIter<(usize, usize)>,
    /// The start of the next row.
    start: usize,
    locks: Box<dyn Cursor + 'a>,
}

/// The position of a row in its chunk.
pub(super) struct RowBounds {
    pub(super) key: Range<usize>,
    pub(super) value: Range<usize>,
}

/// The next item of a chunk.
pub(super) enum Next {
    Row(RowBounds),
    Locked(Locked),
}

impl<'a> Chunk<'a> {
    /// Creates a chunk. The cursor is on the first lock.
    pub(super) fn new(rows: Rows, locks: Box<dyn Cursor + 'a>) -> Self {
        Chunk { bytes: rows.bytes.into(), rows: rows.ends.into_iter(), start: 0, locks }
    }

    /// Returns the buffer of the rows.
    pub(super) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the next row, or the next lock that blocks the read, whichever comes first.
    pub(super) fn next(
        &mut self,
        version: Timestamp,
        direction: Direction,
    ) -> Result<Option<Next>> {
        while self.locks.is_valid() {
            // This is the position of the next row relative to the next lock, in the order of the
            // scan. Locks after the last row still count, because a locked key may have no value.
            let order = match (self.key(), direction) {
                (None, _) => Ordering::Greater,
                (Some(key), Direction::Forward) => key.cmp(self.locks.key()),
                (Some(key), Direction::Reverse) => self.locks.key().cmp(key),
            };
            if order == Ordering::Less {
                break;
            }
            let (key, record) = self.locks.entry();
            let key = Bytes::copy_from_slice(key);
            let lock = Lock::parse(record)?;
            match direction {
                Direction::Forward => self.locks.next()?,
                Direction::Reverse => self.locks.prev()?,
            };
            if lock.blocks_read_at(version) {
                if order == Ordering::Equal {
                    // The transaction may have replaced this value, so the scan returns the lock in
                    // place of the row.
                    self.take();
                }
                return Ok(Some(Next::Locked(Locked { key, lock })));
            }
        }
        Ok(self.take().map(Next::Row))
    }

    /// Returns the key of the next row.
    fn key(&self) -> Option<&[u8]> {
        let (end, _) = self.rows.as_slice().first()?;
        Some(&self.bytes[self.start..*end])
    }

    fn take(&mut self) -> Option<RowBounds> {
        let (key_end, end) = self.rows.next()?;
        let key = self.start..key_end;
        self.start = end;
        Some(RowBounds { key, value: key_end..end })
    }
}
