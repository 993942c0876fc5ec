//! Percolator's protocol on three sorted maps. After each step, the store must have given the same response as the model,
//! and must hold the same records.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;

use super::{KEYS, kind_of};
use crate::backend::{Changes, Storage as _};
use crate::mvcc::{Lock, MvccReader, MvccTxn, Row, Write, WriteKind};
use crate::tests::fixture::{self, Builder, wait};
use crate::txn::{
    CheckStatus, Commit, Get, Mutation, Prewrite, ResolveLock, Rollback, Scan, TxnStatus,
};
use crate::{KeyError, Kv, Limits, Result};

/// A shorter value is stored in its lock and its commit record.
pub(super) const SHORT_BYTES: usize = 4;

type Key = &'static str;

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    /// A value with this length.
    Put(usize),
    Delete,
    Lock,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Writes the records of a transaction that is committed at some timestamp, or rolled back.
    Record {
        key: Key,
        start_ts: u64,
        commit: Option<(Change, u64)>,
    },
    /// Writes a lock and a value, unless the key is locked.
    PutLock {
        key: Key,
        start_ts: u64,
    },
    /// Deletes a lock and its value.
    DeleteLock {
        key: Key,
    },
    /// Calls all functions of the reader.
    Read {
        key: Key,
        ts: u64,
    },
    Get {
        key: Key,
        version: u64,
    },
    Prewrite {
        start_ts: u64,
        changes: Vec<(Key, Change)>,
        primary: Key,
        ttl: u64,
    },
    Commit {
        start_ts: u64,
        commit_ts: u64,
        keys: Vec<Key>,
    },
    Rollback {
        start_ts: u64,
        keys: Vec<Key>,
    },
    /// All transactions have started in the millisecond zero.
    CheckStatus {
        start_ts: u64,
        key: Key,
        now_ms: u64,
    },
    Resolve {
        start_ts: u64,
        commit_ts: Option<u64>,
    },
    Scan {
        start: Key,
        limit: u32,
        version: u64,
    },
}

/// A key error, as far as the protocol determines it.
#[derive(Debug, PartialEq)]
enum Rejection {
    Locked { key: Bytes, lock: Box<Lock> },
    Conflict { key: Bytes, conflict_ts: u64 },
    Retryable,
    Abort,
    PrimaryMismatch,
}

impl From<KeyError> for Rejection {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the course has no other errors")]
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Locked(it) => Rejection::Locked { key: it.key, lock: it.lock.into() },
            KeyError::Conflict(it) => {
                Rejection::Conflict { key: it.key, conflict_ts: it.conflict_ts.get() }
            }
            KeyError::Retryable(_) => Rejection::Retryable,
            KeyError::Abort(_) => Rejection::Abort,
            KeyError::PrimaryMismatch(_) => Rejection::PrimaryMismatch,
            other => panic!("No request of the course fails with: {other}"),
        }
    }
}

type Response<T = ()> = std::result::Result<T, Rejection>;

fn value_of(change: Change, start_ts: u64) -> Option<Bytes> {
    let Change::Put(length) = change else { return None };
    Some(start_ts.to_string().bytes().cycle().take(length).collect())
}

#[derive(Clone, Default)]
struct Model {
    locks: BTreeMap<Key, Lock>,
    /// By key and timestamp: the record, and its short value.
    writes: BTreeMap<(Key, u64), (Write, Option<Bytes>)>,
    values: BTreeMap<(Key, u64), Bytes>,
}

impl Model {
    /// Returns the records of a key, from `newest` to the oldest.
    fn records(&self, key: Key, newest: u64) -> impl Iterator<Item = (Write, u64)> {
        self.writes.range((key, 0)..=(key, newest)).rev().map(|((_, ts), (write, _))| (*write, *ts))
    }

    fn record_of(&self, key: Key, start_ts: u64) -> Option<(Write, u64)> {
        self.records(key, u64::MAX).find(|(write, _)| write.start_ts.get() == start_ts)
    }

    fn commit_of(&self, key: Key, start_ts: u64) -> Option<u64> {
        let (write, ts) = self.record_of(key, start_ts)?;
        (write.kind != WriteKind::Rollback).then_some(ts)
    }

    fn lock_of(&self, key: Key, start_ts: u64) -> Option<&Lock> {
        self.locks.get(key).filter(|lock| lock.ts.get() == start_ts)
    }

    fn value(&self, key: Key, version: u64) -> Option<Bytes> {
        let changes = |write: &Write| matches!(write.kind, WriteKind::Put | WriteKind::Delete);
        let (write, ts) = self.records(key, version).find(|(write, _)| changes(write))?;
        let long = self.values.get(&(key, write.start_ts.get()));
        self.writes[&(key, ts)].1.as_ref().or(long).cloned()
    }

    fn get(&self, key: Key, version: u64) -> Response<Option<Bytes>> {
        match self.locks.get(key) {
            Some(lock) if lock.ts.get() <= version && lock.kind != WriteKind::Lock => {
                Err(Rejection::Locked { key: key.into(), lock: lock.clone().into() })
            }
            Some(_) | None => Ok(self.value(key, version)),
        }
    }

    fn lock(&mut self, key: Key, change: Change, lock: Lock) {
        let mut short_value = value_of(change, lock.ts.get());
        let long = short_value.take_if(|value| value.len() >= SHORT_BYTES);
        self.values.extend(long.map(|value| ((key, lock.ts.get()), value)));
        self.locks.insert(key, Lock { kind: kind_of(change), short_value, ..lock });
    }

    fn conflict(&self, key: Key, start_ts: u64) -> Option<Rejection> {
        if let Some(lock) = self.locks.get(key) {
            let locked = Rejection::Locked { key: key.into(), lock: lock.clone().into() };
            return (lock.ts.get() != start_ts).then_some(locked);
        }
        let stops =
            |write: &Write| write.kind != WriteKind::Rollback || write.start_ts.get() == start_ts;
        let (_, conflict_ts) =
            self.records(key, u64::MAX).find(|(write, ts)| *ts >= start_ts && stops(write))?;
        Some(Rejection::Conflict { key: key.into(), conflict_ts })
    }

    fn prewrite(&mut self, changes: &[(Key, Change)], lock: &Lock) -> Vec<Rejection> {
        let start_ts = lock.ts.get();
        if changes.iter().any(|(key, _)| self.commit_of(key, start_ts).is_some()) {
            return Vec::new();
        }
        let conflicts: Vec<_> =
            changes.iter().filter_map(|(key, _)| self.conflict(key, start_ts)).collect();
        for (key, change) in changes {
            if conflicts.is_empty() && !self.locks.contains_key(key) {
                self.lock(key, *change, lock.clone());
            }
        }
        conflicts
    }

    fn commit(&mut self, key: Key, start_ts: u64, commit_ts: u64) -> Response {
        let Some(Lock { kind, short_value, .. }) = self.lock_of(key, start_ts).cloned() else {
            let committed_at = self.commit_of(key, start_ts).ok_or(Rejection::Retryable)?;
            return if committed_at == commit_ts { Ok(()) } else { Err(Rejection::Abort) };
        };
        if self.writes.get(&(key, commit_ts)).is_some_and(|(it, _)| it.kind != WriteKind::Rollback)
        {
            return Err(Rejection::Abort);
        }
        self.locks.remove(key);
        self.writes
            .insert((key, commit_ts), (Write { kind, start_ts: start_ts.into() }, short_value));
        Ok(())
    }

    fn rollback(&mut self, key: Key, start_ts: u64) -> Response {
        if self.commit_of(key, start_ts).is_some() {
            return Err(Rejection::Abort);
        }
        if self.lock_of(key, start_ts).is_some() {
            self.locks.remove(key);
            self.values.remove(&(key, start_ts));
        }
        let rollback = Write { kind: WriteKind::Rollback, start_ts: start_ts.into() };
        self.writes.entry((key, start_ts)).or_insert((rollback, None));
        Ok(())
    }

    /// Returns `None` for a transaction that is alive.
    fn check_status(
        &mut self,
        key: Key,
        start_ts: u64,
        now_ms: u64,
    ) -> Response<Option<TxnStatus>> {
        if let Some(commit_ts) = self.commit_of(key, start_ts) {
            return Ok(Some(TxnStatus::Committed { commit_ts: commit_ts.into() }));
        }
        let status = match self.lock_of(key, start_ts) {
            Some(lock) if lock.primary != key => return Err(Rejection::PrimaryMismatch),
            Some(lock) if now_ms < lock.ttl => return Ok(None),
            Some(_) => TxnStatus::Expired,
            None if self.record_of(key, start_ts).is_some() => TxnStatus::RolledBack,
            None => TxnStatus::NeverSeen,
        };
        self.rollback(key, start_ts).map(|()| Some(status))
    }

    fn resolve(&mut self, start_ts: u64, commit_ts: Option<u64>) {
        for key in KEYS {
            // A lock whose commit timestamp is taken is rolled back.
            if self.lock_of(key, start_ts).is_some()
                && commit_ts.is_none_or(|commit_ts| self.commit(key, start_ts, commit_ts).is_err())
            {
                self.rollback(key, start_ts).expect("a locked key is not committed");
            }
        }
    }

    /// Changes all keys in their order, or none.
    fn atomically(
        &mut self,
        keys: &[Key],
        change: impl Fn(&mut Model, Key) -> Response,
    ) -> Response {
        let mut next = self.clone();
        KEYS.into_iter()
            .filter(|key| keys.contains(key))
            .try_for_each(|key| change(&mut next, key))?;
        *self = next;
        Ok(())
    }

    fn rows(&self) -> Vec<fixture::Row> {
        let values =
            self.values.iter().map(|((key, ts), value)| fixture::value(key.as_bytes(), *ts, value));
        let locks =
            self.locks.iter().map(|(key, lock)| fixture::Row::of_lock(key.as_bytes(), lock));
        let writes = self.writes.iter().map(|((key, ts), (write, short_value))| {
            fixture::Row::of_write(key.as_bytes(), *ts, *write, short_value.as_deref())
        });
        values.chain(locks).chain(writes).collect()
    }
}

/// A store and its model.
struct Pair {
    builder: Builder,
    model: Model,
}

pub(super) fn play(steps: &[Step]) {
    let mut builder = Builder::new();
    let limits = Limits { short_value_bytes: SHORT_BYTES, ..Limits::default() };
    builder.kv = Kv::new(Arc::clone(&builder.storage) as _, limits);
    let mut pair = Pair { builder, model: Model::default() };
    for step in steps {
        pair.play(step);
        if !matches!(step, Step::Read { .. } | Step::Get { .. } | Step::Scan { .. }) {
            pair.builder.check_all(&pair.model.rows());
        }
    }
}

#[track_caller]
fn compare<T: Debug + PartialEq>(found: Result<T>, expected: &Response<T>) {
    let key_error =
        |error: crate::Error| error.as_key_error().unwrap_or_else(|| panic!("{error}")).clone();
    let found = found.map_err(|error| Rejection::from(key_error(error)));
    assert!(found == *expected, "The last step must return {expected:?}, but returns {found:?}.");
}

fn bytes_of(keys: &[Key]) -> Vec<Bytes> {
    keys.iter().map(|key| Bytes::from(*key)).collect()
}

impl Pair {
    fn play(&mut self, step: &Step) {
        let Pair { builder, model } = self;
        let context = &Context::default();
        match *step {
            Step::Record { key, start_ts, commit } => self.record(key, start_ts, commit),
            Step::PutLock { key, start_ts } => self.put_lock(key, start_ts),
            Step::DeleteLock { key } => self.delete_lock(key),
            Step::Read { key, ts } => self.read(key, ts),
            Step::Get { key, version } => {
                let get = Get::new(key.into(), version.into());
                compare(wait(builder.kv.read(context, get)), &model.get(key, version));
            }
            Step::Prewrite { start_ts, ref changes, primary, ttl } => {
                self.prewrite(
                    changes,
                    &Lock { primary: primary.into(), ts: start_ts.into(), ttl, ..Lock::default() },
                );
            }
            Step::Commit { start_ts, commit_ts, ref keys } => {
                let expected =
                    model.atomically(keys, |model, key| model.commit(key, start_ts, commit_ts));
                let commit = Commit {
                    keys: bytes_of(keys),
                    start_ts: start_ts.into(),
                    commit_ts: commit_ts.into(),
                };
                compare(builder.run(commit), &expected);
            }
            Step::Rollback { start_ts, ref keys } => {
                let expected = model.atomically(keys, |model, key| model.rollback(key, start_ts));
                compare(
                    builder.run(Rollback { keys: bytes_of(keys), start_ts: start_ts.into() }),
                    &expected,
                );
            }
            Step::CheckStatus { start_ts, key, now_ms } => {
                let current_ts = (now_ms * Timestamp::PER_MS).into();
                let check = CheckStatus {
                    primary: key.into(),
                    lock_ts: start_ts.into(),
                    current_ts,
                    ..CheckStatus::default()
                };
                let found = builder
                    .run(check)
                    .map(|it| Some(it).filter(|it| !matches!(it, TxnStatus::Alive(_))));
                compare(found, &model.check_status(key, start_ts, now_ms));
            }
            Step::Resolve { start_ts, commit_ts } => {
                model.resolve(start_ts, commit_ts);
                let resolve = ResolveLock::new(start_ts.into(), commit_ts.map(Timestamp::new));
                compare(wait(builder.kv.resolve_lock(context, resolve)), &Ok(()));
            }
            Step::Scan { start, limit, version } => self.scan(start, limit, version),
        }
    }

    /// Writes what a transaction collects.
    fn write(&self, start_ts: u64, change: impl FnOnce(&mut MvccTxn<'_>)) {
        let context = &Context::default();
        let reader = wait(self.builder.storage.snapshot(context)).unwrap();
        let mut txn = MvccTxn::new(&*reader, start_ts.into());
        change(&mut txn);
        wait(self.builder.storage.write(context, Changes::blind(txn.into_writes()))).unwrap();
    }

    /// Does nothing if a real transaction could not have left these records.
    fn record(&mut self, key: Key, start_ts: u64, commit: Option<(Change, u64)>) {
        let ts = commit.map_or(start_ts, |(_, commit_ts)| commit_ts);
        let has_traces = self.model.record_of(key, start_ts).is_some()
            || self.model.lock_of(key, start_ts).is_some();
        if has_traces || self.model.writes.contains_key(&(key, ts)) {
            return;
        }
        let kind = commit.map_or(WriteKind::Rollback, |(change, _)| kind_of(change));
        let write = Write { kind, start_ts: start_ts.into() };
        let mut short_value = commit.and_then(|(change, _)| value_of(change, start_ts));
        let long = short_value.take_if(|value| value.len() >= SHORT_BYTES);
        self.write(start_ts, |txn| {
            if let Some(value) = &long {
                txn.put_value(key.as_bytes(), value.clone());
            }
            match short_value.clone() {
                None => txn.put_write(key.as_bytes(), ts.into(), write),
                short_value => txn.put_commit(
                    key.as_bytes(),
                    ts.into(),
                    &Lock { kind, short_value, ..Lock::default() },
                ),
            }
        });
        self.model.values.extend(long.map(|value| ((key, start_ts), value)));
        self.model.writes.insert((key, ts), (write, short_value));
    }

    fn put_lock(&mut self, key: Key, start_ts: u64) {
        if self.model.locks.contains_key(key) || self.model.record_of(key, start_ts).is_some() {
            return;
        }
        let lock = Lock { primary: "b".into(), ts: start_ts.into(), ..Lock::default() };
        self.model.lock(key, Change::Put(SHORT_BYTES), lock);
        self.write(start_ts, |txn| {
            txn.put_lock(&key.into(), &self.model.locks[key]);
            txn.put_value(key.as_bytes(), self.model.values[&(key, start_ts)].clone());
        });
    }

    fn delete_lock(&mut self, key: Key) {
        let Some(lock) = self.model.locks.remove(key) else { return };
        self.model.values.remove(&(key, lock.ts.get()));
        self.write(lock.ts.get(), |txn| {
            txn.delete_lock(&key.into());
            txn.delete_value(key.as_bytes());
        });
    }

    fn read(&self, key: Key, ts: u64) {
        let snapshot = wait(self.builder.storage.snapshot(&Context::default())).unwrap();
        let mut reader = MvccReader::new(&*snapshot);
        let model = &self.model;
        let user_key = key.as_bytes();
        let typed = |(write, ts): (Write, u64)| (write, Timestamp::new(ts));
        compare(reader.lock(user_key), &Ok(model.locks.get(key).cloned()));
        compare(
            reader.write_at(user_key, ts.into()),
            &Ok(model.writes.get(&(key, ts)).map(|it| it.0)),
        );
        let mut visited = Vec::new();
        let visit = |write, ts| {
            visited.push((write, ts));
            ControlFlow::<()>::Continue(())
        };
        let walked = reader.walk(user_key, ts.into(), visit);
        compare(walked.map(|_| visited), &Ok(model.records(key, ts).map(typed).collect()));
        compare(reader.newest_write(user_key), &Ok(model.records(key, u64::MAX).next().map(typed)));
        compare(reader.value(user_key, ts.into()), &Ok(model.value(key, ts)));
        let starts = model.records(key, u64::MAX).map(|(write, _)| write.start_ts.get());
        for start_ts in starts.chain([ts]) {
            compare(
                reader.write_of(user_key, start_ts.into()),
                &Ok(model.record_of(key, start_ts).map(typed)),
            );
        }
    }

    fn prewrite(&mut self, changes: &[(Key, Change)], lock: &Lock) {
        let mutation =
            |&(key, change): &(Key, Change)| match (change, value_of(change, lock.ts.get())) {
                (_, Some(value)) => Mutation::Put(key.into(), value),
                (Change::Delete, None) => Mutation::Delete(key.into()),
                (_, None) => Mutation::Lock(key.into()),
            };
        let prewrite = Prewrite {
            mutations: changes.iter().map(mutation).collect(),
            primary: lock.primary.clone(),
            start_ts: lock.ts,
            ttl: lock.ttl,
            ..Prewrite::default()
        };
        let found = self.builder.conflicts(prewrite);
        let found = found.map(|errors| errors.into_iter().map(Rejection::from).collect());
        compare(found, &Ok(self.model.prewrite(changes, lock)));
    }

    fn scan(&self, start: Key, limit: u32, version: u64) {
        let row = |key: Key| {
            let found = self.model.get(key, version).transpose()?;
            Some(found.map(|value| (Bytes::from(key), value)))
        };
        let rows = KEYS.into_iter().filter(|key| *key >= start).filter_map(row);
        let scan = Scan { start: start.into(), limit, version: version.into(), ..Scan::default() };
        let convert = |row| match row {
            Row::Value { key, value } => Ok((key, value)),
            Row::Locked(locked) => Err(KeyError::Locked(locked).into()),
        };
        let found = wait(self.builder.kv.read(&Context::default(), scan));
        let found = found.map(|rows| rows.into_iter().map(convert).collect::<Vec<_>>());
        compare(found, &Ok(rows.take(limit as usize).collect()));
    }
}
