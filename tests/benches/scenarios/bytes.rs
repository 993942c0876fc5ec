//! Measures how often a store writes each byte that transactions put, in random order of the keys, and how fast it then
//! scans them. `TINYKV_ENGINE_BLOB_SIZE_MIN` changes the threshold for blob files.

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::keys::key;
use bench::number::{float, spread};
use bench::wait::INTERVAL;
use bytes::Bytes;
use futures_util::future::try_join_all;
use tinykv_client::Client;
use tinykv_client::KeyRange;
use util::Rng;

use super::cluster::Cluster;
use super::context::{Context, Result};
use super::report::{Report, Table, shown};

/// There are so many keys that hardly any is overwritten.
const KEYS: u64 = 1_000_000_000;

/// The size of all puts in flight, and of each scan.
const BATCH_BYTES: usize = 16 << 20;

/// The length of a key.
const KEY_BYTES: usize = 16;

const WRITTEN: [&str; 7] = [
    "tinykv_engine_raft_disk_written_bytes_total{by=\"wal\"}",
    "tinykv_engine_raft_disk_written_bytes_total{by=\"flush\"}",
    "tinykv_engine_raft_disk_written_bytes_total{by=\"compaction\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"wal\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"flush\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"compaction\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"ingest\"}",
];

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let mut table = Table::new(&[
        "value bytes",
        "MiB",
        "Raft WAL",
        "Raft flush",
        "Raft compaction",
        "kv WAL",
        "kv flush",
        "kv compaction",
        "kv ingestion",
        "total",
        "scan, MiB/s",
    ]);
    for &value_bytes in &context.arguments.value_sizes {
        // Each replica writes the same, so one store is enough.
        let scheduler = &["replication.max-replicas=1"];
        let settings = Settings { scheduler, stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
        let cluster = context.start_wrapped(vec![Vec::new()], settings).await?;
        let loaded = load(context, &cluster.client, value_bytes).await?;
        context
            .wait_for(INTERVAL, "compactions to end", async || is_settled(&cluster).await)
            .await?;
        let mut factors = Vec::new();
        for series in WRITTEN {
            factors.push(float(cluster.counts(series).await?[0]) / float(loaded));
        }
        factors.push(factors.iter().sum());
        factors.push(scan_rate(context, &cluster.client, value_bytes).await?);
        let sizes = [value_bytes.to_string(), (loaded >> 20).to_string()];
        table.row(sizes.into_iter().chain(factors.into_iter().map(shown)));
    }
    Ok(Report::new(table))
}

/// Puts values until the cluster has enough, and returns the bytes of all keys and values.
async fn load(context: &Context<'_>, client: &Client, value_bytes: usize) -> Result<u64> {
    let arguments = context.arguments;
    let pair_bytes = (KEY_BYTES + value_bytes) as u64;
    let clients = (BATCH_BYTES as u64 / pair_bytes).clamp(1, arguments.clients.into());
    let puts_each = arguments.puts.min((arguments.load_mib << 20) / pair_bytes).div_ceil(clients);
    let write = async |mut rng: Rng| {
        for _ in 0..puts_each {
            let key = key(rng.below(KEYS));
            let noise = std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten();
            let value: Bytes = noise.take(value_bytes).collect();
            client.transact(async |txn| txn.put(&key, &value)).await?;
        }
        Result::<()>::Ok(())
    };
    try_join_all((0..clients).map(Rng::new).map(write)).await?;
    Ok(clients * puts_each * pair_bytes)
}

/// Returns the median MiB/s of scans. Each reads another part, which is not in the block cache.
async fn scan_rate(context: &Context<'_>, client: &Client, value_bytes: usize) -> Result<f64> {
    const SCANS: u64 = 5;
    let mut rates = Vec::new();
    for part in 0..SCANS {
        let begin = context.clock.now();
        let txn = client.begin().await?;
        let rows = txn
            .scan(KeyRange::new(key(KEYS / SCANS * part), ""))
            .limit(BATCH_BYTES / value_bytes)
            .await?;
        let mib = float((rows.len() * (KEY_BYTES + value_bytes)) as u64) / float(1 << 20);
        rates.push(mib / context.clock.now().since(begin).as_secs_f64());
    }
    Ok(spread(rates).median)
}

async fn is_settled(cluster: &Cluster<'_>) -> Option<()> {
    for series in ["tinykv_engine_kv_merges", "tinykv_engine_raft_merges"] {
        cluster.counts(series).await.ok()?.iter().all(|running| *running == 0).then_some(())?;
    }
    Some(())
}
