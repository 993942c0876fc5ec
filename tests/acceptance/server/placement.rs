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

/// Returns three stores, which count as hot as soon as they do anything.
async fn hot_cluster() -> (Cluster, Client) {
    let scheduler = vec!["schedule.hot-store-percent=1", "schedule.max-interval=200ms"];
    let store = vec![
        "hot-regions.period=1s",
        "raftstore.region-heartbeat-period=200ms",
        "raftstore.store-heartbeat-period=500ms",
    ];
    let cluster = Cluster::start(3, &Settings { scheduler, store, ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    (cluster, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn puts_that_share_log_entries_split_their_region() {
    let (_cluster, client) = hot_cluster().await;
    let boundary = eventually("a split", async || {
        let puts = (0..200).map(|number| client.put(format!("k{}", number % 10), "value"));
        try_join_all(puts).await.unwrap();
        let found = client.scheduler().region(b"z").await.ok()??;
        codec::boundary::user_key(&found.region.start_key)
    })
    .await;
    assert!(matches!(boundary[..], [b'k', b'1'..=b'9', ..]), "{boundary:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_names_the_region_of_one_hot_key() {
    let (_cluster, client) = hot_cluster().await;
    let raw = client.raw();
    let read = async {
        loop {
            try_join_all((0..200).map(|_| raw.get("key"))).await.unwrap();
        }
    };
    let is_named = eventually("a bottleneck", async || {
        let found = health::Monitor::new(client.admin()).assess().await;
        found.scheduling.contains("limits the throughput").then_some(())
    });
    tokio::select! {
        () = read => {}
        () = is_named => {}
    }
    assert_eq!(client.scheduler().scan_regions(b"", b"", 0).await.unwrap().len(), 1);
}
