//! A store whose disk hangs.

use test_support::cluster::{Cluster, DiskFault, Settings, status_page};
use test_support::wait::eventually;
use tinykv_client::Client;

/// Starts a store with this setting, and leaves it in a write that never returns.
async fn hung_store(setting: &'static str) -> Cluster {
    let mut cluster = Cluster::start(0, &Settings { store: vec![setting], ..Settings::default() });
    let data = cluster.home().join("store0");
    DiskFault::None.inject(&data);
    cluster.set_environment(vec![("LD_PRELOAD", DiskFault::library(cluster.home()))]);
    cluster.add_store();
    let raw = Client::connect(cluster.address()).await.unwrap().raw();
    raw.put("key", "before").await.unwrap();
    DiskFault::Hung.inject(&data);
    raw.put("key", "after").await.unwrap_err();
    cluster
}

async fn expect_exit(cluster: &mut Cluster) {
    let status = eventually("the exit", async || cluster.store(0).exit_status()).await;
    assert_eq!(status.code(), Some(1));
    assert!(cluster.store(0).log().contains("the graceful stop has timed out"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_whose_log_hangs_fails_its_probe_and_exits() {
    let mut cluster = hung_store("watchdog-timeout=8s").await;
    let response = eventually("a failed probe", async || {
        let response = status_page(cluster.status_addresses()[1], "/livez").unwrap();
        response.starts_with("HTTP/1.1 503").then_some(response)
    })
    .await;
    assert!(response.contains("the log has made no progress for 8s"), "{response}");
    expect_exit(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_signal_ends_a_store_that_hangs() {
    let mut cluster = hung_store("watchdog-timeout=0s").await;
    cluster.store(0).terminate();
    expect_exit(&mut cluster).await;
}
