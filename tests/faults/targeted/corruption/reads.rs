//! A failed read is retried for as long as it lasts, and afterwards the store is healthy.

use std::time::Duration;

use engine::Damage;
use rpc::Cluster as _;
use test_support::cluster::testbed::Testbed;
use test_support::cluster::{DiskFault, mark_bad};
use test_support::wait::until;
use util::clock::{Clock as _, SystemClock};

use super::{SCRUB, Visitor, expect_equal_replicas, start, wait_for_advice, wait_until_empty};

/// Waits until no store is damaged or down.
async fn wait_until_reads_work(testbed: &Testbed) {
    until("no store is damaged", async || {
        let found = health::Monitor::new(testbed.client.admin()).assess().await;
        let mut kinds = found.problems.iter().map(|problem| problem.kind);
        found.survives_store_loss && kinds.all(|kind| kind == "restart-loop")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_single_failed_read_changes_nothing() {
    for stores in [3, 4] {
        let (mut testbed, rows) = start(stores, &[SCRUB]).await;
        let data = testbed.cluster.data_of(0);
        let visitor = Visitor::start(&testbed);
        mark_bad(&data, "kv/*.blob");
        DiskFault::OneBadRead.inject(&data);
        until("the failed read", async || testbed.cluster.store(0).log().contains("cannot read"))
            .await;
        until("the second read", async || Damage::of(&data.join("kv")).is_empty()).await;
        wait_until_reads_work(&testbed).await;
        visitor.expect_no_long_wait().await;
        let log = testbed.cluster.store(0).log();
        assert!(!log.contains("is damaged") && !log.contains("restarting"), "{log}");
        testbed.expect(&rows).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_whose_new_files_are_unreadable_retries_slowly_and_keeps_its_data() {
    for stores in [3, 4] {
        let (mut testbed, rows) = start(stores, &[SCRUB]).await;
        let id = testbed.store_id(0).await;
        // The next start has to flush this.
        testbed.fill(super::ROWS).await;
        let visitor = Visitor::start(&testbed);
        testbed.cluster.stop_store(0);
        DiskFault::BadNewFiles.inject(&testbed.cluster.data_of(0));
        let began = SystemClock.now();
        let mut store = testbed.cluster.spawn_store(0);
        until("three starts", async || store.log().matches("restarting").count() >= 3).await;
        assert!(SystemClock.now().since(began) >= Duration::from_secs(10), "{}", store.log());
        let found = wait_for_advice(&testbed, "the store keeps trying").await;
        assert_eq!(found.level, health::Level::Action);

        DiskFault::None.inject(&testbed.cluster.data_of(0));
        wait_until_reads_work(&testbed).await;
        visitor.expect_no_long_wait().await;
        assert!(store.exit_status().is_none() && testbed.store_id(0).await == id);
        testbed.expect(&rows).await;
        expect_equal_replicas(&testbed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_bad_sector_gives_its_replicas_away() {
    let (mut testbed, rows) = start(4, &[SCRUB]).await;
    let data = testbed.cluster.data_of(0);
    let visitor = Visitor::start(&testbed);
    mark_bad(&data, "kv/*.blob");
    DiskFault::BadSectors.inject(&data);
    until("the damage", async || testbed.cluster.store(0).log().contains("is damaged")).await;
    // The errors may still end, so the comparison must not take this replica for corrupt.
    let admin = testbed.client.admin();
    let mut unreadable = 0;
    for found in testbed.regions().await {
        let hashed = admin.compare_replicas(&found.region.start_key, &mut [].into()).await.unwrap();
        assert_eq!(hashed.corrupt().count(), 0, "{hashed:?}");
        unreadable += hashed.unreadable().count();
    }
    assert!(unreadable > 0, "the replicas with bad sectors must wait");

    wait_for_advice(&testbed, "cannot be compared").await;
    testbed.cluster.ctl("config set schedulers schedule.max-store-down-time=8s").success();
    wait_until_empty(&testbed, 0).await;
    visitor.expect_no_long_wait().await;
    assert!(!testbed.cluster.store(0).log().contains("restarting"));
    testbed.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn read_errors_on_all_stores_are_forgotten_when_they_end() {
    let (mut testbed, rows) = start(3, &[SCRUB]).await;
    let data = [0, 1, 2].map(|index| testbed.cluster.data_of(index));
    for data in &data {
        mark_bad(data, "kv/*.blob");
        DiskFault::BadSectors.inject(data);
    }
    for index in 0..3 {
        until("the damage", async || testbed.cluster.store(index).log().contains("is damaged"))
            .await;
    }
    for data in &data {
        DiskFault::None.inject(data);
    }
    wait_until_reads_work(&testbed).await;
    testbed.expect(&rows).await;

    // The disks fail again, and this time all stores have to open their files meanwhile.
    let mut stores = Vec::new();
    for (index, (data, kind)) in
        data.iter().zip(["kv/*.sst", "raft/*.sst", "kv/MANIFEST-*"]).enumerate()
    {
        testbed.cluster.kill_store(index);
        mark_bad(data, kind);
        DiskFault::BadSectors.inject(data);
        stores.push(testbed.cluster.spawn_store(index));
    }
    for store in &stores {
        until("two attempts", async || store.log().matches("after a failed read").count() >= 2)
            .await;
    }
    for data in &data {
        DiskFault::None.inject(data);
    }
    wait_until_reads_work(&testbed).await;
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
}
