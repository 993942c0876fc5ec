//! Transactions wait for locks in a real cluster.

use std::time::Duration;

use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::Client;
use tinykv_client::error::Cause;
use tokio::task::JoinSet;
use util::clock::{Clock, SystemClock};

const KEYS: [&str; 3] = ["a", "b", "c"];

/// Gives each key a region of its own, each with its leader on a different store.
async fn spread(client: &Client) {
    let region_of = async |key: &str| {
        let found =
            client.scheduler().region(&codec::boundary::at(key.as_bytes())).await.unwrap()?;
        (found.region.voters().count() == 3).then_some(found.region)
    };
    eventually("three peers", async || region_of("a").await).await;
    for key in KEYS.into_iter().rev() {
        client.admin().split(codec::boundary::at(key.as_bytes())).await.unwrap();
    }
    for (index, key) in KEYS.into_iter().enumerate() {
        let start = codec::boundary::at(key.as_bytes());
        eventually("a new leader", async || {
            let region = region_of(key).await.filter(|region| region.start_key == start)?;
            client.admin().transfer_leader(&region, region.peers[index]).await.ok()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_deadlock_over_three_stores_ends_within_a_second_with_one_victim() {
    let cluster = Cluster::start(3, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    // A leader that moves would lose its locks.
    let limit = "schedule.leader-schedule-limit";
    client.admin().change_setting(cluster.address(), limit, "0").await.unwrap();
    spread(&client).await;
    let mut txns = Vec::new();
    for key in KEYS {
        let mut txn = client.begin().await.unwrap();
        txn.get_for_update(key).await.unwrap();
        txns.push(txn);
    }
    let youngest = txns[2].start();
    let began = SystemClock.now();
    let mut running = JoinSet::new();
    for (mut txn, key) in txns.into_iter().zip(["b", "c", "a"]) {
        running.spawn(async move {
            if let Err(error) = txn.get_for_update(key).await {
                return Some((error, SystemClock.now().since(began)));
            }
            txn.put(key, "v").unwrap();
            txn.commit().await.unwrap();
            None
        });
    }
    let failures: Vec<_> = running.join_all().await.into_iter().flatten().collect();
    let [(error, waited)] = failures.as_slice() else { panic!("{failures:?}") };
    let Cause::Deadlock { victim, .. } = error.cause() else { panic!("{error}") };
    assert_eq!(*victim, youngest);
    assert!(*waited < Duration::from_secs(1), "{waited:?}");
}
