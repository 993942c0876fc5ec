//! Replicas that differ are found, and are then neither moved nor outvoted.

use std::time::Duration;

use engine::{Cf, Durability, Engines, OpenMode, WriteBatch};
use proto::tinykvext::{Comparison, StoreChange};
use rpc::Cluster as _;
use test_support::cluster::{Cluster, DiskFault, Settings};
use test_support::wait::{eventually, until};
use util::clock::{Clock as _, SystemClock};

use super::{ROWS, SCRUB, start};
use crate::fixture::{Fixture, quick};

async fn region_of_key(fixture: &Fixture) -> proto::RegionId {
    let found = fixture.client.scheduler().region(&rpc::keys::encode(b"key")).await;
    found.unwrap().unwrap().region.region_id()
}

impl Fixture {
    /// Makes a hole in a stopped store that its files do not reveal.
    fn lose_raw_key(&self, index: usize) {
        let data = self.cluster.data_of(index);
        let engines =
            Engines::open(&data, &engine::Config::default(), OpenMode::MustExist).unwrap();
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Raw, "key");
        engines.kv.write(&batch, Durability::Synced).unwrap();
    }
}

/// Returns a cluster in which only the first of three stores has the key `key`. Nobody has noticed that yet.
async fn with_one_good_replica() -> Fixture {
    let (mut fixture, _) = start(3, &[SCRUB]).await;
    fixture.cluster.ctl("config set schedulers schedule.region-schedule-limit=0").success();
    fixture.client.raw().put("key", "value").await.unwrap();
    fixture.expect_equal_replicas().await;
    for index in [1, 2] {
        fixture.cluster.stop_store(index);
        fixture.lose_raw_key(index);
        fixture.cluster.start_store(index);
    }
    fixture
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_difference_is_found_although_the_damaged_store_cannot_give_its_replicas_away() {
    let fixture = with_one_good_replica().await;
    fixture.corrupt(0, ROWS - 10);
    fixture.wait_for_problem("replicas-differ").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_with_the_last_good_replica_keeps_it() {
    let mut fixture = with_one_good_replica().await;
    // This row is in another region.
    fixture.corrupt(0, ROWS - 10);
    fixture.cluster.add_store();

    let damaged = fixture.store_id(0).await;
    fixture.wait_for_problem("replicas-differ").await;
    until("the other replicas have moved", async || fixture.peers().await[&damaged] == 1).await;
    let found = fixture.client.scheduler().region_by_id(region_of_key(&fixture).await).await;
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
    let mut fixture = Fixture::with(Cluster::start(3, &settings)).await;
    fixture.wait_for_replicas().await;
    fixture.client.raw().put("key", "value").await.unwrap();
    fixture.expect_equal_replicas().await;
    for index in [0, 1] {
        fixture.cluster.stop_store(index);
        fixture.lose_raw_key(index);
    }
    fixture.cluster.start_store(0);
    fixture.cluster.start_store(1);
    fixture.wait_for_problem("replicas-differ").await;

    // Without the good replica, no comparison can find the difference again.
    let good = fixture.store_id(2).await;
    fixture.cluster.stop_store(2);
    fixture.cluster.kill_scheduler();
    fixture.cluster.start_scheduler();
    fixture.wait_for_problem("replicas-differ").await;
    eventually("the rejection", async || {
        let forgotten =
            fixture.client.scheduler().change_store(good.into(), StoreChange::Forget).await;
        forgotten.unwrap_err().to_string().find("the last good one")
    })
    .await;
    fixture.cluster.start_store(2);
    let counted = format!("store {good} has 1 records");
    eventually("the numbers of records", async || {
        fixture.cluster.ctl("check").stderr.find(&counted)
    })
    .await;

    // As docs/operate/corruption.md says.
    let region = region_of_key(&fixture).await;
    fixture.cluster.ctl(&format!("transfer-leader {region} {good}")).success();
    for index in [0, 1] {
        let store = fixture.store_id(index).await;
        let before = fixture.regions().await.remove(0).region.peers;
        fixture.cluster.ctl(&format!("remove-peer {region} {store}")).success();
        eventually("a new replica", async || {
            let region = fixture.regions().await.pop()?.region;
            (region.voters().count() == 3 && region.peers != before).then_some(())
        })
        .await;
    }
    fixture.wait_for_health().await;
    assert_eq!(fixture.client.raw().get("key").await.unwrap().unwrap(), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_snapshot_overwrites_a_replica_that_differs() {
    let mut settings = quick();
    // After a recent snapshot, only the size of the log makes the leader truncate it.
    settings.store.push("raftstore.log-gc-size=64KiB");
    let mut fixture = Fixture::with(Cluster::start(3, &settings)).await;
    fixture.wait_for_replicas().await;
    fixture.expect_equal_replicas().await;
    let different = Comparison { difference: "some".to_owned(), ..Comparison::default() };
    fixture.client.scheduler().put_comparison(&different).await.unwrap();

    let region = region_of_key(&fixture).await;
    let lagging = fixture.store_id(2).await;
    let running = fixture.store_id(0).await.into();
    let admin = fixture.client.admin();
    fixture.cluster.stop_store(2);
    let log = async || admin.raft_state(running, region).await.unwrap();
    let missed = log().await.last_index + 10;
    eventually("a truncated log", async || {
        fixture.client.raw().put("key", vec![1; 32 << 10]).await.ok()?;
        (log().await.apply_state?.truncated_state?.index > missed).then_some(())
    })
    .await;
    fixture.cluster.start_store(2);
    eventually("the rejection", async || {
        (0..2).find_map(|index| fixture.cluster.store(index).log().find("the last good one"))
    })
    .await;

    fixture.cluster.ctl(&format!("remove-peer {region} {lagging}")).success();
    fixture.wait_for_replicas().await;
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_comparisons_get_all_hashes() {
    let fixture = Fixture::with(Cluster::start(3, &quick())).await;
    fixture.wait_for_replicas().await;
    fixture.expect_equal_replicas().await;
    let compare = async || fixture.client.admin().hash_replicas(b"", &mut [].into()).await.unwrap();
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
    let mut fixture = Fixture::with(cluster).await;
    fixture.fill(ROWS).await;
    fixture.cluster.stop_store(0);
    fixture.cluster.start_store(0);

    // Each value is a read of its own, so the hash takes twice as long as the timeout.
    DiskFault::SlowReads.inject(&fixture.cluster.data_of(0));
    let began = SystemClock.now();
    fixture.cluster.ctl("--timeout=4s check").success();
    assert!(SystemClock.now().since(began) > Duration::from_secs(4), "the hash was not slow");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_comparison_in_the_background_skips_an_unavailable_region() {
    let mut settings = quick();
    settings.scheduler.extend(["check-period=1s", "replication.max-replicas=1"]);
    let mut fixture = Fixture::with(Cluster::start(2, &settings)).await;
    fixture.cluster.ctl("split m").success();
    let [unavailable, last] = eventually("a region on each store", async || {
        let [first, last] = <[_; 2]>::try_from(fixture.regions().await).ok()?.map(|it| it.region);
        let ([of_first], [of_last]) = (&first.peers[..], &last.peers[..]) else { return None };
        if of_first.store_id != of_last.store_id {
            return Some([first, last]);
        }
        let other = fixture.store_id(1).await.into();
        fixture
            .client
            .scheduler()
            .move_peer(first.region_id(), of_first.on_store(), other)
            .await
            .ok()?;
        None
    })
    .await;
    let index = usize::from(unavailable.peers[0].store_id == fixture.store_id(1).await);
    fixture.cluster.kill_store(index);

    eventually("the warning", async || fixture.cluster.scheduler().log().find("skips a region"))
        .await;
    let admin = fixture.client.admin();
    let state =
        async || admin.region_state(last.peers[0].on_store(), last.region_id()).await.unwrap();
    let before = state().await.hash_index;
    until("a new hash of the next region", async || state().await.hash_index > before).await;
}
