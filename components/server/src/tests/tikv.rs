//! The fields of `tikvpb.Tikv` have the meanings on which TiKV's clients rely.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Layout, MemoryEngine};
use proto::Timestamp;
use proto::kvrpcpb::{
    Action, Context, GetRequest, KvPair, LockInfo, LockType, ResolveLockRequest, ScanRequest,
    TxnInfo,
};
use proto::tikvpb::batched_request::Request;
use proto::tikvpb::{
    Assertion, BatchGetRequest, CheckTxnStatusRequest, CleanupRequest, CommitRequest,
    ForUpdateTsConstraint, LockResult, Mutation, Op, PessimisticAction, PessimisticLockRequest,
    PessimisticRollbackRequest, PrewriteRequest, ScanLockRequest, TxnHeartBeatRequest, WakeUpMode,
};
use rpc::Rpc;
use storage::{Kv, Limits, Pending, Standalone, Timestamps};

use crate::service::{Dialect, Service};

/// The timestamp of every one-phase commit.
const COMMIT: u64 = 50;

pub(super) struct Fixed;

impl Timestamps for Fixed {
    fn now_ms(&self) -> u64 {
        0
    }

    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async { Ok(COMMIT.into()) })
    }
}

struct Node(Service);

impl Node {
    /// Returns a node on which the key `old` is committed at [`COMMIT`].
    async fn new() -> Self {
        let storage = Standalone::unsynced(Arc::new(MemoryEngine::new(Layout::Kv))).unwrap();
        let kv = Kv::new(Arc::new(storage), Limits::default()).with_timestamps(Arc::new(Fixed));
        let node = Node(Service::detached(Arc::new(kv)));
        let response = node.ask(PrewriteRequest { try_one_pc: true, ..put("old", 1) }).await;
        assert_eq!(response.one_pc_commit_ts, COMMIT, "{response:?}");
        node
    }

    async fn ask<R: Rpc>(&self, request: R) -> R::Response {
        R::from_batch(self.0.respond(request.into_batch().unwrap()).await).unwrap()
    }

    /// Returns the response to a request that our client does not have, as text.
    async fn ask_any(&self, request: Request) -> String {
        format!("{:?}", self.0.respond(request).await)
    }

    /// Returns the value of a key, or `None` if the key is locked.
    async fn get(&self, key: &'static str) -> Option<Bytes> {
        let response = self
            .ask(GetRequest { context: None, key: key.into(), version: 99, ..Default::default() })
            .await;
        response.error.is_none().then_some(response.value)
    }
}

fn mutation(op: impl Into<i32>, key: &'static str) -> Mutation {
    Mutation { op: op.into(), key: key.into(), value: "v".into(), assertion: 0 }
}

pub(super) fn put(key: &'static str, start_version: u64) -> PrewriteRequest {
    let mutations = vec![mutation(Op::Put, key)];
    let primary_lock = key.into();
    PrewriteRequest { mutations, primary_lock, start_version, lock_ttl: 9, ..Default::default() }
}

/// Returns the prewrite of a key that the transaction has locked at `expected_for_update_ts`.
pub(super) fn locked_put(
    key: &'static str,
    start: u64,
    expected_for_update_ts: u64,
) -> PrewriteRequest {
    PrewriteRequest {
        for_update_ts: expected_for_update_ts,
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into()],
        for_update_ts_constraints: vec![ForUpdateTsConstraint { index: 0, expected_for_update_ts }],
        ..put(key, start)
    }
}

pub(super) fn lock(keys: &[&'static str], start_version: u64) -> PessimisticLockRequest {
    PessimisticLockRequest {
        mutations: keys.iter().map(|key| mutation(Op::PessimisticLock, key)).collect(),
        primary_lock: keys[0].into(),
        start_version,
        for_update_ts: start_version,
        lock_ttl: 9,
        wait_timeout: -1,
        return_values: true,
        ..Default::default()
    }
}

pub(super) fn status(key: &'static str, lock_ts: u64) -> CheckTxnStatusRequest {
    CheckTxnStatusRequest { primary_key: key.into(), lock_ts, current_ts: 99, ..Default::default() }
}

pub(super) fn heartbeat(key: &'static str, start_version: u64) -> TxnHeartBeatRequest {
    let primary_lock = key.into();
    TxnHeartBeatRequest { context: None, primary_lock, start_version, advise_lock_ttl: 20 }
}

pub(super) fn release(key: &'static str, ts: u64) -> PessimisticRollbackRequest {
    let keys = vec![key.into()];
    PessimisticRollbackRequest { context: None, start_version: ts, for_update_ts: ts, keys }
}

#[tokio::test]
async fn a_repeated_prewrite_gets_its_commit_timestamp_only_on_request() {
    let node = Node::new().await;
    for (try_one_pc, expected) in [(true, COMMIT), (false, 0)] {
        let response = node.ask(PrewriteRequest { try_one_pc, ..put("old", 1) }).await;
        assert_eq!((response.errors, response.one_pc_commit_ts), (vec![], expected));
    }
}

#[tokio::test]
async fn unsupported_prewrite_is_rejected_and_writes_nothing() {
    let node = Node::new().await;
    let with_op = |op: i32| PrewriteRequest { mutations: vec![mutation(op, "k")], ..put("k", 5) };
    let mut beyond = locked_put("k", 5, 5);
    beyond.for_update_ts_constraints[0].index = 1;
    for (request, name) in [
        (PrewriteRequest { for_update_ts: 5, ..put("k", 5) }, "pessimistic action"),
        (beyond, "mutation 1"),
        (with_op(3), "operation 3"),
        (with_op(7), "shared locks"),
    ] {
        assert!(node.ask(request).await.errors[0].abort.contains(name), "{name}");
        assert_eq!(node.get("k").await.unwrap(), "");
    }
    let shared = PessimisticLockRequest { mutations: vec![mutation(8, "k")], ..lock(&["k"], 5) };
    assert!(node.ask(shared).await.errors[0].abort.contains("shared locks"));
    let flush = node.ask_any(Request::Flush(Box::default())).await;
    assert!(flush.contains("pipelined transactions"), "{flush}");
}

#[tokio::test]
async fn async_commit_returns_its_timestamp_or_falls_back_to_two_phases() {
    let node = Node::new().await;
    for (key, max_commit_ts, expected) in [("a", 90, COMMIT), ("b", COMMIT - 1, 0)] {
        let request = PrewriteRequest { use_async_commit: true, max_commit_ts, ..put(key, 5) };
        let response = node.ask(request).await;
        assert_eq!((response.errors, response.min_commit_ts), (vec![], expected));
        let lock = node.ask(status(key, 5)).await.lock_info.unwrap();
        assert_eq!(lock.use_async_commit, expected != 0);
    }
}

#[tokio::test]
async fn strict_assertions_are_checked() {
    let node = Node::new().await;
    for (key, assertion, is_true) in [
        ("old", Assertion::NotExist, false),
        ("new", Assertion::Exist, false),
        ("old", Assertion::Exist, true),
        ("new", Assertion::NotExist, true),
    ] {
        let mut request = PrewriteRequest { assertion_level: 2, ..put(key, 60) };
        request.mutations[0].set_assertion(assertion);
        let failed = node.ask(request).await.errors.pop().map(|it| it.assertion_failed.unwrap());
        let expected = (!is_true).then_some(if key == "old" { COMMIT } else { 0 });
        assert_eq!(failed.map(|failed| failed.existing_commit_ts), expected, "{key}");
    }
}

#[tokio::test]
async fn read_committed_ignores_locks_and_returns_the_commit_timestamp_on_request() {
    let node = Node::new().await;
    assert_eq!(node.ask(PrewriteRequest { txn_size: 7, ..put("old", 60) }).await.errors, []);
    let get = |isolation_level| {
        let context = Some(Context { isolation_level, ..Context::default() });
        node.ask(GetRequest { context, key: "old".into(), version: 99, need_commit_ts: true })
    };
    assert_eq!(get(0).await.error.unwrap().locked.unwrap().txn_size, 7);
    let committed = get(1).await;
    assert_eq!((committed.value, committed.commit_ts), ("v".into(), COMMIT));
}

#[tokio::test]
async fn a_key_that_must_be_absent_is_reported() {
    let node = Node::new().await;
    for op in [Op::Insert, Op::CheckNotExists] {
        let request = PrewriteRequest { mutations: vec![mutation(op, "old")], ..put("old", 60) };
        assert_eq!(node.ask(request).await.errors.remove(0).already_exist.unwrap().key, "old");
    }
    let mut request = lock(&["old"], 60);
    request.mutations[0].set_assertion(Assertion::NotExist);
    assert!(node.ask(request).await.errors[0].already_exist.is_some());
}

#[tokio::test]
async fn a_commit_without_a_lock_fails_with_the_text_that_clients_retry() {
    let keys = vec!["k".into()];
    let commit = CommitRequest { context: None, start_version: 5, keys, commit_version: 6 };
    let error = Node::new().await.ask(commit).await.error.unwrap();
    assert!(error.retryable.contains("TxnLockNotFound"), "{error:?}");
}

#[tokio::test]
async fn txn_status_contains_the_lock_only_while_it_is_live() {
    let node = Node::new().await;
    assert!(node.ask(status("a", 5)).await.error.unwrap().txn_not_found.is_some());
    assert_eq!(node.ask(put("a", 5)).await.errors, [], "the check has written nothing");
    assert_eq!(node.ask(lock(&["b", "c"], 5)).await.errors, []);
    let resolving = |key| CheckTxnStatusRequest {
        current_ts: u64::MAX,
        rollback_if_not_exist: true,
        resolving_pessimistic_lock: true,
        ..status(key, 5)
    };
    let mismatch = node.ask(resolving("c")).await.error.unwrap().primary_mismatch.unwrap();
    assert_eq!(mismatch.lock_info.unwrap().primary_lock, "b");
    for (key, kind, action) in [
        ("a", LockType::Prewrite, Action::TtlExpireRollback),
        ("b", LockType::Pessimistic, Action::TtlExpirePessimisticRollback),
    ] {
        assert_eq!(node.ask(heartbeat(key, 5)).await.lock_ttl, 20);
        let alive = node.ask(status(key, 5)).await;
        assert_eq!((alive.lock_ttl, alive.lock_info.unwrap().lock_type()), (20, kind));
        let ended = node.ask(resolving(key)).await;
        assert_eq!((ended.action(), ended.lock_ttl, ended.lock_info), (action, 0, None));
        assert!(node.ask(heartbeat(key, 5)).await.error.unwrap().txn_not_found.is_some());
    }
    assert_eq!(node.ask(resolving("b")).await.action(), Action::LockNotExistDoNothing);
    assert_eq!(node.ask(status("old", 1)).await.commit_version, COMMIT);
}

#[tokio::test]
async fn a_lock_returns_values_in_the_order_of_the_request_and_holds_until_its_release() {
    let node = Node::new().await;
    let response = node.ask(lock(&["old", "new"], 60)).await;
    assert_eq!(response.values, ["v", ""]);
    assert_eq!(response.not_founds, [false, true]);
    let held = node.ask(lock(&["new"], 61)).await.errors.remove(0).locked.unwrap();
    assert_eq!((held.lock_type(), held.lock_for_update_ts), (LockType::Pessimistic, 60));
    assert_eq!(node.ask(release("new", 60)).await.errors, []);
    assert_eq!(node.ask(lock(&["new"], 61)).await.errors, []);
}

#[tokio::test]
async fn forced_lock_requires_a_matching_for_update_ts() {
    let node = Node::new().await;
    let conflict = node.ask(lock(&["old"], 5)).await.errors.remove(0).conflict.unwrap();
    assert_eq!(conflict.conflict_commit_ts, COMMIT);
    let wake_up_mode = WakeUpMode::ForceLock.into();
    let forced = |start| PessimisticLockRequest { wake_up_mode, ..lock(&["old"], start) };
    let result = node.ask(forced(5)).await.results.remove(0);
    assert_eq!((result.r#type(), result.existence), (LockResult::LockedWithConflict, true));
    assert_eq!((result.locked_with_conflict_ts, result.value), (COMMIT, Bytes::from("v")));
    assert_eq!(node.ask(forced(6)).await.results[0].r#type(), LockResult::Failed);
    let replaced = node.ask(locked_put("old", 5, 5)).await.errors.remove(0);
    assert!(replaced.retryable.contains("pessimistic lock not found"), "{replaced:?}");
    assert_eq!(node.ask(locked_put("old", 5, COMMIT)).await.errors, []);
}

#[tokio::test]
async fn one_request_resolves_some_keys_or_several_transactions() {
    let node = Node::new().await;
    for (key, start) in [("a", 5), ("b", 5), ("c", 6)] {
        assert_eq!(node.ask(put(key, start)).await.errors, []);
    }
    let keys = vec!["a".into()];
    let some =
        ResolveLockRequest { start_version: 5, commit_version: 7, keys, ..Default::default() };
    assert_eq!(node.ask(some).await.error, None);
    assert_eq!(node.get("a").await.unwrap(), "v");
    assert_eq!(node.get("b").await, None);
    let txn_infos = vec![TxnInfo { txn: 5, status: 7 }, TxnInfo { txn: 6, status: 0 }];
    assert_eq!(node.ask(ResolveLockRequest { txn_infos, ..Default::default() }).await.error, None);
    assert_eq!(node.get("b").await.unwrap(), "v");
    assert_eq!(node.get("c").await.unwrap(), "");
}

#[tokio::test]
async fn reads_follow_the_outcomes_that_the_client_knows() {
    let node = Node::new().await;
    for (key, start) in [("a", 60), ("b", 61), ("c", 62)] {
        assert_eq!(node.ask(put(key, start)).await.errors, []);
    }
    let context = || {
        Some(Context { resolved_locks: vec![60], committed_locks: vec![61], ..Context::default() })
    };
    let row = |key: &'static str, value: &'static str| KvPair {
        error: None,
        key: key.into(),
        value: value.into(),
        ..Default::default()
    };
    assert_eq!(
        node.ask(GetRequest {
            context: context(),
            key: "b".into(),
            version: 99,
            ..Default::default()
        })
        .await
        .value,
        "v"
    );
    let keys = vec!["a".into(), "b".into(), "c".into()];
    let pairs = node
        .ask(BatchGetRequest { context: context(), keys, version: 99, ..Default::default() })
        .await
        .pairs;
    assert!(pairs.len() == 2 && pairs[0] == row("b", "v") && pairs[1].error.is_some(), "{pairs:?}");
    let scan = ScanRequest {
        context: context(),
        start_key: "c".into(),
        end_key: "a".into(),
        limit: 9,
        version: 99,
        key_only: true,
        reverse: true,
        ..ScanRequest::default()
    };
    assert_eq!(node.ask(scan).await.pairs, [row("b", "")]);
    let scan = ScanLockRequest { max_version: 99, end_key: "c".into(), ..Default::default() };
    assert_eq!(node.ask(scan).await.locks.len(), 2);
}

#[tokio::test]
async fn cleanup_removes_only_expired_locks() {
    let node = Node::new().await;
    let cleanup = |key: &'static str, start_version, current_ts| {
        node.ask(CleanupRequest { context: None, key: key.into(), start_version, current_ts })
    };
    assert_eq!(cleanup("old", 1, 99).await.commit_version, COMMIT);
    assert_eq!(node.ask(put("a", 60)).await.errors, []);
    assert!(cleanup("a", 60, 99).await.error.unwrap().locked.is_some());
    assert_eq!(cleanup("a", 60, 1 << 40).await.error, None);
    assert_eq!(node.get("a").await, Some(Bytes::new()));
}

#[test]
fn the_user_agent_selects_the_dialect() {
    for (user_agent, dialect) in [
        ("tinykv-client/0.5.0 tonic/0.14.2", Dialect::Native),
        ("grpc-go/1.79.3", Dialect::Go),
        ("an-application/1 grpc-go/1.54.0", Dialect::Go),
        ("grpc-java-netty/1.48.0", Dialect::Generic),
        ("tonic/0.10.2", Dialect::Generic),
        ("", Dialect::Generic),
    ] {
        assert_eq!(Dialect::of(user_agent), dialect, "{user_agent}");
    }
}

const DIALECTS: [Dialect; 3] = [Dialect::Generic, Dialect::Go, Dialect::Native];

/// The Rust client takes each response for a rollback. The Go client caches a rollback unless it has these actions.
#[tokio::test]
async fn a_foreign_client_gets_a_real_rollback_of_an_expired_pessimistic_lock() {
    for dialect in DIALECTS {
        let node = Node(Node::new().await.0.with_dialect(dialect));
        assert_eq!(node.ask(lock(&["a"], 60)).await.errors, []);
        let check = CheckTxnStatusRequest {
            context: Some(Context { max_execution_duration_ms: 9, ..Context::default() }),
            current_ts: 1 << 40,
            rollback_if_not_exist: true,
            resolving_pessimistic_lock: true,
            ..status("a", 60)
        };
        assert_eq!(node.ask(check.clone()).await.action(), Action::TtlExpirePessimisticRollback);
        assert_eq!(node.ask(check).await.action(), Action::LockNotExistDoNothing);
        let can_commit = node.ask(locked_put("a", 60, 60)).await.errors.is_empty();
        assert_eq!(can_commit, dialect == Dialect::Native);
    }
}

#[tokio::test]
async fn no_dialect_lets_a_second_lock_hide_a_lost_update() {
    // The transaction has started before the commit of `old`.
    let for_update = PessimisticLockRequest { for_update_ts: 60, ..lock(&["old"], 40) };
    let rust = PessimisticLockRequest { return_values: false, ..for_update.clone() };
    let go = PessimisticLockRequest { min_commit_ts: 61, ..rust.clone() };
    for dialect in DIALECTS {
        for (requests, commits) in [
            (&[&for_update, &rust, &for_update][..], true),
            // The put came first, under a lock that is lost.
            (&[&for_update], dialect == Dialect::Native),
            (&[&rust], false),
            (&[&go], dialect == Dialect::Go),
        ] {
            let node = Node(Node::new().await.0.with_dialect(dialect));
            for &request in requests {
                assert_eq!(node.ask(request.clone()).await.errors, []);
            }
            let errors = node.ask(locked_put("old", 40, 60)).await.errors;
            assert_eq!(errors.is_empty(), commits, "{dialect:?}: {requests:?}");
        }
    }
}

#[tokio::test]
async fn commit_after_an_unseen_one_phase_commit_succeeds() {
    let node = Node::new().await;
    let keys = vec!["old".into()];
    let commit =
        CommitRequest { context: None, start_version: 1, keys, commit_version: COMMIT + 1 };
    assert_eq!(node.ask(commit).await.error, None);
}

#[tokio::test]
async fn a_lock_scan_lists_pessimistic_locks_only_on_request() {
    let node = Node::new().await;
    assert_eq!(node.ask(lock(&["a"], 60)).await.errors, []);
    for (with_pessimistic_locks, expected) in [(true, vec![LockType::Pessimistic]), (false, vec![])]
    {
        let found = node
            .ask(ScanLockRequest { with_pessimistic_locks, max_version: 99, ..Default::default() })
            .await;
        assert_eq!(found.locks.iter().map(LockInfo::lock_type).collect::<Vec<_>>(), expected);
    }
}
