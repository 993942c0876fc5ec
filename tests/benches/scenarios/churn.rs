//! Transactions that produce garbage versions, while the live data stays the same.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_client::{Client, Result};
use tokio::task::JoinSet;
use util::Rng;
use util::clock::Clock;

use bench::keys::Values;
use bench::latency::Latencies;
use bench::number::float;

/// The number of keys in the queue.
pub(super) const QUEUE_KEYS: u64 = 500;

const VALUE_BYTES: usize = 1000;

/// The number of clients that overwrite keys.
const WRITERS: u64 = 64;

/// The number of keys of each of them.
const OWN_KEYS: u64 = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// Each transaction overwrites one key. No two clients have the same key.
    Overwrites,
    /// Each transaction of a single client adds keys, and deletes those of the transaction before.
    Queue,
}

impl Load {
    pub(super) fn name(self) -> &'static str {
        match self {
            Load::Overwrites => "overwrites",
            Load::Queue => "queue",
        }
    }

    pub(super) fn writers(self, client: &Client) -> Vec<Writer> {
        let values = Arc::new(Values::new(VALUE_BYTES));
        let writer = |id| {
            let client = client.clone();
            let values = Arc::clone(&values);
            Writer { client, values, load: self, id, round: 0, rng: Rng::new(id) }
        };
        (0..if self == Load::Queue { 1 } else { WRITERS }).map(writer).collect()
    }
}

/// A client of a load.
pub(super) struct Writer {
    client: Client,
    values: Arc<Values>,
    load: Load,
    id: u64,
    round: u64,
    rng: Rng,
}

impl Writer {
    /// Commits the next transaction.
    pub(super) async fn write(&mut self) -> Result<()> {
        let key = |number: u64| format!("key{number:012}");
        let (first, count) = match self.load {
            Load::Overwrites => (self.id * OWN_KEYS + self.round % OWN_KEYS, 1),
            Load::Queue => (self.round * QUEUE_KEYS, QUEUE_KEYS),
        };
        let mut txn = self.client.begin().await?;
        for number in first..first + count {
            txn.put(key(number), self.values.of(number, &mut self.rng))?;
            if self.load == Load::Queue && self.round > 0 {
                txn.delete(key(number - QUEUE_KEYS))?;
            }
        }
        Box::pin(txn.commit()).await?.settled().await;
        self.round += 1;
        Ok(())
    }
}

/// Runs a load for some time. Returns the transactions per second, and their p99 in milliseconds. With a `rate`, a
/// latency counts from the planned start.
pub(super) async fn drive(
    clock: &Arc<dyn Clock>,
    writers: &mut Vec<Writer>,
    rate: Option<f64>,
    length: Duration,
) -> Result<(f64, f64)> {
    let begin = clock.now();
    let count = writers.len() as u64;
    let latencies = Arc::new(Mutex::new(Latencies::default()));
    let mut tasks = JoinSet::new();
    for mut writer in writers.drain(..) {
        let clock = Arc::clone(clock);
        let latencies = Arc::clone(&latencies);
        tasks.spawn(async move {
            let mut sequence = writer.id;
            loop {
                let now = clock.now().since(begin);
                let due = rate.map_or(now, |rate| Duration::from_secs_f64(float(sequence) / rate));
                if due.max(now) >= length {
                    return Result::<Writer>::Ok(writer);
                }
                if due > now {
                    tokio::time::sleep(due.saturating_sub(now)).await;
                }
                writer.write().await?;
                latencies.lock().record(clock.now().since(begin + due));
                sequence += count;
            }
        });
    }
    *writers = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
    let summary = latencies.lock().summary();
    let seconds = clock.now().since(begin).max(length).as_secs_f64();
    Ok((float(summary.count) / seconds, summary.p99_us / 1e3))
}
