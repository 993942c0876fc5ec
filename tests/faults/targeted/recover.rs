//! Two of three stores are lost permanently. The third one has everything, and becomes a whole cluster again.

use test_support::cluster::ctl;
use test_support::cluster::testbed::Testbed;
use test_support::wait::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_that_has_lost_two_of_three_stores_is_recovered_with_all_keys() {
    let mut testbed = Testbed::start(3).await;
    let mut rows = testbed.fill(1500).await;
    let before = testbed.client.timestamp().await.unwrap();
    let lost = [testbed.store_id(0).await, testbed.store_id(1).await];
    // A majority has every row. The check succeeds when all three have them, also those of regions that were split just
    // now, which the scheduler may not know yet.
    eventually("equal replicas", async || testbed.cluster.ctl("check").result().ok()).await;
    for store in 0..3 {
        testbed.cluster.kill_store(store);
    }

    let dir = testbed.cluster.data_of(2);
    let dir = dir.to_str().expect("the path is text");
    let planned = ctl(["recover", dir]).success();
    assert!(planned.contains("nothing has changed yet"), "{planned}");
    assert_eq!(planned, ctl(["recover", dir]).success());
    let yes = |lost: &str| ctl(["recover", dir, "--yes", "--lost", lost]);
    assert!(yes(&lost[0].to_string()).result().is_err(), "the other store may still have the data");
    let done = yes(&format!("{},{}", lost[0], lost[1])).success();
    assert!(done.contains("`store forget`"), "{done}");
    let again = ctl(["recover", dir]).success();
    assert!(again.contains("nothing to recover"), "{again}");

    eventually("the scheduler to miss all stores", async || {
        let stores = testbed.cluster.ctl("stores").success();
        (stores.matches("down for").count() == 3).then_some(())
    })
    .await;
    testbed.cluster.start_store(2);
    for store in lost {
        let forget = async || testbed.cluster.ctl(&format!("store forget {store}")).result().ok();
        eventually("the scheduler to forget a store", forget).await;
    }
    let log = testbed.cluster.start_removed_store(0);
    assert!(log.contains("the store was removed from the cluster"), "{log}");
    testbed.expect(&rows).await;
    // Nothing is lost here, but no command can know that.
    for command in ["backup earlier --at", "export --at", "revert --prefix row --yes --to"] {
        let rejected = testbed.cluster.ctl(&format!("{command} {before}")).result().unwrap_err();
        assert!(rejected.contains("the cluster was recovered since then"), "{rejected}");
    }
    testbed.cluster.add_store();
    testbed.cluster.add_store();
    testbed.wait_for_replicas().await;
    rows.extend(testbed.fill(2000).await);
    testbed.cluster.kill_store(2);
    testbed.expect(&rows).await;
}
