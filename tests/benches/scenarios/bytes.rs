//! Measures how often a store writes each byte that clients put, in random order of the keys.

use std::time::Duration;

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::number::float;
use bench::wait::INTERVAL;

use super::cluster::Cluster;
use super::context::{Context, Result};
use super::report::{Report, Table, Target, shown};

/// The sizes of the values, each with the target for all bytes written.
const SIZES: [(usize, f64); 2] = [(1 << 10, 4.5), (16 << 10, 3.0)];

/// There are so many keys that hardly any is overwritten.
const KEYS: u64 = 1_000_000_000;

/// The length of a key.
const KEY_BYTES: usize = 16;

const WRITTEN: [&str; 6] = [
    "tinykv_engine_raft_disk_written_bytes_total{by=\"wal\"}",
    "tinykv_engine_raft_disk_written_bytes_total{by=\"flush\"}",
    "tinykv_engine_raft_disk_written_bytes_total{by=\"compaction\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"wal\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"flush\"}",
    "tinykv_engine_kv_disk_written_bytes_total{by=\"compaction\"}",
];

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let mut table = Table::new(&[
        "value bytes",
        "MiB/s",
        "Raft WAL",
        "Raft flush",
        "Raft compaction",
        "kv WAL",
        "kv flush",
        "kv compaction",
    ]);
    let mut figures = Vec::new();
    for (value_bytes, target) in SIZES {
        let settings = Settings { stores: &FAST_HEARTBEATS, ..Settings::default() };
        let cluster = context.start_cluster(settings).await?;
        let begin = context.clock.now();
        let loaded = load(context, &cluster, value_bytes).await?;
        let rate = float(loaded >> 20) / context.clock.now().since(begin).as_secs_f64();
        context
            .wait_for(INTERVAL, "compactions to end", async || is_settled(&cluster).await)
            .await?;
        let mut factors = Vec::new();
        for series in WRITTEN {
            let bytes = cluster.counts(series).await?;
            factors.push(float(bytes.iter().sum::<u64>() / bytes.len() as u64) / float(loaded));
        }
        let cells = [rate].into_iter().chain(factors.iter().copied()).map(shown);
        table.row([value_bytes.to_string()].into_iter().chain(cells));
        figures.push((value_bytes, factors.iter().sum(), target));
    }
    Ok(figures.into_iter().fold(Report::new(table), |report, (value_bytes, factor, target)| {
        let what = format!("bytes written / bytes loaded, values of {value_bytes} bytes");
        report.figure(what, factor, Target::AtMost(target))
    }))
}

/// Puts values until the cluster has enough, and returns the bytes of all keys and values.
async fn load(context: &Context<'_>, cluster: &Cluster<'_>, value_bytes: usize) -> Result<u64> {
    let system = cluster.system(value_bytes, true).await?;
    let mut loaded = 0;
    let mut seed = 0;
    while loaded < context.arguments.load_mib << 20 {
        let mut clients = Vec::new();
        for _ in 0..context.arguments.clients {
            clients.push(system.session().await?);
        }
        seed += 1;
        let title = format!("{} MiB loaded", loaded >> 20);
        let puts = context.put_seeded(clients, KEYS, Duration::from_secs(2), seed, &title).await?;
        loaded += puts.counts.done * (KEY_BYTES + value_bytes) as u64;
    }
    Ok(loaded)
}

async fn is_settled(cluster: &Cluster<'_>) -> Option<()> {
    for series in ["tinykv_engine_kv_merges", "tinykv_engine_raft_merges"] {
        cluster.counts(series).await.ok()?.iter().all(|running| *running == 0).then_some(())?;
    }
    Some(())
}
