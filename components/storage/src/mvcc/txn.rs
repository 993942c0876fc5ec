//! Reads the data for a transaction, and collects its changes.

use bytes::Bytes;
use engine::{Cf, Op, WriteBatch};
use proto::Timestamp;

use super::key::encode_key;
use super::lock::Lock;
use super::reader::MvccReader;
use super::write::Write;
use crate::backend::Reader;
use crate::error::Result;

/// Converts the locks, values and records of a transaction to puts and deletes in column families.
///
/// Reads return the state of the snapshot, and not the collected changes, which are written
/// together at the end.
pub struct MvccTxn<'a> {
    reader: MvccReader<'a>,
    start_ts: Timestamp,
    writes: WriteBatch,
}

impl<'a> MvccTxn<'a> {
    /// Creates the reader for the transaction with this start timestamp.
    pub fn new(reader: &'a dyn Reader, start_ts: Timestamp) -> Self {
        let reader = MvccReader::new(reader);
        MvccTxn { reader, start_ts, writes: WriteBatch::new() }
    }

    /// Returns the start timestamp.
    pub fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    /// Returns the reader, for reads that do not depend on the transaction.
    pub fn reader(&mut self) -> &mut MvccReader<'a> {
        &mut self.reader
    }

    /// Returns the collected changes in order.
    pub fn writes(&self) -> &[Op] {
        self.writes.ops()
    }

    /// Returns the collected changes.
    pub fn into_writes(self) -> WriteBatch {
        self.writes
    }

    /// Writes the lock on a key.
    pub fn put_lock(&mut self, user_key: &Bytes, lock: &Lock) {
        self.writes.put(Cf::Lock, user_key.clone(), lock.to_bytes());
    }

    /// Writes the lock on a primary key, with the secondary keys of an async commit.
    pub fn put_primary_lock(&mut self, lock: &Lock, secondaries: &[Bytes]) {
        self.writes.put(
            Cf::Lock,
            lock.primary.clone(),
            lock.to_bytes_with_secondaries(secondaries),
        );
    }

    /// Deletes the lock on a key.
    pub fn delete_lock(&mut self, user_key: &Bytes) {
        self.writes.delete(Cf::Lock, user_key.clone());
    }

    /// Returns the lock on a key, of this or another transaction.
    pub fn get_lock(&self, user_key: &[u8]) -> Result<Option<Lock>> {
        self.reader.lock(user_key)
    }

    /// Writes the value that becomes visible with the commit.
    pub fn put_value(&mut self, user_key: &[u8], value: Bytes) {
        self.writes.put(Cf::Default, encode_key(user_key, self.start_ts), value);
    }

    /// Deletes a value that is not committed.
    pub fn delete_value(&mut self, user_key: &[u8]) {
        self.writes.delete(Cf::Default, encode_key(user_key, self.start_ts));
    }

    /// Returns the value of a key at the start timestamp.
    pub fn get_value(&mut self, user_key: &[u8]) -> Result<Option<Bytes>> {
        self.reader.value(user_key, self.start_ts)
    }

    /// Writes a commit or rollback record with the timestamp `ts`.
    pub fn put_write(&mut self, user_key: &[u8], ts: Timestamp, write: Write) {
        self.writes.put(Cf::Write, encode_key(user_key, ts), write.to_bytes());
    }

    /// Writes the commit record that replaces `lock`.
    pub fn put_commit(&mut self, user_key: &[u8], commit_ts: Timestamp, lock: &Lock) {
        let write = Write { kind: lock.kind, start_ts: self.start_ts };
        let record = write.to_bytes_with_value(lock.short_value.as_deref());
        self.writes.put(Cf::Write, encode_key(user_key, commit_ts), record);
    }

    /// Returns this transaction's record on a key, and its timestamp.
    pub fn current_write(&mut self, user_key: &[u8]) -> Result<Option<(Write, Timestamp)>> {
        self.reader.write_of(user_key, self.start_ts)
    }

    /// Returns the newest record on a key of any transaction, and its timestamp.
    pub fn most_recent_write(&mut self, user_key: &[u8]) -> Result<Option<(Write, Timestamp)>> {
        self.reader.newest_write(user_key)
    }
}
