//! Adds, removes, drains, loses and replaces stores with `tinykv-ctl`, as an administrator does. No data may get lost.

use test_support::cluster::testbed::Testbed;
use test_support::wait::eventually;

/// Returns the number of regions that a store leads.
pub(crate) async fn leaders(testbed: &Testbed, id: u64) -> usize {
    let regions = testbed.regions().await;
    regions.iter().filter(|found| found.leader.is_some_and(|leader| leader.store_id == id)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_store_gets_its_share_and_a_removed_store_loses_no_data() {
    let mut testbed = Testbed::start(3).await;
    let rows = testbed.fill(1500).await;
    let regions = eventually("ten regions", async || {
        let count = testbed.regions().await.len();
        (count >= 10).then_some(count)
    })
    .await;
    let leaving = testbed.store_id(0).await;
    let rejected = testbed.store_command("remove", leaving).await.unwrap_err();
    assert!(rejected.contains("have no store to move to"), "{rejected}");
    let index = testbed.cluster.add_store();
    let new = testbed.store_id(index).await;
    eventually("the new store to get its share", async || {
        let peers = testbed.peers().await;
        // The share of the new store is a quarter of all replicas.
        (peers.get(&new).copied().unwrap_or_default() >= regions / 2).then_some(())
    })
    .await;
    testbed.expect(&rows).await;

    // While a region is being moved, the scheduler may reject the command.
    let removed =
        eventually("the removal", async || testbed.store_command("remove", leaving).await.ok())
            .await;
    assert!(removed.contains("removed"), "{removed}");
    assert_eq!(testbed.peers().await.get(&leaving), None, "the store has no peer left");
    testbed.wait_for_replicas().await;
    testbed.cluster.kill_store(0);
    testbed.expect(&rows).await;
    // Every region has three replicas, so another store may fail, too.
    testbed.cluster.kill_store(1);
    testbed.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_is_maintained_and_then_its_machine_is_lost_and_replaced() {
    let mut testbed = Testbed::start(3).await;
    let rows = testbed.fill(300).await;
    let first = testbed.store_id(0).await;
    let second = testbed.store_id(1).await;
    eventually("a store without leaders", async || {
        testbed.store_command("drain", first).await.ok()
    })
    .await;
    assert_eq!(leaders(&testbed, first).await, 0);
    let rejected = testbed.store_command("drain", second).await.unwrap_err();
    assert!(rejected.contains("would lose its majority"), "{rejected}");

    // The scheduler remembers the change, although it and the store restart.
    testbed.cluster.stop_store(0);
    testbed.cluster.kill_scheduler();
    testbed.cluster.start_scheduler();
    testbed.expect(&rows).await;
    testbed.cluster.start_store(0);
    let whole = testbed.store_command("wait", first).await.unwrap();
    assert!(whole.contains("drained"), "{whole}");
    assert_eq!(leaders(&testbed, first).await, 0);
    testbed.store_command("resume", first).await.unwrap();

    let rejected = testbed.store_command("forget", second).await.unwrap_err();
    assert!(rejected.contains("is not down"), "{rejected}");
    testbed.cluster.kill_store(1);
    testbed
        .store_command("forget", second)
        .await
        .expect("the command waits until the store counts as down");
    testbed.cluster.ctl_with(["gc"]).result().expect("gc does not need the forgotten store");
    let log = testbed.cluster.start_removed_store(1);
    assert!(log.contains("the store was removed from the cluster"), "{log}");
    testbed.cluster.replace_machine(1);
    testbed.cluster.start_store(1);
    assert_ne!(testbed.store_id(1).await, second, "the address belongs to a new store");
    testbed.wait_for_replicas().await;
    testbed.expect(&rows).await;
}
