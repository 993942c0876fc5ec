//! A damaged store keeps voting, and its replicas move as soon as another store can take them.

use std::path::PathBuf;

use engine::{Cf, Durability, Engines, OpenMode, WriteBatch};
use prost::Message as _;
use proto::eraftpb::{Snapshot, SnapshotMetadata};
use proto::metapb::Region;
use raftstore::state::{self, ApplyingState};
use rpc::Cluster as _;
use test_support::cluster::testbed::{Testbed, key, quick, value};
use test_support::cluster::{Cluster, DiskFault};
use test_support::wait::{eventually, until};

use super::{
    ROWS, SCRUB, Visitor, corrupt, corrupt_any, corrupt_footers, expect_equal_replicas,
    fill_regions, flush, rescue, settings, start, wait_for_advice, wait_for_health,
    wait_for_problem, wait_until_empty,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_do_not_notice_damage_beside_a_slow_store() {
    for stores in [3, 4] {
        let (mut testbed, rows) = start(stores, &[SCRUB]).await;
        DiskFault::VerySlow.inject(&testbed.cluster.data_of(1));
        let slow = testbed.store_id(1).await.into();
        until("the slow store has no leaders", async || {
            testbed
                .regions()
                .await
                .iter()
                .all(|it| it.leader.is_some_and(|it| it.on_store() != slow))
        })
        .await;

        let visitor = Visitor::start(&testbed);
        let file = corrupt_any(&testbed, 0).await;
        if stores == 3 {
            wait_for_problem(&testbed, "repair-blocked").await;
            testbed.cluster.add_store();
        }
        // The slow store takes no replicas, so only the regions that have a replica there already can move.
        let damaged = testbed.store_id(0).await.into();
        let on_both = async || {
            let votes =
                |region: &Region, store| region.voters().any(|peer| peer.on_store() == store);
            let regions = testbed.regions().await;
            regions
                .iter()
                .filter(|it| votes(&it.region, slow) && votes(&it.region, damaged))
                .count()
        };
        // Each comparison and each move waits for several slow syncs, so the time limit is for one region.
        for most in (0..on_both().await).rev() {
            until("fewer regions depend on both weak stores", async || on_both().await <= most)
                .await;
        }
        DiskFault::None.inject(&testbed.cluster.data_of(1));
        wait_until_empty(&testbed, 0).await;
        assert!(!testbed.cluster.store(0).log().contains("restarting"));
        visitor.expect_no_long_wait().await;
        assert!(file.exists(), "a store deletes nothing");
        testbed.expect(&rows).await;
        expect_equal_replicas(&testbed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_without_a_zone_gives_its_replicas_to_a_third_zone() {
    for stores in [3, 4] {
        let zone = |name: &str| vec![("TINYKV_LABELS", PathBuf::from(format!("zone={name}")))];
        let mut testbed = Testbed::connect(Cluster::start(1, &settings(&[SCRUB]))).await;
        for name in &["a", "b", "c"][..stores - 1] {
            testbed.cluster.set_environment(zone(name));
            testbed.cluster.add_store();
        }
        let rows = fill_regions(&testbed).await;
        testbed.cluster.set_environment(Vec::new());
        flush(&mut testbed, 0).await;

        let visitor = Visitor::start(&testbed);
        let file = corrupt_any(&testbed, 0).await;
        testbed.cluster.set_environment(zone("c"));
        rescue(&mut testbed, 0, stores == 3).await;
        visitor.expect_no_long_wait().await;
        assert!(file.exists(), "a store deletes nothing");
        testbed.expect(&rows).await;
        expect_equal_replicas(&testbed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_damaged_stores_of_three_are_rescued_by_adding_stores() {
    let (mut testbed, rows) = start(3, &[SCRUB, "engine.blob-size-min=4KiB"]).await;
    let visitor = Visitor::start(&testbed);
    // Only the third store can still read this row.
    corrupt(&testbed, 0, 10);
    corrupt(&testbed, 1, 10);
    for index in 0..2 {
        until("the damage", async || testbed.cluster.store(index).log().contains("is damaged"))
            .await;
    }
    wait_for_advice(&testbed, "add a store").await;
    for _ in 0..2 {
        testbed.cluster.add_store();
    }
    for index in 0..2 {
        wait_until_empty(&testbed, index).await;
    }
    visitor.expect_no_long_wait().await;
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
}

/// Follows docs/operate/corruption.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_disks_of_two_damaged_stores_are_replaced_in_place() {
    let (mut testbed, rows) = start(3, &[SCRUB]).await;
    let ids = [testbed.store_id(0).await, testbed.store_id(1).await];
    for index in 0..2 {
        corrupt(&testbed, index, 10);
        until("the damage", async || testbed.cluster.store(index).log().contains("is damaged"))
            .await;
    }
    let rejected = testbed.cluster.ctl(&format!("store drain {}", ids[0])).result().unwrap_err();
    assert!(
        rejected.contains(&format!("store {} is damaged", ids[1])) && rejected.contains("--yes")
    );

    for (index, id) in ids.into_iter().enumerate() {
        testbed.wait_for_replicas().await;
        until("the drain", async || {
            testbed.cluster.ctl(&format!("store drain {id} --yes")).result().is_ok()
        })
        .await;
        testbed.cluster.stop_store(index);
        testbed.cluster.ctl(&format!("store forget {id}")).success();
        testbed.cluster.replace_machine(index);
        testbed.cluster.start_store(index);
        until("the old replicas are gone", async || !testbed.peers().await.contains_key(&id)).await;
    }
    wait_for_health(&testbed).await;
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_region_that_its_leader_cannot_read_waits_for_another_leader() {
    let (mut testbed, rows) = start(3, &[SCRUB]).await;
    testbed.cluster.ctl("config set schedulers schedule.leader-schedule-limit=0").success();
    // All stores are damaged, so none gives up its leaders. But only one of them cannot read the first rows. The bits flip
    // while the stores are down, because a running store may have the rows in its cache.
    for (index, row) in [(0, 10), (1, ROWS - 10), (2, ROWS / 2)] {
        testbed.cluster.kill_store(index);
        corrupt(&testbed, index, row);
    }
    for index in 0..3 {
        testbed.cluster.start_store(index);
    }
    for index in 0..3 {
        until("the damage", async || testbed.cluster.store(index).log().contains("is damaged"))
            .await;
    }
    let unreadable = testbed.store_id(0).await;
    let found = testbed.client.scheduler().region(&codec::boundary::at(&key(10))).await;
    let region = found.unwrap().unwrap().region.id;
    until("all stores know that they are unfit", async || {
        let stores = testbed.client.scheduler().store_statuses().await.unwrap();
        stores.into_iter().all(|store| store.stats.is_some_and(|stats| stats.is_slow))
    })
    .await;
    testbed.cluster.ctl(&format!("transfer-leader {region} {unreadable}")).success();

    let new = testbed.cluster.add_store();
    let new = testbed.store_id(new).await;
    wait_for_advice(&testbed, "cannot read it").await;
    until("a replica of each region on the new store", async || {
        let advice = health::Monitor::new(testbed.client.admin()).assess().await.advice;
        if let Some((_, command)) = advice.split_once("`tinykv-ctl ") {
            // The region may have another leader by now.
            let _ = testbed.cluster.ctl(command.split('`').next().unwrap()).result();
        }
        let regions = testbed.regions().await;
        regions.iter().all(|it| it.leader.is_some_and(|leader| leader.store_id == new))
    })
    .await;
    testbed.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_restarts_once_if_a_compaction_finds_the_corruption() {
    let mut settings =
        settings(&["scrub-period=0s", "engine.blob-size-min=4KiB", "engine.kv.write-buffer=1MiB"]);
    settings.store.extend(["reclaim-period=1h", "raftstore.split-check-period=1h"]);
    // Only a leader reads raw keys for its clients, and the last store never leads.
    settings.scheduler.push("schedule.leader-schedule-limit=0");
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    let raw = testbed.client.raw();
    let rows: Vec<_> = (0..ROWS).map(|row| (key(row), value(row))).collect();
    let put_all = async || raw.batch_put(&rows).await.unwrap();
    put_all().await;
    expect_equal_replicas(&testbed).await;
    flush(&mut testbed, 2).await;

    let file = corrupt(&testbed, 2, 10);
    until("the restart", async || {
        put_all().await;
        testbed.cluster.store(2).log().contains("restarting")
    })
    .await;
    wait_for_advice(&testbed, "add a store").await;

    // The damaged store must vote.
    testbed.cluster.kill_store(1);
    until("a write", async || testbed.client.raw().put("key", "value").await.is_ok()).await;
    assert_eq!(raw.get(key(10)).await.unwrap(), Some(value(10)));
    assert!(file.exists());
    assert_eq!(testbed.cluster.store(2).log().matches("restarting").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_cluster_serves_with_corrupt_footers_on_two_stores() {
    let (mut testbed, rows) = start(3, &["engine.blob-size-min=4KiB"]).await;
    for index in 1..3 {
        testbed.cluster.kill_store(index);
        corrupt_footers(&testbed, index, &value(10));
    }
    for index in 1..3 {
        testbed.cluster.start_store(index);
    }
    wait_for_problem(&testbed, "repair-blocked").await;
    let intact = testbed.store_id(0).await;
    let first_row = async || testbed.client.begin().await.ok()?.get(key(10)).await.ok();
    assert_eq!(eventually("a read", first_row).await.as_ref(), rows.get(&key(10)));
    let region = testbed.client.scheduler().region(&codec::boundary::at(&key(10))).await;
    let id = region.unwrap().unwrap().region.id;
    let rejected =
        testbed.cluster.ctl_with(["remove-peer", &id.to_string(), &intact.to_string()]).result();
    assert!(rejected.unwrap_err().contains("can read its data"));
    let rows = testbed.fill(2 * ROWS).await;
    testbed.expect(&rows).await;
    testbed.cluster.kill_store(1);
    let opened = Engines::open_read_only(&testbed.cluster.data_of(1), &engine::Config::default());
    assert_ne!(state::live_regions(&*opened.unwrap().kv).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_corrupt_snapshot_gives_its_replicas_away() {
    let (mut testbed, rows) = start(3, &[]).await;
    testbed.cluster.stop_store(0);
    // The store has accepted a snapshot, whose files are gone at its next start.
    let engines =
        Engines::open(&testbed.cluster.data_of(0), &engine::Config::default(), OpenMode::MustExist);
    let engines = engines.unwrap();
    let region = state::live_regions(&*engines.kv).unwrap().remove(1);
    let log = state::raft_state(&*engines.raft, region.region_id()).unwrap().unwrap();
    let metadata =
        SnapshotMetadata { index: log.last_index, term: log.last_term, ..Default::default() };
    let applying = ApplyingState {
        raft_state: Some(log),
        snapshot: Some(Snapshot { metadata: Some(metadata), ..Default::default() }),
        region: Some(region.clone()),
        clear_start: region.start_key.clone(),
        clear_end: region.end_key.clone(),
        is_corrupt: false,
    };
    let mut batch = WriteBatch::new();
    let key = raftstore::keys::applying_state(region.region_id());
    batch.put(Cf::Local, key, applying.encode_to_vec());
    engines.kv.write(&batch, Durability::Synced).unwrap();
    drop(engines);

    testbed.cluster.start_store(0);
    rescue(&mut testbed, 0, true).await;
    assert!(testbed.cluster.store(0).log().contains("a snapshot cannot be installed"));
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_single_store_with_a_corrupt_block_serves_its_other_keys() {
    let mut settings = quick();
    settings.store.extend(["engine.kv.compression=none", "scrub-period=200ms"]);
    let mut testbed = Testbed::connect(Cluster::start(1, &settings)).await;
    testbed.fill(ROWS).await;
    testbed.client.raw().put("zebra", value(ROWS)).await.unwrap();
    testbed.cluster.stop_store(0);
    testbed.cluster.start_store(0);
    // A running store may have the rows in its cache.
    testbed.cluster.kill_store(0);
    corrupt(&testbed, 0, 10);
    corrupt(&testbed, 0, ROWS);
    testbed.cluster.start_store(0);

    wait_for_problem(&testbed, "repair-blocked").await;
    // The store looks at the old value before it decides whether to ingest such a large one.
    testbed.client.raw().put("zebra", vec![1; 2 << 20]).await.unwrap();
    let txn = testbed.client.begin().await.unwrap();
    assert_eq!(txn.scan(key(11)..key(ROWS)).await.unwrap().len(), ROWS as usize - 11);
    let error = testbed.cluster.ctl("export --timeout=4s").result().unwrap_err();
    assert!(error.contains("--start"), "{error}");
    let rest = testbed.cluster.ctl("export --start row000011 --end rox").stdout;
    assert_eq!(rest.lines().count(), ROWS as usize - 11);
    testbed.client.put("key", "value").await.unwrap();
}
