//! The log of slow requests.

use bytes::Bytes;
use futures_util::future::join_all;
use test_support::cluster::{Cluster, DiskFault, Settings, status_page};
use test_support::wait::eventually;
use tinykv_client::Client;

const SECRET: &str = "secret";

/// Starts a store with a setting, and with a disk that can become faulty.
async fn start(setting: &'static str) -> (Cluster, Client) {
    let mut cluster = Cluster::start(0, &Settings { store: vec![setting], ..Settings::default() });
    DiskFault::None.inject(&cluster.home().join("store0"));
    cluster.set_environment(vec![("LD_PRELOAD", DiskFault::library(cluster.home()))]);
    cluster.add_store();
    let client = Client::connect(cluster.address()).await.unwrap();
    client.put("first", SECRET).await.unwrap();
    (cluster, client)
}

/// Waits until this many slow requests have all of these texts in their line.
async fn await_lines(cluster: &mut Cluster, count: usize, texts: &[&str]) {
    let common = ["slow request", "caller: 127.", "region: "];
    let is_wanted = |line: &&str| common.iter().chain(texts).all(|text| line.contains(text));
    eventually(&texts.join(", "), async || {
        let log = cluster.store(0).log();
        assert!(!log.contains(SECRET), "{log}");
        (log.lines().filter(is_wanted).count() >= count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_slow_disk_is_named_by_each_put_of_a_group() {
    let (mut cluster, client) = start("slow-threshold=150ms").await;
    DiskFault::Slow.inject(&cluster.data_of(0));
    let puts = (0..8).map(|number| client.put(format!("{SECRET}{number}"), SECRET));
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    await_lines(&mut cluster, 8, &["call: kv_atomic", "mostly: write"]).await;
    let metrics = status_page(cluster.status_addresses()[1], "/metrics").unwrap();
    assert!(metrics.contains("\ntinykv_calls_slow_total "), "{metrics}");
    assert!(!metrics.contains("\ntinykv_calls_slow_total 0\n"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_request_is_logged_although_its_client_has_given_up() {
    let (mut cluster, client) = start("slow-threshold=1s").await;
    DiskFault::Hung.inject(&cluster.data_of(0));
    // A large request is a unary RPC, which its client cancels.
    client.raw().put("key", vec![0; 100_000]).await.unwrap_err();
    await_lines(&mut cluster, 1, &["call: raw_put", "canceled: true", "mostly: write"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_held_lock_is_named_at_the_default_threshold() {
    let (mut cluster, client) = start("log.level=info").await;
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys([SECRET]).await.unwrap();
    let mut waiter = client.begin().await.unwrap();
    let released = async {
        await_lines(&mut cluster, 1, &["call: kv_pessimistic_lock", "mostly: locks"]).await;
        await_lines(&mut cluster, 1, &["call: kv_atomic", "mostly: locks"]).await;
        drop(holder);
    };
    let locked = async move { waiter.lock_keys([SECRET]).await };
    let (locked, put, ()) = tokio::join!(locked, client.put(SECRET, SECRET), released);
    locked.unwrap();
    put.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_huge_scan_is_named() {
    const KEYS: usize = 20_000;
    let (mut cluster, client) = start("slow-threshold=1ms").await;
    let pair = |number: usize| (Bytes::from(number.to_string()), Bytes::from(SECRET));
    let pairs: Vec<_> = (0..KEYS).map(pair).collect();
    client.raw().batch_put(&pairs).await.unwrap();
    let page = client.raw().scan(..).limit(KEYS).page().await.unwrap();
    assert_eq!(page.pairs.len(), KEYS);
    await_lines(&mut cluster, 1, &["call: raw_scan", "mostly: read"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_scan_over_deleted_keys_counts_them() {
    const KEYS: usize = 20_000;
    let (mut cluster, client) = start("slow-threshold=1ms").await;
    for (is_deleted, skipped) in [(false, 0), (true, 2 * KEYS)] {
        let mut txn = client.begin().await.unwrap();
        for key in (0..KEYS).map(|number| format!("job/{number}")) {
            if is_deleted { txn.delete(key) } else { txn.put(key, SECRET) }.unwrap();
        }
        txn.commit().await.unwrap().settled().await;
        client.begin().await.unwrap().scan("job/".."job0").await.unwrap();
        await_lines(&mut cluster, 1, &["scan", &format!("skipped_versions: {skipped},")]).await;
    }
}
