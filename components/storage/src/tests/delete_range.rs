//! Tests of deleting a range of transactional keys.

use bytes::Bytes;
use engine::{Cf, Op};
use proto::kvrpcpb::Context;

use super::fixture::{Builder, Row, lock, value, wait, write};
use crate::mvcc::WriteKind::{Put, Rollback};
use crate::mvcc::encode_key;
use crate::txn::DeleteRange;
use crate::txn::delete_range::RECORDS_PER_WRITE;

fn version(key: &[u8], start_ts: u64, commit_ts: u64) -> [Row; 2] {
    [value(key, start_ts, b"v"), write(key, commit_ts, Put, start_ts)]
}

fn range(version: u64) -> DeleteRange {
    DeleteRange { start: Bytes::from("b"), end: Bytes::from("y"), version: version.into() }
}

#[test]
fn delete_range_keeps_records_that_secondaries_need() {
    let stays = [
        version(b"a", 8, 9),
        [lock(b"cc", b"a", Put, 21, 0), value(b"cc", 21, b"v")],
        version(b"e", 15, 21),
        [lock(b"g", b"g", Put, 19, 0), value(b"g", 19, b"v")],
        [write(b"i", 18, Rollback, 18), write(b"jj", 18, Rollback, 18)],
        version(b"y", 8, 9),
    ]
    .concat();
    let goes = (b'b'..b'y').flat_map(|key| version(&[key], 8, 9)).chain(version(b"x", 19, 20));
    let builder = Builder::with(&goes.chain(stays.clone()).collect::<Vec<_>>());
    for _ in 0..2 {
        let has_remainder = wait(builder.kv.delete_range(&Context::default(), range(20))).unwrap();
        assert!(has_remainder);
        builder.check(&stays);
        assert_eq!((builder.lens(), builder.storage.writes()), ((5, 2, 5), 1));
    }
    assert!(wait(builder.kv.delete_range(&Context::default(), range(0))).is_err());
}

#[test]
fn paged_delete_range_deletes_oldest_version_first() {
    let key = vec![b'k'; 8000];
    let rows: Vec<Row> = (1..=100).flat_map(|ts| version(&key, 2 * ts, 2 * ts + 1)).collect();
    let builder = Builder::with(&rows);
    let context = Context::default();
    let reader = wait(builder.kv.storage().snapshot(&context)).unwrap();
    let first = wait(builder.kv.pipeline.read_phase(range(200), &reader, &crate::Unlimited))
        .unwrap()
        .1
        .0
        .writes;
    assert_eq!(
        first.ops()[0],
        Op::Delete { cf: Cf::Write, key: encode_key(&key, 3.into()).into() }
    );
    assert!(
        matches!(first.ops().last(), Some(Op::DeleteRange { .. })),
        "backups detect the deletion by this range delete"
    );
    wait(builder.kv.delete_range(&context, range(200))).unwrap();
    assert_eq!((builder.lens(), builder.storage.writes()), ((1, 0, 1), 2));
}

#[test]
fn a_range_with_many_records_is_deleted_in_several_writes() {
    let record = |number| write(format!("k{number:06}").as_bytes(), 9, Put, 8);
    let rows: Vec<Row> = (0..=RECORDS_PER_WRITE).map(record).collect();
    let builder = Builder::with(&rows);
    let has_remainder = wait(builder.kv.delete_range(&Context::default(), range(20))).unwrap();
    assert!(!has_remainder);
    assert_eq!((builder.lens(), builder.storage.writes()), ((0, 0, 0), 2));
}
