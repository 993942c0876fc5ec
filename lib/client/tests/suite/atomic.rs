//! Atomic operations, versions, and what the caller learns if a response is lost.

use proto::tikvpb::{CommitRequest, Mutation, PrewriteRequest};
use rpc::keys::encode;
use tinykv_client::{Atomic, Client, Config, Entry, Timestamp};
use tonic::Code;

use crate::mock_cluster::{Fault, MockCluster};
use crate::txn::read;

async fn start() -> (MockCluster, Client) {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    (cluster, client)
}

fn entry(key: &'static str, value: &'static str, version: Timestamp) -> Entry {
    Entry { key: key.into(), value: value.into(), version }
}

#[tokio::test]
async fn an_operation_means_the_same_in_one_region_and_in_two() {
    for is_split in [false, true] {
        let (cluster, client) = start().await;
        if is_split {
            cluster.split(encode(b"m"));
        }
        let old = client.put("a", "1").await.unwrap();
        let swap = Atomic::new().if_version("a", old).if_missing("y").get("a").get("x");
        let swap = swap.put("y", "2").add("z", -3).delete("a");
        let executed = client.atomic(swap.clone()).await.unwrap();
        assert_eq!((executed.failed, executed.sums), (None, vec![-3]));
        assert_eq!(executed.reads.into_values().collect::<Vec<_>>(), [entry("a", "1", old)]);
        assert_eq!(client.get("y").await.unwrap(), Some(entry("y", "2", executed.version)));
        assert_eq!(cluster.count("kv_prewrite") > 0, is_split);

        let new = client.put("a", "1").await.unwrap();
        let stale = client.atomic(swap).await.unwrap();
        assert_eq!(stale.failed, Some(("a".into(), Some(entry("a", "1", new)))));
        assert_eq!(stale.version, Timestamp::ZERO);

        let overflow = Atomic::new().put("b", "").add("z", i64::MIN);
        let error = client.atomic(overflow).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains("overflows"), "{error}");
        assert_eq!(client.get("b").await.unwrap(), None);
    }
}

#[tokio::test]
async fn an_add_is_applied_once_whatever_happens_to_its_request() {
    for fault in [Fault::LoseResponse, Fault::Fail(Code::Unavailable)] {
        let (cluster, client) = start().await;
        assert_eq!(client.add("n", 5).await.unwrap(), 5);
        cluster.fault("kv_atomic", fault);
        assert_eq!(client.add("n", 1).await.unwrap(), 6);
        assert_eq!(read(&client, "n").await, Some("6".into()));
    }
}

#[tokio::test]
async fn a_late_request_is_not_executed_after_its_client_has_given_up() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client_with(Config { attempts_max: 1, ..crate::config() }).await;
    cluster.fault("kv_atomic", Fault::Fail(Code::Unavailable));
    assert!(client.add("n", 1).await.unwrap_err().is_retryable());
    cluster.replay("kv_atomic").await;
    assert_eq!(read(&client, "n").await, None);

    cluster.fault("kv_atomic", Fault::LoseResponse);
    cluster.fault("kv_check_txn_status", Fault::LoseResponse);
    assert!(client.add("n", 1).await.unwrap_err().is_undetermined());
}

#[tokio::test]
async fn a_write_is_not_hidden_by_a_version_from_the_future() {
    let (cluster, client) = start().await;
    let put_ahead = async |key: &'static str| {
        let start_version = client.timestamp().await.unwrap().get();
        let commit_version = Timestamp::new(start_version).plus_ms(300).get();
        let put = Mutation { key: key.into(), value: "1".into(), ..Mutation::default() };
        let prewrite = PrewriteRequest {
            mutations: vec![put],
            primary_lock: key.into(),
            start_version,
            ..Default::default()
        };
        cluster.execute(prewrite).await;
        let keys = vec![key.into()];
        cluster.execute(CommitRequest { context: None, start_version, keys, commit_version }).await;
    };
    put_ahead("added").await;
    assert_eq!(client.add("added", 1).await.unwrap(), 2);
    assert_eq!(client.get("added").await.unwrap().unwrap().value, "2");

    put_ahead("locked").await;
    let mut txn = client.begin().await.unwrap();
    txn.get_for_update("locked").await.unwrap();
    txn.put("locked", "2").unwrap();
    txn.commit().await.unwrap();
    assert_eq!(client.get("locked").await.unwrap().unwrap().value, "2");
}

#[tokio::test]
async fn scans_return_versions_keys_and_counts() {
    let (cluster, client) = start().await;
    cluster.split(encode(b"m"));
    let a = client.put("a", "1").await.unwrap();
    let z = client.put("z", "2").await.unwrap();
    let mut txn = client.begin().await.unwrap();
    assert_eq!(txn.scan(..).versioned().await.unwrap(), [entry("a", "1", a), entry("z", "2", z)]);
    assert_eq!((txn.count(..).await.unwrap(), txn.count("b"..).await.unwrap()), (2, 1));
    for key in ["a", "b", "c"] {
        txn.put(key, "new").unwrap();
    }
    txn.delete("z").unwrap();
    assert_eq!(txn.count(..).await.unwrap(), 3);
    let keys = txn.scan("c"..).keys_only().versioned().await.unwrap();
    assert_eq!(keys, [entry("c", "", Timestamp::ZERO)]);
}
