//! Measures the latency of puts at half of the maximum throughput, compared with etcd. In the first measurement both
//! systems get the same rate: half of the slower system's maximum. In the second, each system gets half of its own
//! maximum.

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::number::{float, whole};
use bench::process::StartError;
use bench::results::{Results, Run};
use bench::workload::Workload;

use super::comparison::{compare, median};
use super::context::{Context, Result, ScenarioError};
use super::report::{Report, Table, Target};

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let etcd = match context.start_etcd().await {
        Ok(etcd) => etcd,
        Err(ScenarioError::Start(missing @ StartError::Missing(..))) => {
            return Ok(Report::new(Table::sentence(format!("skipped: {missing}"))));
        }
        Err(error) => return Err(error),
    };
    let settings = Settings { stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let cluster = context.start_cluster(settings).await?;
    let ours = ("tinykv", cluster.address.as_str());
    let theirs = ("etcd", etcd.address.as_str());
    let full = compare(context, &[ours, theirs], Workload::Put, None).await?;
    let half = |name| half(median(&full, name, |run| run.per_second));
    let slower = half("tinykv").min(half("etcd"));
    let both = compare(context, &[ours, theirs], Workload::Put, Some(slower)).await?;
    let own = if half("tinykv") > slower { ours } else { theirs };
    let faster = compare(context, &[own], Workload::Put, Some(half(own.0))).await?;

    let mut table =
        Table::new(&["", "planned puts/s", "p50, ms", "p99, ms", "p99.9, ms", "puts/s"]);
    table.row(row(&both, "tinykv", slower));
    table.row(row(&both, "etcd", slower));
    table.row(row(&faster, own.0, half(own.0)));
    let p99 = |results, name| median(results, name, |run: &Run| run.measured.latency.p99_us);
    let at_own = |name| p99(if name == own.0 { &faster } else { &both }, name);
    let same = p99(&both, "tinykv") / p99(&both, "etcd");
    let each = at_own("tinykv") / at_own("etcd");
    Ok(Report::new(table)
        .figure("p99 of puts, divided by etcd's at the same rate", same, Target::AtMost(1.0))
        .figure(
            "p99 of puts, divided by etcd's, each at half of its maximum",
            each,
            Target::AtMost(1.0),
        ))
}

/// Returns half of a rate.
fn half(per_second: f64) -> u64 {
    whole(per_second / 2.0).max(1)
}

fn row(results: &Results, name: &str, rate: u64) -> [String; 6] {
    let ms = |figure| format!("{:.2}", median(results, name, figure) / 1e3);
    let done = median(results, name, |run| float(run.measured.counts.done) / run.seconds);
    [
        name.to_owned(),
        rate.to_string(),
        ms(|run| run.measured.latency.p50_us),
        ms(|run| run.measured.latency.p99_us),
        ms(|run| run.measured.latency.p999_us),
        format!("{done:.0}"),
    ]
}
