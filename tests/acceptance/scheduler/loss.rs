//! The scheduler is lost with all its metadata.

use std::process::Command;

use rpc::Cluster as _;
use test_support::cluster::ctl;
use test_support::cluster::{Cluster, Process, Settings, binary};
use test_support::etcd::Etcd;
use test_support::wait::eventually;
use tinykv_client::Client;

/// Starts three stores, and waits until each has a replica.
async fn start(log_level: &'static str) -> (Cluster, Client) {
    let store = vec!["raftstore.region-heartbeat-period=200ms", log_level];
    let cluster = Cluster::start(3, &Settings { store, ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    wait_for_replicas(&client, 0).await;
    (cluster, client)
}

async fn wait_for_replicas(client: &Client, without: u64) {
    eventually("three replicas", async || {
        let region = client.scheduler().region(b"").await.ok()??.region;
        (region.voters().filter(|peer| peer.store_id != without).count() == 3).then_some(())
    })
    .await;
}

/// Kills a store, and writes its inventory into a file whose name is its index.
fn take_inventory(cluster: &mut Cluster, store: usize) {
    cluster.kill_store(store);
    ctl(["inventory".into(), cluster.data_of(store), cluster.home().join(store.to_string())])
        .success();
}

fn lose_scheduler(cluster: &mut Cluster) {
    cluster.kill_scheduler();
    std::fs::rename(cluster.home().join("scheduler"), cluster.home().join("old")).unwrap();
}

fn rebuild(cluster: &Cluster, flags: &str, expected: &str) {
    let mut command = Command::new(binary("tinyscheduler-server"));
    command.current_dir(cluster.home()).args(flags.split(' '));
    let mut process = Process::start(&mut command);
    process.wait_for(expected);
    assert_eq!(process.finish().0.success(), expected == "metadata rebuilt");
}

/// Writes a value, and returns the previous one.
async fn swap(client: &Client, value: &'static str) -> Option<bytes::Bytes> {
    let mut txn = client.begin().await.unwrap();
    let previous = txn.get("key").await.unwrap();
    txn.put("key", value).unwrap();
    txn.commit().await.unwrap();
    previous
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stores_reconnect_without_the_scheduler() {
    let (mut cluster, _client) = start("log.level=debug").await;
    cluster.kill_scheduler();
    let mut first = cluster.take_store(0);
    cluster.store(1).pause();
    first.wait_for("connection to a store lost");
    cluster.store(1).resume();
    first.wait_for("connected to a store");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cluster_is_rebuilt_after_losing_its_scheduler_and_a_store() {
    let (mut cluster, client) = start("log.level=info").await;
    let scheduler = client.scheduler();
    swap(&client, "old").await;
    client.admin().split(codec::boundary::at(b"m")).await.unwrap();
    let lost = scheduler.stores(false).await.unwrap()[2].id;
    cluster.kill_store(2);
    take_inventory(&mut cluster, 0);
    take_inventory(&mut cluster, 1);
    // No store has seen these.
    let id = scheduler.alloc_id().await.unwrap();
    let time = scheduler.timestamp().await.unwrap();
    rebuild(&cluster, "--data-dir=other --rebuild=0,1", "still runs");
    lose_scheduler(&mut cluster);
    rebuild(&cluster, "--data-dir=scheduler --rebuild=0,1", "is missing");
    let flags = format!("--data-dir=scheduler --rebuild=0,1 --lost={lost}");
    rebuild(&cluster, &flags, "metadata rebuilt");
    rebuild(&cluster, &flags, "the cluster has metadata");

    cluster.start_scheduler();
    assert!(scheduler.alloc_id().await.unwrap() > id + 1_000_000);
    assert!(scheduler.timestamp().await.unwrap().physical_ms() > time.physical_ms() + 3_000_000);
    cluster.start_store(0);
    cluster.start_store(1);
    assert!(cluster.start_removed_store(2).contains("was removed from the cluster"));
    cluster.add_store();
    wait_for_replicas(&client, lost).await;
    assert_eq!(swap(&client, "new").await.unwrap(), "old");
    assert_eq!(swap(&client, "newer").await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn metadata_is_rebuilt_in_etcd_and_stores_reject_the_old_scheduler() {
    let etcd = Etcd::start().await;
    let store = vec!["raftstore.store-heartbeat-period=1s"];
    let mut cluster = Cluster::start(1, &Settings { store, ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    swap(&client, "old").await;
    lose_scheduler(&mut cluster);
    take_inventory(&mut cluster, 0);
    let flags = format!("--data-dir=scheduler --rebuild=0 --etcd-endpoints={}", etcd.url);
    rebuild(&cluster, &flags, "metadata rebuilt");
    rebuild(&cluster, &flags, "the cluster has metadata");
    cluster.set_environment(vec![("TINYSCHEDULER_ETCD_ENDPOINTS", etcd.url.as_str().into())]);
    cluster.start_scheduler();
    cluster.start_store(0);
    assert_eq!(swap(&client, "new").await.unwrap(), "old");

    cluster.kill_scheduler();
    std::fs::remove_dir_all(cluster.home().join("scheduler")).unwrap();
    std::fs::rename(cluster.home().join("old"), cluster.home().join("scheduler")).unwrap();
    cluster.set_environment(Vec::new());
    cluster.start_scheduler();
    cluster.take_store(0).wait_for("have gone back");
}
