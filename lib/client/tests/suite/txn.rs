//! The guarantees of transactions.

use std::time::Duration;

use bytes::Bytes;
use proto::errorpb;
use proto::kvrpcpb::BatchRollbackRequest;
use proto::tikvpb::{CommitRequest, Mutation, Op, PrewriteRequest};
use rpc::keys::encode;
use test_support::wait::repeat_until;
use tinykv_client::KeyRange;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Options, Timestamp};

use crate::mock_cluster::{Fault, MockCluster, few_attempts, short_timeouts};

const NO_FAULTS: &str = "no faults are pending";

const TWO_PHASE: Options = Options { serializable: false, two_phase: true };

pub(crate) async fn write(client: &Client, pairs: &[(&str, &str)]) -> Timestamp {
    let mut txn = client.begin().await.expect(NO_FAULTS);
    for (key, value) in pairs {
        txn.put(key.to_string(), value.to_string()).expect(NO_FAULTS);
    }
    let committed = txn.commit().await.expect(NO_FAULTS);
    let at = committed.at().expect("it wrote something");
    committed.settled().await;
    at
}

pub(crate) async fn read(client: &Client, key: &str) -> Option<Bytes> {
    client.begin().await.expect(NO_FAULTS).get(key.to_string()).await.expect(NO_FAULTS)
}

pub(crate) async fn no_lock_is_left(cluster: &MockCluster) {
    repeat_until(|| cluster.locks(), Vec::is_empty).await;
}

fn busy() -> Fault {
    let error = errorpb::Error { message: "busy".to_owned(), ..errorpb::Error::default() };
    Fault::Reject(error.into())
}

#[tokio::test]
async fn snapshot_isolation_with_read_your_writes() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let before = write(&client, &[("a", "1"), ("b", "1"), ("c", "")]).await;

    let mut txn = client.begin().await.unwrap();
    txn.put("a", "2").unwrap();
    txn.delete("b").unwrap();
    txn.put("d", "2").unwrap();
    assert_eq!(txn.get("a").await.unwrap(), Some("2".into()));
    assert_eq!(txn.get("b").await.unwrap(), None);
    assert_eq!(txn.get("c").await.unwrap(), Some(Bytes::new()), "an empty value is a value");
    let pairs = txn.scan(..).limit(10).await.unwrap();
    let keys: Vec<_> = pairs.iter().map(|(key, _)| &key[..]).collect();
    assert_eq!(keys, [b"a", b"c", b"d"]);
    assert_eq!(txn.scan(..).limit(2).await.unwrap().len(), 2);
    for limit in [1, 2, 10] {
        let mut next = Some(Bytes::new());
        let mut paged = Vec::new();
        while let Some(start) = next {
            let page = txn.scan(start..).limit(limit).page().await.unwrap();
            assert!(page.pairs.len() <= limit);
            paged.extend(page.pairs);
            next = page.next;
        }
        assert_eq!(paged, pairs, "{limit} pairs in a page");
    }
    assert_eq!(read(&client, "a").await, Some("1".into()), "other transactions do not see it yet");

    let start = txn.start();
    let at = txn.commit().await.unwrap().at().unwrap();
    assert!(before < start && start < at);
    assert_eq!(read(&client, "a").await, Some("2".into()));
    assert_eq!(read(&client, "b").await, None);
    let old = client.snapshot(start);
    assert_eq!(old.get("a").await.unwrap(), Some("1".into()), "a snapshot is immutable");
    assert_eq!(old.scan(..).limit(10).await.unwrap().len(), 3);
    let nothing = client.begin().await.unwrap().commit().await.unwrap();
    assert_eq!(nothing.at(), None);
}

#[tokio::test]
async fn the_second_of_two_writers_gets_a_conflict() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut first = client.begin().await.unwrap();
    let mut second = client.begin().await.unwrap();
    first.put("a", "1").unwrap();
    second.put("a", "2").unwrap();
    second.put("b", "2").unwrap();
    let at = first.commit().await.unwrap().at().unwrap();
    let error = second.commit().await.unwrap_err();
    let Cause::Conflict(conflict) = error.cause() else { panic!("{error}") };
    assert_eq!((conflict.committed_at, &conflict.key[..]), (at, &b"a"[..]));
    assert!(error.is_retryable() && !error.is_undetermined());
    no_lock_is_left(&cluster).await;
    assert_eq!((read(&client, "a").await, read(&client, "b").await), (Some("1".into()), None));

    // A key that is only locked also causes a conflict.
    let mut first = client.begin().await.unwrap();
    let mut second = client.begin().await.unwrap();
    first.lock("a").unwrap();
    second.put("a", "3").unwrap();
    first.commit().await.unwrap();
    assert!(matches!(second.commit().await.unwrap_err().cause(), Cause::Conflict(_)));
    assert_eq!(read(&client, "a").await, Some("1".into()));
}

#[tokio::test]
async fn multi_region_commit_is_atomic_and_leaves_no_locks() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    let key = |number: u32| format!("k{number:03}");
    let mut txn = client.begin().await.unwrap();
    for number in 0..600 {
        txn.put(key(number), vec![b'v'; 2000]).unwrap();
    }
    for (number, store) in [(50, 2), (100, 3), (101, 1), (400, 2)] {
        cluster.split(encode(key(number).as_bytes()));
        cluster.lead(&encode(key(number).as_bytes()), store);
    }
    let start = txn.start();
    let committed = txn.commit().await.unwrap();
    committed.settled().await;
    assert_eq!(cluster.locks().await, []);
    assert!(cluster.count("kv_prewrite") > 6, "prewrites are split by region and size");
    let pairs = client.begin().await.unwrap().scan(..).limit(1000).await.unwrap();
    assert_eq!(pairs.len(), 600);
    assert!(pairs.is_sorted_by(|a, b| a.0 < b.0));
    let part = client.begin().await.unwrap().scan(key(90)..key(110)).limit(1000).await.unwrap();
    assert_eq!(part.len(), 20);
    assert!(client.snapshot(start).scan(..).limit(1000).await.unwrap().is_empty());
}

#[tokio::test]
async fn readers_do_not_roll_back_a_transaction_during_its_prewrite() {
    let cluster = MockCluster::start(2).await;
    cluster.split(encode(b"m"));
    cluster.lead(&encode(b"m"), 2);
    let client = cluster.client().await;
    let mut txn = client.begin_with(TWO_PHASE).await.unwrap();
    txn.put("a", "1").unwrap();
    txn.put("z", "1").unwrap();
    // The prewrite of the primary waits.
    cluster.fault("kv_prewrite", Fault::Hold);
    let committing = tokio::spawn(txn.commit());
    repeat_until(async || cluster.count("kv_prewrite"), |&count| count > 0).await;
    assert_eq!(read(&client, "z").await, None);
    cluster.release();
    committing.await.unwrap().unwrap().settled().await;
    assert_eq!(read(&client, "z").await, Some("1".into()));
    assert_eq!(cluster.asked("kv_prewrite"), [1, 2], "the primary is locked before the others");
    assert_eq!(cluster.count("kv_check_txn_status"), 0, "no status check was necessary");
}

#[tokio::test]
async fn prewrite_batch_size_counts_the_primary_key() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut txn = client.begin().await.unwrap();
    txn.put(vec![b'a'; 8 << 10], "1").unwrap();
    (0..3000).for_each(|number| txn.delete(format!("b{number}")).unwrap());
    txn.commit().await.unwrap().settled().await;
    assert_eq!(cluster.locks().await, []);
}

#[tokio::test]
async fn a_scan_of_large_rows_reduces_its_page_size() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut txn = client.begin().await.unwrap();
    (0..20).for_each(|number| txn.put(format!("k{number:02}"), vec![b'v'; 6000]).unwrap());
    txn.commit().await.unwrap();
    cluster.limit_responses(20_000);
    let pairs = client.begin().await.unwrap().scan(KeyRange::prefix("k")).limit(100).await.unwrap();
    assert_eq!(pairs.len(), 20);
}

/// Leaves the locks of a client that crashed during a commit: `a` is the primary, `b` a secondary key.
async fn leave_locks(
    cluster: &MockCluster,
    start: Timestamp,
    ttl: u64,
    committed_at: Option<Timestamp>,
) {
    let mutation = |key: &'static str| Mutation {
        op: Op::Put.into(),
        key: key.into(),
        value: "dead".into(),
        ..Mutation::default()
    };
    let prewrite = PrewriteRequest {
        mutations: vec![mutation("a"), mutation("b")],
        primary_lock: "a".into(),
        start_version: start.get(),
        lock_ttl: ttl,
        ..PrewriteRequest::default()
    };
    assert!(cluster.execute(prewrite).await.errors.is_empty());
    if let Some(at) = committed_at {
        let commit = CommitRequest {
            start_version: start.get(),
            keys: vec!["a".into()],
            commit_version: at.get(),
            ..CommitRequest::default()
        };
        assert_eq!(cluster.execute(commit).await.error, None);
    }
}

#[tokio::test]
async fn locks_of_a_crashed_client_follow_their_primary() {
    // The time to live, whether the primary is committed, and what a reader sees.
    for (ttl, is_committed, seen) in [(1, false, None), (1, true, Some("dead")), (300, false, None)]
    {
        let cluster = MockCluster::start(2).await;
        cluster.split(encode(b"b"));
        cluster.lead(&encode(b"b"), 2);
        let client = cluster.client().await;
        let start = client.timestamp().await.unwrap();
        let at = client.timestamp().await;
        leave_locks(&cluster, start, ttl, is_committed.then_some(at.unwrap())).await;
        let older = client.snapshot(Timestamp::new(start.get() - 1));
        assert_eq!(older.get("b").await.unwrap(), None);
        assert_eq!(cluster.count("kv_check_txn_status"), 0, "the lock is newer than the snapshot");

        let seen = seen.map(Bytes::from);
        assert_eq!(read(&client, "b").await, seen, "{ttl} {is_committed}");
        let pairs = client.begin().await.unwrap().scan(..).limit(10).await.unwrap();
        assert_eq!(pairs.len(), if is_committed { 2 } else { 0 });
        assert_eq!(read(&client, "a").await, seen);
        assert_eq!(cluster.locks().await, []);
        let asked = cluster.count("kv_check_txn_status");
        assert!(if ttl == 1 { asked <= 2 } else { asked > 1 }, "{asked}: outcomes are cached");
    }
}

#[tokio::test]
async fn a_writer_waits_for_the_locks_of_a_live_transaction() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client_with(short_timeouts()).await;
    let start = client.timestamp().await.unwrap();
    leave_locks(&cluster, start, 60_000, None).await;
    let mut txn = client.begin().await.unwrap();
    txn.put("b", "mine").unwrap();
    let error = txn.commit().await.unwrap_err();
    assert_eq!(*error.cause(), Cause::Exhausted, "{error}");
    let last = error.attempts().latest().last().unwrap().clone();
    assert!(last.outcome.contains("locked"), "{error}");

    let rollback = BatchRollbackRequest {
        start_version: start.get(),
        keys: vec!["a".into(), "b".into()],
        ..BatchRollbackRequest::default()
    };
    cluster.execute(rollback).await;
    write(&client, &[("b", "mine")]).await;
    assert_eq!(read(&client, "b").await, Some("mine".into()));
}

#[tokio::test]
async fn a_writer_does_not_wait_for_a_younger_transaction() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client_with(few_attempts()).await;
    let mut txn = client.begin().await.unwrap();
    let holder = client.timestamp().await.unwrap();
    leave_locks(&cluster, holder, 60_000, None).await;
    txn.put("b", "mine").unwrap();
    assert_eq!(*txn.commit().await.unwrap_err().cause(), Cause::Locked { holder, key: "b".into() });
}

#[tokio::test]
async fn a_missing_primary_lock_may_arrive_until_the_other_lock_expires() {
    for (lock_ttl, locks) in [(60_000, 1), (0, 0)] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client_with(few_attempts()).await;
        let prewrite = PrewriteRequest {
            mutations: vec![Mutation { key: "b".into(), ..Mutation::default() }],
            primary_lock: "a".into(),
            start_version: client.timestamp().await.unwrap().get(),
            lock_ttl,
            ..PrewriteRequest::default()
        };
        cluster.execute(prewrite).await;
        let read = client.begin().await.unwrap().get("b").await;
        assert_eq!((read.is_ok(), cluster.locks().await.len()), (locks == 0, locks));
    }
}

/// One status check per attempt. One per lock would soon use up all attempts.
#[tokio::test]
async fn locks_of_one_transaction_share_a_status_check() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client_with(few_attempts()).await;
    let keys: Vec<Bytes> = (0..600).map(|key| format!("k{key}").into()).collect();
    let put = |key: &Bytes| Mutation {
        op: Op::Put.into(),
        key: key.clone(),
        value: "a".into(),
        ..Mutation::default()
    };
    let prewrite = PrewriteRequest {
        mutations: keys.iter().map(put).collect(),
        primary_lock: keys[0].clone(),
        start_version: client.timestamp().await.unwrap().get(),
        lock_ttl: 60_000,
        ..PrewriteRequest::default()
    };
    assert!(cluster.execute(prewrite).await.errors.is_empty());
    let mut txn = client.begin().await.unwrap();
    for key in &keys {
        txn.put(key.clone(), "mine").unwrap();
    }
    let error = txn.commit().await.unwrap_err();
    assert_eq!(*error.cause(), Cause::Exhausted, "{error}");
    let asked = cluster.count("kv_check_txn_status");
    let attempts = cluster.count("kv_prewrite");
    assert!((1..=attempts).contains(&asked), "{asked} checks in {attempts} attempts");
}

#[tokio::test]
async fn commit_without_response_is_retried() {
    let stale = || {
        let stale_command = Some(errorpb::StaleCommand {});
        let error = errorpb::Error { stale_command, ..errorpb::Error::default() };
        Fault::Reject(error.into())
    };
    for fault in
        [Fault::LoseResponse, stale(), Fault::Fail(tonic::Code::Internal), Fault::NoResponse]
    {
        for (call, declines) in [("kv_prewrite", false), ("kv_prewrite", true), ("kv_commit", true)]
        {
            let cluster = MockCluster::start(2).await;
            let client = cluster.client_with(short_timeouts()).await;
            cluster.state().declines_one_phase = declines;
            cluster.fault(call, fault.clone());
            write(&client, &[("a", "1"), ("b", "1")]).await;
            assert!(cluster.count(call) > 1, "{call} {fault:?}");
            assert_eq!(read(&client, "b").await, Some("1".into()), "{call} {fault:?}");
        }
    }
}

#[tokio::test]
async fn a_commit_that_never_gets_a_response_is_undetermined() {
    for (fault, is_done) in [(Fault::LoseResponse, true), (Fault::NoResponse, false)] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client_with(short_timeouts()).await;
        (0..1000).for_each(|_| cluster.fault("kv_commit", fault.clone()));
        let mut txn = client.begin_with(TWO_PHASE).await.unwrap();
        txn.put("a", "1").unwrap();
        let error = txn.commit().await.unwrap_err();
        assert!(error.is_undetermined() && !error.is_retryable(), "{error}");
        assert_eq!(
            cluster.count("kv_batch_rollback"),
            0,
            "an unknown outcome must not be rolled back"
        );
        let locks = cluster.locks().await.len();
        assert_eq!(locks == 0, is_done, "{fault:?}");
    }
}

#[tokio::test]
async fn a_commit_that_was_not_executed_is_rolled_back_and_retryable() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client_with(few_attempts()).await;
    (0..1000).for_each(|_| cluster.fault("kv_commit", busy()));
    let mut txn = client.begin_with(TWO_PHASE).await.unwrap();
    txn.put("a", "1").unwrap();
    let error = txn.commit().await.unwrap_err();
    assert_eq!(*error.cause(), Cause::Exhausted, "{error}");
    assert!(error.is_retryable());
    no_lock_is_left(&cluster).await;
    assert!(cluster.count("kv_batch_rollback") > 0);
    cluster.state().faults.clear();
    assert_eq!(read(&client, "a").await, None);
}

#[tokio::test]
async fn a_transaction_that_was_rolled_back_is_not_undetermined() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    cluster.fault("kv_commit", Fault::Fail(tonic::Code::Unavailable));
    (0..1000).for_each(|_| cluster.fault("kv_commit", busy()));
    let mut txn = client.begin_with(TWO_PHASE).await.unwrap();
    txn.put("a", "1").unwrap();
    let start_version = txn.start().get();
    let committing = tokio::spawn(txn.commit());
    repeat_until(|| async { cluster.count("kv_commit") }, |&count| count > 1).await;
    let keys = vec![Bytes::from("a")];
    let rollback = BatchRollbackRequest { context: None, start_version, keys };
    cluster.execute(rollback).await;
    cluster.state().faults.clear();
    let error = committing.await.unwrap().unwrap_err();
    assert!(matches!(error.cause(), Cause::RolledBack(_)), "{error}");
    assert!(error.is_retryable() && !error.is_undetermined());
}

#[tokio::test]
async fn a_commit_continues_without_its_caller() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    cluster.fault("kv_prewrite", busy());
    let mut txn = client.begin().await.unwrap();
    txn.put("a", "1").unwrap();
    let given_up = tokio::time::timeout(Duration::ZERO, txn.commit()).await;
    assert!(given_up.is_err());
    let written = || async { read(&client, "a").await };
    repeat_until(written, Option::is_some).await;
    no_lock_is_left(&cluster).await;
}

#[tokio::test]
async fn invalid_writes_are_rejected_before_they_are_buffered() {
    let cluster = MockCluster::start(1).await;
    let mut txn = cluster.client().await.begin().await.unwrap();
    let rejected = [
        txn.put("", "v"),
        txn.put("k", vec![0; (6 << 20) + 1]),
        txn.delete(vec![b'k'; 8193]),
        txn.lock(""),
        txn.get("").await.map(drop),
    ];
    for error in rejected.map(Result::unwrap_err) {
        assert!(matches!(error.cause(), Cause::Invalid(_)), "{error}");
    }
    txn.commit().await.unwrap();
    assert_eq!(cluster.count("kv_prewrite"), 0);
}
