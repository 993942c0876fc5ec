//! Two of three stores are lost for good. The third one has everything, and becomes a whole cluster again.

use std::process::Command;

use test_support::cluster::binary;
use test_support::cluster::eventually;

use crate::world::World;

/// Runs `tinykv-ctl`, which must succeed, and returns its output.
fn ctl(arguments: &[&str]) -> String {
    let output = Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_that_has_lost_two_of_three_stores_is_recovered_with_all_keys() {
    let mut world = World::start(3).await;
    let mut rows = world.fill(1500).await;
    let lost = [world.store_id(0).await, world.store_id(1).await];
    let address = world.cluster.address().to_owned();
    // A majority has every row. The check succeeds when all three have them, also those of regions that were split just
    // now, which the scheduler may not know yet.
    eventually("equal replicas", async || {
        let arguments = ["--scheduler", &address, "check"];
        let checked = Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap();
        checked.status.success().then_some(())
    })
    .await;
    for store in 0..3 {
        world.cluster.kill_store(store);
    }

    let dir = world.cluster.data_of(2);
    let dir = dir.to_str().expect("the path is text");
    let planned = ctl(&["recover", dir]);
    assert!(planned.contains("nothing has changed yet"), "{planned}");
    assert_eq!(planned, ctl(&["recover", dir]));
    let yes = |lost: &str| {
        let arguments = ["recover", dir, "--yes", "--lost", lost];
        Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap()
    };
    let rejected = yes(&lost[0].to_string());
    assert!(!rejected.status.success(), "the other store may still have the data");
    let done = yes(&format!("{},{}", lost[0], lost[1]));
    let done = String::from_utf8(done.stdout).unwrap();
    assert!(done.contains("`store forget`"), "{done}");
    let again = ctl(&["recover", dir]);
    assert!(again.contains("nothing to recover"), "{again}");

    eventually("the scheduler to miss all stores", async || {
        let stores = ctl(&["--scheduler", &address, "stores"]);
        (stores.matches("down for").count() == 3).then_some(())
    })
    .await;
    world.cluster.start_store(2);
    for store in lost {
        let id = store.to_string();
        eventually("the scheduler to forget a store", async || {
            let arguments = ["--scheduler", &address, "store", "forget", &id];
            let forgotten = Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap();
            forgotten.status.success().then_some(())
        })
        .await;
    }
    let log = world.cluster.start_removed_store(0);
    assert!(log.contains("the store was removed from the cluster"), "{log}");
    world.expect(&rows).await;
    world.cluster.add_store();
    world.cluster.add_store();
    world.wait_for_replicas().await;
    rows.extend(world.fill(2000).await);
    world.cluster.kill_store(2);
    world.expect(&rows).await;
}
