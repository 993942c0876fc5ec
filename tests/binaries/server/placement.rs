//! Zones and hot regions, with real stores.

use futures_util::future::try_join_all;
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::Client;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_survives_the_loss_of_a_zone_once_its_status_says_so() {
    let store = vec!["raftstore.region-heartbeat-period=200ms"];
    let mut cluster = Cluster::start(0, &Settings { store, ..Settings::default() });
    let add = |cluster: &mut Cluster, labels: &str| {
        cluster.set_environment(vec![("TINYKV_LABELS", labels.into())]);
        cluster.add_store();
    };
    for labels in ["zone=a", "zone=a", "zone=b"] {
        add(&mut cluster, labels);
    }
    let client = Client::connect(cluster.address()).await.unwrap();
    let says = async |part: &str| {
        health::Monitor::new(client.admin()).assess().await.text.contains(part).then_some(())
    };
    eventually("a warning", async || says("a zone can stop 1 of 1 regions").await).await;
    add(&mut cluster, "zone=c");
    eventually("three zones", async || says("survives the loss of any zone").await).await;
    client.raw().put("apple", "red").await.unwrap();
    cluster.kill_store(0);
    cluster.kill_store(1);
    assert_eq!(client.raw().get("apple").await.unwrap().unwrap(), "red");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn read_load_splits_a_hot_region() {
    let store = vec!["hot-regions.qps-threshold=10", "hot-regions.period=2s"];
    let cluster = Cluster::start(1, &Settings { store, ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    let raw = client.raw();
    let boundary = eventually("a split", async || {
        try_join_all((0..500).map(|call| raw.get(format!("k{}", call % 10)))).await.unwrap();
        let found = client.scheduler().region(b"z").await.ok()??;
        codec::boundary::user_key(&found.region.start_key)
    })
    .await;
    assert!(matches!(boundary[..], [b'k', b'1'..=b'8', ..]), "{boundary:?}");
}
