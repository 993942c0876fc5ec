//! Atomic operations, validations and counts.

use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{self, Poll, Waker};

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::tinykvext::atomic_write::Change;
use proto::tinykvext::condition::Expected;
use proto::tinykvext::{AtomicOperation, AtomicResult, AtomicWrite, Condition, ValuePart};
use util::mark;

use super::clocked::Clocked;
use super::fixture::{Builder, keys, put, wait};
use super::one_phase::{PENDING, UNREACHABLE, prewrite, store};
use crate::txn::scan_changes::CHANGES_PAGE_KEYS;
use crate::txn::{
    AcquireLocks, Arrivals, Atomic, CheckStatus, Commit, Count, Evaluated, Get, GetVersioned,
    Mutation, Rollback, TxnStatus, Validate, Validated,
};
use crate::{Error, KeyError, Kv, Limits, RequestContext, Result};

/// A request that a test polls.
type Request<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + 'a>>;

fn poll<T>(request: &mut Request<'_, T>) -> Poll<Result<T>> {
    request.as_mut().poll(&mut task::Context::from_waker(Waker::noop()))
}

/// Polls a request, which must not end yet.
#[track_caller]
fn waiting<T>(mut request: Request<'_, T>) -> Request<'_, T> {
    assert!((0..3).all(|_| poll(&mut request).is_pending()), "the request must wait");
    request
}

fn writing(key: &'static str, change: Change) -> AtomicOperation {
    let writes = vec![AtomicWrite { key: key.into(), change: Some(change) }];
    AtomicOperation { writes, ..AtomicOperation::default() }
}

fn add(key: &'static str) -> AtomicOperation {
    writing(key, Change::Add(1))
}

fn if_missing(key: &'static str, operation: AtomicOperation) -> AtomicOperation {
    let condition = Condition { key: key.into(), expected: Some(Expected::Exists(false)) };
    AtomicOperation { conditions: vec![condition], ..operation }
}

fn start(builder: &Builder, id: u64, operation: AtomicOperation) -> Request<'_, Evaluated> {
    let atomic = Atomic { id: id.into(), operation };
    Box::pin(async { builder.kv.atomic(&Context::default(), atomic, None).await })
}

#[track_caller]
fn result(request: Request<'_, Evaluated>) -> AtomicResult {
    let Evaluated::Done { result, .. } = wait(request).unwrap() else { panic!("it is declined") };
    result
}

fn get<'a>(builder: &'a Builder, key: &'static str) -> Request<'a, Option<(Bytes, Timestamp)>> {
    let get = GetVersioned(Get::new(key.into(), Timestamp::MAX));
    Box::pin(async { builder.kv.read(&Context::default(), get).await })
}

fn commit(builder: &Builder, start_ts: u64, commit_ts: u64, mutations: &[Mutation]) {
    assert_eq!(builder.conflicts(prewrite(start_ts, mutations)).unwrap(), []);
    let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
    builder.run(Commit { keys, start_ts: start_ts.into(), commit_ts: commit_ts.into() }).unwrap();
}

#[test]
fn waiters_for_a_key_share_a_write_and_see_each_other() {
    let (builder, fixture) = store();
    let holder = fixture.abandon_commit(&builder);
    let operations = [add("k"), if_missing("k", add("other")), add("k"), add("other")];
    let requests = (1..).zip(operations).map(|(id, it)| waiting(start(&builder, id, it)));
    let requests: Vec<_> = requests.collect();
    drop(holder);
    mark::reset();
    let results: Vec<_> = requests.into_iter().map(result).collect();
    assert_eq!(builder.storage.writes(), 1);
    assert_eq!(mark::hits("an atomic operation joins a group"), 3);
    let mut sums: Vec<_> = results.iter().map(|it| (it.sums.clone(), it.version > 0)).collect();
    sums.sort();
    assert_eq!(sums, [(vec![], false), (vec![1], true), (vec![1], true), (vec![2], true)]);
    assert_eq!(results[1].failed.as_ref().unwrap().version, results[0].version);
    assert_eq!(wait(get(&builder, "k")).unwrap(), Some(("2".into(), results[2].version.into())));
    assert!(results[0].version < results[2].version);
}

#[test]
fn a_failed_condition_waits_for_the_write_that_it_saw() {
    let (builder, fixture) = store();
    let holder = fixture.abandon_commit(&builder);
    let leader = waiting(start(&builder, 1, add("k")));
    let member = waiting(start(&builder, 0, if_missing("k", AtomicOperation::default())));
    fixture.is_slow.store(true, Relaxed);
    drop(holder);
    let leader = waiting(leader);
    let member = waiting(member);
    drop(leader);
    assert!(wait(member).unwrap_err().is_undetermined());
}

/// Returns the check of a client that has lost the response to the operation with this id.
fn lost_response(id: u64, key: &'static str) -> CheckStatus {
    CheckStatus {
        primary: key.into(),
        lock_ts: id.into(),
        current_ts: Timestamp::MAX,
        ..CheckStatus::default()
    }
}

fn check<'a>(builder: &'a Builder, id: u64, key: &'static str) -> Request<'a, TxnStatus> {
    let check = lost_response(id, key);
    Box::pin(async {
        builder.kv.check_status_in_group((&Context::default()).into(), check, None).await
    })
}

#[track_caller]
fn assert_rolled_back(request: Request<'_, Evaluated>) {
    assert!(matches!(wait(request).unwrap_err().as_key_error(), Some(KeyError::Retryable(_))));
}

#[test]
fn checks_share_a_write_with_operations() {
    let (builder, _) = store();
    let commit_ts = result(start(&builder, 1, add("k"))).version.into();
    assert_eq!(wait(check(&builder, 2, "k")).unwrap(), TxnStatus::NeverSeen);
    let holder = builder.kv.pipeline.latches.try_acquire(keys(&[b"k"])).unwrap();
    let before = builder.storage.writes();
    mark::reset();
    let checks = [3, 1, 2, 4].map(|id| waiting(check(&builder, id, "k")));
    let operation = waiting(start(&builder, 5, add("k")));
    drop(holder);
    let expected = [
        TxnStatus::NeverSeen,
        TxnStatus::Committed { commit_ts },
        TxnStatus::RolledBack,
        TxnStatus::NeverSeen,
    ];
    assert_eq!(checks.map(|it| wait(it).unwrap()), expected);
    assert_eq!(result(operation).sums, [2]);
    assert_eq!(builder.storage.writes(), before + 1);
    assert_eq!(mark::hits("a group rolls an operation back"), 2);
    for id in [3, 4] {
        assert_rolled_back(start(&builder, id, add("k")));
    }
}

#[test]
fn an_operation_and_the_check_of_its_id_see_each_other() {
    let (builder, fixture) = store();
    let holder = fixture.abandon_commit(&builder);
    let in_time = waiting(start(&builder, 1, add("k")));
    let finds_it = waiting(check(&builder, 1, "k"));
    let finds_nothing = waiting(check(&builder, 2, "k"));
    let delayed = waiting(start(&builder, 2, add("k")));
    drop(holder);
    let commit_ts = result(in_time).version.into();
    assert_eq!(wait(finds_it).unwrap(), TxnStatus::Committed { commit_ts });
    assert_eq!(wait(finds_nothing).unwrap(), TxnStatus::NeverSeen);
    assert_rolled_back(delayed);
}

#[test]
fn a_check_and_its_delayed_operation_wait_until_the_rollback_is_applied() {
    let (builder, fixture) = store();
    let holder = fixture.abandon_commit(&builder);
    // No operation of the group writes the key of the check.
    let leader = waiting(start(&builder, 1, if_missing("k", add("j"))));
    let check = waiting(check(&builder, 2, "k"));
    fixture.is_slow.store(true, Relaxed);
    drop(holder);
    let leader = waiting(leader);
    let check = waiting(check);
    assert!(builder.kv.pipeline.latches.try_acquire(keys(&[b"k"])).is_none());
    drop(leader);
    assert!(wait(check).unwrap_err().is_undetermined());
}

#[test]
fn a_check_of_a_locked_key_removes_the_lock() {
    let (builder, _) = store();
    assert_eq!(builder.conflicts(prewrite(1, &[put(b"k", b"v")])).unwrap(), []);
    assert_eq!(wait(check(&builder, 1, "k")).unwrap(), TxnStatus::Expired);
    assert_eq!(result(start(&builder, 2, add("k"))).sums, [1]);
}

#[test]
fn an_operation_does_not_fail_for_the_memory_of_the_check_that_leads_it() {
    let (builder, _) = store();
    commit(&builder, 1, 2, &[put(b"k", b"v")]);
    let holder = builder.kv.pipeline.latches.try_acquire(keys(&[b"k"])).unwrap();
    let region = Context::default();
    let has_rejected = AtomicBool::new(false);
    let no_memory = |_: usize| {
        has_rejected.store(true, Relaxed);
        false
    };
    let context = RequestContext::new(&region, &no_memory);
    let leader = builder.kv.check_status_in_group(context, lost_response(3, "k"), None);
    let leader: Request<'_, _> = waiting(Box::pin(leader));
    let member = waiting(start(&builder, 4, if_missing("k", add("j"))));
    drop(holder);
    assert_eq!(wait(leader).unwrap(), TxnStatus::NeverSeen);
    assert!(has_rejected.load(Relaxed), "the operation must have run in the group");
    assert!(result(member).failed.is_some());
}

#[test]
fn requests_that_are_dropped_at_their_deadline_leave_the_queue_of_their_key() {
    let (builder, _) = store();
    let holder = builder.kv.pipeline.latches.try_acquire(keys(&[b"k"])).unwrap();
    let first = waiting(start(&builder, 1, add("k")));
    drop(waiting(start(&builder, 2, add("k"))));
    drop(waiting(check(&builder, 3, "k")));
    let last = waiting(start(&builder, 3, add("k")));
    assert_eq!(builder.kv.pipeline.latches.commands(), 3);
    drop(holder);
    assert_eq!([result(first).sums, result(last).sums], [[1], [2]]);
    assert_eq!(builder.storage.writes(), 1);
}

#[test]
fn a_group_overtakes_no_other_command() {
    let (builder, fixture) = store();
    let holder = fixture.abandon_commit(&builder);
    let first = waiting(start(&builder, 1, add("k")));
    let rollback = Rollback { keys: keys(&[b"j"]), start_ts: 3.into() };
    let blocker = builder.kv.pipeline.latches.try_acquire(keys(&[b"j"])).unwrap();
    let rollback: Request<'_, ()> =
        waiting(Box::pin(async { builder.kv.rollback(&Context::default(), rollback).await }));
    let second = waiting(start(&builder, 3, if_missing("k", add("j"))));
    drop(holder);
    assert_eq!(result(first).sums, [1]);
    drop(blocker);
    wait(rollback).unwrap();
    assert!(matches!(wait(second).unwrap_err().as_key_error(), Some(KeyError::Retryable(_))));
    assert_eq!(builder.kv.pipeline.latches.commands(), 0);
}

#[test]
fn a_region_error_ends_all_members_that_name_the_same_region() {
    let (builder, fixture) = store();
    let holder = fixture.abandon_commit(&builder);
    let [leader, member] = [1, 2].map(|id| waiting(start(&builder, id, add("k"))));
    let atomic = Atomic { id: 3.into(), operation: add("k") };
    let context = Context { region_id: 7, ..Context::default() };
    let other: Request<'_, _> = waiting(Box::pin(builder.kv.atomic(&context, atomic, None)));
    fixture.is_deposed.store(true, Relaxed);
    drop(holder);
    assert!(!wait(leader).unwrap_err().is_undetermined());
    fixture.is_deposed.store(false, Relaxed);
    assert!(!wait(member).unwrap_err().is_undetermined());
    assert_eq!(result(other).sums, [1]);
}

/// Starts operations as the requests of one message, with the ids from 1 on.
fn arrive<'a, const N: usize>(
    builder: &'a Builder,
    arrivals: &'a Arrivals,
    operations: [AtomicOperation; N],
) -> [Request<'a, Evaluated>; N] {
    let mut ids = 1..;
    operations.map(|operation| {
        let atomic = Atomic { id: ids.next().unwrap().into(), operation };
        let run = async { builder.kv.atomic(&Context::default(), atomic, Some(arrivals)).await };
        let mut request: Request<'a, _> = Box::pin(run);
        assert!(poll(&mut request).is_pending());
        request
    })
}

#[test]
fn operations_that_arrive_together_share_a_write_unless_they_must_wait() {
    let (builder, _fixture) = store();
    builder.conflicts(prewrite(9, &[put(b"locked", b"7")])).unwrap();
    let holder = builder.kv.pipeline.latches.try_acquire(keys(&[b"latched"])).unwrap();
    let large = writing("large", Change::Put(vec![0; 1 << 20].into()));
    let arrivals = Arrivals::default();
    let operations = [add("a"), add("latched"), add("locked"), large, add("b"), add("a")];
    let [a, latched, locked, large, b, a_again] = arrive(&builder, &arrivals, operations);
    let writes = builder.storage.writes();
    assert_eq!([a, b, a_again].map(|it| result(it).sums[0]), [1, 1, 2]);
    assert_eq!(builder.storage.writes(), writes + 1);
    assert_eq!(mark::hits("an atomic operation joins those that have arrived with it"), 3);
    result(large);
    let latched = waiting(latched);
    drop((waiting(locked), holder));
    assert_eq!(result(latched).sums, [1]);
    assert_eq!(builder.kv.pipeline.latches.commands(), 0);
}

#[test]
fn operations_do_not_wait_for_a_first_one_that_is_blocked_or_dropped() {
    for is_dropped in [false, true] {
        let (builder, _fixture) = store();
        let _holder = builder.kv.pipeline.latches.try_acquire(keys(&[b"a"])).unwrap();
        let arrivals = Arrivals::default();
        let [first, second] = arrive(&builder, &arrivals, [add("a"), add("b")]);
        let _first = (!is_dropped).then_some(first).map(waiting);
        assert_eq!(result(second).sums, [1]);
    }
}

#[test]
fn operations_do_not_run_again_if_their_leader_is_dropped_after_its_proposal() {
    let (builder, fixture) = store();
    let arrivals = Arrivals::default();
    let [first, second] = arrive(&builder, &arrivals, [add("a"), add("b")]);
    fixture.is_slow.store(true, Relaxed);
    drop(waiting(first));
    assert!(wait(second).unwrap_err().is_undetermined());
}

fn put_blindly(kv: &Kv, id: u64, key: &'static str) -> Result<Evaluated> {
    let atomic = Atomic { id: id.into(), operation: writing(key, Change::Put("v".into())) };
    wait(kv.atomic(&Context::default(), atomic, None))
}

fn skipped_seeks() -> u64 {
    mark::hits("a blind write skips its seek")
}

fn second_runs() -> u64 {
    mark::hits("a blind write runs again with its seek")
}

/// Writes until the store knows the bound of its region, and returns the number of these writes.
fn learn_bound(store: &Clocked, kv: &Kv) -> usize {
    mark::reset();
    let skips = |_: &usize| {
        put_blindly(kv, store.ts(), "busy").unwrap();
        skipped_seeks() > 0
    };
    (0..1000).find(skips).expect("the scan ends")
}

#[test]
fn a_blind_write_is_never_hidden_by_a_record_from_the_future() {
    for is_of_another_leader in [false, true] {
        let (store, kv) = Clocked::start();
        let context = Context::default();
        // The scan takes two steps.
        let earlier = (0..5000).map(|n| Bytes::from(format!("a{n}"))).collect();
        wait(kv.rollback(&context, Rollback { keys: earlier, start_ts: store.ts().into() }))
            .unwrap();
        assert_eq!(learn_bound(&store, &kv), 2 * Limits::default().seeks_per_scan_step);

        let other = is_of_another_leader.then(|| store.another_kv());
        store.term.fetch_add(u64::from(is_of_another_leader), Relaxed);
        let start_ts = Timestamp::new(store.ts()).plus_ms(500);
        let future = Rollback { keys: keys(&[b"future"]), start_ts };
        wait(other.as_ref().unwrap_or(&kv).rollback(&context, future)).unwrap();
        store.term.fetch_add(u64::from(is_of_another_leader), Relaxed);

        learn_bound(&store, &kv);
        assert_eq!(second_runs(), 1);
        assert_eq!(put_blindly(&kv, store.ts(), "future").unwrap(), Evaluated::Declined);
        assert_ne!(put_blindly(&kv, store.ts(), "busy").unwrap(), Evaluated::Declined);
        assert_eq!(second_runs(), 1);
        store.pass_ms(501);
        assert_eq!(learn_bound(&store, &kv), 0);
    }
}

#[test]
fn a_blind_write_finds_its_rollback_without_a_seek() {
    let (store, kv) = Clocked::start();
    learn_bound(&store, &kv);
    let id = store.ts();
    let rollback = Rollback { keys: keys(&[b"k"]), start_ts: id.into() };
    wait(kv.rollback(&Context::default(), rollback)).unwrap();
    let error = put_blindly(&kv, id, "k").unwrap_err();
    assert!(matches!(error.as_key_error(), Some(KeyError::Retryable(_))), "{error}");
    assert_eq!(skipped_seeks(), 2);
}

#[test]
fn a_counted_put_records_the_creation_and_the_writes_of_its_key() {
    let (builder, _fixture) = store();
    let value = |created: u64, writes: u64, rest: &str| {
        Bytes::from([&created.to_be_bytes(), &writes.to_be_bytes(), rest.as_bytes()].concat())
    };
    let counted = |key: &'static str, expected: &'static str| {
        let part = Expected::Part(ValuePart { offset: 16, bytes: expected.into() });
        let conditions = vec![Condition { key: key.into(), expected: Some(part) }];
        AtomicOperation { conditions, ..writing(key, Change::CountedPut(value(9, 9, "ab"))) }
    };
    let stored = |key| wait(get(&builder, key)).unwrap().unwrap().0;
    let created = result(start(&builder, 1, counted("k", "x"))).version;
    assert_eq!(stored("k"), value(0, 1, "ab"));
    for (id, expected) in [(2, "a"), (3, "b"), (4, "abc"), (5, "ab")] {
        result(start(&builder, id, counted("k", expected)));
    }
    assert_eq!(stored("k"), value(created, 3, "ab"));

    commit(&builder, 6, 7, &[put(b"restored", &value(99, 4, "")), put(b"other", b"short")]);
    result(start(&builder, 8, counted("restored", "")));
    assert_eq!(stored("restored"), value(7, 5, "ab"));
    for (key, new) in [("other", value(0, 0, "")), ("k", "short".into())] {
        let impossible = start(&builder, 9, writing(key, Change::CountedPut(new)));
        assert!(matches!(wait(impossible), Err(Error::Invalid(_))));
    }
}

#[test]
fn a_compared_key_is_latched_until_the_timestamp_and_blocks_no_reader() {
    let (builder, fixture) = store();
    let is_free = |key| builder.kv.pipeline.latches.try_acquire(keys(&[key])).is_some();
    fixture.now.store(PENDING, Relaxed);
    let guarded = waiting(start(&builder, 1, if_missing("guard", add("k"))));
    assert!(!is_free(b"guard"));
    assert_eq!(wait(get(&builder, "guard")).unwrap(), None);
    drop(waiting(get(&builder, "k")));
    fixture.is_slow.store(true, Relaxed);
    fixture.now.store(20, Relaxed);
    let _guarded = waiting(guarded);
    assert!(is_free(b"guard") && !is_free(b"k"));
}

#[test]
fn an_operation_waits_for_the_locks_of_transactions() {
    for operation in [add("k"), if_missing("k", add("other"))] {
        let (builder, _fixture) = store();
        builder.conflicts(prewrite(5, &[put(b"k", b"7")])).unwrap();
        let requests = [1, 2].map(|id| waiting(start(&builder, id, operation.clone())));
        builder
            .run(Commit { keys: keys(&[b"k"]), start_ts: 5.into(), commit_ts: 6.into() })
            .unwrap();
        let [first, second] = requests.map(result);
        let sums = [first.sums, second.sums].concat();
        assert_eq!(sums, if first.failed.is_some() { vec![] } else { vec![8, 9] });
    }
}

#[test]
fn a_write_returns_a_pessimistic_lock_after_its_wait() {
    let (builder, _fixture) = store();
    let lock = AcquireLocks {
        keys: keys(&[b"k"]),
        primary: "k".into(),
        start_ts: 5.into(),
        for_update_ts: 5.into(),
        ttl: 9,
        ..AcquireLocks::default()
    };
    builder.run(lock).unwrap();
    assert_eq!(result(start(&builder, 1, if_missing("k", add("other")))).sums, [1]);
    let request = waiting(start(&builder, 2, add("k")));
    for _ in 0..4 {
        builder.kv.tick();
    }
    let error = wait(request).unwrap_err();
    assert_ne!(mark::hits("an atomic operation waits for a lock"), 0);
    assert!(matches!(error.as_key_error(), Some(KeyError::PessimisticallyLocked(_))), "{error}");
}

#[test]
fn an_id_that_may_be_rolled_back_is_rejected() {
    let (builder, _fixture) = store();
    builder.run(Rollback { keys: keys(&[b"k"]), start_ts: 9.into() }).unwrap();
    wait(builder.kv.raise_safe_point(5.into())).unwrap();
    for id in [9, 5] {
        let error = wait(start(&builder, id, add("k"))).unwrap_err();
        assert!(matches!(error.as_key_error(), Some(KeyError::Retryable(_))), "{id}: {error}");
    }
    assert_ne!(mark::hits("an atomic operation came after its rollback"), 0);
    let long = || writing("k", Change::Put(vec![0; 256].into()));
    result(start(&builder, 10, long()));
    assert!(matches!(wait(start(&builder, 10, long())), Err(Error::Invalid(_))));
}

#[test]
fn an_operation_without_a_suitable_timestamp_is_declined() {
    let (builder, fixture) = store();
    commit(&builder, 5, 99, &[put(b"future", b"1")]);
    for (id, operation) in
        [(1, add("future")), (2, if_missing("future", add("k"))), (999, add("k"))]
    {
        assert_eq!(wait(start(&builder, id, operation)).unwrap(), Evaluated::Declined);
    }
    assert_ne!(mark::hits("an atomic operation is declined"), 0);
    fixture.now.store(UNREACHABLE, Relaxed);
    assert_eq!(wait(start(&builder, 3, add("k"))).unwrap(), Evaluated::Declined);
    builder.check_lens((0, 0, 1));
}

#[test]
fn an_impossible_add_writes_nothing() {
    for (value, reason) in
        [("x", "not a decimal"), ("", "not a decimal"), ("9223372036854775807", "overflows")]
    {
        let (builder, _fixture) = store();
        commit(&builder, 5, 6, &[put(b"k", value.as_bytes())]);
        let mut operation = add("other");
        operation.writes.extend(add("k").writes);
        let error = wait(start(&builder, 1, operation)).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        builder.check_lens((0, 0, 1));
    }
}

#[test]
fn a_get_of_the_newest_version_stops_at_a_primary_lock() {
    let (builder, _fixture) = store();
    builder.conflicts(prewrite(5, &[put(b"k", b"v")])).unwrap();
    let error = wait(get(&builder, "k")).unwrap_err();
    assert!(matches!(error.as_key_error(), Some(KeyError::Locked(_))));
}

fn validate(builder: &Builder, start: &str, since: u64, until: u64) -> Result<Validated> {
    let ranges = vec![(Bytes::copy_from_slice(start.as_bytes()), "m".into())];
    let resolved = vec![12.into()];
    let validate = Validate { ranges, since: since.into(), until: until.into(), resolved };
    wait(builder.kv.read(&Context::default(), validate))
}

#[test]
fn a_validation_finds_changes_and_locks_up_to_its_timestamp() {
    let (builder, _fixture) = store();
    commit(&builder, 1, 2, &[put(b"a", b"1"), put(b"z", b"1")]);
    commit(&builder, 3, 4, &[Mutation::Lock("a".into()), put(b"m", b"1")]);
    commit(&builder, 5, 6, &[Mutation::Delete("b".into())]);
    builder.conflicts(prewrite(12, &[put(b"own", b"1"), put(b"c", b"1")])).unwrap();
    builder.conflicts(prewrite(15, &[put(b"d", b"1")])).unwrap();
    let found = |since, until| validate(&builder, "a", since, until).unwrap();
    assert_eq!([found(2, 5), found(6, 14)], [const { Validated::Unchanged(None) }; 2]);
    assert_eq!(found(2, 6), Validated::Changed("b".into(), 6.into()));
    assert!(matches!(found(6, 15), Validated::Locked(locks) if locks.len() == 1));
    wait(builder.kv.raise_safe_point(7.into())).unwrap();
    assert!(validate(&builder, "a", 6, 14).unwrap_err().to_string().contains("safe point"));
}

#[test]
fn a_validation_and_a_count_continue_after_a_page() {
    let (builder, _fixture) = store();
    let puts: Vec<_> =
        (0..CHANGES_PAGE_KEYS).map(|n| put(format!("a{n:05}").as_bytes(), b"")).collect();
    commit(&builder, 1, 2, &puts);
    commit(&builder, 3, 4, &[put(b"b", b"1")]);
    assert_eq!(validate(&builder, "a", 2, 5).unwrap(), Validated::Unchanged(Some("b".into())));
    let count = Count { version: 5.into(), ..Count::default() };
    let counted = wait(builder.kv.read(&Context::default(), count)).unwrap();
    assert_eq!(counted.next, Some(format!("a{:05}", counted.count).into()));
}
