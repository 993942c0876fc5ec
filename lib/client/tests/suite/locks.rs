//! Pessimistic locks.

use std::time::Duration;

use proto::tikvpb::{Mutation, Op, PessimisticLockRequest};
use rpc::keys::encode;
use test_support::wait::repeat_until;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Config, Timestamp};

use crate::mock_cluster::{Fault, MockCluster};
use crate::txn::{no_lock_is_left, read, write};

async fn start() -> (MockCluster, Client) {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    (cluster, client)
}

/// Replaces the pessimistic lock on a key, as a late request of its transaction would after the lock was lost.
async fn relock(cluster: &MockCluster, start: Timestamp, primary: &str, key: &str, lock_ttl: u64) {
    let after = format!("{key}\0");
    cluster.kv().locker().release_range(key.as_bytes(), after.as_bytes()).expect("keys are short");
    let op = Op::PessimisticLock.into();
    let request = PessimisticLockRequest {
        mutations: vec![Mutation { op, key: key.to_owned().into(), ..Mutation::default() }],
        primary_lock: primary.to_owned().into(),
        start_version: start.get(),
        for_update_ts: cluster.state().timestamps(1).get(),
        lock_ttl,
        ..PessimisticLockRequest::default()
    };
    assert_eq!(cluster.execute(request).await.errors, []);
}

#[tokio::test]
async fn lock_waiter_gets_new_value_and_advanced_snapshot() {
    let (cluster, client) = start().await;
    let mut holder = client.begin().await.unwrap();
    let mut waiter = client.begin().await.unwrap();
    assert_eq!(holder.get_for_update("k").await.unwrap(), None);
    holder.put("k", "1").unwrap();
    holder.put("other", "1").unwrap();
    let (locked, committed) = tokio::join!(waiter.lock_keys(["k"]), holder.commit());
    locked.unwrap();
    assert_eq!(Some(waiter.version()), committed.unwrap().at());
    assert_eq!((waiter.get("k").await.unwrap(), cluster.count("kv_get")), (Some("1".into()), 0));
    assert_eq!(waiter.get("other").await.unwrap(), Some("1".into()));
    waiter.put("k", "2").unwrap();
    waiter.commit().await.unwrap();
    assert_eq!(read(&client, "k").await, Some("2".into()));
    assert_eq!(cluster.count("kv_pessimistic_rollback"), 0);
}

#[tokio::test]
async fn lock_after_read_still_detects_conflict() {
    for has_written in [false, true] {
        let (cluster, client) = start().await;
        let mut txn = client.begin().await.unwrap();
        assert_eq!(txn.get("k").await.unwrap(), None);
        write(&client, &[("j", "1"), ("k", "1")]).await;
        assert_eq!(txn.get_for_update("j").await.unwrap(), Some("1".into()));
        assert_eq!(txn.version(), txn.start());
        let error = if has_written {
            txn.put("k", "2").unwrap();
            txn.get_for_update("k").await.unwrap_err()
        } else {
            txn.lock_keys(["k"]).await.unwrap_err()
        };
        assert!(matches!(error.cause(), Cause::Conflict(_)), "{error}");
        no_lock_is_left(&cluster).await;
        assert!(matches!(txn.commit().await.unwrap_err().cause(), Cause::RolledBack(_)));
    }
}

#[tokio::test]
async fn reacquired_lock_still_detects_conflict() {
    let (cluster, client) = start().await;
    let mut txn = client.begin().await.unwrap();
    txn.get_for_update("k").await.unwrap();
    cluster.kv().locker().release_range(b"", b"").unwrap();
    write(&client, &[("k", "theirs")]).await;
    relock(&cluster, txn.start(), "k", "k", 60_000).await;
    assert!(matches!(txn.commit().await.unwrap_err().cause(), Cause::Conflict(_)));
    no_lock_is_left(&cluster).await;
}

#[tokio::test]
async fn commit_fails_fast_on_pessimistic_lock_until_it_is_dropped() {
    let (cluster, client) = start().await;
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys(["a", "k"]).await.unwrap();
    // Only the primary lock gets heartbeats, so the other one may look expired.
    for (ttl, checks) in [(60_000, 0), (0, 1)] {
        relock(&cluster, holder.start(), "a", "k", ttl).await;
        let mut txn = client.begin().await.unwrap();
        txn.put("k", "1").unwrap();
        let locked = Cause::Locked { holder: holder.start(), key: "k".into() };
        assert_eq!(*txn.commit().await.unwrap_err().cause(), locked);
        assert_eq!(cluster.count("kv_check_txn_status"), checks);
    }
    drop(holder);
    no_lock_is_left(&cluster).await;
    assert_eq!(cluster.count("kv_batch_rollback"), 0, "a rejected commit has written nothing");
}

#[tokio::test]
async fn heartbeats_extend_primary_and_expired_locks_are_removed_together() {
    let (cluster, client) = start().await;
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys(["a", "b", "c"]).await.unwrap();
    let ttl = async || cluster.locks().await[0].lock_ttl;
    repeat_until(ttl, |&ttl| ttl >= 4000).await;
    for key in ["a", "b", "c"] {
        relock(&cluster, holder.start(), "a", key, 0).await;
    }
    write(&client, &[("b", "1")]).await;
    assert_eq!(cluster.locks().await, []);
    assert!(holder.commit().await.unwrap_err().is_retryable());
}

#[tokio::test]
async fn a_heartbeat_does_not_wait_for_the_response_to_the_last_one() {
    let cluster = MockCluster::start(1).await;
    let config = Config { store_timeout: Duration::from_mins(1), ..crate::config() };
    let mut holder = cluster.client_with(config).await.begin().await.unwrap();
    cluster.fault("kv_txn_heart_beat", Fault::NoResponse);
    holder.lock_keys(["a"]).await.unwrap();
    repeat_until(async || cluster.locks().await[0].lock_ttl, |&ttl| ttl >= 5000).await;
}

#[tokio::test]
async fn first_locked_key_is_the_primary() {
    let cluster = MockCluster::start(2).await;
    cluster.split(encode(b"m"));
    cluster.lead(&encode(b"m"), 2);
    let mut txn = cluster.client().await.begin().await.unwrap();
    txn.lock_keys(["z"]).await.unwrap();
    txn.put("a", "1").unwrap();
    txn.commit().await.unwrap().settled().await;
    assert_eq!([cluster.asked("kv_prewrite"), cluster.asked("kv_commit")], [[2, 1], [2, 1]]);
    assert_eq!(cluster.locks().await, []);
}
