//! Range deletes as TiKV's clients send them: without a timestamp, and without resolving locks.

use proto::kvrpcpb::Context;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{
    CommitRequest, DeleteRangeRequest, Mutation, PrewriteRequest, UnsafeDestroyRangeRequest,
};
use test_support::cluster::{Cluster, Settings};
use tinykv_client::Client;
use tonic::transport::Endpoint;

async fn now(client: &Client) -> u64 {
    client.scheduler().timestamp().await.unwrap().get()
}

/// Returns a prewrite whose locks outlive the test. The first key is the primary key.
fn prewrite(context: &Context, keys: [&'static str; 2], start_version: u64) -> PrewriteRequest {
    let puts =
        keys.map(|key| Mutation { key: key.into(), value: "v".into(), ..Default::default() });
    PrewriteRequest {
        context: Some(context.clone()),
        mutations: puts.into(),
        primary_lock: keys[0].into(),
        start_version,
        lock_ttl: 3_600_000,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn range_delete_without_a_version_keeps_transactions_atomic() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "raw").await.unwrap();
    let found = client.scheduler().region(b"a").await.unwrap().unwrap().region;
    let region_epoch = found.region_epoch;
    let peer = Some(found.peers[0]);
    let region = Context { region_id: found.id, region_epoch, peer, ..Context::default() };
    let url = format!("http://{}", client.scheduler().stores(false).await.unwrap()[0].address);
    let mut store = TikvClient::new(Endpoint::try_from(url).unwrap().connect().await.unwrap());

    for (destroys, secondary) in [(false, "x"), (true, "y")] {
        // One transaction is committed only at its primary key, and another one is alive.
        let start_version = now(&client).await;
        let alive = now(&client).await;
        for (keys, ts) in [(["a", secondary], start_version), (["z", "h"], alive)] {
            let response =
                store.kv_prewrite(prewrite(&region, keys, ts)).await.unwrap().into_inner();
            assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
        }
        let context = Some(region.clone());
        let commit_version = now(&client).await;
        let commit =
            CommitRequest { context, start_version, keys: vec!["a".into()], commit_version };
        store.kv_commit(commit).await.unwrap();

        let error = if destroys {
            for boundary in [b"c", b"n"] {
                client.admin().split(codec::boundary::at(boundary)).await.unwrap();
            }
            let range = UnsafeDestroyRangeRequest { end_key: "m".into(), ..Default::default() };
            store.unsafe_destroy_range(range).await.unwrap().into_inner().error
        } else {
            let context = Some(region.clone());
            let range = DeleteRangeRequest { context, end_key: "m".into(), ..Default::default() };
            store.kv_delete_range(range).await.unwrap().into_inner().error
        };
        assert_eq!(error, "");
        let snapshot = client.snapshot(client.scheduler().timestamp().await.unwrap());
        for key in ["a", "h", secondary, "z"] {
            assert_eq!(snapshot.get(key).await.unwrap().is_some(), key == secondary, "{key}");
        }
    }
    assert_eq!(client.raw().get("a").await.unwrap().unwrap(), "raw");
}
