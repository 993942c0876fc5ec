//! The course's tests of project 4A: reading and writing versions.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Op};
use proto::kvrpcpb::Context;

use super::fixture::{Builder, Row, value, wait, write};
use crate::backend::{Reader, Storage};
use crate::mvcc::{Lock, MvccTxn, Write, WriteKind, encode_key};

const KEY: &[u8] = &[16, 240];

fn reader(rows: &[Row]) -> Arc<dyn Reader> {
    wait(Builder::with(rows).storage.snapshot(&Context::default())).unwrap()
}

fn single() -> Vec<Row> {
    vec![value(KEY, 40, &[1, 2, 3]), write(KEY, 42, WriteKind::Put, 40)]
}

fn two() -> Vec<Row> {
    let second = [value(KEY, 50, &[255, 0, 255]), write(KEY, 52, WriteKind::Put, 50)];
    [single(), second.to_vec()].concat()
}

fn deleted() -> Vec<Row> {
    [single(), vec![write(KEY, 52, WriteKind::Delete, 50)]].concat()
}

/// Returns the lock for two of the tests.
fn sample_lock() -> Lock {
    let primary = Bytes::from_static(&[16]);
    Lock { primary, kind: WriteKind::Rollback, ts: 100.into(), ttl: 100_000, ..Lock::default() }
}

fn put_op(cf: Cf, key: Vec<u8>, value: Vec<u8>) -> Op {
    Op::Put { cf, key: key.into(), value: value.into() }
}

/// Returns what a transaction with this start timestamp reads.
fn get_value(rows: &[Row], start_ts: u64, key: &[u8]) -> Option<Bytes> {
    MvccTxn::new(&*reader(rows), start_ts.into()).get_value(key).unwrap()
}

/// A lock is in `lock` under the plain user key, because a key has at most one.
#[test]
fn put_lock() {
    let reader = reader(&[]);
    let mut txn = MvccTxn::new(&*reader, 42.into());
    txn.put_lock(&Bytes::from_static(&[1]), &sample_lock());
    let record = [16, 3, 0, 0, 0, 0, 0, 0, 0, 100, 0, 0, 0, 0, 0, 1, 134, 160];
    assert_eq!(txn.writes(), [put_op(Cf::Lock, vec![1], record.to_vec())]);
}

/// A write record is in `write` under the user key and the given timestamp.
#[test]
fn put_write() {
    let reader = reader(&[]);
    let mut txn = MvccTxn::new(&*reader, 0.into());
    txn.put_write(KEY, 0.into(), Write { kind: WriteKind::Delete, start_ts: 100.into() });
    let record = [2, 0, 0, 0, 0, 0, 0, 0, 100];
    assert_eq!(txn.writes(), [put_op(Cf::Write, encode_key(KEY, 0.into()), record.to_vec())]);
}

/// A value is in `default` under the start timestamp, because the commit timestamp does not exist yet.
#[test]
fn put_value() {
    let reader = reader(&[]);
    let mut txn = MvccTxn::new(&*reader, 453_325_345.into());
    let fibonacci = [1, 1, 2, 3, 5, 8, 13];
    txn.put_value(&[32], Bytes::copy_from_slice(&fibonacci));
    let key = encode_key(&[32], 453_325_345.into());
    assert_eq!(txn.writes(), [put_op(Cf::Default, key, fibonacci.to_vec())]);
}

/// A lock is in `lock` under the plain user key, because a key has at most one.
#[test]
fn get_lock() {
    let lock = sample_lock();
    let row = super::fixture::lock(&[1], &lock.primary, lock.kind, lock.ts.get(), lock.ttl);
    let reader = reader(&[row]);
    let txn = MvccTxn::new(&*reader, 42.into());
    assert_eq!(txn.get_lock(&[1]).unwrap(), Some(lock));
    assert_eq!(txn.get_lock(&[2]).unwrap(), None);
}

/// A lock is in `lock` under the plain user key, because a key has at most one.
#[test]
fn delete_lock() {
    let reader = reader(&[]);
    let mut txn = MvccTxn::new(&*reader, 42.into());
    txn.delete_lock(&Bytes::from_static(&[1]));
    assert_eq!(txn.writes(), [Op::Delete { cf: Cf::Lock, key: Bytes::from_static(&[1]) }]);
}

/// A value is in `default` under the start timestamp, because the commit timestamp does not exist yet.
#[test]
fn delete_value() {
    let reader = reader(&[]);
    let mut txn = MvccTxn::new(&*reader, 63_454_245.into());
    txn.delete_value(&[17, 255, 0]);
    let key = encode_key(&[17, 255, 0], 63_454_245.into()).into();
    assert_eq!(txn.writes(), [Op::Delete { cf: Cf::Default, key }]);
}

/// A read follows the visible write record to the value under its start timestamp.
#[test]
fn get_value_simple() {
    assert_eq!(get_value(&single(), 43, KEY).unwrap()[..], [1, 2, 3]);
}

/// A key without records has no value, whatever its neighbours have.
#[test]
fn get_value_missing() {
    assert_eq!(get_value(&single(), 43, &[16, 241]), None);
}

/// A value is invisible before its commit timestamp, even after its start timestamp.
#[test]
fn get_value_too_early() {
    assert_eq!(get_value(&single(), 41, KEY), None);
}

/// A read at exactly a commit timestamp sees that commit.
#[test]
fn get_value_overwritten() {
    assert_eq!(get_value(&two(), 52, KEY).unwrap()[..], [255, 0, 255]);
}

/// A read does not see a commit with a later timestamp than its own.
#[test]
fn get_value_not_overwritten() {
    assert_eq!(get_value(&two(), 50, KEY).unwrap()[..], [1, 2, 3]);
}

/// A delete hides all older versions.
#[test]
fn get_value_deleted() {
    assert_eq!(get_value(&deleted(), 500, KEY), None);
}

/// A read does not see a commit with a later timestamp than its own.
#[test]
fn get_value_not_deleted() {
    assert_eq!(get_value(&deleted(), 45, KEY).unwrap()[..], [1, 2, 3]);
}

/// A transaction's record is found by the start timestamp in it, and not by the timestamp in its key.
#[test]
fn current_write() {
    let reader = reader(&two());
    let of = |start_ts| MvccTxn::new(&*reader, start_ts).current_write(KEY).unwrap();
    let put = |start_ts| Write { kind: WriteKind::Put, start_ts };
    assert_eq!(of(50.into()), Some((put(50.into()), 52.into())));
    assert_eq!(of(40.into()), Some((put(40.into()), 42.into())));
    assert_eq!(of(41.into()), None);
}

/// The newest record of exactly this key is found, whatever its kind and the reader's timestamp.
#[test]
fn most_recent_write() {
    let newest = |rows: &[Row], start_ts, key: &[u8]| {
        MvccTxn::new(&*reader(rows), start_ts).most_recent_write(key).unwrap()
    };
    let put = Write { kind: WriteKind::Put, start_ts: 50.into() };
    assert_eq!(newest(&[], 50.into(), KEY), None);
    assert_eq!(newest(&two(), 50.into(), KEY), Some((put, 52.into())));
    assert_eq!(newest(&two(), 50.into(), &[16]), None, "a prefix of a key is a different key");
    let deleted = newest(&deleted(), 50.into(), KEY);
    assert_eq!(deleted, Some((Write { kind: WriteKind::Delete, start_ts: 50.into() }, 52.into())));
    assert_eq!(newest(&two(), 5000.into(), KEY), Some((put, 52.into())));
    assert_eq!(
        newest(&two(), 1.into(), KEY),
        Some((put, 52.into())),
        "regardless of the start timestamp"
    );
}
