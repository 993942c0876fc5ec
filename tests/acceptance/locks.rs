//! The command `tinykv-ctl locks`.

use test_support::cluster::{Cluster, Settings};
use tinykv_client::Client;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pessimistic_locks_are_listed_and_released_by_force() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys(["a", "b"]).await.unwrap();
    let count = |flags: &[&str], word| {
        cluster
            .ctl_with([&["locks", "--older-than=0s"], flags].concat())
            .success()
            .matches(word)
            .count()
    };
    assert_eq!(count(&[], "pessimistic"), 2);
    assert_eq!(count(&["--resolve"], "locked"), 2);
    assert_eq!(count(&["--resolve", "--force"], "released"), 2);
    assert_eq!(count(&[], "pessimistic"), 0);
    cluster.ctl_with(["txn", "put", "b", "other"]).success();
    holder.put("b", "stale").unwrap();
    holder.commit().await.unwrap_err();
}
