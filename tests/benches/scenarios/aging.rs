//! Checks that the cost of a cluster depends on its live data, and not on deleted versions.
//!
//! The load is a queue: each transaction adds keys, and deletes those of the transaction before. Disk and memory are sums of all
//! stores.

use std::time::Duration;

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::keys::{Values, key};
use bench::latency::Latencies;
use bench::number::{float, spread};
use rpc::Cluster as _;
use tinykv_client::Client;
use util::Rng;

use super::cluster::Cluster;
use super::context::{Context, Result};
use super::report::{Report, Table, Target, shown};

/// The number of keys in the queue.
const QUEUE_KEYS: u64 = 500;

const VALUE_BYTES: usize = 1000;

/// How long the read of the first key is repeated.
const READING: Duration = Duration::from_secs(1);

const MIB: f64 = 1_048_576.0;

/// A cluster without load.
#[derive(Clone, Copy)]
struct Sample {
    first_key_ms: f64,
    disk_mib: f64,
    memory_mib: f64,
    regions: f64,
}

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let arguments = context.arguments;
    let mut rounds = Vec::new();
    for _ in 0..arguments.rounds {
        rounds.push(round(context).await?);
    }

    let mut table = Table::new(&["", "first key, ms", "disk, MiB", "memory, MiB", "regions"]);
    let mut summarize = |moment: usize, name: String| {
        let mut cells = vec![name];
        let mut median = |figure: fn(&Sample) -> f64| {
            let all = spread(rounds.iter().map(|round| figure(&round[moment])));
            cells.push(format!("{} ({} to {})", shown(all.median), shown(all.min), shown(all.max)));
            all.median
        };
        let medians = Sample {
            first_key_ms: median(|it| it.first_key_ms),
            disk_mib: median(|it| it.disk_mib),
            memory_mib: median(|it| it.memory_mib),
            regions: median(|it| it.regions),
        };
        table.row(cells);
        medians
    };
    let young = summarize(0, "queue, young".to_owned());
    summarize(1, format!("queue, after {} keys", arguments.puts));
    let old = summarize(2, format!("queue, {:?} later", arguments.rest));

    let mut report = Report::new(table);
    for (name, figure, most) in [
        ("first key, divided by the young one", old.first_key_ms / young.first_key_ms, 3.0),
        ("disk minus the young one, MiB", old.disk_mib - young.disk_mib, 300.0),
        ("memory, divided by the young one", old.memory_mib / young.memory_mib, 2.0),
        ("regions", old.regions, 2.0),
    ] {
        report = report.figure(format!("queue at rest: {name}"), figure, Target::AtMost(most));
    }
    Ok(report)
}

/// Measures a new cluster after the first transaction, after the last one, and after a pause.
async fn round(context: &Context<'_>) -> Result<[Sample; 3]> {
    let arguments = context.arguments;
    let periods = ["gc.life-time", "gc.period", "schedule.split-merge-interval"];
    let periods = periods.map(|name| format!("{name}={}ms", arguments.period.as_millis()));
    let periods = periods.each_ref().map(String::as_str);
    let settings = Settings { scheduler: &periods, stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let cluster = context.start_cluster(settings).await?;
    let values = Values::new(VALUE_BYTES);

    advance(&cluster.client, &values, 0).await?;
    let young = sample(context, &cluster).await?;
    for step in 1..arguments.puts / QUEUE_KEYS {
        advance(&cluster.client, &values, step).await?;
    }
    let rested = tokio::time::sleep(arguments.rest);
    let used = sample(context, &cluster).await?;
    rested.await;
    Ok([young, used, sample(context, &cluster).await?])
}

/// Commits the transaction of the queue with this number.
async fn advance(client: &Client, values: &Values, step: u64) -> Result<()> {
    let mut rng = Rng::new(step);
    let mut txn = client.begin().await?;
    for number in step * QUEUE_KEYS..(step + 1) * QUEUE_KEYS {
        txn.put(key(number), values.of(number, &mut rng))?;
        if let Some(old) = number.checked_sub(QUEUE_KEYS) {
            txn.delete(key(old))?;
        }
    }
    Box::pin(txn.commit()).await?.settled().await;
    Ok(())
}

async fn sample(context: &Context<'_>, cluster: &Cluster<'_>) -> Result<Sample> {
    let clock = &context.clock;
    let begin = clock.now();
    let mut latencies = Latencies::default();
    while clock.now().since(begin) < READING {
        let start = clock.now();
        let first = cluster.client.begin().await?.scan(..).limit(1).await?;
        assert_eq!(first.len(), 1, "the queue is never empty");
        latencies.record(clock.now().since(start));
    }
    let regions = cluster.client.scheduler().scan_regions(b"", b"", 0).await?;
    Ok(Sample {
        first_key_ms: latencies.summary().p50_us / 1e3,
        disk_mib: float(cluster.disk()) / MIB,
        memory_mib: float(cluster.memory()?.iter().map(|(now, _)| now).sum()) / MIB,
        regions: float(regions.len() as u64),
    })
}
