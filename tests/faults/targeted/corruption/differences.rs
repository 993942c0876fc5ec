//! Replicas that differ are found, and are then neither moved nor outvoted.

use std::time::Duration;

use engine::{Cf, Durability, Engines, OpenMode, WriteBatch};
use proto::tinykvext::{Comparison, StoreChange};
use rpc::Cluster as _;
use test_support::cluster::testbed::{Testbed, quick};
use test_support::cluster::{Cluster, DiskFault, Settings};
use test_support::wait::{eventually, until};
use util::clock::{Clock as _, SystemClock};

use super::{
    ROWS, SCRUB, corrupt, expect_equal_replicas, start, wait_for_health, wait_for_problem,
};

async fn region_of_key(testbed: &Testbed) -> proto::RegionId {
    let found = testbed.client.scheduler().region(&rpc::keys::encode(b"key")).await;
    found.unwrap().unwrap().region.region_id()
}

/// Makes a hole in a stopped store that its files do not reveal.
fn lose_raw_key(testbed: &Testbed, index: usize) {
    let data = testbed.cluster.data_of(index);
    let engines = Engines::open(&data, &engine::Config::default(), OpenMode::MustExist).unwrap();
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Raw, "key");
    engines.kv.write(&batch, Durability::Synced).unwrap();
}

/// Returns a cluster in which only the first of three stores has the key `key`. Nobody has noticed that yet.
async fn with_one_good_replica() -> Testbed {
    let (mut testbed, _) = start(3, &[SCRUB]).await;
    testbed.cluster.ctl("config set schedulers schedule.region-schedule-limit=0").success();
    testbed.client.raw().put("key", "value").await.unwrap();
    expect_equal_replicas(&testbed).await;
    for index in [1, 2] {
        testbed.cluster.stop_store(index);
        lose_raw_key(&testbed, index);
        testbed.cluster.start_store(index);
    }
    testbed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_difference_is_found_although_the_damaged_store_cannot_give_its_replicas_away() {
    let testbed = with_one_good_replica().await;
    corrupt(&testbed, 0, ROWS - 10);
    wait_for_problem(&testbed, "replicas-differ").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_with_the_last_good_replica_keeps_it() {
    let mut testbed = with_one_good_replica().await;
    // This row is in another region.
    corrupt(&testbed, 0, ROWS - 10);
    testbed.cluster.add_store();

    let damaged = testbed.store_id(0).await;
    wait_for_problem(&testbed, "replicas-differ").await;
    until("the other replicas have moved", async || testbed.peers().await[&damaged] == 1).await;
    let found = testbed.client.scheduler().region_by_id(region_of_key(&testbed).await).await;
    let region = found.unwrap().unwrap().region;
    assert!(
        region.peer_on_store(damaged.into()).is_some() && region.peers.len() == 3,
        "{region:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_copies_of_a_hole_do_not_outvote_the_last_good_replica() {
    let mut settings = quick();
    settings.scheduler.push("check-period=1s");
    settings.scheduler.push("schedule.max-store-disconnect-time=2s");
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    testbed.client.raw().put("key", "value").await.unwrap();
    expect_equal_replicas(&testbed).await;
    for index in [0, 1] {
        testbed.cluster.stop_store(index);
        lose_raw_key(&testbed, index);
    }
    testbed.cluster.start_store(0);
    testbed.cluster.start_store(1);
    wait_for_problem(&testbed, "replicas-differ").await;

    // Without the good replica, no comparison can find the difference again.
    let good = testbed.store_id(2).await;
    testbed.cluster.stop_store(2);
    testbed.cluster.kill_scheduler();
    testbed.cluster.start_scheduler();
    wait_for_problem(&testbed, "replicas-differ").await;
    eventually("the rejection", async || {
        let forgotten =
            testbed.client.scheduler().change_store(good.into(), StoreChange::Forget).await;
        forgotten.unwrap_err().to_string().find("the last good one")
    })
    .await;
    testbed.cluster.start_store(2);
    let counted = format!("store {good} has 1 records");
    eventually("the numbers of records", async || {
        testbed.cluster.ctl("check").stderr.find(&counted)
    })
    .await;

    // As docs/operate/corruption.md says.
    let region = region_of_key(&testbed).await;
    testbed.cluster.ctl(&format!("transfer-leader {region} {good}")).success();
    for index in [0, 1] {
        let store = testbed.store_id(index).await;
        let before = testbed.regions().await.remove(0).region.peers;
        testbed.cluster.ctl(&format!("remove-peer {region} {store}")).success();
        eventually("a new replica", async || {
            let region = testbed.regions().await.pop()?.region;
            (region.voters().count() == 3 && region.peers != before).then_some(())
        })
        .await;
    }
    wait_for_health(&testbed).await;
    assert_eq!(testbed.client.raw().get("key").await.unwrap().unwrap(), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_snapshot_overwrites_a_replica_that_differs() {
    let mut settings = quick();
    // After a recent snapshot, only the size of the log makes the leader truncate it.
    settings.store.push("raftstore.log-gc-size=64KiB");
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    expect_equal_replicas(&testbed).await;
    let different = Comparison { difference: "some".to_owned(), ..Comparison::default() };
    testbed.client.scheduler().put_comparison(&different).await.unwrap();

    let region = region_of_key(&testbed).await;
    let lagging = testbed.store_id(2).await;
    let running = testbed.store_id(0).await.into();
    let admin = testbed.client.admin();
    testbed.cluster.stop_store(2);
    let log = async || admin.raft_state(running, region).await.unwrap();
    let missed = log().await.last_index + 10;
    eventually("a truncated log", async || {
        testbed.client.raw().put("key", vec![1; 32 << 10]).await.ok()?;
        (log().await.apply_state?.truncated_state?.index > missed).then_some(())
    })
    .await;
    testbed.cluster.start_store(2);
    eventually("the rejection", async || {
        (0..2).find_map(|index| testbed.cluster.store(index).log().find("the last good one"))
    })
    .await;

    testbed.cluster.ctl(&format!("remove-peer {region} {lagging}")).success();
    testbed.wait_for_replicas().await;
    expect_equal_replicas(&testbed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_comparisons_get_all_hashes() {
    let testbed = Testbed::connect(Cluster::start(3, &quick())).await;
    testbed.wait_for_replicas().await;
    expect_equal_replicas(&testbed).await;
    let compare = async || testbed.client.admin().hash_replicas(b"", &mut [].into()).await.unwrap();
    for _ in 0..10 {
        let both = tokio::join!(Box::pin(compare()), Box::pin(compare()));
        assert_eq!(both.0.readable().chain(both.1.readable()).count(), 6, "{both:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_comparison_waits_for_a_slow_hash() {
    let mut cluster = Cluster::start(0, &Settings::default());
    cluster.set_environment(vec![("LD_PRELOAD", DiskFault::library(cluster.home()))]);
    cluster.add_store();
    let mut testbed = Testbed::connect(cluster).await;
    testbed.fill(ROWS).await;
    testbed.cluster.stop_store(0);
    testbed.cluster.start_store(0);

    // Each value is a read of its own, so the hash takes twice as long as the timeout.
    DiskFault::SlowReads.inject(&testbed.cluster.data_of(0));
    let began = SystemClock.now();
    testbed.cluster.ctl("--timeout=4s check").success();
    assert!(SystemClock.now().since(began) > Duration::from_secs(4), "the hash was not slow");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_comparison_in_the_background_skips_an_unavailable_region() {
    let mut settings = quick();
    settings.scheduler.extend(["check-period=1s", "replication.max-replicas=1"]);
    let mut testbed = Testbed::connect(Cluster::start(2, &settings)).await;
    testbed.cluster.ctl("split m").success();
    let [unavailable, last] = eventually("a region on each store", async || {
        let [first, last] = <[_; 2]>::try_from(testbed.regions().await).ok()?.map(|it| it.region);
        let ([of_first], [of_last]) = (&first.peers[..], &last.peers[..]) else { return None };
        if of_first.store_id != of_last.store_id {
            return Some([first, last]);
        }
        let other = testbed.store_id(1).await.into();
        testbed
            .client
            .scheduler()
            .move_peer(first.region_id(), of_first.on_store(), other)
            .await
            .ok()?;
        None
    })
    .await;
    let index = usize::from(unavailable.peers[0].store_id == testbed.store_id(1).await);
    testbed.cluster.kill_store(index);

    eventually("the warning", async || testbed.cluster.scheduler().log().find("skips a region"))
        .await;
    let admin = testbed.client.admin();
    let state =
        async || admin.region_state(last.peers[0].on_store(), last.region_id()).await.unwrap();
    let before = state().await.hash_index;
    until("a new hash of the next region", async || state().await.hash_index > before).await;
}
