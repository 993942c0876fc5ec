//! Older copies and clones of the data directory of a store.

use std::fs;
use std::process::Command;

use test_support::cluster::{Cluster, Settings, binary};
use tinykv_client::Client;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_clone_does_not_take_the_place_of_a_running_store() {
    let mut cluster = Cluster::start(1, &Settings::default());
    let clone = cluster.home().join("clone");
    cluster.copy_data(0, &clone);
    let reason = cluster.start_rejected_store(&clone, "127.0.0.1:0");
    let expected = format!("which is running at {}", cluster.store_address(0));
    assert!(reason.contains(&expected), "{reason}");
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("key", "value").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_older_copy_is_rejected_until_it_is_recovered() {
    let mut cluster = Cluster::start(1, &Settings::default());
    let raw = Client::connect(cluster.address()).await.unwrap().raw();
    raw.put("key", "old").await.unwrap();
    let data = cluster.data_of(0);
    let copy = cluster.home().join("copy");
    cluster.copy_data(0, &copy);
    cluster.stop_store(0);
    cluster.replace_machine(0);
    fs::rename(copy, &data).unwrap();

    // The copy stays rejected after restarts of the scheduler and of the store.
    cluster.kill_scheduler();
    cluster.start_scheduler();
    for _ in 0..3 {
        let reason = cluster.start_rejected_store(&data, cluster.store_address(0));
        assert!(reason.contains("the data directory is an older copy"), "{reason}");
    }

    let mut recover = Command::new(binary("tinykv-ctl"));
    let output = recover.args(["recover", "--yes", "--lost=9"]).arg(&data).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.start_store(0);
    assert_eq!(raw.get("key").await.unwrap().unwrap(), "old");
}
