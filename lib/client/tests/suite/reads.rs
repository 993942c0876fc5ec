//! Reverse scans and batch gets, across encoded and raw boundaries.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::tikvpb::{Mutation, PrewriteRequest};
use rpc::keys::encode;
use tinykv_client::Direction::Reverse;
use tinykv_client::{Client, Options};

use crate::mock_cluster::{MockCluster, few_attempts};
use crate::txn::write;

const KEYS: [&str; 8] = ["a", "b", "c", "m", "m\0", "user0000", "user000015", "z"];

/// Starts a cluster with keys of both kinds and an expired lock. The client does not know the boundaries yet.
async fn start() -> (MockCluster, Client) {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    for key in KEYS {
        client.raw().put(key, key).await.expect("nothing fails");
    }
    let at = write(&client, &KEYS.map(|key| (key, key))).await;
    let abandoned = PrewriteRequest {
        mutations: vec![Mutation { key: "b".into(), ..Mutation::default() }],
        primary_lock: "b".into(),
        start_version: at.get() + 1,
        ..PrewriteRequest::default()
    };
    assert!(cluster.execute(abandoned).await.errors.is_empty());
    cluster.split(encode(b"z"));
    for boundary in
        [&b"\0"[..], b"l\xff\xff", b"m", b"m\0", b"user00001", b"user00002", b"\xff\xff"]
    {
        cluster.split(Bytes::copy_from_slice(boundary));
    }
    (cluster, client)
}

fn keys(pairs: Vec<(Bytes, Bytes)>) -> Vec<Bytes> {
    pairs.into_iter().map(|(key, _)| key).collect()
}

#[tokio::test]
async fn a_reverse_scan_returns_the_last_keys_of_any_range() {
    let (cluster, client) = start().await;
    let raw = client.raw();
    let txn = client.begin().await.unwrap();
    // Two pairs fit into a response.
    cluster.limit_responses(170);
    for (start, limit) in [("", 100), ("", 2), ("b", 100), ("m", 100)] {
        for end in ["", "n"].into_iter().chain(KEYS) {
            let is_inside = |key: &&str| *key >= start && (end.is_empty() || *key < end);
            let expected: Vec<_> = KEYS.into_iter().rev().filter(is_inside).take(limit).collect();
            let pairs = txn.scan(start..end).direction(Reverse).limit(limit).await.unwrap();
            assert_eq!(raw.scan(start..end).direction(Reverse).limit(limit).await.unwrap(), pairs);
            assert_eq!(keys(pairs), expected, "[{start:?}, {end:?})");
        }
    }
}

#[tokio::test]
async fn a_reverse_scan_shows_the_writes_of_its_transaction() {
    let (_cluster, client) = start().await;
    let mut txn = client.begin().await.unwrap();
    for (added, deleted) in [("0", "z"), ("bb", "m"), ("n", "user000015")] {
        txn.put(added, "new").unwrap();
        txn.delete(deleted).unwrap();
    }
    let expected = ["user0000", "n", "m\0", "c", "bb", "b", "a", "0"];
    assert_eq!(keys(txn.scan(..).direction(Reverse).limit(3).await.unwrap()), expected[..3]);
    for limit in [1, 2, 10] {
        let mut next = Some(Bytes::new());
        let mut paged = Vec::new();
        while let Some(end) = next {
            let page = txn.scan(..end).direction(Reverse).limit(limit).page().await.unwrap();
            assert!(page.pairs.len() <= limit);
            paged.extend(page.pairs);
            next = page.next;
        }
        assert_eq!(keys(paged), expected, "{limit} pairs in a page");
    }
}

#[tokio::test]
async fn a_batch_get_returns_what_single_gets_would() {
    let (cluster, client) = start().await;
    let options = Options { serializable: true, ..Options::default() };
    let raw = client.raw();
    let mut txn = client.begin_with(options).await.unwrap();
    let asked: Vec<_> = ["z", "missing"].into_iter().chain(KEYS).collect();
    let mut expected = BTreeMap::from(KEYS.map(|key| (Bytes::from(key), Bytes::from(key))));
    for response_bytes in [170, usize::MAX] {
        cluster.limit_responses(response_bytes);
        assert_eq!(txn.batch_get(asked.clone()).await.unwrap(), expected);
        assert_eq!(raw.batch_get(asked.clone()).await.unwrap(), expected);
    }
    cluster.state().calls.clear();
    txn.batch_get(["a", "b", "c"]).await.unwrap();
    assert_eq!((cluster.count("kv_batch_get"), cluster.count("kv_get")), (1, 0));

    txn.put("a", "new").unwrap();
    txn.delete("c").unwrap();
    expected.insert("a".into(), "new".into());
    expected.remove(&b"c"[..]);
    assert_eq!(txn.batch_get(asked).await.unwrap(), expected);
    write(&client, &[("missing", "1")]).await;
    assert!(txn.commit().await.is_err(), "the transaction has read that the key is missing");
}

#[tokio::test]
async fn regions_without_keys_do_not_use_up_the_attempts_of_a_scan() {
    let cluster = MockCluster::start(2).await;
    let boundaries: Vec<_> = (b'b'..b'z').map(|first| encode(&[first])).collect();
    for boundary in &boundaries {
        cluster.split(boundary.clone());
    }
    let client = cluster.client_with(few_attempts()).await;
    client.raw().put("z", "raw").await.unwrap();
    let snapshot = client.snapshot(write(&client, &[("z", "z")]).await);
    let move_leaders = |store| boundaries.iter().for_each(|key| cluster.lead(key, store));
    // The first scan fills the cache. In the others, each region costs an attempt.
    assert_eq!(keys(snapshot.scan(..).await.unwrap()), ["z"]);
    move_leaders(2);
    assert_eq!(keys(snapshot.scan(..).await.unwrap()), ["z"]);
    move_leaders(1);
    assert_eq!(keys(client.raw().scan(..).await.unwrap()), ["z"]);
}
