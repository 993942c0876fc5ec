//! Bugs that TiKV has had in one-phase commits and pessimistic locks, and their equivalents in our
//! design.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context as TaskContext, Waker};

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;

use super::fixture::{Recorder, keys, put, wait};
use crate::backend::Pending;
use crate::error::Retryable;
use crate::mvcc::Direction;
use crate::pipeline::YieldNow;
use crate::pipeline::{Command, Query, Response};
use crate::txn::{
    AcquireLocks, BatchGet, CheckStatus, Commit, Get, Locking, Mutation, Prewrite, PrewriteOptions,
    Prewritten, ReadOptions, ReleaseLocks, Rollback, Scan, StatusOptions, TxnStatus,
};
use crate::{KeyError, Kv, Limits, Result, Timestamps};

/// Returns the timestamps 100, 200, and so on. Each request is pending for one poll.
#[derive(Default)]
struct Hundreds(AtomicU64);

impl Timestamps for Hundreds {
    fn now_ms(&self) -> u64 {
        0
    }

    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async move {
            let ts = self.0.fetch_add(100, Relaxed) + 100;
            YieldNow::default().await;
            Ok(ts.into())
        })
    }
}

struct Store {
    kv: Kv,
    timestamps: Arc<Hundreds>,
}

impl Store {
    fn new() -> Self {
        let timestamps = Arc::new(Hundreds::default());
        let kv = Kv::new(Recorder::new(), Limits::default());
        Store { kv: kv.with_timestamps(Arc::clone(&timestamps) as _), timestamps }
    }

    fn run<C: Command>(&self, command: C) -> Result<Response<C>> {
        wait(self.kv.run(&Context::default(), command))
    }

    fn send(&self, prewrite: Prewrite, options: PrewriteOptions) -> Prewritten {
        wait(self.kv.run(&Context::default(), Prewrite { options, ..prewrite })).unwrap()
    }

    /// Writes keys in one phase, and returns the commit timestamp.
    fn commit(&self, start_ts: u64, names: &str) -> u64 {
        let response = self.send(puts(start_ts, names), one_phase());
        let Prewritten::Committed { commit_ts } = response else { panic!("{response:?}") };
        commit_ts.get()
    }

    fn lose_locks(&self, start_ts: u64) {
        let release = ReleaseLocks {
            keys: Vec::new(),
            start_ts: start_ts.into(),
            for_update_ts: Timestamp::MAX,
        };
        wait(self.kv.locker().release(&Context::default(), release)).unwrap();
    }
}

/// Returns a prewrite with a key for each letter. The first one is the primary key.
fn puts(start_ts: u64, names: &str) -> Prewrite {
    let mutations: Vec<_> = names.bytes().map(|name| put(&[name], b"new")).collect();
    Prewrite {
        primary: mutations[0].key().clone(),
        mutations,
        start_ts: start_ts.into(),
        ttl: 3000,
        ..Default::default()
    }
}

fn one_phase() -> PrewriteOptions {
    PrewriteOptions {
        try_one_pc: true,
        max_commit_ts: Timestamp::MAX,
        locking: Locking::Optimistic,
        ..PrewriteOptions::default()
    }
}

/// Returns the options of a transaction that has locked `a` as of this timestamp.
fn locked_at(for_update_ts: u64) -> PrewriteOptions {
    let locking = Locking::Pessimistic([(Bytes::from("a"), for_update_ts.into())].into());
    PrewriteOptions { for_update_ts: for_update_ts.into(), locking, ..one_phase() }
}

/// Returns a request that locks `a` in spite of newer commits.
fn lock(start_ts: u64) -> AcquireLocks {
    AcquireLocks {
        keys: keys(&[b"a"]),
        primary: "a".into(),
        start_ts: start_ts.into(),
        for_update_ts: start_ts.into(),
        ttl: 3000,
        read: true,
        force: true,
        ..AcquireLocks::default()
    }
}

#[track_caller]
fn assert_conflict(response: &Prewritten, key: &str) {
    let Prewritten::Rejected(errors) = response else { panic!("{response:?}") };
    assert!(matches!(&errors[..], [KeyError::Conflict(found)] if found.key == key), "{errors:?}");
}

/// Starts a read while a commit of `b` has the timestamp 100 and has not written yet.
fn read_during_commit<Q: Query>(query: Q) -> Q::Output {
    fn is_pending(future: Pin<&mut impl Future>) -> bool {
        future.poll(&mut TaskContext::from_waker(Waker::noop())).is_pending()
    }
    let store = Store::new();
    let context = Context::default();
    let mut commit =
        pin!(store.kv.run(&context, Prewrite { options: one_phase(), ..puts(10, "b") }));
    while store.timestamps.0.load(Relaxed) == 0 {
        assert!(is_pending(commit.as_mut()));
    }
    let mut read = pin!(store.kv.read(&context, query));
    assert!((0..10).all(|_| is_pending(read.as_mut())), "the read must wait for the commit");
    wait(commit).unwrap();
    wait(read).unwrap()
}

#[test]
fn a_reverse_scan_waits_for_a_commit_below_its_start() {
    for start in ["c", ""] {
        let scan = Scan {
            start: start.into(),
            limit: 9,
            version: 101.into(),
            direction: Direction::Reverse,
            ..Default::default()
        };
        assert_eq!(read_during_commit(scan).len(), 1);
    }
}

#[test]
fn batch_gets_and_scans_with_an_end_wait_for_a_commit() {
    let keys = vec!["a".into(), "b".into()];
    let version = 101;
    assert_eq!(
        read_during_commit(BatchGet { keys, version: version.into(), ..BatchGet::default() }).len(),
        1
    );
    for (start, end, direction) in [("b", "c", Direction::Forward), ("c", "b", Direction::Reverse)]
    {
        let scan = Scan {
            start: start.into(),
            limit: 9,
            version: version.into(),
            direction,
            ..Default::default()
        };
        let scan =
            Scan { end: end.into(), keys_only: true, options: ReadOptions::default(), ..scan };
        assert_eq!(read_during_commit(scan).len(), 1);
    }
}

#[test]
fn a_get_of_the_newest_version_waits_for_a_commit() {
    assert_eq!(read_during_commit(Get::new("b".into(), Timestamp::MAX)).unwrap(), "new");
}

#[test]
fn a_rollback_rejects_late_requests_below_newer_records() {
    let store = Store::new();
    store.run(lock(10)).unwrap();
    for start_ts in [10, 20] {
        store.run(Rollback { keys: keys(&[b"a"]), start_ts: start_ts.into() }).unwrap();
    }
    assert_conflict(&store.send(puts(10, "a"), one_phase()), "a");
    store.commit(30, "a");
    assert!(store.run(lock(10)).unwrap_err().as_key_error().is_some());
    assert_conflict(&store.send(puts(10, "a"), locked_at(100)), "a");
}

#[test]
fn other_requests_do_not_move_a_commit_timestamp() {
    let store = Store::new();
    store.run(Rollback { keys: keys(&[b"a"]), start_ts: 11.into() }).unwrap();
    wait(store.kv.read(&Context::default(), Get::new("a".into(), (1 << 62).into()))).unwrap();
    assert_eq!(store.commit(10, "a"), 100);
}

#[test]
fn a_commit_is_never_below_the_requested_minimum() {
    let options = PrewriteOptions { min_commit_ts: 101.into(), ..one_phase() };
    assert_eq!(Store::new().send(puts(10, "a"), options), Prewritten::Locked);
}

#[test]
fn prewrite_retry_keeps_its_commit_mode() {
    let store = Store::new();
    let until = |max_commit_ts| PrewriteOptions { max_commit_ts, ..one_phase() };
    for _ in 0..2 {
        assert_eq!(
            store.send(puts(10, "a"), until(150.into())),
            Prewritten::Committed { commit_ts: 100.into() }
        );
    }
    for max_commit_ts in [150, u64::MAX] {
        assert_eq!(store.send(puts(20, "b"), until(max_commit_ts.into())), Prewritten::Locked);
    }
}

#[test]
fn prewrite_retry_finds_its_commit_despite_conflicts() {
    let store = Store::new();
    let mutations =
        vec![Mutation::CheckNotExists("b".into()), Mutation::Insert("a".into(), "1".into())];
    let insert = Prewrite { mutations, ..puts(10, "a") };
    let commit = || store.send(insert.clone(), one_phase());
    let first = Prewritten::Committed { commit_ts: 100.into() };
    assert_eq!(commit(), first);
    assert_eq!(commit(), first, "behind its own value");
    store.commit(110, "ab");
    assert_eq!(commit(), first, "behind a commit");
    store.run(lock(210)).unwrap();
    assert_eq!(commit(), first, "behind a pessimistic lock");
    let two_phases = PrewriteOptions { try_one_pc: false, ..locked_at(210) };
    assert_eq!(store.send(puts(210, "a"), two_phases), Prewritten::Locked);
    assert_eq!(commit(), first, "behind a prewrite");
}

#[test]
fn pessimistic_lock_waives_conflicts_only_on_its_key() {
    let store = Store::new();
    store.commit(20, "ab");
    store.run(Rollback { keys: keys(&[b"c"]), start_ts: 110.into() }).unwrap();
    assert_eq!(store.run(lock(10)).unwrap()[0].conflict_ts, Some(100.into()));
    for _ in 0..2 {
        assert_conflict(&store.send(puts(10, "abc"), locked_at(100)), "b");
    }
    for _ in 0..2 {
        assert_eq!(
            store.send(puts(10, "ac"), locked_at(100)),
            Prewritten::Committed { commit_ts: 200.into() }
        );
    }
}

#[test]
fn a_repeated_lock_checks_that_its_key_is_absent() {
    let store = Store::new();
    store.commit(10, "a");
    store.run(lock(110)).unwrap();
    let error =
        store.run(AcquireLocks { absent: [Bytes::from("a")].into(), ..lock(110) }).unwrap_err();
    assert!(matches!(error.as_key_error(), Some(KeyError::AlreadyExists { .. })), "{error}");
}

#[test]
fn a_stale_lock_does_not_decide_its_transaction() {
    let store = Store::new();
    let options = StatusOptions { resolving_pessimistic_lock: true, ..StatusOptions::default() };
    let check = CheckStatus {
        primary: "a".into(),
        lock_ts: 10.into(),
        current_ts: Timestamp::MAX,
        options,
    };
    // The transaction begins with the primary key `a`, and commits with the primary key `b`.
    store.run(lock(10)).unwrap();
    assert!(matches!(store.run(check.clone()), Ok(TxnStatus::Abandoned { was_locked: true })));
    assert!(matches!(store.run(check.clone()), Ok(TxnStatus::Abandoned { was_locked: false })));
    let two_phases = PrewriteOptions { try_one_pc: false, ..locked_at(10) };
    assert_eq!(store.send(puts(10, "ba"), two_phases), Prewritten::Locked);
    let commit =
        |key: &[u8]| Commit { keys: keys(&[key]), start_ts: 10.into(), commit_ts: 20.into() };
    store.run(commit(b"b")).unwrap();
    let error = store.run(check).unwrap_err();
    assert!(matches!(error.as_key_error(), Some(KeyError::PrimaryMismatch(_))), "{error}");
    store.run(commit(b"a")).unwrap();
}

#[test]
fn restored_pessimistic_lock_waives_no_conflict() {
    let store = Store::new();
    store.run(lock(10)).unwrap();
    store.lose_locks(10);
    store.commit(20, "a");
    // Another key may have raised the transaction's `for_update_ts`.
    assert_conflict(&store.send(puts(10, "a"), locked_at(110)), "a");
    store.run(lock(10)).unwrap();
    let restored = store.send(puts(10, "a"), locked_at(10));
    let lost = Retryable::PessimisticLockNotFound { start_ts: 10.into(), key: "a".into() };
    assert_eq!(restored, Prewritten::Rejected(vec![KeyError::Retryable(lost)]));
}
