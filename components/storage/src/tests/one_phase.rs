//! One-phase commits and short values.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{self, Poll, Wake, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::mark;

use super::fixture::{Builder, Recorder, keys, put, short_put, wait};
use crate::mvcc::Direction;
use crate::testing::Wrapper;
use crate::txn::{
    Change, Commit, DeleteRange, Get, Mutation, Prewrite, PrewriteOptions, Prewritten, Rollback,
    Scan, ScanChanges,
};
use crate::{Changes, KeyError, Kv, Limits, Pending, RegionError, Result, Storage, Timestamps};

/// A sentinel timestamp: the scheduler has not responded yet.
pub(super) const PENDING: u64 = 0;
/// A sentinel timestamp: the scheduler is unreachable.
pub(super) const UNREACHABLE: u64 = 1;

/// A storage that can delay a write, and a source of timestamps.
pub(super) struct Fixture {
    storage: Arc<Recorder>,
    pub(super) now: AtomicU64,
    pub(super) is_slow: AtomicBool,
    pub(super) is_deposed: AtomicBool,
    delayed: Mutex<Option<Changes>>,
}

impl Timestamps for Fixture {
    fn now_ms(&self) -> u64 {
        0
    }

    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(poll_fn(|_| match self.now.load(Relaxed) {
            PENDING => Poll::Pending,
            UNREACHABLE => Poll::Ready(Err(RegionError::Busy("no timestamp").into())),
            _ => Poll::Ready(Ok(self.now.fetch_add(10, Relaxed).into())),
        }))
    }
}

impl Wrapper for Fixture {
    fn inner(&self) -> &dyn Storage {
        &*self.storage
    }

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn crate::Reader>> {
        if self.is_deposed.load(Relaxed) {
            return Box::pin(async { Err(RegionError::Busy("no leader").into()) });
        }
        self.inner().snapshot(context)
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        if !self.is_slow.swap(false, Relaxed) {
            return self.inner().write(context, changes);
        }
        *self.delayed.lock() = Some(changes);
        Box::pin(std::future::pending())
    }
}

impl Fixture {
    /// Commits `k` at 20 for a client that disconnects while the write is in flight.
    pub(super) fn abandon_commit(&self, builder: &Builder) -> Changes {
        self.is_slow.store(true, Relaxed);
        drop(waiting(commit(builder, 10, &[put(b"k", b"v")])));
        self.delayed.lock().take().unwrap()
    }
}

/// Returns a store whose commit timestamps are 20, 30, and so on.
pub(super) fn store() -> (Builder, Arc<Fixture>) {
    let mut builder = Builder::new();
    let fixture = Arc::new(Fixture {
        storage: Arc::clone(&builder.storage),
        now: 20.into(),
        is_slow: false.into(),
        is_deposed: false.into(),
        delayed: Mutex::default(),
    });
    let kv = Kv::new(Arc::clone(&fixture) as _, Limits::default());
    builder.kv = kv.with_timestamps(Arc::clone(&fixture) as _);
    (builder, fixture)
}

pub(super) fn prewrite(start_ts: u64, mutations: &[Mutation]) -> Prewrite {
    Prewrite {
        mutations: mutations.to_vec(),
        primary: mutations[0].key().clone(),
        start_ts: start_ts.into(),
        ttl: 9,
        ..Default::default()
    }
}

fn one_phase() -> PrewriteOptions {
    PrewriteOptions { try_one_pc: true, ..PrewriteOptions::default() }
}

async fn commit(builder: &Builder, start_ts: u64, mutations: &[Mutation]) -> Prewritten {
    builder
        .kv
        .run(
            &Context::default(),
            Prewrite { options: one_phase(), ..prewrite(start_ts, mutations) },
        )
        .await
        .unwrap()
}

async fn get(builder: &Builder, key: &'static str, version: u64) -> Result<Option<Bytes>> {
    builder.kv.read(&Context::default(), Get::new(key.into(), version.into())).await
}

/// Starts a request that must not finish yet.
pub(super) fn waiting<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(future.as_mut().poll(&mut task::Context::from_waker(Waker::noop())).is_pending());
    future
}

#[test]
fn a_short_value_is_one_record_after_one_phase_or_two() {
    for (len, values) in [(0, 0), (255, 0), (256, 1)] {
        let (builder, _) = store();
        let value = vec![7; len];
        wait(commit(&builder, 10, &[put(b"a", &value)]));
        assert_eq!((builder.storage.writes(), builder.lens()), (1, (values, 0, 1)));
        builder.run(prewrite(11, &[put(b"b", &value)])).unwrap();
        builder
            .run(Commit { keys: keys(&[b"b"]), start_ts: 11.into(), commit_ts: 20.into() })
            .unwrap();
        assert_eq!(builder.lens(), (2 * values, 0, 2));
        for key in ["a", "b"] {
            assert_eq!(wait(get(&builder, key, 19)).unwrap(), None);
            assert_eq!(wait(get(&builder, key, 20)).unwrap().unwrap(), value);
        }
    }
}

#[test]
fn readers_wait_for_abandoned_one_phase_commit() {
    let (builder, fixture) = store();
    let region = Context::default();
    let changes = fixture.abandon_commit(&builder);
    let kv = &builder.kv;
    let scan = |start: &'static str, direction| {
        kv.read(
            &region,
            Scan {
                start: start.into(),
                limit: 9,
                version: 25.into(),
                direction,
                ..Default::default()
            },
        )
    };
    mark::reset();
    let gets = [25, u64::MAX].map(|version| waiting(get(&builder, "k", version)));
    let scans = [
        scan("k", Direction::Forward),
        scan("l", Direction::Reverse),
        scan("", Direction::Reverse),
    ]
    .map(waiting);
    let backup = waiting(kv.read(
        &region,
        ScanChanges { start: "".into(), since: 5.into(), until: 25.into(), ..Default::default() },
    ));
    let plan = waiting(kv.reader(&region, 25.into()));

    // These reads cannot see the commit.
    wait(get(&builder, "k", 9)).unwrap();
    wait(get(&builder, "j", 25)).unwrap();
    wait(scan("l", Direction::Forward)).unwrap();
    wait(scan("k", Direction::Reverse)).unwrap();
    wait(kv.reader(&Context { region_id: 7, ..Context::default() }, 25.into())).unwrap();
    assert_eq!(mark::hits("a read waits for a one-phase commit"), 7);

    wait(fixture.inner().write(&region, changes)).unwrap();
    assert_eq!(gets.map(|get| wait(get).unwrap().unwrap()), ["v", "v"]);
    assert_eq!(scans.map(|scan| wait(scan).unwrap().len()), [1, 1, 1]);
    assert_eq!(
        wait(backup).unwrap().changes,
        [Change {
            is_deferred: false,
            key: "k".into(),
            commit_ts: 20.into(),
            value: Some("v".into())
        }]
    );
    let reader = wait(plan).unwrap();
    assert!(crate::mvcc::MvccReader::new(&*reader).value(b"k", 25.into()).unwrap().is_some());
}

#[test]
fn a_former_leader_does_not_let_readers_wait() {
    let (builder, fixture) = store();
    let _changes = fixture.abandon_commit(&builder);
    fixture.is_deposed.store(true, Relaxed);
    assert!(wait(get(&builder, "k", 25)).is_err());
}

#[test]
fn the_delete_of_a_range_waits_for_a_commit() {
    let (builder, fixture) = store();
    let region = Context::default();
    let changes = fixture.abandon_commit(&builder);
    let range = DeleteRange { start: "a".into(), end: "z".into(), version: 25.into() };
    let delete = waiting(builder.kv.delete_range(&region, range));
    wait(fixture.inner().write(&region, changes)).unwrap();
    wait(delete).unwrap();
    assert_eq!(builder.lens(), (0, 0, 0));
}

#[test]
fn readers_wait_for_commit_ts_and_wake_on_cancel() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }
    let (builder, fixture) = store();
    let mutations = [put(b"k", b"v")];
    fixture.now.store(PENDING, Relaxed);
    let writer = waiting(commit(&builder, 10, &mutations));
    let woken = Arc::new(Flag(false.into()));
    let [patient, impatient] = [25, 26].map(|version| {
        let mut read = Box::pin(get(&builder, "k", version));
        let waker = Arc::clone(&woken).into();
        assert!(read.as_mut().poll(&mut task::Context::from_waker(&waker)).is_pending());
        read
    });
    drop(impatient);
    assert_eq!(Arc::strong_count(&woken), 2, "a reader that has left takes no memory");
    drop(writer);
    assert!(woken.0.load(Relaxed));
    let _next = waiting(commit(&builder, 11, &mutations));
    assert_eq!(wait(patient).unwrap(), None, "a reader waits only once");
}

#[test]
fn one_phase_retry_finds_its_commit_below_newer_records() {
    let (builder, _) = store();
    let mutations = [Mutation::Insert("k".into(), "v".into())];
    let check = || {
        assert_eq!(
            wait(commit(&builder, 10, &mutations)),
            Prewritten::Committed { commit_ts: 20.into() }
        );
    };
    check();
    check();
    wait(commit(&builder, 25, &[put(b"k", b"w")]));
    check();
    builder.run(prewrite(35, &[put(b"k", b"x")])).unwrap();
    check();
    assert_eq!(builder.storage.writes(), 3);
    builder.check(&[short_put(b"k", 20, 10, b"v")]);
}

#[test]
fn a_late_request_does_not_commit_after_the_rollback_of_one_key() {
    let (builder, _) = store();
    builder.run(Rollback { keys: keys(&[b"b"]), start_ts: 10.into() }).unwrap();
    let late = wait(commit(&builder, 10, &[put(b"a", b"v"), put(b"b", b"v")]));
    assert!(matches!(late, Prewritten::Rejected(_)), "{late:?}");
    assert_eq!(builder.lens(), (0, 0, 1));
}

#[test]
fn unsuitable_commit_ts_falls_back_or_fails() {
    mark::reset();
    for (now, min_commit_ts, for_update_ts) in
        [(UNREACHABLE, 0, 0), (10, 0, 0), (20, 21, 0), (20, 0, 20), (51, 0, 0)]
    {
        let (builder, fixture) = store();
        let mutations = [put(b"k", b"v")];
        let send = |max_commit_ts| {
            fixture.now.store(now, Relaxed);
            let options = PrewriteOptions {
                min_commit_ts: min_commit_ts.into(),
                max_commit_ts,
                for_update_ts: for_update_ts.into(),
                ..one_phase()
            };
            wait(
                builder
                    .kv
                    .run(&Context::default(), Prewrite { options, ..prewrite(10, &mutations) }),
            )
        };
        if now <= 50 {
            assert!(!send(0.into()).unwrap_err().is_undetermined());
            assert_eq!(builder.storage.writes(), 0);
        }
        assert_eq!(send(50.into()).unwrap(), Prewritten::Locked);
        fixture.now.store(40, Relaxed);
        assert_eq!(wait(commit(&builder, 10, &mutations)), Prewritten::Locked);
        assert_eq!(builder.lens(), (0, 1, 0));
    }
    assert_eq!(mark::hits("a one-phase or async commit is declined"), 5);
}

#[test]
fn an_insert_and_a_check_reject_a_key_with_a_value() {
    let (builder, _) = store();
    let check = |key: &'static str| Mutation::CheckNotExists(key.into());
    wait(commit(&builder, 10, &[check("a"), check("b"), put(b"k", b"")]));
    assert_eq!(builder.lens(), (0, 0, 2), "of the checked keys, only the primary has a record");
    for mutation in [check("k"), Mutation::Insert("k".into(), "v".into())] {
        let exists = vec![KeyError::AlreadyExists { key: "k".into() }];
        assert_eq!(
            wait(commit(&builder, 25, &[check("a"), mutation])),
            Prewritten::Rejected(exists)
        );
    }
}

#[test]
fn a_commit_without_its_primary_key_is_invalid() {
    let (builder, _) = store();
    let request = Prewrite { primary: "p".into(), ..prewrite(10, &[put(b"k", b"v")]) };
    let rejected =
        wait(builder.kv.run(&Context::default(), Prewrite { options: one_phase(), ..request }));
    assert!(matches!(rejected, Err(crate::Error::Invalid(_))), "{rejected:?}");
}
