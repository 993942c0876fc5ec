//! Tests of pessimistic locks, heartbeats, and TiKV's forms of the status check and the commit.

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::RegionEpoch;

use super::fixture::{Builder, keys, put, wait};
use super::si_model::slow::InTerm;
use crate::txn::{
    AcquireLocks, Acquired, CheckStatus, Commit, Get, Heartbeat, Locking, PessimisticLock,
    Prewrite, PrewriteOptions, Prewritten, ReleaseLocks, ResolveLock, Rollback, StatusOptions,
    TxnStatus,
};
use crate::{Abort, Error, KeyError, Retryable, TermEpoch};

const K: Bytes = Bytes::from_static(b"k");
const TTL: u64 = 3000;
const EXPIRY: u64 = TTL * Timestamp::PER_MS;

fn acquire(start_ts: u64, for_update_ts: u64) -> AcquireLocks {
    let keys = vec![K];
    AcquireLocks {
        keys,
        primary: K,
        start_ts: start_ts.into(),
        for_update_ts: for_update_ts.into(),
        ttl: TTL,
        ..AcquireLocks::default()
    }
}

fn forced() -> AcquireLocks {
    AcquireLocks { force: true, ..acquire(10, 10) }
}

fn prewrite(start_ts: u64) -> Prewrite {
    Prewrite {
        mutations: vec![put(b"k", b"v")],
        primary: K,
        start_ts: start_ts.into(),
        ttl: TTL,
        options: PrewriteOptions { locking: Locking::Unaware, ..PrewriteOptions::default() },
    }
}

fn status(current_ts: u64, rollback_if_not_exist: bool, is_pessimistic: bool) -> CheckStatus {
    let options = StatusOptions {
        awaits_prewrite: !rollback_if_not_exist,
        resolving_pessimistic_lock: is_pessimistic,
        ..StatusOptions::default()
    };
    CheckStatus { primary: K, lock_ts: 10.into(), current_ts: current_ts.into(), options }
}

fn commit(store: &Builder, start_ts: u64) {
    assert_eq!(store.conflicts(prewrite(start_ts)).unwrap(), []);
    store
        .run(Commit { keys: vec![K], start_ts: start_ts.into(), commit_ts: (start_ts + 1).into() })
        .unwrap();
}

/// Prewrites for the transaction 10, which believes that it has locked the key, and returns the rejection.
fn prewrite_locked(store: &Builder, known_ts: u64) -> Option<KeyError> {
    let locking = Locking::Pessimistic([(K, known_ts.into())].into());
    let options = PrewriteOptions { locking, ..PrewriteOptions::default() };
    match wait(store.kv.run(&Context::default(), Prewrite { options, ..prewrite(10) })).unwrap() {
        Prewritten::Rejected(mut errors) => errors.pop(),
        Prewritten::Locked | Prewritten::AsyncLocked { .. } | Prewritten::Committed { .. } => None,
    }
}

fn release(store: &Builder, start_ts: u64, for_update_ts: u64) {
    let all = ReleaseLocks {
        keys: Vec::new(),
        start_ts: start_ts.into(),
        for_update_ts: for_update_ts.into(),
    };
    wait(store.kv.locker().release(&Context::default(), all)).unwrap();
}

/// Returns the number of pessimistic locks of the transaction 10.
fn lock_count(store: &Builder) -> usize {
    let reader = wait(store.kv.storage().snapshot(&Context::default())).unwrap();
    crate::txn::StagedLocks::new(&store.kv.locks.table)
        .keys_of(&*reader, |ts| ts == 10.into())
        .len()
}

/// Returns a store in which the transaction 10 has locked the key after a commit at 21.
fn locked() -> Builder {
    let store = Builder::new();
    commit(&store, 20);
    store.run(acquire(10, 22)).unwrap();
    store
}

fn numbered(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| number.to_string().into()).collect()
}

#[test]
fn a_lock_writes_nothing_and_stops_only_writers() {
    let store = locked();
    let context = Context::default();
    assert_eq!(store.storage.writes(), 2);
    assert_eq!(wait(store.kv.read(&context, Get::new(K, 30.into()))).unwrap().unwrap(), "v");
    assert!(matches!(store.rejected(acquire(30, 30)), KeyError::PessimisticallyLocked(_)));
    let options = PrewriteOptions { locking: Locking::Optimistic, ..PrewriteOptions::default() };
    let response = wait(store.kv.run(&context, Prewrite { options, ..prewrite(30) })).unwrap();
    assert_eq!(response, Prewritten::Rejected(vec![store.rejected(acquire(30, 30))]));
    assert_eq!((prewrite_locked(&store, u64::MAX), lock_count(&store)), (None, 0));
    assert!(matches!(store.rejected(acquire(30, 30)), KeyError::Locked(_)));
}

#[test]
fn a_newer_commit_rejects_all_keys_unless_the_lock_is_forced() {
    let store = Builder::new();
    commit(&store, 20);
    store.run(Rollback { keys: vec![K], start_ts: 25.into() }).unwrap();
    let both = AcquireLocks { keys: keys(&[b"a", b"k"]), ..acquire(10, 20) };
    assert!(matches!(store.rejected(both), KeyError::Conflict(_)));
    assert_eq!(lock_count(&store), 0);
    for _ in 0..2 {
        let newest = Acquired { value: Some("v".into()), conflict_ts: Some(21.into()) };
        assert_eq!(store.run(forced()).unwrap(), [newest]);
    }
    assert_eq!(prewrite_locked(&store, 21), None);
}

#[test]
fn lost_lock_fails_prewrite_only_on_conflict() {
    assert_eq!(prewrite_locked(&Builder::new(), u64::MAX), None);
    let store = locked();
    release(&store, 10, u64::MAX);
    assert!(matches!(prewrite_locked(&store, u64::MAX), Some(KeyError::Conflict(_))));
    store.run(acquire(30, 30)).unwrap();
    let lost = Retryable::LockLost { start_ts: 10.into(), holder_ts: 30.into(), key: K };
    assert_eq!(prewrite_locked(&store, u64::MAX), Some(KeyError::Retryable(lost)));
}

#[test]
fn reacquired_lock_does_not_hide_a_commit() {
    let relock = AcquireLocks { may_be_relock: true, ..acquire(10, 40) };
    for (again, known_ts) in [(forced(), 22), (relock, u64::MAX)] {
        let kept = locked();
        let lost = locked();
        release(&lost, 10, u64::MAX);
        commit(&lost, 30);
        lost.run(again.clone()).unwrap();
        let error = prewrite_locked(&lost, known_ts);
        assert!(matches!(error, Some(KeyError::Conflict(_) | KeyError::Retryable(_))), "{error:?}");
        kept.run(again).unwrap();
        assert_eq!(prewrite_locked(&kept, known_ts), None);
    }
}

#[test]
fn a_late_request_locks_nothing() {
    let store = locked();
    assert_eq!(prewrite_locked(&store, 22), None);
    assert!(matches!(store.rejected(forced()), KeyError::Abort(Abort::Prewritten { .. })));
    store.run(Commit { keys: vec![K], start_ts: 10.into(), commit_ts: 25.into() }).unwrap();
    assert!(matches!(store.rejected(forced()), KeyError::Abort(Abort::Committed { .. })));
    let store = locked();
    store.run(Rollback { keys: vec![K], start_ts: 10.into() }).unwrap();
    assert!(matches!(store.rejected(forced()), KeyError::Retryable(_)));
    wait(store.kv.raise_safe_point(10.into())).unwrap();
    assert!(matches!(store.rejected(forced()), KeyError::Abort(Abort::BelowSafePoint { .. })));
    assert_eq!(lock_count(&store), 0);
}

#[test]
fn a_lock_can_depend_on_the_existence_of_its_key() {
    let store = locked();
    let insert = AcquireLocks { absent: [K].into(), ..acquire(10, 22) };
    assert_eq!(store.rejected(insert), KeyError::AlreadyExists { key: K });
    store.run(AcquireLocks { keys: numbered(1), only_if_exists: true, ..acquire(10, 22) }).unwrap();
    assert_eq!(lock_count(&store), 1);
}

#[test]
fn bad_requests_are_rejected() {
    for bad in [
        acquire(u64::MAX, 10),
        acquire(10, u64::MAX),
        AcquireLocks { keys: numbered(2), ..forced() },
        AcquireLocks { keys: vec![Bytes::new()], ..forced() },
        AcquireLocks { keys: numbered(3000), primary: vec![1; 8000].into(), ..acquire(10, 10) },
    ] {
        assert!(matches!(Builder::new().run(bad), Err(Error::Invalid(_))));
    }
}

#[test]
fn one_request_releases_a_thousand_locks_but_no_newer_one() {
    let store = locked();
    store.run(AcquireLocks { keys: numbered(1000), ..acquire(10, 10) }).unwrap();
    store.run(acquire(10, 21)).unwrap();
    release(&store, 11, u64::MAX);
    assert_eq!(lock_count(&store), 1001);
    release(&store, 10, 21);
    assert_eq!((lock_count(&store), store.storage.writes()), (1, 2));
}

#[test]
fn a_resolved_pessimistic_lock_leaves_no_record() {
    let store = Builder::new();
    store.run(AcquireLocks { keys: numbered(600), ..acquire(10, 10) }).unwrap();
    store.run(prewrite(10)).unwrap();
    for (keys, left, records) in [(numbered(300), 300, 0), (Vec::new(), 0, 1)] {
        let resolve = ResolveLock::new(10.into(), Some(11.into())).of_keys(keys);
        wait(store.kv.resolve_lock(&Context::default(), resolve)).unwrap();
        assert_eq!((lock_count(&store), store.lens().2), (left, records));
    }
}

#[test]
fn a_full_table_drops_its_older_locks() {
    let store = locked();
    for keys in numbered(4500).chunks(1500) {
        let keys = keys.to_vec();
        let primary = vec![1; 8000].into();
        store.run(AcquireLocks { keys, primary, ..acquire(10, 10) }).unwrap();
    }
    assert!((2000..3000).contains(&lock_count(&store)));
    assert!(store.run(acquire(30, 30)).is_ok());
}

#[test]
fn a_client_of_the_course_sees_a_conflict_until_the_lock_expires() {
    let store = locked();
    assert!(matches!(store.conflicts(prewrite(EXPIRY - 1)).unwrap()[..], [KeyError::Conflict(_)]));
    let status = store.run(status(30, true, false)).unwrap();
    assert!(matches!(status, TxnStatus::Alive(lock) if lock.ttl() == TTL));
    assert_eq!(lock_count(&store), 1);
    commit(&store, EXPIRY);
    assert_eq!(lock_count(&store), 0);
}

#[test]
fn heartbeats_keep_a_transaction_alive_before_and_after_its_prewrite() {
    let store = locked();
    let beat = |ttl| Heartbeat { primary: K, start_ts: 10.into(), ttl };
    let at = |now| store.run(status(now, true, false)).unwrap();
    assert_eq!([2 * TTL, 1].map(|ttl| store.run(beat(ttl)).unwrap()), [2 * TTL; 2]);
    assert!(matches!(at(EXPIRY), TxnStatus::Alive(_)));
    assert_eq!(prewrite_locked(&store, 22), None);
    assert!(matches!(at(EXPIRY), TxnStatus::Alive(_)));
    assert_eq!([3 * TTL, 1].map(|ttl| store.run(beat(ttl)).unwrap()), [3 * TTL; 2]);
    assert!(matches!(at(3 * EXPIRY - 1), TxnStatus::Alive(_)));
    assert_eq!(at(3 * EXPIRY), TxnStatus::Expired);
    assert!(matches!(store.rejected(beat(TTL)), KeyError::TxnNotFound { .. }));
}

#[test]
fn a_status_is_final_only_with_a_record() {
    let store = locked();
    assert_eq!(
        store.run(status(EXPIRY, false, true)).unwrap(),
        TxnStatus::Abandoned { was_locked: true }
    );
    assert_eq!(
        store.run(status(EXPIRY, true, true)).unwrap(),
        TxnStatus::Abandoned { was_locked: false }
    );
    assert!(matches!(store.rejected(status(EXPIRY, false, false)), KeyError::TxnNotFound { .. }));
    assert_eq!(store.storage.writes(), 2);
    for (store, first) in [(store, TxnStatus::NeverSeen), (locked(), TxnStatus::Expired)] {
        for expected in [first, TxnStatus::RolledBack] {
            let response = store.run(status(EXPIRY, true, false)).unwrap();
            assert_eq!((response, lock_count(&store)), (expected, 0));
        }
    }
}

#[test]
fn status_check_reports_primary_mismatch() {
    let store = Builder::new();
    store.run(AcquireLocks { primary: "a".into(), ..forced() }).unwrap();
    assert!(matches!(store.rejected(status(u64::MAX, true, true)), KeyError::PrimaryMismatch(_)));
    assert!(matches!(store.rejected(status(11, false, false)), KeyError::TxnNotFound { .. }));
    store.run(Prewrite { primary: "a".into(), ..prewrite(10) }).unwrap();
    assert!(matches!(store.rejected(status(u64::MAX, true, false)), KeyError::PrimaryMismatch(_)));
}

#[test]
fn a_commit_succeeds_only_for_a_committed_transaction() {
    let store = locked();
    let commit = |keys, commit_ts| Commit { keys, start_ts: 10.into(), commit_ts };
    let not_found = |key| KeyError::Retryable(Retryable::LockNotFound { start_ts: 10.into(), key });
    assert_eq!(store.rejected(commit(vec![K], 30.into())), not_found(K));
    assert_eq!(prewrite_locked(&store, 22), None);
    assert_eq!(store.rejected(commit(keys(&[b"k", b"l"]), 30.into())), not_found("l".into()));
    for _ in 0..2 {
        store.run(commit(vec![K], 30.into())).unwrap();
        assert_eq!(store.storage.writes(), 4);
    }
    wait(store.kv.raise_safe_point(40.into())).unwrap();
    assert!(matches!(store.rejected(commit(numbered(1), 30.into())), KeyError::Abort(_)));
}

#[test]
fn status_check_at_max_ts_rolls_back_live_txn() {
    let store = locked();
    let cleanup = |start_ts, now| {
        store.run(CheckStatus { lock_ts: start_ts, ..status(now, true, false) }).unwrap()
    };
    assert_eq!(cleanup(20.into(), u64::MAX), TxnStatus::Committed { commit_ts: 21.into() });
    assert!(matches!(cleanup(10.into(), 30), TxnStatus::Alive(_)));
    assert_eq!(cleanup(10.into(), u64::MAX), TxnStatus::Expired);
    assert_eq!(cleanup(10.into(), 30), TxnStatus::RolledBack);
}

#[test]
fn the_release_of_a_range_keeps_the_locks_outside() {
    let store = locked();
    for (start, end, left) in [("", "k", 1), ("l", "", 1), ("k", "", 0)] {
        store.kv.locker().release_range(start.as_bytes(), end.as_bytes()).unwrap();
        assert_eq!(lock_count(&store), left);
    }
}

#[test]
fn a_lock_is_invalid_in_another_version_of_the_region_with_the_same_term() {
    let store = Builder::new();
    let at = |version| InTerm {
        reader: wait(store.kv.storage().snapshot(&Context::default())).unwrap(),
        term_epoch: TermEpoch { term: 6, epoch: RegionEpoch { conf_ver: 1, version } },
    };
    let lock =
        PessimisticLock { primary: K, start_ts: 10.into(), ttl: TTL, for_update_ts: 10.into() };
    store.kv.locks.table.put(&at(1), &K, lock.clone(), 0.into());
    let locks = crate::txn::StagedLocks::new(&store.kv.locks.table);
    assert_eq!(locks.get(&at(1), &K), Some(lock));
    assert_eq!(locks.get(&at(2), &K), None);
}

/// Prewrites the key for a pessimistic transaction that has not locked it, and waives the conflict check.
fn prewrite_unchecked(store: &Builder, start_ts: u64, for_update_ts: u64) -> Vec<KeyError> {
    let options = PrewriteOptions {
        for_update_ts: for_update_ts.into(),
        locking: Locking::Pessimistic([].into()),
        unchecked: [K].into(),
        ..PrewriteOptions::default()
    };
    store.conflicts(Prewrite { options, ..prewrite(start_ts) }).unwrap()
}

#[test]
fn an_unchecked_key_conflicts_only_with_its_own_rollback() {
    let store = Builder::new();
    commit(&store, 20);
    store.run(Rollback { keys: vec![K], start_ts: 9.into() }).unwrap();
    for rolled_back in [9, 21] {
        assert!(matches!(prewrite_unchecked(&store, rolled_back, 22)[..], [KeyError::Conflict(_)]));
    }
    assert_eq!(prewrite_unchecked(&store, 10, 10), []);
}

#[test]
fn an_unchecked_key_waits_only_where_no_deadlock_is_possible() {
    let store = locked();
    for start_ts in [5, 30] {
        assert!(matches!(prewrite_unchecked(&store, start_ts, 30)[..], [KeyError::Conflict(_)]));
    }
    let expired = prewrite_unchecked(&store, 30, EXPIRY);
    assert!(matches!(expired[..], [KeyError::PessimisticallyLocked(_)]));
    assert_eq!(prewrite_locked(&store, 22), None);
    assert!(matches!(prewrite_unchecked(&store, 5, 30)[..], [KeyError::Conflict(_)]));
    assert!(matches!(prewrite_unchecked(&store, 30, 30)[..], [KeyError::Locked(_)]));
}
