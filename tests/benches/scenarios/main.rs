//! Scenarios: each causes an event in a cluster, measures the effect, and compares it with a target.
//!
//! | scenario | load and event | figure |
//! |---|---|---|
//! | [`sharded`] | many busy regions, uncached gets, a bank beside PostgreSQL, the refill of a store | operations/s, CPU time, MiB/s |
//! | [`scale_out`] | hot keys on 3 to 9 slow stores, new stores under load, a skewed load that pauses, too many clients | puts/s, p99 |
//! | [`slow_syncs`] | the failover of a hot key, and a steady load, while syncs take milliseconds | seconds to recover, latency |
//! | [`syncs`] | puts of many clients | synced writes to the disk for each put |
//! | [`bytes`] | puts of large values | bytes written to the disk for each byte |
//! | [`aging`] | a queue, and a pause after it | first key, disk, memory, regions |
//! | [`growth`] | many regions, leader crashes, a restore, the loss of a zone | cores, puts/s, downtime |
//! | [`transactions`] | transactions, compared with raw puts; many processes on two keys | throughput, latency and fairness |
//! | [`watches`] | watches of a few keys and of many regions, compared with etcd | latency, transactions/s, cores |
//!
//! `make bench SUITE=scenarios` runs them. Each one starts its own clusters from the binaries beside it, and deletes their data. The
//! clusters have the default settings, unless the scenario needs others. In most scenarios, stores send heartbeats
//! every second, so that new regions get their replicas within seconds. A missed target is a line of the
//! report and not an error, because the reason may be the machine.

mod aging;
mod arguments;
mod bytes;
mod cluster;
mod context;
mod counters;
mod growth;
mod progress;
mod report;
mod scale_out;
mod sharded;
mod slow_syncs;
mod syncs;
mod transactions;
mod watches;

use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;

use bench::bench::machine;
use bench::output;
use clap::{Parser as _, ValueEnum as _};
use util::clock::{Clock, SystemClock};

use self::arguments::{Arguments, Scenario};
use self::context::{Context, Result, ScenarioError};
use self::counters::Count;
use self::report::Report;

// As in `tinykv-bench`, because the load shares the CPU with the cluster.
#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let result = match Count::from_environment() {
        Some(task) => Box::pin(counters::count(&task)).await.map_err(Box::<dyn Error>::from),
        None => bench::unless_interrupted(Box::pin(run(&Arguments::parse()))).await,
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    output::report(&format!("scenarios: {error}"));
    ExitCode::FAILURE
}

/// Runs scenarios one after another, and prints the report of each.
async fn run(arguments: &Arguments) -> Result<()> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let context = Context { arguments, clock: Arc::clone(&clock) };
    output::print(&format!("{}\n", machine(clock.as_ref())));
    let mut failed = 0;
    for scenario in selected(&arguments.names) {
        let value = scenario.to_possible_value().expect("no scenario is hidden");
        let name = value.get_name();
        output::report(&format!("{name} ..."));
        match run_one(scenario, &context).await {
            Ok(report) => output::print(&format!("\n{name}\n\n{report}")),
            Err(error) => {
                failed += 1;
                output::report(&format!("{name}: {error}"));
            }
        }
    }
    if failed == 0 { Ok(()) } else { Err(ScenarioError::Failed(failed)) }
}

/// Runs the one scenario of a command line, and returns its report.
#[cfg(test)]
#[allow(dead_code, reason = "only the test target calls it")]
pub(crate) async fn report_of(line: &str) -> String {
    let arguments = Arguments::parse_from(std::iter::once("scenarios").chain(line.split(' ')));
    let context = Context { arguments: &arguments, clock: Arc::new(SystemClock) };
    let report = Box::pin(run_one(arguments.names[0], &context)).await;
    report.unwrap_or_else(|error| panic!("{error}")).to_string()
}

/// Returns the scenarios to run; `Scenario::All` stands for all others.
fn selected(names: &[Scenario]) -> Vec<Scenario> {
    let names = if names.contains(&Scenario::All) { Scenario::value_variants() } else { names };
    names.iter().copied().filter(|name| *name != Scenario::All).collect()
}

async fn run_one(scenario: Scenario, context: &Context<'_>) -> Result<Report> {
    match scenario {
        Scenario::Sharded => Box::pin(sharded::run(context)).await,
        Scenario::ScaleOut => Box::pin(scale_out::run(context)).await,
        Scenario::SlowSyncs => Box::pin(slow_syncs::run(context)).await,
        Scenario::Syncs => syncs::run(context).await,
        Scenario::Bytes => Box::pin(bytes::run(context)).await,
        Scenario::Aging => Box::pin(aging::run(context)).await,
        Scenario::Transactions => Box::pin(transactions::run(context)).await,
        Scenario::Watches => Box::pin(watches::run(context)).await,
        Scenario::Growth => Box::pin(growth::run(context)).await,
        Scenario::All => unreachable!("`selected` replaces it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_stands_for_every_other_scenario() {
        assert_eq!(
            selected(&[Scenario::Syncs, Scenario::Bytes]),
            [Scenario::Syncs, Scenario::Bytes]
        );
        let all = selected(&[Scenario::All]);
        assert_eq!(all.len(), Scenario::value_variants().len() - 1);
        assert!(!all.contains(&Scenario::All));
    }
}
