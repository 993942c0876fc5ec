//! Measures the downtime after a leader crash with the default settings: the longest time in which no client gets a
//! response to a put.

use std::time::Duration;

use super::context::{Context, Result};
use super::report::{Report, Table, Target, shown};
use super::watch::Watch;
use crate::cluster::Settings;
use crate::keys::key;
use crate::number::{float, spread};
use crate::output;

/// The time under load before a crash.
const BEFORE: Duration = Duration::from_secs(2);

/// The time under load after a crash. A longer downtime counts as this time, which is far above the target.
const AFTER: Duration = Duration::from_secs(10);

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let mut cluster = context.start_cluster(Settings::default()).await?;
    let mut table = Table::new(&["crash", "store", "downtime, s", "failed puts"]);
    let mut gaps = Vec::new();
    for kill in 1..=context.trials.kills {
        let (leader, _) = cluster.leader(&key(0)).await?;
        let clients = context.clients(&cluster).await?;
        let watch = Watch::new(&context.clock, BEFORE + AFTER);
        let load = context.put(watch.over(clients), context.trials.keys, BEFORE + AFTER, "puts");
        let crash = async {
            tokio::time::sleep(BEFORE).await;
            cluster.kill(leader);
        };
        let (measured, ()) = tokio::join!(load, crash);
        let counts = measured?.counts;
        let gap = watch.longest_gap().as_secs_f64();
        output::report(&format!(
            "crash {kill} of {}: {gap:.2} s of downtime",
            context.trials.kills
        ));
        let failed = float(counts.failed + counts.unknown);
        let shown = [leader.to_string(), shown(gap), format!("{failed:.0}")];
        table.row(std::iter::once(kill.to_string()).chain(shown));
        gaps.push(gap);
        cluster.restart(leader).await?;
        cluster.wait_until_applied(&key(0)).await?;
    }
    let gaps = spread(gaps);
    Ok(Report::new(table)
        .figure("downtime after a leader crash, median, s", gaps.median, Target::AtMost(2.5))
        .figure("longest downtime after a leader crash, s", gaps.max, Target::AtMost(5.0)))
}
