//! The wall clocks of the machines jump, by minutes and by days, and not all in the same direction.
//!
//! On a single machine, timestamps follow the scheduler's wall clock. They must still increase, and transactions must see each other
//! in timestamp order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use test_support::cluster::bank::Bank;
use test_support::cluster::testbed::{Testbed, quick};
use test_support::cluster::{Cluster, DiskFault, Settings, set_clock};
use test_support::wait::eventually;
use tinykv_client::{Client, Timestamp};
use tokio::task::JoinSet;
use util::Rng;

const ACCOUNTS: u64 = 5;

/// In seconds.
const DAY: i64 = 24 * 60 * 60;

fn bank() -> Bank {
    Bank::new((0..ACCOUNTS).map(|number| format!("account{number}")))
}

/// Moves money from one account to another until it is told to stop.
async fn transfer(client: Client, seed: u64, done: Arc<AtomicU32>, is_over: Arc<AtomicBool>) {
    let mut teller = bank().teller(format!("journal{seed}"));
    let mut rng = Rng::new(seed);
    while !is_over.load(Relaxed) {
        match teller.transfer(&client, &mut rng).await {
            Ok(()) => drop(done.fetch_add(1, Relaxed)),
            Err(error) => assert!(error.is_undetermined() || error.is_retryable(), "{error}"),
        }
    }
}

/// Adds up all accounts. Returns the timestamp of the read.
async fn audit(client: &Client) -> tinykv_client::Result<Timestamp> {
    let txn = client.begin().await?;
    bank().read(&txn).await?;
    Ok(txn.start())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wall_clocks_jump_and_timestamps_only_grow() {
    let directory = tempfile::tempdir().unwrap();
    let environment = vec![("LD_PRELOAD", DiskFault::library(directory.path()))];
    let settings = Settings { environment, ..quick() };
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    bank().open(&testbed.client).await;

    let done = Arc::new(AtomicU32::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for seed in 0..4 {
        clients.spawn(transfer(testbed.client.clone(), seed, done.clone(), is_over.clone()));
    }
    let mut newest = testbed.client.timestamp().await.unwrap();
    let first = newest;
    let jumps = [(-60, 0), (DAY, -DAY), (-DAY, DAY), (2 * DAY, 0), (0, 0)];
    for (number, (scheduler, stores)) in jumps.into_iter().enumerate() {
        set_clock(&testbed.cluster.home().join("scheduler"), scheduler);
        (0..3).for_each(|index| set_clock(&testbed.cluster.data_of(index), stores));
        if number == 3 {
            // The next scheduler reads the clock before it has issued any timestamp.
            testbed.cluster.kill_scheduler();
            testbed.cluster.start_scheduler();
        }
        let until = done.load(Relaxed) + 50;
        eventually("transfers", async || {
            match audit(&testbed.client).await {
                Ok(timestamp) => {
                    assert!(timestamp > newest, "{timestamp} after {newest}");
                    newest = timestamp;
                }
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            (done.load(Relaxed) >= until).then_some(())
        })
        .await;
    }
    is_over.store(true, Relaxed);
    clients.join_all().await;
    // The clocks did jump: the timestamps have advanced by a day.
    let passed = newest.physical_ms() - first.physical_ms();
    assert!(passed > DAY.unsigned_abs() * 1000, "{passed} ms");
}
