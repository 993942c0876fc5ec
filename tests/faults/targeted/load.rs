//! Writes without pause, and checks afterwards that no write is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use bytes::Bytes;
use test_support::cluster::testbed::{Testbed, key, value};
use test_support::wait::eventually;
use tinykv_client::Client;
use tokio::task::JoinSet;

const WRITERS: u32 = 4;

/// Writers with different rows. Each runs one transaction after another.
pub(crate) struct Load {
    writers: JoinSet<Written>,
    is_over: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU32>,
}

/// The results of a writer.
#[derive(Default)]
pub(crate) struct Written {
    done: BTreeMap<Bytes, Bytes>,
    /// The outcome is unknown: these rows may exist or not.
    unknown: BTreeMap<Bytes, Bytes>,
    failures: Vec<tinykv_client::Error>,
}

impl Written {
    pub(crate) fn extend(&mut self, other: Written) {
        self.done.extend(other.done);
        self.unknown.extend(other.unknown);
        self.failures.extend(other.failures);
    }
}

impl Load {
    pub(crate) fn start(client: &Client) -> Self {
        Self::from_row(client, 0)
    }

    /// Writes other rows than an earlier load.
    pub(crate) fn continue_after(client: &Client, written: &Written) -> Self {
        let rows = written.done.len() + written.unknown.len();
        Self::from_row(client, u32::try_from(rows).expect("a test writes few rows"))
    }

    fn from_row(client: &Client, first: u32) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU32::new(0));
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let client = client.clone();
            let is_over = Arc::clone(&is_over);
            let acknowledged = Arc::clone(&acknowledged);
            writers.spawn(async move {
                let mut written = Written::default();
                for number in first.. {
                    if is_over.load(Relaxed) {
                        break;
                    }
                    // Consecutive rows of a writer are far apart, so all regions get writes.
                    let row = writer * 250_000 + number % 10 * 25_000 + number / 10;
                    let key = key(row);
                    let value = value(row);
                    match write(&client, &key, &value).await {
                        Ok(()) => {
                            written.done.insert(key, value);
                            acknowledged.fetch_add(1, Relaxed);
                        }
                        Err(error) if error.is_undetermined() => {
                            written.unknown.insert(key, value);
                        }
                        Err(error) => written.failures.push(error),
                    }
                }
                written
            });
        }
        Load { writers, is_over, acknowledged }
    }

    /// Waits until this number of further rows is acknowledged.
    pub(crate) async fn wait_for_writes(&self, rows: u32) {
        let until = self.acknowledged.load(Relaxed) + rows;
        eventually("progress", async || (self.acknowledged.load(Relaxed) >= until).then_some(()))
            .await;
    }

    pub(crate) async fn stop(self) -> Written {
        self.is_over.store(true, Relaxed);
        let mut all = Written::default();
        for written in self.writers.join_all().await {
            all.extend(written);
        }
        all
    }
}

async fn write(client: &Client, key: &Bytes, value: &Bytes) -> tinykv_client::Result<()> {
    let mut txn = client.begin().await?;
    txn.put(key.clone(), value.clone())?;
    txn.commit().await.map(drop)
}

/// Checks that all acknowledged rows exist. Other rows may exist only if their outcome is unknown.
pub(crate) async fn expect_written(testbed: &Testbed, written: &Written) {
    assert!(written.failures.is_empty(), "{:?}", written.failures);
    let found: BTreeMap<Bytes, Bytes> = testbed.rows().await.into_iter().collect();
    for (key, value) in &written.done {
        assert_eq!(found.get(key), Some(value), "the write was acknowledged");
    }
    for (key, value) in &found {
        let known = written.done.get(key).or(written.unknown.get(key));
        assert_eq!(known, Some(value), "no client wrote this value of {key:?}");
    }
}
