//! Tests of commands on regions.
//!
//! Two regions share an engine, and an encoded key separates them. They use the same reader as the
//! regions of a cluster.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Engine, Layout, MemoryEngine, Op, WriteBatch};
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::{Region, RegionEpoch};
use raftstore::RegionSnapshot;

use super::fixture::{delete, keys, put, wait};
use crate::backend::region_reader::{RegionReader, lock_key};
use crate::backend::{Changes, Pending, Reader, Storage, TermEpoch};
use crate::mvcc::{Direction, Row, encode_user_key};
use crate::raw::RawBatchGet;
use crate::raw::RawPut;
use crate::testing::Wrapper;
use crate::txn::{
    AcquireLocks, CheckStatus, Commit, DeleteRange, Get, LockTable, Mutation, PessimisticLock,
    Prewrite, ReleaseLocks, ResolveLock, Rollback, Scan, TxnStatus,
};
use crate::{Error, Kv, Limits, RegionError, Result, Standalone};

/// The user key at which the second region starts.
const BOUNDARY: &[u8] = b"m";

/// One of the regions.
struct RegionStorage {
    inner: Standalone,
    engine: Arc<dyn Engine>,
    region: Arc<Region>,
}

impl RegionStorage {
    fn reader(&self) -> RegionReader {
        let region = Arc::clone(&self.region);
        let snapshot = self.engine.snapshot().unwrap();
        RegionReader::new(RegionSnapshot { region, term: 5, snapshot })
    }
}

impl Wrapper for RegionStorage {
    fn inner(&self) -> &dyn Storage {
        &self.inner
    }

    fn snapshot<'a>(&'a self, _context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        Box::pin(std::future::ready(Ok(Arc::new(self.reader()) as Arc<dyn Reader>)))
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        let reader = self.reader();
        let is_raw = matches!(
            changes.batch.ops(),
            [Op::Put { cf: Cf::Raw, .. } | Op::DeleteRange { cf: Cf::Raw, .. }, ..]
        );
        let expected = if is_raw { TermEpoch::NONE } else { reader.term_epoch() };
        assert_eq!(changes.term_epoch, expected, "a write has the term_epoch of its snapshot");
        let encode = |cf: Cf, key: &Bytes| {
            let key = if cf == Cf::Lock { lock_key(key) } else { key.clone() };
            reader.check(&key).expect("commands check their keys before they decide");
            key
        };
        let mut batch = WriteBatch::new();
        for op in changes.batch.ops() {
            match op {
                Op::Put { cf, key, value } => batch.put(*cf, encode(*cf, key), value.clone()),
                Op::Delete { cf, key } => batch.delete(*cf, encode(*cf, key)),
                Op::DeleteRange { cf, start, end } => {
                    batch.delete_range(*cf, encode(*cf, start), end.clone());
                }
            }
        }
        self.inner.write(context, Changes { batch, ..changes })
    }

    fn raw_cf(&self, named: Cf) -> Option<Cf> {
        (named == Cf::Default).then_some(Cf::Raw)
    }
}

/// Returns the regions before and after the boundary.
pub(super) fn regions() -> (Kv, Kv) {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new(Layout::Kv));
    let boundary = Bytes::from(encode_user_key(BOUNDARY));
    let kv = |id, start_key: &Bytes, end_key: &Bytes| {
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 2 });
        let start_key = start_key.clone();
        let end_key = end_key.clone();
        let region = Region { id, start_key, end_key, region_epoch, ..Region::default() };
        let inner = Standalone::unsynced(Arc::clone(&engine)).unwrap();
        let engine = Arc::clone(&engine);
        let region = Arc::new(region);
        Kv::new(Arc::new(RegionStorage { inner, engine, region }), Limits::default())
    };
    (kv(1, &Bytes::new(), &boundary), kv(2, &boundary, &Bytes::new()))
}

fn prewrite(kv: &Kv, mutations: &[Mutation], start_ts: u64) -> Result<()> {
    let mutations = mutations.to_vec();
    let primary = Bytes::from_static(b"a");
    let prewrite =
        Prewrite { mutations, primary, start_ts: start_ts.into(), ttl: 0, ..Default::default() };
    let rejected = wait(kv.run(&Context::default(), prewrite))?.into_errors();
    assert_eq!(rejected, []);
    Ok(())
}

fn scan(kv: &Kv, start: &'static [u8], direction: Direction) -> Result<Vec<Row>> {
    let start = Bytes::from_static(start);
    wait(kv.read(
        &Context::default(),
        Scan { start, limit: 100, version: 100.into(), direction, ..Default::default() },
    ))
}

fn shown(rows: &[Row]) -> Vec<String> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    rows.iter()
        .map(|row| match row {
            Row::Value { key, value } => format!("{}={}", text(key), text(value)),
            Row::Locked(locked) => format!("{} locked", text(&locked.key)),
        })
        .collect()
}

#[test]
fn a_key_outside_of_the_region_is_rejected_by_every_command() {
    let (_, kv) = regions();
    let region = Context::default();
    // As raw bytes, "l" and the longer keys are also before the boundary. Only "z" is in the region.
    for outside in [&b"l"[..], b"a", b"lzzzzzzzzzzzz"] {
        let both = || keys(&[b"z", outside]);
        let one = || Bytes::copy_from_slice(outside);
        let results = [
            prewrite(&kv, &[delete(b"z"), put(outside, b"v")], 10),
            wait(
                kv.run(&region, Commit { keys: both(), start_ts: 10.into(), commit_ts: 11.into() }),
            ),
            wait(kv.rollback(&region, Rollback { keys: both(), start_ts: 10.into() })),
            wait(kv.run(
                &region,
                CheckStatus {
                    primary: one(),
                    lock_ts: 10.into(),
                    current_ts: 11.into(),
                    ..Default::default()
                },
            ))
            .map(drop),
            wait(kv.read(&region, Get::new(one(), 11.into()))).map(drop),
            wait(kv.raw().get(&region, "", one())).map(drop),
            wait(kv.raw().scan(&region, "", one(), 1)).map(drop),
            scan(&kv, b"a", Direction::Forward).map(drop),
            scan(&kv, b"", Direction::Forward).map(drop),
        ];
        for (number, result) in results.into_iter().enumerate() {
            let Err(Error::Region(error)) = result else { panic!("{number}: {result:?}") };
            assert!(
                matches!(*error, RegionError::KeyNotInRegion { region, .. } if region.get() == 2),
                "{error}"
            );
        }
    }
    assert!(scan(&kv, BOUNDARY, Direction::Forward).unwrap().is_empty(), "nothing was written");
}

#[test]
fn cross_region_txn_is_resolved_per_region() {
    let (left, right) = regions();
    let region = Context::default();
    // The keys are close to the boundary, where raw and encoded keys have a different order.
    prewrite(&left, &[put(b"a", b"1"), put(b"lzzzzzzzzz", b"1")], 10).unwrap();
    prewrite(&right, &[put(b"m", b"1"), put(b"mmmmmmmmmmmm", b"1")], 10).unwrap();
    let found = shown(&scan(&right, b"m", Direction::Forward).unwrap());
    assert_eq!(found, ["m locked", "mmmmmmmmmmmm locked"]);

    let commit = Commit { keys: keys(&[b"a"]), start_ts: 10.into(), commit_ts: 12.into() };
    wait(left.run(&region, commit)).unwrap();
    let check = CheckStatus {
        primary: "a".into(),
        lock_ts: 10.into(),
        current_ts: Timestamp::MAX,
        ..Default::default()
    };
    let status = wait(left.run(&region, check)).unwrap();
    assert_eq!(status, TxnStatus::Committed { commit_ts: 12.into() });

    wait(right.resolve_lock(&region, ResolveLock::new(10.into(), Some(12.into())))).unwrap();
    assert_eq!(shown(&scan(&right, b"m", Direction::Forward).unwrap()), ["m=1", "mmmmmmmmmmmm=1"]);
    let found = shown(&scan(&left, b"", Direction::Forward).unwrap());
    assert_eq!(found, ["a=1", "lzzzzzzzzz locked"], "the other region has its own locks");
    wait(left.resolve_lock(&region, ResolveLock::new(10.into(), Some(12.into())))).unwrap();
    let found = shown(&scan(&left, b"", Direction::Reverse).unwrap());
    assert_eq!(found, ["lzzzzzzzzz=1", "a=1"], "a scan must end at the region boundary");
}

#[test]
fn a_raw_range_that_exceeds_its_region_is_cut_at_the_boundary() {
    let (left, right) = regions();
    let region = Context::default();
    let parts = [(left, "b"), (right, "y")];
    for (kv, key) in &parts {
        wait(kv.raw().put(&region, "", RawPut::new((*key).into(), Bytes::new()))).unwrap();
    }
    for (kv, key) in parts {
        for reverse in [false, true] {
            let ranges = vec![("a".into(), "z".into()), ("c".into(), "d".into())];
            let scan = crate::raw::RawScan { ranges, limit: 9, reverse, ..Default::default() };
            let found = wait(kv.raw().batch_scan(&region, "", scan)).unwrap();
            assert_eq!(found, [(Bytes::from(key), Bytes::new())]);
        }
        let outside = wait(kv.raw().batch_get(
            &region,
            "",
            RawBatchGet { keys: keys(&[b"b", b"y"]), page_bytes: None },
        ));
        assert!(matches!(outside, Err(Error::Region(_))), "{outside:?}");
    }
}

#[test]
fn a_range_delete_latches_only_its_region() {
    let (left, _) = regions();
    let region = Context::default();
    let _latches = [&left.pipeline.latches, &left.pipeline.raw_latches]
        .map(|it| it.try_acquire(keys(&[b"y"])).unwrap());
    let range = DeleteRange { start: "a".into(), end: Bytes::new(), version: 9.into() };
    wait(left.delete_range(&region, range)).unwrap();
    wait(left.raw().delete_range(&region, "", "a".into(), Bytes::new())).unwrap();
}

#[test]
fn cluster_raw_requests_have_only_default_column_family() {
    let (kv, _) = regions();
    let region = Context::default();
    let key = || Bytes::from_static(b"k");
    wait(kv.raw().put(&region, "default", RawPut::new(key(), key()))).unwrap();
    assert_eq!(wait(kv.raw().get(&region, "default", key())).unwrap(), Some((key(), 0)));
    for name in ["write", "lock"] {
        let put = wait(kv.raw().put(&region, name, RawPut::new(key(), key())));
        assert!(matches!(put, Err(Error::Invalid(_))), "{name}: {put:?}");
        let scan = wait(kv.raw().scan(&region, name, key(), 1));
        assert!(matches!(scan, Err(Error::Invalid(_))), "{name}: {scan:?}");
    }
}

#[test]
fn a_region_with_transactional_data_is_split_only_at_encoded_keys() {
    let (kv, _) = regions();
    let region = Context::default();
    let boundary = |wanted: &[u8]| wait(kv.choose_boundary(&region, wanted));
    assert_eq!(boundary(b"c").unwrap(), "c");
    assert_eq!(boundary(&crate::mvcc::encode_key(b"c", 7.into())).unwrap(), encode_user_key(b"c"));
    prewrite(&kv, &[put(b"a", b"1")], 10).unwrap();
    assert_eq!(boundary(b"c").unwrap(), encode_user_key(b"c"));
    for wanted in [BOUNDARY, b"\0", &[b'c'; 9000]] {
        assert!(matches!(boundary(wanted), Err(Error::Invalid(_))));
    }
}

#[test]
fn a_pessimistic_lock_belongs_to_its_region_and_its_term() {
    let (left, right) = regions();
    let context = Context::default();
    let keys = keys(&[b"a"]);
    let primary = Bytes::from_static(b"a");
    let acquire =
        AcquireLocks { keys: keys.clone(), primary: primary.clone(), ..AcquireLocks::default() };
    assert!(matches!(wait(right.run(&context, acquire)), Err(Error::Region(_))));
    let release = ReleaseLocks { keys, start_ts: 10.into(), for_update_ts: 10.into() };
    assert!(matches!(wait(right.locker().release(&context, release)), Err(Error::Region(_))));

    let [left, right] = [left, right].map(|kv| wait(kv.storage().snapshot(&context)).unwrap());
    let other_term = wait(Standalone::in_memory().snapshot(&context)).unwrap();
    let table = LockTable::default();
    table.put(
        &*left,
        b"a",
        PessimisticLock { primary, start_ts: 10.into(), ttl: 1, for_update_ts: 10.into() },
        0.into(),
    );
    let table = crate::txn::StagedLocks::new(&table);
    assert_eq!(
        (
            table.keys_of(&*left, |ts| ts == 10.into()).len(),
            table.keys_of(&*right, |ts| ts == 10.into()).len()
        ),
        (1, 0)
    );
    assert!(table.get(&*left, b"a").is_some());
    assert_eq!(table.get(&*other_term, b"a"), None);
}
