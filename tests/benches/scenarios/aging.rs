//! Checks that the cost of a cluster depends on its live data, and not on deleted versions.
//!
//! Each measurement has a new cluster, and runs alone. Disk and memory are sums of all stores. Under load they
//! fluctuate with compactions, so the scenario compares their means.

use std::time::Duration;

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::latency::Latencies;
use bench::number::float;
use bench::output;
use rpc::Cluster as _;

use super::arguments::Part;
use super::churn::{Load, QUEUE_KEYS, Writer, drive};
use super::cluster::Cluster;
use super::context::{Context, Result};
use super::report::{Report, Table, Target, shown};

const HEAD: [&str; 7] =
    ["", "transactions/s", "p99, ms", "first key, ms", "disk, MiB", "memory, MiB", "regions"];

/// How often disk and memory are sampled during a load.
const SAMPLES: u32 = 100;

/// How long the read of the first key is repeated.
const READING: Duration = Duration::from_secs(1);

const MIB: f64 = 1_048_576.0;

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let periods = ["gc.life-time", "gc.period", "schedule.split-merge-interval"];
    let periods = periods.map(|name| format!("{name}={}ms", context.arguments.period.as_millis()));
    let periods = periods.each_ref().map(String::as_str);
    let on = Settings { scheduler: &periods, stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let off = Settings { scheduler: &["gc.enabled=false"], ..on };
    let has = |part| context.arguments.parts.contains(&part);
    let mut scenario = Aging { context, table: Table::new(&HEAD), figures: Vec::new() };
    if has(Part::Rest) {
        scenario.rest(on).await?;
    }
    for (part, load) in [(Part::Overwrites, Load::Overwrites), (Part::Queue, Load::Queue)] {
        if !has(part) && !has(Part::Cost) {
            continue;
        }
        let top = scenario.top_rate(on, load, "on").await?;
        if has(Part::Cost) {
            let ratio = top / scenario.top_rate(off, load, "off").await?;
            let name = format!("{}: transactions/s with GC on, divided by off", load.name());
            scenario.figures.push((name, ratio, Target::AtLeast(0.8)));
        }
        if has(part) {
            scenario.steady(on, load, top / 2.0).await?;
        }
    }
    let add = |report: Report, (name, figure, target)| report.figure(name, figure, target);
    Ok(scenario.figures.into_iter().fold(Report::new(scenario.table), add))
}

/// A row of the table, in the units of [`HEAD`]. Zero means not measured.
#[derive(Clone, Copy, Default)]
struct Row {
    rate: f64,
    p99: f64,
    first_key: f64,
    disk: f64,
    memory: f64,
    regions: f64,
}

struct Aging<'a> {
    context: &'a Context<'a>,
    table: Table,
    figures: Vec<(String, f64, Target)>,
}

impl Aging<'_> {
    async fn rest(&mut self, settings: Settings<'_>) -> Result<()> {
        let arguments = self.context.arguments;
        let cluster = self.context.start_cluster(settings).await?;
        let mut writer = Load::Queue.writers(&cluster.client).remove(0);
        writer.write().await?;
        let young = self.idle(&cluster, "queue, young").await?;
        for _ in 1..arguments.puts / QUEUE_KEYS {
            writer.write().await?;
        }
        let rested = tokio::time::sleep(arguments.rest);
        self.idle(&cluster, &format!("queue, after {} keys", arguments.puts)).await?;
        rested.await;
        let old = self.idle(&cluster, &format!("queue, {:?} later", arguments.rest)).await?;
        for (name, figure, most) in [
            ("first key, divided by the young one", old.first_key / young.first_key, 3.0),
            ("disk minus the young one, MiB", old.disk - young.disk, 300.0),
            ("memory, divided by the young one", old.memory / young.memory, 2.0),
            ("regions", old.regions, 2.0),
        ] {
            self.figures.push((format!("queue at rest: {name}"), figure, Target::AtMost(most)));
        }
        Ok(())
    }

    /// Measures the maximum throughput. GC starts to remove versions after two periods, and whole periods are measured.
    async fn top_rate(&mut self, settings: Settings<'_>, load: Load, state: &str) -> Result<f64> {
        let cluster = self.context.start_cluster(settings).await?;
        let mut writers = load.writers(&cluster.client);
        let period = self.context.arguments.period;
        drive(&self.context.clock, &mut writers, None, period * 2).await?;
        let name = format!("{}, top rate, GC {state}", load.name());
        let length = period * self.context.arguments.rounds;
        Ok(self.busy(&cluster, &name, &mut writers, None, length).await?.rate)
    }

    async fn steady(&mut self, settings: Settings<'_>, load: Load, rate: f64) -> Result<()> {
        let cluster = self.context.start_cluster(settings).await?;
        let mut writers = load.writers(&cluster.client);
        let length = self.context.arguments.steady / 4;
        let mut rows = Vec::new();
        for quarter in 1..=4 {
            let name = format!("{}, half rate, until {:?}", load.name(), length * quarter);
            rows.push(self.busy(&cluster, &name, &mut writers, Some(rate), length).await?);
        }
        let second = rows[1];
        let last = rows[3];
        for (name, growth) in [
            ("disk", last.disk / second.disk),
            ("memory", last.memory / second.memory),
            ("p99", last.p99 / second.p99),
        ] {
            let name =
                format!("{}: {name} in the last quarter, divided by the second", load.name());
            self.figures.push((name, growth, Target::AtMost(1.2)));
        }
        Ok(())
    }

    /// Measures a cluster without load.
    async fn idle(&mut self, cluster: &Cluster<'_>, name: &str) -> Result<Row> {
        let clock = &self.context.clock;
        let begin = clock.now();
        let mut latencies = Latencies::default();
        while clock.now().since(begin) < READING {
            let start = clock.now();
            let first = cluster.client.begin().await?.scan(..).limit(1).await?;
            assert_eq!(first.len(), 1, "the queue is never empty");
            latencies.record(clock.now().since(start));
        }
        let first_key = latencies.summary().p50_us / 1e3;
        self.add(cluster, name, Row { first_key, ..sample(cluster, Duration::ZERO, 1).await? })
            .await
    }

    /// Measures a cluster under load.
    async fn busy(
        &mut self,
        cluster: &Cluster<'_>,
        name: &str,
        writers: &mut Vec<Writer>,
        rate: Option<f64>,
        length: Duration,
    ) -> Result<Row> {
        let load = drive(&self.context.clock, writers, rate, length);
        let (load, usage) = tokio::join!(load, sample(cluster, length, SAMPLES));
        let (rate, p99) = load?;
        self.add(cluster, name, Row { rate, p99, ..usage? }).await
    }

    /// Counts the regions, and adds a row. The scenario is long, so the row is also shown immediately.
    async fn add(&mut self, cluster: &Cluster<'_>, name: &str, row: Row) -> Result<Row> {
        let regions = cluster.client.scheduler().scan_regions(b"", b"", 0).await?.len() as u64;
        let cell = |figure: f64| if figure > 0.0 { shown(figure) } else { String::new() };
        let mut cells = vec![name.to_owned()];
        cells.extend([row.rate, row.p99, row.first_key, row.disk, row.memory].map(cell));
        cells.push(regions.to_string());
        output::report(&cells.join(" | "));
        self.table.row(cells);
        Ok(Row { regions: float(regions), ..row })
    }
}

/// Returns the means of disk and memory over some time.
async fn sample(cluster: &Cluster<'_>, length: Duration, samples: u32) -> Result<Row> {
    let mut row = Row::default();
    let begin = tokio::time::Instant::now();
    let share = |bytes: u64| float(bytes) / MIB / f64::from(samples);
    for number in 1..=samples {
        tokio::time::sleep_until(begin + length * number / samples).await;
        row.disk += share(cluster.disk());
        row.memory += share(cluster.memory()?.iter().map(|(now, _)| now).sum());
    }
    Ok(row)
}
