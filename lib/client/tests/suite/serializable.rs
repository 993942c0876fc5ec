//! The validation of serializable transactions.

use proto::tikvpb::CheckTxnStatusRequest;
use rpc::keys::encode;
use rpc::locks::resolve::status_request;
use test_support::wait::repeat_until;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Direction, KeyRange, Options, Timestamp, Transaction};

use crate::mock_cluster::{Fault, MockCluster};
use crate::txn::{no_lock_is_left, read, write};

async fn start() -> (MockCluster, Client) {
    let cluster = MockCluster::start(1).await;
    cluster.split(encode(b"s2"));
    let client = cluster.client().await;
    (cluster, client)
}

/// Returns a transaction that has read one key, and writes another one.
async fn copying(client: &Client, from: &str, to: &str) -> Transaction {
    let options = Options { serializable: true, ..Options::default() };
    let mut txn = client.begin_with(options).await.expect("no faults are pending");
    txn.get(from.to_owned()).await.expect("no faults are pending");
    txn.put(to.to_owned(), "1").expect("the key is valid");
    txn
}

#[tokio::test]
async fn a_commit_fails_if_a_key_or_a_range_that_was_read_has_changed() {
    let read = ["g", "s1", "s3", "p", "p1", "r2", "r3", "c1"].map(|key| (key, true));
    let beside = ["g1", "t", "p2", "r1"].map(|key| (key, false));
    for (key, is_read) in read.into_iter().chain(beside) {
        let (cluster, client) = start().await;
        write(&client, &[("p1", "1"), ("r2", "1"), ("s1", "1")]).await;
        let txn = copying(&client, "g", "w").await;
        txn.scan(KeyRange::prefix("s")).await.unwrap();
        txn.scan("p".."q").limit(1).await.unwrap();
        txn.scan("r".."r9").direction(Direction::Reverse).limit(1).await.unwrap();
        txn.count("c".."d").await.unwrap();
        write(&client, &[(key, "2")]).await;
        let error = txn.commit().await.err().map(|error| error.to_string());
        assert_eq!(error.is_some(), is_read, "{key}");
        assert!(error.is_none_or(|error| error.contains(&format!("the key \"{key}\""))));
        no_lock_is_left(&cluster).await;
    }
}

#[tokio::test]
async fn of_two_validators_that_block_each_other_one_commits() {
    let (cluster, client) = start().await;
    let older = copying(&client, "x", "y").await;
    let younger = copying(&client, "y", "x").await;
    cluster.fault("kv_validate", Fault::Hold);
    cluster.fault("kv_validate", Fault::Hold);
    let [older, younger] = [older, younger].map(|txn| tokio::spawn(txn.commit()));
    repeat_until(async || cluster.count("kv_validate"), |&count| count == 2).await;
    cluster.release();
    assert!(older.await.unwrap().unwrap_err().is_retryable());
    younger.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_pushed_commit_is_validated_again() {
    let (cluster, client) = start().await;
    let txn = copying(&client, "x", "y").await;
    let start_ts = txn.start();
    cluster.fault("kv_commit", Fault::Hold);
    let committing = tokio::spawn(txn.commit());
    repeat_until(async || cluster.count("kv_commit"), |&count| count == 1).await;
    let now = client.put("x", "1").await.unwrap();
    let status = status_request("y".into(), start_ts, start_ts);
    cluster.execute(CheckTxnStatusRequest { caller_start_ts: now.get(), ..status }).await;
    cluster.release();
    assert!(matches!(committing.await.unwrap().unwrap_err().cause(), Cause::Conflict(_)));
    assert_eq!(read(&client, "y").await, None);
}

#[tokio::test]
async fn only_reads_of_other_keys_cost_a_second_phase() {
    let (cluster, client) = start().await;
    copying(&client, "x", "x").await.commit().await.unwrap();
    assert_eq!([cluster.count("kv_validate"), cluster.count("kv_commit")], [0, 0]);
    copying(&client, "x", "y").await.commit().await.unwrap();
    assert_eq!([cluster.count("kv_validate"), cluster.count("kv_commit")], [1, 1]);
}

#[tokio::test]
async fn too_many_reads_or_too_old_ones_fail_the_commit() {
    let (cluster, client) = start().await;
    let large = copying(&client, "x", "y").await;
    large.batch_get((0..10_000).map(|key| format!("k{key}"))).await.unwrap();
    let error = large.commit().await.unwrap_err();
    assert!(error.to_string().contains("may read 10000 keys and ranges"), "{error}");

    let old = copying(&client, "x", "y").await;
    let safe_point = Timestamp::next(old.start());
    cluster.fault("kv_validate", Fault::Hold);
    let committing = tokio::spawn(old.commit());
    repeat_until(async || cluster.count("kv_validate"), |&count| count == 1).await;
    cluster.kv().raise_safe_point(safe_point).await.unwrap();
    cluster.release();
    let error = committing.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("older than the safe point"), "{error}");
    assert_eq!(read(&client, "y").await, None);
}
