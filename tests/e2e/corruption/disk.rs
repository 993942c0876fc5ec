//! A bit flips while a disk is almost full. These tests mount a file system, which needs root.

use test_support::cluster::{Cluster, SmallDisk};

use super::{SCRUB, Visitor, fill, settings};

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
    let (mut fixture, rows) = fill(cluster, 3).await;
    if stores == 4 {
        fixture.cluster.add_store();
    }
    disk.fill_up_to(100 << 20);
    fixture.wait_for_problem("disks-full").await;

    let visitor = Visitor::start(&fixture);
    let file = fixture.corrupt_any(damaged).await;
    if stores == 3 {
        fixture.wait_for_advice("add a store").await;
        fixture.cluster.add_store();
    }
    fixture.wait_until_empty(damaged).await;
    visitor.expect_no_long_wait().await;
    assert!(file.exists(), "a store deletes nothing");
    fixture.expect(&rows).await;
    fixture.expect_equal_replicas().await;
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
