//! Measures how many synced writes a put needs. Puts that arrive at the same time should share one sync.
//!
//! The scenario counts the synced writes that a store requests from its engines. It does not count the syncs of
//! RocksDB's own flushes, of which there are a few for tens of megabytes.

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::keys::key;
use bench::number::float;

use super::context::{Context, Result};
use super::report::{Report, Table, Target, shown};

/// Synced writes to the Raft log.
const LOG: &str = "tinykv_engine_raft_write_seconds_count{durability=\"synced\"}";

/// Synced writes to the data.
const DATA: &str = "tinykv_engine_kv_write_seconds_count{durability=\"synced\"}";

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let settings = Settings { stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let cluster = context.start_cluster(settings).await?;
    let arguments = context.arguments;
    let keys = context.arguments.keys;
    context
        .put(context.clients(&cluster).await?, keys, arguments.warm_up, "puts to warm up")
        .await?;
    let clients = context.clients(&cluster).await?;
    let (leader, _) = cluster.leader(&key(0)).await?;
    let before = (cluster.counts(LOG).await?, cluster.counts(DATA).await?);
    let measured = context.put(clients, keys, arguments.seconds, "puts").await?;
    let after = (cluster.counts(LOG).await?, cluster.counts(DATA).await?);
    let puts = float(measured.counts.done);
    let log = differences(&before.0, &after.0);
    let data = differences(&before.1, &after.1);
    let mut table =
        Table::new(&["store", "puts", "log syncs", "for each put", "data syncs", "for each put"]);
    let mut of_leader = f64::NAN;
    for (store, (log, data)) in cluster.stores.iter().zip(log.iter().zip(&data)) {
        let leads = store.id == leader;
        let per_put = |syncs: u64| float(syncs) / puts;
        if leads {
            of_leader = per_put(*log);
        }
        table.row([
            format!("{}{}", store.id, if leads { ", leader" } else { "" }),
            format!("{puts:.0}"),
            log.to_string(),
            shown(per_put(*log)),
            data.to_string(),
            shown(per_put(*data)),
        ]);
    }
    let most = float(data.into_iter().max().unwrap_or_default()) / puts;
    Ok(Report::new(table)
        .figure("syncs of the leader's log for each put", of_leader, Target::AtMost(0.05))
        .figure("syncs of the data for each put", most, Target::AtMost(0.001)))
}

fn differences(before: &[u64], after: &[u64]) -> Vec<u64> {
    before.iter().zip(after).map(|(before, after)| after.saturating_sub(*before)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_counts_are_subtracted() {
        assert_eq!(differences(&[1, 2, 3], &[1, 5, 10]), [0, 3, 7]);
    }
}
