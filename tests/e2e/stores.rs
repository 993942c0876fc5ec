//! Adds, removes, drains, loses and replaces stores with `tinykv-ctl`, as an administrator does. No data may get lost.

use test_support::wait::eventually;

use crate::fixture::Fixture;

fn store(fixture: &Fixture, command: &str, id: u64) -> Result<String, String> {
    fixture.cluster.ctl_with(["store", command, &id.to_string()]).result()
}

/// Returns the number of regions that a store leads.
pub(crate) async fn leaders(fixture: &Fixture, id: u64) -> usize {
    let regions = fixture.regions().await;
    regions.iter().filter(|found| found.leader.is_some_and(|leader| leader.store_id == id)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_store_gets_its_share_and_a_removed_store_loses_no_data() {
    let mut fixture = Fixture::start(3).await;
    let rows = fixture.fill(1500).await;
    let regions = eventually("ten regions", async || {
        let count = fixture.regions().await.len();
        (count >= 10).then_some(count)
    })
    .await;
    let leaving = fixture.store_id(0).await;
    // The last split may not be reported yet.
    let rejected = eventually("the scheduler to know all regions", async || {
        let rejected = store(&fixture, "remove", leaving).unwrap_err();
        (!rejected.contains("does not know all regions")).then_some(rejected)
    })
    .await;
    assert!(rejected.contains("have no store to move to"), "{rejected}");
    let index = fixture.cluster.add_store();
    let new = fixture.store_id(index).await;
    eventually("the new store to get its share", async || {
        let peers = fixture.peers().await;
        // The share of the new store is a quarter of all replicas.
        (peers.get(&new).copied().unwrap_or_default() >= regions / 2).then_some(())
    })
    .await;
    fixture.expect(&rows).await;

    // While a region is being moved, the scheduler may reject the command.
    let removed = eventually("the removal", async || store(&fixture, "remove", leaving).ok()).await;
    assert!(removed.contains("removed"), "{removed}");
    assert_eq!(fixture.peers().await.get(&leaving), None, "the store has no peer left");
    fixture.wait_for_replicas().await;
    fixture.cluster.kill_store(0);
    fixture.expect(&rows).await;
    // Every region has three replicas, so another store may fail, too.
    fixture.cluster.kill_store(1);
    fixture.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_is_maintained_and_then_its_machine_is_lost_and_replaced() {
    let mut fixture = Fixture::start(3).await;
    let rows = fixture.fill(300).await;
    let first = fixture.store_id(0).await;
    let second = fixture.store_id(1).await;
    eventually("a store without leaders", async || store(&fixture, "drain", first).ok()).await;
    assert_eq!(leaders(&fixture, first).await, 0);
    let rejected = store(&fixture, "drain", second).unwrap_err();
    assert!(rejected.contains("would lose its majority"), "{rejected}");

    // The scheduler remembers the change, although it and the store restart.
    fixture.cluster.stop_store(0);
    fixture.cluster.kill_scheduler();
    fixture.cluster.start_scheduler();
    fixture.expect(&rows).await;
    fixture.cluster.start_store(0);
    let whole = store(&fixture, "wait", first).unwrap();
    assert!(whole.contains("drained"), "{whole}");
    assert_eq!(leaders(&fixture, first).await, 0);
    store(&fixture, "resume", first).unwrap();

    let rejected = store(&fixture, "forget", second).unwrap_err();
    assert!(rejected.contains("is not down"), "{rejected}");
    fixture.cluster.kill_store(1);
    store(&fixture, "forget", second).expect("the command waits until the store counts as down");
    fixture.cluster.ctl_with(["gc"]).result().expect("gc does not need the forgotten store");
    let log = fixture.cluster.start_removed_store(1);
    assert!(log.contains("the store was removed from the cluster"), "{log}");
    fixture.cluster.replace_machine(1);
    fixture.cluster.start_store(1);
    assert_ne!(fixture.store_id(1).await, second, "the address belongs to a new store");
    fixture.wait_for_replicas().await;
    fixture.expect(&rows).await;
}
