//! Compares transactions with raw puts, and many processes on two keys with one process and with etcd.
//!
//! Each round has a new cluster, whose only region is split before the last load. All requests are batched. A ratio
//! compares loads of the same round, and the report contains the median of the rounds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::drive::{self, Shape};
use bench::keys::Values;
use bench::number::{float, spread};
use bench::output;
use bench::process::StartError;
use bench::record::Measurement;
use bench::system::tinykv::TinyKv;
use bench::system::{Done, Failure, Perform};
use bench::workload::{Generator, Operation, Workload};
use rpc::Cluster as _;
use security::Security;
use util::Rng;

use super::context::{Context, Result, ScenarioError, VALUE_BYTES};
use super::counters::contend;
use super::report::Target::{AtLeast, AtMost};
use super::report::{Report, Table};

/// The second key of each pair has a number from this one on, so [`BOUNDARY`] lies between the two keys.
const SECOND_KEYS: u64 = 2_000_000_000_000;
const BOUNDARY: &str = "key1";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Load {
    LonePuts,
    LonePairs,
    Puts,
    OneKey,
    Pairs,
    TwoRegions,
    Alone,
    Contended,
    Etcd,
}

impl Load {
    fn title(self, context: &Context<'_>) -> String {
        let clients = context.arguments.clients;
        let processes = context.arguments.processes;
        match self {
            Load::LonePuts => "raw puts, 1 client".to_owned(),
            Load::LonePairs => "two-key transactions, 1 client".to_owned(),
            Load::Puts => format!("raw puts, {clients} clients"),
            Load::OneKey => format!("one-key transactions, {clients} clients"),
            Load::Pairs => format!("two-key transactions in one region, {clients} clients"),
            Load::TwoRegions => format!("two-key transactions over two regions, {clients} clients"),
            Load::Alone => "two counters, 1 process".to_owned(),
            Load::Contended => format!("two counters, {processes} independent processes"),
            Load::Etcd => format!("two counters in etcd, {processes} independent processes"),
        }
    }
}

/// The figures of a load from one or more processes. Times are milliseconds.
#[derive(Debug, PartialEq)]
struct Figures {
    rate: f64,
    mean: f64,
    /// Of the median process.
    p50: f64,
    /// Of the worst process.
    p99: f64,
    /// The operations of the slowest process, divided by those of the fastest.
    fairness: f64,
    failed: u64,
}

impl Figures {
    fn of(processes: &[Measurement], length: Duration) -> Self {
        let each = |figure: fn(&Measurement) -> f64| processes.iter().map(figure);
        let done = each(|one| float(one.counts.done));
        let shares = spread(done.clone());
        let time: f64 = each(|one| one.latency.mean_us * float(one.latency.count)).sum();
        Figures {
            rate: done.sum::<f64>() / length.as_secs_f64(),
            mean: time / each(|one| float(one.latency.count)).sum::<f64>() / 1e3,
            p50: spread(each(|one| one.latency.p50_us)).median / 1e3,
            p99: spread(each(|one| one.latency.p99_us)).max / 1e3,
            fairness: shares.min / shares.max,
            failed: processes.iter().map(|one| one.counts.failed + one.counts.unknown).sum(),
        }
    }
}

type Round = BTreeMap<Load, Figures>;

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let mut rounds = Vec::new();
    for _ in 0..context.arguments.rounds {
        let mut round = measure_cluster(context).await?;
        match context.start_etcd().await {
            Ok(etcd) => {
                let measured = contend(context, &etcd.address, context.arguments.processes).await?;
                round.insert(Load::Etcd, Figures::of(&measured, context.arguments.seconds));
            }
            Err(ScenarioError::Start(missing @ StartError::Missing(..))) => {
                output::report(&format!("skipped: {missing}"));
            }
            Err(error) => return Err(error),
        }
        rounds.push(round);
    }
    Ok(report(table(context, &rounds), &rounds))
}

async fn measure_cluster(context: &Context<'_>) -> Result<Round> {
    let arguments = context.arguments;
    let scheduler = &["schedule.merge-schedule-limit=0"];
    let stores = [&FAST_HEARTBEATS[..], &["raftstore.region-size-max=2TiB"]].concat();
    let cluster =
        context.start_cluster(Settings { scheduler, stores: &stores, ..Settings::DEFAULT }).await?;
    let mut round = Round::new();
    for (load, processes) in [(Load::Alone, 1), (Load::Contended, arguments.processes)] {
        let measured = contend(context, &cluster.address, processes).await?;
        round.insert(load, Figures::of(&measured, arguments.seconds));
    }
    let values = Arc::new(Values::new(VALUE_BYTES));
    let plain = Security::default();
    let raw = TinyKv::connect(&cluster.address, &plain, &values, false, true).await?;
    let transactional = TinyKv::connect(&cluster.address, &plain, &values, true, true).await?;
    let shape =
        Shape { rate: None, warm_up: arguments.warm_up, length: arguments.seconds, seed: 1 };
    for (load, system, workload, clients) in [
        (Load::LonePuts, &raw, Workload::Put, 1),
        (Load::LonePairs, &transactional, Workload::Pairs, 1),
        (Load::Puts, &raw, Workload::Put, arguments.clients),
        (Load::OneKey, &transactional, Workload::Put, arguments.clients),
        (Load::Pairs, &transactional, Workload::Pairs, arguments.clients),
        (Load::TwoRegions, &transactional, Workload::Pairs, arguments.clients),
    ] {
        if load == Load::TwoRegions {
            cluster.client.admin().split(BOUNDARY).await?;
        }
        let sessions = (0..clients).map(|_| AcrossBoundary(system.clone())).collect();
        let generator = Arc::new(Generator::new(workload, None, arguments.keys, 1));
        let clock = Arc::clone(&context.clock);
        let title = load.title(context);
        let measured = drive::run(sessions, generator, &shape, clock, &title).await?;
        round.insert(load, Figures::of(&[measured], arguments.seconds));
    }
    Ok(round)
}

/// A client whose pairs have one key on each side of [`BOUNDARY`].
struct AcrossBoundary(TinyKv);

impl Perform for AcrossBoundary {
    async fn perform(
        &mut self,
        mut operation: Operation,
        rng: &mut Rng,
    ) -> std::result::Result<Done, Failure> {
        if let Operation::Pair { keys } = &mut operation {
            keys[1] += SECOND_KEYS;
        }
        self.0.perform(operation, rng).await
    }
}

fn table(context: &Context<'_>, rounds: &[Round]) -> Table {
    let mut table = Table::new(&[
        "",
        "operations/s",
        "min to max",
        "mean, ms",
        "p50, ms",
        "worst p99, ms",
        "failed",
    ]);
    for load in rounds[0].keys() {
        let all = || rounds.iter().map(|round| &round[load]);
        let ms = |figure: fn(&Figures) -> f64| format!("{:.2}", spread(all().map(figure)).median);
        let rate = spread(all().map(|figures| figures.rate));
        table.row([
            load.title(context),
            format!("{:.0}", rate.median),
            format!("{:.0} to {:.0}", rate.min, rate.max),
            ms(|figures| figures.mean),
            ms(|figures| figures.p50),
            ms(|figures| figures.p99),
            all().map(|figures| figures.failed).sum::<u64>().to_string(),
        ]);
    }
    table
}

fn report(table: Table, rounds: &[Round]) -> Report {
    let median = |figure: &dyn Fn(&Round) -> f64| spread(rounds.iter().map(figure)).median;
    let ratio = |load: Load, to: Load| median(&|round| round[&load].rate / round[&to].rate);
    let latency = median(&|round| round[&Load::LonePairs].p50 / round[&Load::LonePuts].p50);
    let [one, two, apart] =
        [Load::OneKey, Load::Pairs, Load::TwoRegions].map(|load| ratio(load, Load::Puts));
    let many = ratio(Load::Contended, Load::Alone);
    let tail = median(&|round| round[&Load::Contended].p99 / round[&Load::Contended].mean);
    let fairness = median(&|round| round[&Load::Contended].fairness);
    let report = Report::new(table)
        .figure("p50 of one client: two-key transaction / raw put", latency, AtMost(1.5))
        .figure("one-key transactions / raw puts", one, AtLeast(0.6))
        .figure("two-key transactions in one region / raw puts", two, AtLeast(0.4))
        .figure("two-key transactions over two regions / raw puts", apart, AtLeast(0.19))
        .figure("counters: all processes / one process alone", many, AtLeast(0.8))
        .figure("counters: worst p99 / mean latency", tail, AtMost(4.0))
        .figure("counters: slowest process / fastest", fairness, AtLeast(0.7));
    if !rounds[0].contains_key(&Load::Etcd) {
        return report;
    }
    report.figure("counters: TinyKV / etcd", ratio(Load::Contended, Load::Etcd), AtLeast(3.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bench::keys::key;
    use bench::latency::Summary;
    use bench::record::Counts;

    #[test]
    fn a_starved_process_shows_in_the_tail_and_in_the_fairness() {
        let process = |count, us| Measurement {
            counts: Counts { done: count, failed: 1, ..Counts::default() },
            latency: Summary { count, mean_us: us, p50_us: us, p99_us: us, ..Summary::default() },
            ..Measurement::default()
        };
        assert_eq!(
            Figures::of(&[process(8, 1000.0), process(2, 6000.0)], Duration::from_secs(2)),
            Figures { rate: 5.0, mean: 2.0, p50: 3.5, p99: 6.0, fairness: 0.25, failed: 2 }
        );
    }

    #[test]
    fn the_boundary_divides_every_pair() {
        assert!(key(1_000_000_000) < BOUNDARY && key(SECOND_KEYS) > BOUNDARY);
    }
}
