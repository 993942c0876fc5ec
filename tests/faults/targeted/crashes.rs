//! Stores continue without the scheduler, and stop without it.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Command;
use std::time::Duration;

use test_support::cluster::testbed::{Testbed, key, value};
use test_support::wait::eventually;
use util::clock::{Clock, SystemClock};

/// Enough rows for more than one region.
const ROWS: u32 = 300;

/// When a machine shuts down, all servers get the signal at the same time. In this test, the scheduler ends first.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stores_stop_in_time_after_the_scheduler() {
    let mut testbed = Testbed::start(3).await;
    testbed.fill(100).await;
    testbed.cluster.stop_scheduler();
    let start = SystemClock.now();
    let stores = (0..3).map(|index| testbed.cluster.take_store(index)).collect::<Vec<_>>();
    for store in &stores {
        store.terminate();
    }
    for store in stores {
        let (status, log) = store.finish();
        assert!(status.success(), "{log:?}");
    }
    // Each store tries to transfer its leaders for 3 seconds. A single request to the scheduler may take 10 seconds.
    let took = SystemClock.now().since(start);
    assert!(took < Duration::from_secs(8), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_waits_for_a_scheduler_that_fails_during_its_start() {
    let mut testbed = Testbed::start(3).await;
    testbed.cluster.stop_store(0);
    // The store reads this file after it has connected, so a pipe in its place holds the store at that point.
    let path = testbed.cluster.data_of(0).join("kv/SYNCED-MANIFEST");
    let content = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let mut store = testbed.cluster.spawn_store(0);
    store.wait_for("connected to the scheduler");
    let mut pipe = File::create(&path).unwrap();
    testbed.cluster.kill_scheduler();
    fs::remove_file(&path).unwrap();
    fs::write(&path, &content).unwrap();
    pipe.write_all(&content).unwrap();
    drop(pipe);

    store.wait_for("the scheduler does not respond");
    testbed.cluster.start_scheduler();
    store.wait_until_serving();
}

/// Without the scheduler, new transactions wait for a timestamp. Reads and writes of raw keys succeed, for longer than
/// a lease or the interval of a heartbeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn reads_and_writes_continue_without_the_scheduler() {
    let mut testbed = Testbed::start(3).await;
    let raw = testbed.client.raw();
    for number in 0..ROWS {
        raw.put(key(number), value(number)).await.unwrap();
    }
    eventually("two regions", async || (testbed.regions().await.len() >= 2).then_some(())).await;
    testbed.wait_for_replicas().await;
    // Now the client knows all leaders.
    for number in 0..ROWS {
        assert_eq!(raw.get(key(number)).await.unwrap(), Some(value(number)));
    }
    testbed.cluster.kill_scheduler();
    let start = SystemClock.now();
    let mut written = 0;
    while SystemClock.now().since(start) < Duration::from_secs(8) {
        let key = key(written % ROWS);
        let old = value(written);
        let new = value(written + ROWS);
        assert_eq!(raw.get(key.clone()).await.unwrap(), Some(old));
        raw.put(key, new).await.unwrap();
        written += 1;
    }
    assert!(written > 100, "{written}");
    testbed.cluster.start_scheduler();
    eventually("a transaction", async || testbed.client.begin().await.ok()).await;
}
