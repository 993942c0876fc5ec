//! How clients and `status` behave when servers are down.

use std::time::Duration;

use proto::StoreId;
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::{TIMEOUT, eventually};
use tinykv_client::{Client, Config};

async fn healthy() -> (Cluster, Client) {
    let store = vec!["raftstore.region-heartbeat-period=200ms"];
    let cluster = Cluster::start(3, &Settings { store, ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    eventually("health", async || survives(&client).await.then_some(())).await;
    (cluster, client)
}

async fn survives(client: &Client) -> bool {
    health::Monitor::new(client.admin()).assess().await.survives_store_loss
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn raw_puts_survive_the_loss_of_scheduler_and_leader() {
    let (mut cluster, observer) = healthy().await;
    // This client has no connection to the followers.
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("apple", "red").await.unwrap();
    let leader = observer.scheduler().region(b"apple").await.unwrap().unwrap().leader.unwrap();
    let leader = observer.scheduler().store(leader.on_store()).await.unwrap().unwrap();
    cluster.kill_scheduler();
    cluster.kill_store(cluster.index_of(&leader.address));
    // Unlike a put, a read is retried if it meets the broken connection.
    assert_eq!(client.raw().get("apple").await.unwrap().unwrap(), "red");
    for number in 0..100 {
        client.raw().put("apple", number.to_string()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_detects_a_down_store_without_heartbeats() {
    let (mut cluster, client) = healthy().await;
    let stores = client.scheduler().stores(false).await.unwrap();
    let index = cluster.index_of(&stores[0].address);
    assert_eq!(
        health::stop_blocker(
            &health::Monitor::new(client.admin()).sample().await,
            StoreId::new(stores[1].id),
            false
        ),
        None
    );
    cluster.kill_store(index);
    assert!(!survives(&client).await);
    assert!(
        health::stop_blocker(
            &health::Monitor::new(client.admin()).sample().await,
            StoreId::new(stores[1].id),
            false
        )
        .is_some()
    );
    assert!(
        health::serve_blocker(
            &health::Monitor::new(client.admin()).sample().await,
            StoreId::new(stores[0].id)
        )
        .is_some()
    );
    cluster.start_store(index);
    eventually("health", async || survives(&client).await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn failed_commits_block_no_keys_of_healthy_regions() {
    let settings = Settings {
        // Balancing could move the healthy region to the store that fails.
        scheduler: vec!["replication.max-replicas=1", "schedule.region-schedule-limit=0"],
        store: vec![
            "raftstore.region-heartbeat-period=200ms",
            "raftstore.store-heartbeat-period=200ms",
        ],
        ..Settings::default()
    };
    let mut cluster = Cluster::start(1, &settings);
    cluster.ctl_with(["split", "m"]).success();
    cluster.add_store();
    let reader = Client::connect(cluster.address()).await.unwrap();
    let stores = reader.scheduler().stores(false).await.unwrap();
    let move_region = async || {
        let now = reader.scheduler().region(b"").await.unwrap()?.region;
        if now.peers.iter().all(|peer| peer.store_id == stores[1].id) {
            return Some(());
        }
        // This fails until the new store has sent a heartbeat, and during the move.
        let _ = reader
            .scheduler()
            .move_peer(now.region_id(), stores[0].store_id(), stores[1].store_id())
            .await;
        None
    };
    eventually("the move", move_region).await;

    let second = Duration::from_secs(1);
    let config = Config {
        store_timeout: second,
        operation_total: 2 * second,
        commit_total: second,
        ..Config::default()
    };
    let warned = Client::connect_with(cluster.address(), config).await.unwrap();
    // This client has not seen the failure, so it writes an async lock. It must not hold that until its timeout.
    let patient =
        Config { operation_total: 10 * TIMEOUT, attempts_max: u32::MAX, ..Config::default() };
    let unaware = Client::connect_with(cluster.address(), patient).await.unwrap();
    let fail_and_read = async |writer: &Client, healthy_key: &'static str| {
        let mut txn = writer.begin().await.unwrap();
        txn.put("a", "primary").unwrap();
        txn.put(healthy_key, "secondary").unwrap();
        let commit = tokio::time::timeout(TIMEOUT, txn.commit()).await.unwrap();
        assert!(commit.unwrap_err().is_retryable());
        let read = async || {
            let txn = reader.begin().await.unwrap();
            tokio::time::timeout(second, txn.get(healthy_key)).await.ok()
        };
        assert_eq!(eventually("a read of the healthy key", read).await.unwrap(), None);
    };
    cluster.store(1).pause();
    warned.begin().await.unwrap().get("a").await.unwrap_err();
    fail_and_read(&warned, "y").await;
    cluster.kill_store(1);
    fail_and_read(&unaware, "z").await;

    let mut holder = reader.begin().await.unwrap();
    holder.lock_keys(["z"]).await.unwrap();
    let locks = cluster.ctl("--timeout=2s locks --older-than=0s");
    assert!(locks.stdout.contains("pessimistic"), "healthy regions are listed: {locks:?}");
    assert_eq!(locks.status, 1, "the list is incomplete");
    drop(holder);

    cluster.start_store(1);
    let mut holder = reader.begin().await.unwrap();
    holder.lock_keys(["b", "u", "v", "w"]).await.unwrap();
    cluster.kill_store(1);
    let resolved = cluster.ctl("--timeout=2s locks --older-than=0s --resolve");
    let skipped = resolved.stderr.matches("with its primary key is unavailable").count();
    assert!(skipped >= 2, "only the first lock waits for the region: {resolved:?}");
    let forced = cluster.ctl("--timeout=2s locks --older-than=0s --resolve --force");
    assert!(forced.stdout.matches("released").count() >= 3, "{forced:?}");
}
