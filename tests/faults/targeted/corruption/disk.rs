//! A bit flips while a disk is almost full. These tests mount a file system, which needs root.

use rpc::Cluster as _;
use test_support::cluster::testbed::key;
use test_support::cluster::{Cluster, SmallDisk};
use test_support::wait::{eventually, until};
use tinykv_client::error::Cause;

use super::{
    ROWS, SCRUB, Visitor, corrupt_any, expect_equal_replicas, fill, settings, wait_for_advice,
    wait_for_problem, wait_until_empty,
};

/// The first store has the small disk, and `damaged` is the index of the store on which a bit flips.
async fn flip_bit_beside_almost_full_disk(stores: usize, damaged: usize) {
    let mut settings = settings(&[SCRUB, "reserve=32MiB"]);
    // The balancer would otherwise empty the almost full store before the bit flips.
    settings.scheduler.push("schedule.region-schedule-limit=0");
    let mut cluster = Cluster::start(0, &settings);
    let disk = SmallDisk::mount(cluster.home().join("store0"), "1g")
        .expect("only root can mount a file system");
    for _ in 0..3 {
        cluster.add_store();
    }
    let (mut testbed, rows) = fill(cluster, 3).await;
    if stores == 4 {
        testbed.cluster.add_store();
    }
    disk.fill_up_to(100 << 20);
    wait_for_problem(&testbed, "disks-full").await;

    let visitor = Visitor::start(&testbed);
    let file = corrupt_any(&testbed, damaged).await;
    if stores == 3 {
        wait_for_advice(&testbed, "add a store").await;
        testbed.cluster.add_store();
    }
    wait_until_empty(&testbed, damaged).await;
    visitor.expect_no_long_wait().await;
    assert!(file.exists(), "a store deletes nothing");
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
    // The directory of the cluster cannot be deleted while the disk is mounted in it.
    drop(disk);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_do_not_notice_damage_beside_an_almost_full_store() {
    for stores in [3, 4] {
        flip_bit_beside_almost_full_disk(stores, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_with_little_space_gives_its_replicas_away() {
    for stores in [3, 4] {
        flip_bit_beside_almost_full_disk(stores, 0).await;
    }
}

/// Damaged stores do not compact, so this happens when the administrator is late.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_damaged_stores_whose_disks_have_filled_up_are_rescued_by_adding_stores() {
    let mut settings = settings(&[SCRUB, "reserve=32MiB"]);
    // A log allocates the size of its write buffer in advance, so each flush of a large one would make room for a moment.
    settings.store.extend(["engine.raft.write-buffer=1MiB", "engine.kv.write-buffer=4MiB"]);
    let mut cluster = Cluster::start(0, &settings);
    let mount = |name| SmallDisk::mount(cluster.home().join(name), "1g");
    let disks =
        ["store0", "store1"].map(|it| mount(it).expect("only root can mount a file system"));
    for _ in 0..3 {
        cluster.add_store();
    }
    let (mut testbed, rows) = fill(cluster, 3).await;
    let client = testbed.client.clone();
    let regions = testbed.regions().await;
    // These values are too small to make a region split.
    let write_all_regions = async || {
        for row in (0..ROWS).step_by(20) {
            client.raw().put(key(row), "raw").await?;
        }
        Ok::<_, tinykv_client::Error>(())
    };
    for index in 0..2 {
        corrupt_any(&testbed, index).await;
        until("the damage", async || testbed.cluster.store(index).log().contains("is damaged"))
            .await;
    }

    // The first store drops entries, and falls behind. When the second one is full too, the writes stop.
    disks[0].fill_up_to(40 << 20);
    let [full, intact] = [testbed.store_id(0).await, testbed.store_id(2).await];
    for found in regions {
        let applied = async |store: u64| {
            let state = client.admin().region_state(store.into(), found.region.region_id()).await;
            state.unwrap().applied_index
        };
        until("the first store lags", async || {
            write_all_regions().await.is_ok() && applied(full).await + 20 < applied(intact).await
        })
        .await;
    }
    disks[1].fill_up_to(40 << 20);
    let error = eventually("a rejection", async || write_all_regions().await.err()).await;
    assert!(matches!(error.cause(), Cause::DiskFull(_)), "{error}");

    wait_for_advice(&testbed, "add a store").await;
    for _ in 0..2 {
        testbed.cluster.add_store();
    }
    until("writes", async || write_all_regions().await.is_ok()).await;

    // A replica that lags cannot be compared, so the administrator frees some space, as `status` advises.
    wait_for_advice(&testbed, "free space on its disk").await;
    for disk in &disks {
        disk.resize("2g");
    }
    for index in 0..2 {
        wait_until_empty(&testbed, index).await;
    }
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
    // The directory of the cluster cannot be deleted while the disks are mounted in it.
    drop(disks);
}
