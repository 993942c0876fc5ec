//! Compares systems in alternating rounds, as `tinykv-bench` does.

use bench::arguments::{CommandLine, Named, Options};
use bench::bench::bench;
use bench::number::spread;
use bench::results::Results;
use bench::workload::Workload;
use clap::Parser as _;

use super::context::{Context, Result, VALUE_BYTES};
use super::report::Table;

/// Compares these systems under one workload. Each has a name and an address.
pub(super) async fn compare(
    context: &Context<'_>,
    systems: &[(&str, &str)],
    workload: Workload,
    rate: Option<u64>,
) -> Result<Results> {
    let named = |(name, address): &(&str, &str)| Named {
        name: (*name).to_owned(),
        address: (*address).to_owned(),
    };
    let arguments = context.arguments;
    let options = Options {
        systems: systems.iter().map(named).collect(),
        workloads: vec![workload],
        clients: vec![arguments.clients],
        rate,
        seconds: arguments.seconds,
        warm_up: arguments.warm_up,
        rounds: arguments.rounds,
        keys: arguments.keys,
        value_bytes: VALUE_BYTES,
        ..CommandLine::parse_from(["tinykv-bench"]).options
    };
    Ok(bench(&options, &context.clock).await?)
}

/// Returns a figure of a system: the median of its rounds.
pub(super) fn median(
    results: &Results,
    system: &str,
    figure: fn(&bench::results::Run) -> f64,
) -> f64 {
    let rounds = results.runs.iter().filter(|run| run.system == system);
    spread(rounds.map(figure)).median
}

/// Returns the throughput of one system divided by that of another: the median of the rounds.
pub(super) fn ratio(results: &Results, system: &str, to: &str) -> f64 {
    let loads = results.loads();
    let load = loads.first().expect("a comparison has a load");
    results.ratio(load, system, to).median
}

/// Returns a table with the throughput and the latency of each system.
pub(super) fn table(results: &Results) -> Table {
    let mut table = Table::new(&["", "operations/s", "min to max", "p50, ms", "p99, ms"]);
    for (system, _) in &results.systems {
        let rounds = || results.runs.iter().filter(|run| run.system == *system);
        let rate = spread(rounds().map(|run| run.per_second));
        let ms = |figure| format!("{:.2}", median(results, system, figure) / 1e3);
        table.row([
            system.clone(),
            format!("{:.0}", rate.median),
            format!("{:.0} to {:.0}", rate.min, rate.max),
            ms(|run| run.measured.latency.p50_us),
            ms(|run| run.measured.latency.p99_us),
        ]);
    }
    table
}
