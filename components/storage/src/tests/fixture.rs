//! Common parts of the tests of commands: a storage that records writes, rows in the notation of
//! the course, and a function that waits for a future without a runtime.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use engine::{Cf, KeyRange, Op, WriteBatch};
use parking_lot::Mutex;
use proto::kvrpcpb::Context;
pub(super) use test_support::futures::wait;

use crate::backend::{Changes, Pending, Storage};
use crate::mvcc::{Lock, Write, WriteKind, decode_user_key, encode_key, split_key};
use crate::pipeline::{Command, Response};
use crate::testing::Wrapper;
use crate::txn::{CheckStatus, Commit, Mutation, Prewrite, Rollback};
use crate::{KeyError, Kv, Limits, Result, Standalone};

/// A storage in memory that records which keys the commands have written, and checks that they held
/// the latches.
pub(super) struct Recorder {
    inner: Standalone,
    written: Mutex<BTreeSet<(Cf, Bytes)>>,
    writes: AtomicUsize,
}

impl Recorder {
    pub(super) fn new() -> Arc<Self> {
        let inner = Standalone::in_memory();
        Arc::new(Recorder { inner, written: Mutex::default(), writes: AtomicUsize::new(0) })
    }

    /// Returns all entries of a column family in order.
    pub(super) fn rows(&self, cf: Cf) -> Vec<(Bytes, Bytes)> {
        let reader = wait(self.inner.snapshot(&Context::default())).unwrap();
        let mut cursor = reader.cursor(cf, KeyRange::ALL).unwrap();
        let mut rows = Vec::new();
        let mut is_valid = cursor.seek_to_first().unwrap();
        while is_valid {
            let key = Bytes::copy_from_slice(cursor.key());
            rows.push((key, Bytes::copy_from_slice(cursor.value())));
            is_valid = cursor.next().unwrap();
        }
        rows
    }

    /// Returns the number of writes.
    pub(super) fn writes(&self) -> usize {
        self.writes.load(Ordering::Relaxed)
    }

    fn note(&self, changes: &Changes) {
        self.writes.fetch_add(1, Ordering::Relaxed);
        let mut written = self.written.lock();
        for op in changes.batch.ops() {
            let (Op::Put { cf, key, .. }
            | Op::Delete { cf, key }
            | Op::DeleteRange { cf, start: key, .. }) = op;
            // A raw write has the latch of the key as it is.
            if let Some(latches) = changes.latches.as_ref().filter(|held| !held.covers(key)) {
                let user_key = match cf {
                    Cf::Default | Cf::Write => decode_user_key(key).unwrap(),
                    Cf::Lock | Cf::Raw | Cf::Expiry | Cf::Local => key.to_vec(),
                };
                assert!(latches.covers(&user_key), "{user_key:?} was written without its latch");
            }
            written.insert((*cf, key.clone()));
        }
    }
}

impl Wrapper for Recorder {
    fn inner(&self) -> &dyn Storage {
        &self.inner
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        self.note(&changes);
        self.inner.write(context, changes)
    }
}

/// A record in a column family.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Row {
    cf: Cf,
    key: Bytes,
    value: Bytes,
}

impl Row {
    pub(super) fn of_lock(key: &[u8], lock: &Lock) -> Row {
        Row { cf: Cf::Lock, key: Bytes::copy_from_slice(key), value: lock.to_bytes().into() }
    }

    pub(super) fn of_write(key: &[u8], ts: u64, write: Write, short_value: Option<&[u8]>) -> Row {
        let value = write.to_bytes_with_value(short_value).into();
        Row { cf: Cf::Write, key: encode_key(key, ts.into()).into(), value }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = || Some((decode_user_key(&self.key).ok()?, split_key(&self.key).ok()?.1));
        match (self.cf, version()) {
            (Cf::Default, Some((key, ts))) => {
                write!(f, "the value {:?} of key {key:?} at {ts}", &self.value[..])
            }
            (Cf::Write, Some((key, ts))) => {
                let record = Write::parse_with_value(&self.value).ok();
                write!(f, "the record {record:?} of key {key:?} at {ts}")
            }
            _ => {
                write!(f, "the lock {:?} on key {:?}", Lock::parse(&self.value).ok(), &self.key[..])
            }
        }
    }
}

/// D(key, ts) = value.
pub(super) fn value(key: &[u8], ts: u64, value: &[u8]) -> Row {
    let value = Bytes::copy_from_slice(value);
    Row { cf: Cf::Default, key: encode_key(key, ts.into()).into(), value }
}

/// W(key, ts) = kind(start).
pub(super) fn write(key: &[u8], ts: u64, kind: WriteKind, start_ts: u64) -> Row {
    Row::of_write(key, ts, Write { kind, start_ts: start_ts.into() }, None)
}

/// W(key, ts) = put(start) with a short value.
pub(super) fn short_put(key: &[u8], ts: u64, start_ts: u64, value: &[u8]) -> Row {
    Row::of_write(key, ts, Write { kind: WriteKind::Put, start_ts: start_ts.into() }, Some(value))
}

/// L(key) = (primary, kind, ts, ttl).
pub(super) fn lock(key: &[u8], primary: &[u8], kind: WriteKind, ts: u64, ttl: u64) -> Row {
    let lock = Lock {
        primary: Bytes::copy_from_slice(primary),
        ts: ts.into(),
        ttl,
        kind,
        ..Lock::default()
    };
    Row::of_lock(key, &lock)
}

/// Returns the keys for a command.
pub(super) fn keys(keys: &[&[u8]]) -> Vec<Bytes> {
    keys.iter().map(|key| Bytes::copy_from_slice(key)).collect()
}

pub(super) fn put(key: &[u8], value: &[u8]) -> Mutation {
    Mutation::Put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
}

pub(super) fn delete(key: &[u8]) -> Mutation {
    Mutation::Delete(Bytes::copy_from_slice(key))
}

/// Returns the limits with which all values are in `default`, as in the course.
pub(super) fn course_limits() -> Limits {
    Limits { short_value_bytes: 0, ..Limits::default() }
}

/// A server with a storage in memory. Its first request has the start timestamp 100.
pub(super) struct Builder {
    pub(super) kv: Kv,
    pub(super) storage: Arc<Recorder>,
    ts: u64,
}

impl Builder {
    pub(super) fn new() -> Self {
        let storage = Recorder::new();
        Builder { kv: Kv::new(Arc::clone(&storage) as _, course_limits()), storage, ts: 99 }
    }

    /// Creates a server with these records.
    pub(super) fn with(rows: &[Row]) -> Self {
        let builder = Builder::new();
        let mut batch = WriteBatch::new();
        for row in rows {
            batch.put(row.cf, row.key.clone(), row.value.clone());
        }
        if !batch.is_empty() {
            let changes = Changes::blind(batch);
            wait(builder.storage.inner.write(&Context::default(), changes)).unwrap();
        }
        builder
    }

    pub(super) fn next_ts(&mut self) -> u64 {
        self.ts += 1;
        self.ts
    }

    /// Returns a request with the next start timestamp.
    pub(super) fn prewrite(&mut self, mutations: &[Mutation]) -> Prewrite {
        let primary = Bytes::from_static(&[1]);
        Prewrite {
            mutations: mutations.to_vec(),
            primary,
            start_ts: self.next_ts().into(),
            ttl: 0,
            ..Default::default()
        }
    }

    pub(super) fn commit(&mut self, of: &[&[u8]]) -> Commit {
        let start_ts = self.next_ts();
        Commit { keys: keys(of), start_ts: start_ts.into(), commit_ts: (start_ts + 10).into() }
    }

    pub(super) fn rollback(&mut self, of: &[&[u8]]) -> Rollback {
        Rollback { keys: keys(of), start_ts: self.next_ts().into() }
    }

    pub(super) fn check_status(&mut self, primary: &[u8]) -> CheckStatus {
        let low = self.next_ts();
        let lock_ts = (5 << 40) + low;
        let current_ts = (6 << 40) + low;
        CheckStatus {
            primary: Bytes::copy_from_slice(primary),
            lock_ts: lock_ts.into(),
            current_ts: current_ts.into(),
            ..Default::default()
        }
    }

    pub(super) fn run<C: Command>(&self, command: C) -> Result<Response<C>> {
        wait(self.kv.run(&Context::default(), command))
    }

    /// Runs a prewrite, and returns its conflicts.
    pub(super) fn conflicts(&self, prewrite: Prewrite) -> Result<Vec<KeyError>> {
        Ok(self.run(prewrite)?.into_errors())
    }

    /// Runs a prewrite without its check, which rejects a key that appears twice. Two
    /// tests of the course contain such a prewrite.
    pub(super) fn run_unchecked(&self, prewrite: Prewrite) -> Result<Vec<KeyError>> {
        Ok(wait(self.kv.pipeline.perform((&Context::default()).into(), prewrite))?.into_errors())
    }

    /// Runs a command that the state of a key does not permit. Returns the key error.
    #[track_caller]
    pub(super) fn rejected<C: Command>(&self, command: C) -> KeyError
    where
        Response<C>: std::fmt::Debug,
    {
        let error =
            self.run(command).expect_err("the command must be rejected, but its response is");
        error.as_key_error().unwrap_or_else(|| panic!("{error}")).clone()
    }

    /// Returns the number of records in `default`, `lock` and `write`.
    pub(super) fn lens(&self) -> (usize, usize, usize) {
        let len = |cf| self.storage.rows(cf).len();
        (len(Cf::Default), len(Cf::Lock), len(Cf::Write))
    }

    /// Checks the number of records in `default`, `lock` and `write`.
    #[track_caller]
    pub(super) fn check_lens(&self, want: (usize, usize, usize)) {
        assert_eq!(self.lens(), want, "the numbers of values, locks and write records afterwards");
    }

    fn bytes_of(&self, row: &Row) -> Option<Bytes> {
        let rows = self.storage.rows(row.cf);
        rows.into_iter().find(|(key, _)| *key == row.key).map(|(_, value)| value)
    }

    /// Checks that these records exist.
    #[track_caller]
    pub(super) fn check(&self, rows: &[Row]) {
        for row in rows {
            let found = self.bytes_of(row).map(|value| Row { value, ..row.clone() }.to_string());
            let found = found.unwrap_or_else(|| "nothing".to_owned());
            assert!(
                self.bytes_of(row).as_ref() == Some(&row.value),
                "There must be {row}, but there is {found}."
            );
        }
    }

    /// Checks that these records exist, and no others.
    #[track_caller]
    pub(super) fn check_all(&self, rows: &[Row]) {
        let rows_of =
            |cf| self.storage.rows(cf).into_iter().map(move |(key, value)| Row { cf, key, value });
        let found: Vec<Row> =
            [Cf::Default, Cf::Lock, Cf::Write].into_iter().flat_map(rows_of).collect();
        if let Some(missing) = rows.iter().find(|row| !found.contains(row)) {
            self.check(std::slice::from_ref(missing));
        }
        if let Some(extra) = found.iter().find(|row| !rows.contains(row)) {
            panic!("There must not be {extra}.");
        }
    }

    /// Checks that these records exist and were not written again, not even with the same bytes.
    #[track_caller]
    pub(super) fn check_untouched(&self, rows: &[Row]) {
        self.check(rows);
        let written = self.storage.written.lock();
        for row in rows {
            assert!(
                !written.contains(&(row.cf, row.key.clone())),
                "The command must not write {row} again."
            );
        }
    }
}
