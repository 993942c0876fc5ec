//! Reads the versions of single keys.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange};
use proto::Timestamp;

use super::key::{encode_key_into, split_key};
use super::lock::Lock;
use super::write::{Write, WriteKind};
use crate::backend::Reader;
use crate::error::{Error, Result};

/// Reads keys in a snapshot, one after the other. A record that cannot be parsed is an error.
///
/// It finds the records of a key with a cursor that ends after them, and keeps this cursor for
/// further reads of the same key. The cursor seeks to the requested version, so newer versions cost
/// nothing. It never searches for the next key, because there may be many tombstones before it.
pub struct MvccReader<'a> {
    reader: &'a dyn Reader,
    writes: Option<Records<'a>>,
    /// A buffer for the key of a seek.
    target: Vec<u8>,
}

/// A cursor over the records of one key.
struct Records<'a> {
    cursor: Box<dyn Cursor + 'a>,
    /// The end of the range: the key of the oldest possible version, followed by a zero byte.
    end: Vec<u8>,
}

impl<'a> Records<'a> {
    /// Opens the cursor for an encoded user key.
    fn open(reader: &'a dyn Reader, encoded: &[u8]) -> Result<Self> {
        let mut end = Vec::with_capacity(encoded.len() + OLDEST.len());
        end.extend_from_slice(encoded);
        end.extend_from_slice(&OLDEST);
        // The cursor only moves forwards from the position of a seek, so the range needs no start.
        let cursor = reader.cursor(Cf::Write, KeyRange::new(b"", &end))?;
        Ok(Records { cursor, end })
    }

    /// Returns the encoded user key.
    fn user(&self) -> &[u8] {
        &self.end[..self.end.len() - OLDEST.len()]
    }
}

/// The suffix of the first key after all versions of a user key.
const OLDEST: [u8; 9] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0];

impl<'a> MvccReader<'a> {
    /// Creates a reader of a snapshot.
    pub fn new(reader: &'a dyn Reader) -> Self {
        MvccReader { reader, writes: None, target: Vec::new() }
    }

    pub(crate) fn snapshot(&self) -> &'a dyn Reader {
        self.reader
    }

    /// Returns the lock on a key.
    pub fn lock(&self, user_key: &[u8]) -> Result<Option<Lock>> {
        self.reader.get(Cf::Lock, user_key)?.map(|record| Lock::parse(&record)).transpose()
    }

    /// Returns the secondary keys in the lock on a key. Only the primary lock of an async commit has any.
    pub fn secondaries(&self, user_key: &[u8]) -> Result<Vec<Bytes>> {
        let record = self.reader.get(Cf::Lock, user_key)?;
        record.map_or(Ok(Vec::new()), |record| Lock::parse_secondaries(&record))
    }

    /// Returns the value at `version`, regardless of locks. A put without its value is the error `value_is_missing`.
    pub fn value(&mut self, user_key: &[u8], version: Timestamp) -> Result<Option<Bytes>> {
        let visible = self.walk(user_key, version, |write, _| match write.kind {
            WriteKind::Put => ControlFlow::Break(Some(write.start_ts)),
            WriteKind::Delete => ControlFlow::Break(None),
            WriteKind::Rollback | WriteKind::Lock => ControlFlow::Continue(()),
        })?;
        let Some(start_ts) = visible.flatten() else { return Ok(None) };
        if let Some(short_value) = self.short_value()? {
            return Ok(Some(short_value));
        }
        encode_key_into(&mut self.target, user_key, start_ts);
        let value = self.reader.get(Cf::Default, &self.target)?;
        value.map(Some).ok_or_else(|| value_is_missing(start_ts))
    }

    /// Returns the newest put or delete at `version`, and its commit timestamp.
    pub fn newest_change(
        &mut self,
        user_key: &[u8],
        version: Timestamp,
    ) -> Result<Option<(Write, Timestamp)>> {
        self.walk(user_key, version, |write, ts| match write.kind {
            WriteKind::Put | WriteKind::Delete => ControlFlow::Break((write, ts)),
            WriteKind::Rollback | WriteKind::Lock => ControlFlow::Continue(()),
        })
    }

    /// Returns the value that is in the record at which [`walk`](Self::walk) has stopped, if the
    /// value is that short.
    pub(crate) fn short_value(&self) -> Result<Option<Bytes>> {
        let found = self.writes.as_ref().expect("a walk has stopped at a record").cursor.value();
        Ok(Write::parse_with_value(found)?.1.map(Bytes::copy_from_slice))
    }

    /// Returns the newest record of a key, of any kind, and its timestamp.
    pub fn newest_write(&mut self, user_key: &[u8]) -> Result<Option<(Write, Timestamp)>> {
        self.walk(user_key, Timestamp::MAX, |write, ts| ControlFlow::Break((write, ts)))
    }

    /// Returns the record of the transaction with this start timestamp, and the timestamp of the
    /// record.
    pub fn write_of(
        &mut self,
        user_key: &[u8],
        start_ts: Timestamp,
    ) -> Result<Option<(Write, Timestamp)>> {
        self.walk_since(user_key, start_ts, |write, ts| {
            if write.start_ts == start_ts {
                ControlFlow::Break((write, ts))
            } else {
                ControlFlow::Continue(())
            }
        })
    }

    /// Like [`write_of`](Self::write_of), for several transactions in one pass.
    pub(crate) fn writes_of(
        &mut self,
        user_key: &[u8],
        start_ts: &BTreeSet<Timestamp>,
    ) -> Result<Vec<(Write, Timestamp)>> {
        let Some(&oldest) = start_ts.first() else { return Ok(Vec::new()) };
        let mut missing = start_ts.clone();
        let mut found = Vec::new();
        self.walk_since(user_key, oldest, |write, ts| {
            if missing.remove(&write.start_ts) {
                found.push((write, ts));
            }
            if missing.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// Visits the records of a key from a timestamp on, the oldest first. The record of a transaction is at its start or soon
    /// after it, so a search in this direction does not read the later versions of a hot key.
    fn walk_since<T>(
        &mut self,
        user_key: &[u8],
        since: Timestamp,
        mut visit: impl FnMut(Write, Timestamp) -> ControlFlow<T>,
    ) -> Result<Option<T>> {
        encode_key_into(&mut self.target, user_key, since);
        let user = split_key(&self.target)?.0.len();
        self.target.push(0);
        let since_start = KeyRange::new(&self.target[..user], &self.target);
        let mut cursor = self.reader.cursor(Cf::Write, since_start)?;
        let mut is_valid = cursor.seek_to_last()?;
        while is_valid {
            let write = Write::parse(cursor.value())?;
            if let ControlFlow::Break(found) = visit(write, split_key(cursor.key())?.1) {
                return Ok(Some(found));
            }
            is_valid = cursor.prev()?;
        }
        Ok(None)
    }

    /// Returns the record with exactly this timestamp.
    pub fn write_at(&mut self, user_key: &[u8], ts: Timestamp) -> Result<Option<Write>> {
        encode_key_into(&mut self.target, user_key, ts);
        let record = self.reader.get(Cf::Write, &self.target)?;
        record.map(|record| Write::parse(&record)).transpose()
    }

    /// Passes the records of a key to `visit`, from `newest` to the oldest, until it returns a
    /// result.
    pub fn walk<T>(
        &mut self,
        user_key: &[u8],
        newest: Timestamp,
        mut visit: impl FnMut(Write, Timestamp) -> ControlFlow<T>,
    ) -> Result<Option<T>> {
        encode_key_into(&mut self.target, user_key, newest);
        let (encoded, _) = split_key(&self.target)?;
        let records = match &mut self.writes {
            Some(records) if records.user() == encoded => records,
            other => other.insert(Records::open(self.reader, encoded)?),
        };
        let mut is_valid = records.cursor.seek(&self.target)?;
        while is_valid {
            let (record_key, record) = records.cursor.entry();
            let (user, ts) = split_key(record_key)?;
            if user != records.user() {
                break;
            }
            if let ControlFlow::Break(found) = visit(Write::parse(record)?, ts) {
                return Ok(Some(found));
            }
            is_valid = records.cursor.next()?;
        }
        Ok(None)
    }
}

/// Creates the error for a put without its value. Both are written together, and deleted together.
pub(crate) fn value_is_missing(start_ts: Timestamp) -> Error {
    Error::corrupt("write", format!("the value that was put at {start_ts} is missing"))
}
