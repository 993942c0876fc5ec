//! Async commit, pushes, and the limits for faulty clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::mark;

use super::fixture::{Recorder, keys, put, wait};
use super::local_recovery::with_local_recovery;
use crate::txn::{
    AsyncCommit, CheckStatus, Commit, Get, Heartbeat, Locking, Mutation, Prewrite, PrewriteOptions,
    Prewritten, PrimaryLock, ResolveLock, Rollback, StatusOptions, TxnStatus,
};
use crate::{Error, KeyError, Kv, Limits, Pending, Result, Timestamps};

const TTL: u64 = 50;
const EXPIRED: u64 = TTL * Timestamp::PER_MS;

/// Issues the timestamps 100, 200, and so on.
#[derive(Default)]
struct Hundreds(AtomicU64);

impl Timestamps for Hundreds {
    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async { Ok(Timestamp::new(self.0.fetch_add(100, Relaxed) + 100)) })
    }

    fn now_ms(&self) -> u64 {
        0
    }
}

struct Store(Arc<Kv>);

impl Store {
    fn new() -> Self {
        let kv = Kv::new(Recorder::new(), Limits::default());
        Store(with_local_recovery(kv.with_timestamps(Arc::new(Hundreds::default()))))
    }

    fn prewrite(&self, prewrite: Prewrite) -> Prewritten {
        wait(self.0.run(&Context::default(), prewrite)).unwrap()
    }

    fn get(&self, key: &'static str, version: u64) -> Result<Option<Bytes>> {
        wait(self.0.read(&Context::default(), Get::new(key.into(), version.into())))
    }

    fn check(
        &self,
        primary: &'static str,
        current_ts: u64,
        caller_start_ts: u64,
    ) -> Result<TxnStatus> {
        let options =
            StatusOptions { caller_start_ts: caller_start_ts.into(), ..StatusOptions::default() };
        let check = CheckStatus {
            primary: primary.into(),
            lock_ts: 10.into(),
            current_ts: current_ts.into(),
            options,
        };
        wait(self.0.check_status(&Context::default(), check))
    }

    fn commit(&self, key: &[u8], commit_ts: u64) -> Result<()> {
        wait(self.0.commit(
            &Context::default(),
            Commit { keys: keys(&[key]), start_ts: 10.into(), commit_ts: commit_ts.into() },
        ))
    }
}

/// Returns a two-phase prewrite of the transaction 10, whose primary key is `a`.
fn two_phase(key: &[u8]) -> Prewrite {
    let options = PrewriteOptions { locking: Locking::Optimistic, ..PrewriteOptions::default() };
    Prewrite {
        mutations: vec![put(key, b"v")],
        primary: "a".into(),
        start_ts: 10.into(),
        ttl: TTL,
        options,
    }
}

/// The same with async commit, and the secondary key `b`.
fn asynchronous(key: &[u8]) -> Prewrite {
    let mut prewrite = two_phase(key);
    prewrite.options.async_commit = Some(AsyncCommit { secondaries: keys(&[b"b"]) });
    prewrite.options.max_commit_ts = Timestamp::MAX;
    prewrite
}

fn locked_at(min_commit_ts: u64) -> Prewritten {
    Prewritten::AsyncLocked { min_commit_ts: min_commit_ts.into() }
}

#[test]
fn recovery_commits_at_the_largest_timestamp_of_the_locks() {
    mark::reset();
    let store = Store::new();
    assert_eq!(store.prewrite(asynchronous(b"a")), locked_at(100));
    assert_eq!(store.prewrite(asynchronous(b"b")), locked_at(200));
    // A heartbeat rewrites the primary lock, and must keep its secondary keys.
    let heartbeat = Heartbeat { primary: "a".into(), start_ts: 10.into(), ttl: 2 * TTL };
    wait(store.0.run(&Context::default(), heartbeat)).unwrap();
    assert!(matches!(store.check("a", EXPIRED, 0), Ok(TxnStatus::Alive(_))));
    assert_eq!(
        store.check("a", 2 * EXPIRED, 0).unwrap(),
        TxnStatus::Committed { commit_ts: 200.into() }
    );
    assert_eq!(mark::hits("a recovery commits a transaction"), 1);
    assert_eq!(store.prewrite(asynchronous(b"a")), Prewritten::Committed { commit_ts: 200.into() });
}

#[test]
fn recovery_rolls_back_and_stops_a_late_prewrite() {
    let store = Store::new();
    store.prewrite(asynchronous(b"a"));
    assert_eq!(store.check("a", EXPIRED, 0).unwrap(), TxnStatus::RolledBack);
    assert!(matches!(store.prewrite(asynchronous(b"b")), Prewritten::Rejected(_)));
}

#[test]
fn one_ordinary_lock_makes_the_transaction_two_phase() {
    let store = Store::new();
    store.prewrite(asynchronous(b"a"));
    let mut declined = asynchronous(b"b");
    declined.options.max_commit_ts = 150.into();
    assert_eq!(store.prewrite(declined), Prewritten::Locked);
    assert_eq!(store.prewrite(asynchronous(b"b")), Prewritten::Locked, "a retry");
    assert_eq!(store.check("a", EXPIRED, 0).unwrap(), TxnStatus::RolledBack);
}

#[test]
fn a_request_that_only_checks_neither_fetches_nor_declines() {
    let store = Store::new();
    store.prewrite(asynchronous(b"a"));
    let mut retry = asynchronous(b"a");
    retry.mutations.push(Mutation::CheckNotExists("c".into()));
    retry.options.max_commit_ts = 150.into();
    assert_eq!(store.prewrite(retry.clone()), locked_at(100));
    retry.mutations.remove(0);
    assert_eq!(store.prewrite(retry), locked_at(11));
}

#[test]
fn a_checked_key_in_the_list_of_secondaries_is_locked() {
    let store = Store::new();
    store.prewrite(asynchronous(b"a"));
    let check =
        Prewrite { mutations: vec![Mutation::CheckNotExists("b".into())], ..asynchronous(b"b") };
    assert_eq!(store.prewrite(check), locked_at(11));
    assert_eq!(
        store.check("a", EXPIRED, 0).unwrap(),
        TxnStatus::Committed { commit_ts: 100.into() }
    );
}

#[test]
fn reads_pass_an_async_lock_only_below_its_timestamp() {
    let store = Store::new();
    store.prewrite(asynchronous(b"a"));
    assert_eq!(store.get("a", 99).unwrap(), None);
    for version in [100, u64::MAX] {
        assert!(store.get("a", version).is_err(), "{version}");
    }
}

#[test]
fn the_rollback_of_an_async_secondary_first_ends_the_primary() {
    let store = Store::new();
    store.prewrite(asynchronous(b"a"));
    store.prewrite(asynchronous(b"b"));
    let rollback = Rollback { keys: keys(&[b"b"]), start_ts: 10.into() };
    wait(store.0.rollback(&Context::default(), rollback)).unwrap();
    // A recovery has seen both locks, and continues now.
    wait(store.0.resolve_lock(&Context::default(), ResolveLock::new(10.into(), Some(200.into()))))
        .unwrap();
    assert_eq!(store.get("a", 300).unwrap(), None);
}

#[test]
fn secondary_keys_that_recovery_could_not_check_are_rejected() {
    let mut prewrite = asynchronous(b"a");
    prewrite.options.async_commit.as_mut().unwrap().secondaries.push(Bytes::new());
    let result = wait(Store::new().0.run(&Context::default(), prewrite));
    assert!(matches!(result, Err(Error::Invalid(_))), "{result:?}");
}

#[test]
fn a_reader_pushes_only_a_transaction_that_can_commit_later() {
    let mut pushable = two_phase(b"a");
    pushable.options.min_commit_ts = 11.into();
    for (prewrite, can_be_pushed) in
        [(pushable, true), (two_phase(b"a"), false), (asynchronous(b"a"), false)]
    {
        let store = Store::new();
        store.prewrite(prewrite);
        let Ok(TxnStatus::Alive(lock)) = store.check("a", 150, 150) else { panic!("it is alive") };
        assert!(
            matches!(*lock, PrimaryLock::Prewritten { is_pushed, .. } if is_pushed == can_be_pushed)
        );
        assert_eq!(store.get("a", 150).is_ok(), can_be_pushed);
        assert_eq!(store.commit(b"a", 150).is_err(), can_be_pushed);
        assert_eq!(store.commit(b"a", 151).is_ok(), can_be_pushed);
    }
}

#[test]
fn pushes_reject_a_commit_only_once() {
    let store = Store::new();
    let mut pushable = two_phase(b"a");
    pushable.options.min_commit_ts = 11.into();
    store.prewrite(pushable);
    let passes = |reader_ts| {
        let Ok(TxnStatus::Alive(lock)) = store.check("a", 150, reader_ts) else {
            panic!("it is alive")
        };
        matches!(*lock, PrimaryLock::Prewritten { is_pushed: true, .. })
    };
    assert!(passes(120) && passes(130));
    assert!(store.commit(b"a", 125).is_err());
    assert!(passes(130) && !passes(150));
    store.commit(b"a", 140).unwrap();
}

#[test]
fn a_read_of_the_newest_version_passes_any_two_phase_lock() {
    for (prewrite, can_pass) in [(two_phase(b"a"), true), (asynchronous(b"a"), false)] {
        let store = Store::new();
        store.prewrite(prewrite);
        let Ok(TxnStatus::Alive(lock)) = store.check("a", 150, u64::MAX) else {
            panic!("it is alive")
        };
        assert!(
            matches!(*lock, PrimaryLock::Prewritten { is_pushed, .. } if is_pushed == can_pass)
        );
        store.commit(b"a", 150).unwrap();
    }
}

#[test]
fn locks_that_name_each_other_are_removed_when_they_expire() {
    let store = Store::new();
    store.prewrite(Prewrite { primary: "b".into(), ..two_phase(b"a") });
    store.prewrite(two_phase(b"b"));
    let early = store.check("a", EXPIRED - 1, 0).unwrap_err();
    assert!(matches!(early.as_key_error(), Some(KeyError::PrimaryMismatch(_))), "{early}");
    assert_eq!(store.check("a", EXPIRED, 0).unwrap(), TxnStatus::RolledBack);
}

#[test]
fn a_status_check_at_a_secondary_key_follows_the_real_primary() {
    let store = Store::new();
    store.prewrite(two_phase(b"a"));
    store.prewrite(two_phase(b"b"));
    store.commit(b"a", 20).unwrap();
    assert_eq!(
        store.check("b", EXPIRED, 0).unwrap(),
        TxnStatus::Committed { commit_ts: 20.into() }
    );
}

#[test]
fn a_lock_is_resolved_although_its_commit_timestamp_is_taken() {
    mark::reset();
    let store = Store::new();
    store.prewrite(two_phase(b"b"));
    store.commit(b"b", 20).unwrap();
    let mut late = Prewrite { start_ts: 15.into(), ..two_phase(b"b") };
    late.options.unchecked.insert("b".into());
    assert_eq!(store.prewrite(late), Prewritten::Locked);
    wait(store.0.resolve_lock(&Context::default(), ResolveLock::new(15.into(), Some(20.into()))))
        .unwrap();
    assert_eq!(mark::hits("a lock cannot be committed at the timestamp of its primary key"), 1);
    assert_eq!(store.get("b", 30).unwrap(), Some("v".into()));
}

#[test]
fn a_lock_expires_whatever_its_client_asks_for() {
    let store = Store::new();
    store.prewrite(Prewrite { ttl: u64::MAX, ..two_phase(b"a") });
    let limit = Limits::default().lock_ttl_ms;
    let heartbeat = Heartbeat { primary: "a".into(), start_ts: 10.into(), ttl: u64::MAX };
    assert_eq!(wait(store.0.run(&Context::default(), heartbeat)).unwrap(), limit);
    assert_eq!(store.check("a", limit * Timestamp::PER_MS, 0).unwrap(), TxnStatus::Expired);
}

#[test]
fn writes_at_future_timestamps_are_rejected() {
    const NANOSECONDS: u64 = 1_798_000_000_000_000_000;
    mark::reset();
    let store = Store::new();
    let context = Context::default();
    store.prewrite(two_phase(b"a"));
    let results = [
        wait(store.0.run(&context, Prewrite { start_ts: NANOSECONDS.into(), ..two_phase(b"b") }))
            .map(drop),
        store.commit(b"a", NANOSECONDS),
        store.check("a", 20, NANOSECONDS).map(drop),
        wait(store.0.resolve_lock(&context, ResolveLock::new(10.into(), Some(NANOSECONDS.into())))),
        wait(
            store
                .0
                .rollback(&context, Rollback { keys: keys(&[b"b"]), start_ts: NANOSECONDS.into() }),
        ),
    ];
    assert_eq!(mark::hits("a timestamp is in the future"), 5);
    for result in results {
        assert!(result.unwrap_err().to_string().contains("in the future"));
    }
}
