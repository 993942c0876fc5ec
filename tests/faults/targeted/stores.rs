//! Adds, removes, drains, loses and replaces stores with `tinykv-ctl`, as an administrator does. No data may get lost.

use test_support::cluster::testbed::Testbed;
use test_support::wait::eventually;

fn store(testbed: &Testbed, command: &str, id: u64) -> Result<String, String> {
    testbed.cluster.ctl_with(["store", command, &id.to_string()]).result()
}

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
    // The last split may not be reported yet.
    let rejected = eventually("the scheduler to know all regions", async || {
        let rejected = store(&testbed, "remove", leaving).unwrap_err();
        (!rejected.contains("does not know all regions")).then_some(rejected)
    })
    .await;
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
    let removed = eventually("the removal", async || store(&testbed, "remove", leaving).ok()).await;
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
    eventually("a store without leaders", async || store(&testbed, "drain", first).ok()).await;
    assert_eq!(leaders(&testbed, first).await, 0);
    let rejected = store(&testbed, "drain", second).unwrap_err();
    assert!(rejected.contains("would lose its majority"), "{rejected}");

    // The scheduler remembers the change, although it and the store restart.
    testbed.cluster.stop_store(0);
    testbed.cluster.kill_scheduler();
    testbed.cluster.start_scheduler();
    testbed.expect(&rows).await;
    testbed.cluster.start_store(0);
    let whole = store(&testbed, "wait", first).unwrap();
    assert!(whole.contains("drained"), "{whole}");
    assert_eq!(leaders(&testbed, first).await, 0);
    store(&testbed, "resume", first).unwrap();

    let rejected = store(&testbed, "forget", second).unwrap_err();
    assert!(rejected.contains("is not down"), "{rejected}");
    testbed.cluster.kill_store(1);
    store(&testbed, "forget", second).expect("the command waits until the store counts as down");
    testbed.cluster.ctl_with(["gc"]).result().expect("gc does not need the forgotten store");
    let log = testbed.cluster.start_removed_store(1);
    assert!(log.contains("the store was removed from the cluster"), "{log}");
    testbed.cluster.replace_machine(1);
    testbed.cluster.start_store(1);
    assert_ne!(testbed.store_id(1).await, second, "the address belongs to a new store");
    testbed.wait_for_replicas().await;
    testbed.expect(&rows).await;
}
