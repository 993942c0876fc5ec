//! The command `tinykv-ctl locks`.

use std::process::Command;

use test_support::cluster::{Cluster, Settings, binary};
use tinykv_client::Client;

/// Runs a command that must succeed, and returns its output.
pub(crate) fn ctl(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = Command::new(binary("tinykv-ctl"));
    let output = command.args(["--scheduler", cluster.address()]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pessimistic_locks_are_listed_and_released_by_force() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys(["a", "b"]).await.unwrap();
    let count = |flags: &[&str], word| {
        ctl(&cluster, &[&["locks", "--older-than=0s"], flags].concat()).matches(word).count()
    };
    assert_eq!(count(&[], "pessimistic"), 2);
    assert_eq!(count(&["--resolve"], "locked"), 2);
    assert_eq!(count(&["--resolve", "--force"], "released"), 2);
    assert_eq!(count(&[], "pessimistic"), 0);
    ctl(&cluster, &["txn", "put", "b", "other"]);
    holder.put("b", "stale").unwrap();
    holder.commit().await.unwrap_err();
}
