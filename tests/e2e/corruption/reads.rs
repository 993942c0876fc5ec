//! A failed read is retried for as long as it lasts, and afterwards the store is healthy.

use std::time::Duration;

use engine::Damage;
use rpc::Cluster as _;
use test_support::cluster::{DiskFault, mark_bad};
use test_support::wait::until;
use util::clock::{Clock as _, SystemClock};

use super::{SCRUB, Visitor, start};
use crate::fixture::Fixture;

impl Fixture {
    /// Waits until no store is damaged or down.
    async fn wait_until_reads_work(&self) {
        until("no store is damaged", async || {
            let found = health::Monitor::new(self.client.admin()).assess().await;
            let mut kinds = found.problems.iter().map(|problem| problem.kind);
            found.survives_store_loss && kinds.all(|kind| kind == "restart-loop")
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_single_failed_read_changes_nothing() {
    for stores in [3, 4] {
        let (mut fixture, rows) = start(stores, &[SCRUB]).await;
        let data = fixture.cluster.data_of(0);
        let visitor = Visitor::start(&fixture);
        mark_bad(&data, "kv/*.blob");
        DiskFault::OneBadRead.inject(&data);
        until("the failed read", async || fixture.cluster.store(0).log().contains("cannot read"))
            .await;
        until("the second read", async || Damage::of(&data.join("kv")).is_empty()).await;
        fixture.wait_until_reads_work().await;
        visitor.expect_no_long_wait().await;
        let log = fixture.cluster.store(0).log();
        assert!(!log.contains("is damaged") && !log.contains("restarting"), "{log}");
        fixture.expect(&rows).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_whose_new_files_are_unreadable_retries_slowly_and_keeps_its_data() {
    for stores in [3, 4] {
        let (mut fixture, rows) = start(stores, &[SCRUB]).await;
        let id = fixture.store_id(0).await;
        // The next start has to flush this.
        fixture.fill(super::ROWS).await;
        let visitor = Visitor::start(&fixture);
        fixture.cluster.stop_store(0);
        DiskFault::BadNewFiles.inject(&fixture.cluster.data_of(0));
        let began = SystemClock.now();
        let mut store = fixture.cluster.spawn_store(0);
        until("three starts", async || store.log().matches("restarting").count() >= 3).await;
        assert!(SystemClock.now().since(began) >= Duration::from_secs(10), "{}", store.log());
        let found = fixture.wait_for_advice("the store keeps trying").await;
        assert_eq!(found.level, health::Level::Action);

        DiskFault::None.inject(&fixture.cluster.data_of(0));
        fixture.wait_until_reads_work().await;
        visitor.expect_no_long_wait().await;
        assert!(store.exit_status().is_none() && fixture.store_id(0).await == id);
        fixture.expect(&rows).await;
        fixture.expect_equal_replicas().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_bad_sector_gives_its_replicas_away() {
    let (mut fixture, rows) = start(4, &[SCRUB]).await;
    let data = fixture.cluster.data_of(0);
    let visitor = Visitor::start(&fixture);
    mark_bad(&data, "kv/*.blob");
    DiskFault::BadSectors.inject(&data);
    until("the damage", async || fixture.cluster.store(0).log().contains("is damaged")).await;
    // The errors may still end, so the comparison must not take this replica for corrupt.
    let admin = fixture.client.admin();
    let mut unreadable = 0;
    for found in fixture.regions().await {
        let hashed = admin.compare_replicas(&found.region.start_key, &mut [].into()).await.unwrap();
        assert_eq!(hashed.corrupt().count(), 0, "{hashed:?}");
        unreadable += hashed.unreadable().count();
    }
    assert!(unreadable > 0, "the replicas with bad sectors must wait");

    fixture.wait_for_advice("cannot be compared").await;
    fixture.cluster.ctl("config set schedulers schedule.max-store-down-time=8s").success();
    fixture.wait_until_empty(0).await;
    visitor.expect_no_long_wait().await;
    assert!(!fixture.cluster.store(0).log().contains("restarting"));
    fixture.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn read_errors_on_all_stores_are_forgotten_when_they_end() {
    let (mut fixture, rows) = start(3, &[SCRUB]).await;
    let data = [0, 1, 2].map(|index| fixture.cluster.data_of(index));
    for data in &data {
        mark_bad(data, "kv/*.blob");
        DiskFault::BadSectors.inject(data);
    }
    for index in 0..3 {
        until("the damage", async || fixture.cluster.store(index).log().contains("is damaged"))
            .await;
    }
    for data in &data {
        DiskFault::None.inject(data);
    }
    fixture.wait_until_reads_work().await;
    fixture.expect(&rows).await;

    // The disks fail again, and this time all stores have to open their files meanwhile.
    let mut stores = Vec::new();
    for (index, (data, kind)) in
        data.iter().zip(["kv/*.sst", "raft/*.sst", "kv/MANIFEST-*"]).enumerate()
    {
        fixture.cluster.kill_store(index);
        mark_bad(data, kind);
        DiskFault::BadSectors.inject(data);
        stores.push(fixture.cluster.spawn_store(index));
    }
    for store in &stores {
        until("two attempts", async || store.log().matches("after a failed read").count() >= 2)
            .await;
    }
    for data in &data {
        DiskFault::None.inject(data);
    }
    fixture.wait_until_reads_work().await;
    fixture.expect(&rows).await;
    fixture.expect_equal_replicas().await;
}
