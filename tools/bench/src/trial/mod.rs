//! Trials: each causes an event in a cluster, measures the effect, and compares it with a target.
//!
//! | trial | load and event | figure |
//! |---|---|---|
//! | [`memory`] | a million puts | memory of each store |
//! | [`syncs`] | puts of many clients | synced writes to the disk for each put |
//! | [`snapshot`] | puts, while a store gets its first replica of a large region | puts/s during the snapshot and before it |
//! | [`half_load`] | puts at half of the maximum rate, compared with etcd | p99 latency |
//! | [`read_index`] | gets that a majority confirms, in turn with gets under a lease | gets/s |
//! | [`endurance`] | puts for ten minutes | puts/s and memory in each minute |
//! | [`aging`] | a queue, and overwrites | first key, disk, regions, memory, p99, and the cost of garbage collection |
//! | [`growth`] | many regions, leader crashes, a slow disk, a memory ceiling, a restore, the loss of a zone | cores, puts/s, downtime |
//! | [`transactions`] | transactions in turn with raw puts; many processes on two keys | throughput, latency and fairness |
//!
//! Each trial starts its own clusters with the programs in this program's directory, and deletes their data. The
//! clusters have the default settings, unless the trial needs others. In most trials, stores report to the
//! scheduler every second, so that new regions get their replicas within seconds. A missed target is a line of the
//! report and not an error, because the reason may be the machine.

mod aging;
mod churn;
mod contest;
mod context;
mod counters;
mod endurance;
mod growth;
mod half_load;
mod memory;
mod read_index;
mod report;
mod snapshot;
mod syncs;
mod transactions;
mod watch;

use std::sync::Arc;

use clap::ValueEnum as _;
use util::clock::Clock;

use crate::arguments::{Trial, Trials};
use crate::bench::machine;
use crate::output;

use context::{Context, Result, TrialError};
pub(crate) use counters::count;
use report::Report;

/// Runs trials one after another, and prints the report of each.
pub(crate) async fn run(trials: &Trials, clock: &Arc<dyn Clock>) -> Result<()> {
    let context = Context { trials, clock: Arc::clone(clock) };
    output::print(&format!("{}\n", machine(clock.as_ref())));
    let mut failed = 0;
    for trial in selected(&trials.names) {
        let value = trial.to_possible_value().expect("no trial is hidden");
        let name = value.get_name();
        output::report(&format!("{name} ..."));
        match run_one(trial, &context).await {
            Ok(report) => output::print(&format!("\n{name}\n\n{report}")),
            Err(error) => {
                failed += 1;
                output::report(&format!("{name}: {error}"));
            }
        }
    }
    if failed == 0 { Ok(()) } else { Err(TrialError::Failed(failed)) }
}

/// Returns the trials to run; `Trial::All` stands for all others.
fn selected(names: &[Trial]) -> Vec<Trial> {
    let names = if names.contains(&Trial::All) { Trial::value_variants() } else { names };
    names.iter().copied().filter(|name| *name != Trial::All).collect()
}

async fn run_one(trial: Trial, context: &Context<'_>) -> Result<Report> {
    match trial {
        Trial::Memory => memory::run(context).await,
        Trial::Syncs => syncs::run(context).await,
        Trial::Snapshot => snapshot::run(context).await,
        Trial::HalfLoad => half_load::run(context).await,
        Trial::ReadIndex => read_index::run(context).await,
        Trial::Endurance => endurance::run(context).await,
        Trial::Aging => Box::pin(aging::run(context)).await,
        Trial::Transactions => Box::pin(transactions::run(context)).await,
        Trial::Growth => Box::pin(growth::run(context)).await,
        Trial::All => unreachable!("`selected` replaces it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_stands_for_every_other_trial() {
        assert_eq!(selected(&[Trial::Syncs, Trial::Memory]), [Trial::Syncs, Trial::Memory]);
        let all = selected(&[Trial::All]);
        assert_eq!(all.len(), Trial::value_variants().len() - 1);
        assert!(!all.contains(&Trial::All));
    }
}
