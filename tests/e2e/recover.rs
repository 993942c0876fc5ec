//! Two of three stores are lost permanently. The third one has everything, and becomes a whole cluster again.

use std::process::Command;

use test_support::cluster::binary;
use test_support::cluster::eventually;

use crate::fixture::Fixture;

/// Runs `tinykv-ctl`, which must succeed, and returns its output.
fn ctl(arguments: &[&str]) -> String {
    let output = Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_that_has_lost_two_of_three_stores_is_recovered_with_all_keys() {
    let mut fixture = Fixture::start(3).await;
    let mut rows = fixture.fill(1500).await;
    let lost = [fixture.store_id(0).await, fixture.store_id(1).await];
    let address = fixture.cluster.address().to_owned();
    // A majority has every row. The check succeeds when all three have them, also those of regions that were split just
    // now, which the scheduler may not know yet.
    eventually("equal replicas", async || {
        let arguments = ["--scheduler", &address, "check"];
        let checked = Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap();
        checked.status.success().then_some(())
    })
    .await;
    for store in 0..3 {
        fixture.cluster.kill_store(store);
    }

    let dir = fixture.cluster.data_of(2);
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
    fixture.cluster.start_store(2);
    for store in lost {
        let id = store.to_string();
        eventually("the scheduler to forget a store", async || {
            let arguments = ["--scheduler", &address, "store", "forget", &id];
            let forgotten = Command::new(binary("tinykv-ctl")).args(arguments).output().unwrap();
            forgotten.status.success().then_some(())
        })
        .await;
    }
    let log = fixture.cluster.start_removed_store(0);
    assert!(log.contains("the store was removed from the cluster"), "{log}");
    fixture.expect(&rows).await;
    fixture.cluster.add_store();
    fixture.cluster.add_store();
    fixture.wait_for_replicas().await;
    rows.extend(fixture.fill(2000).await);
    fixture.cluster.kill_store(2);
    fixture.expect(&rows).await;
}
