//! Measures puts while a new store receives a snapshot. The region has 256 MiB and three replicas. The scheduler wants
//! four replicas, so the region gets one on the new store.
//!
//! ```text
//!   load    warm-up | puts/s before | the new store starts | puts/s during the snapshot |
//!                                                          ^ the store has a peer       ^ the snapshot is installed
//! ```
//!
//! The settings prevent a split of the region. It contains the keys of the load, and filler rows.

use std::time::Duration;

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::fill::fill;
use bench::keys::key;
use bench::number::{float, spread};
use bench::wait::Timeout;
use proto::metapb::Region;
use proto::{RegionId, StoreId};
use rpc::Admin;
use rpc::Cluster as _;
use util::clock::Instant;

use super::cluster::Cluster;
use super::context::{Context, Result};
use super::progress::Progress;
use super::report::{Report, Table, Target, shown};

/// The size of a row in the region, including its key.
const ROW_BYTES: u64 = 1024;
const KEY_BYTES: u64 = 16;

/// The number of keys that the load writes. It is small, so that the load does not change the size of the region.
const LOAD_KEYS: u64 = 1000;

/// The maximum length of the load. The scenario stops the load earlier.
const LOAD_MAX: Duration = Duration::from_mins(30);

/// The pause between two requests for the state of the snapshot.
const INTERVAL: Duration = Duration::from_millis(20);

const SENT: &str = "tinykv_stores_snapshot_bytes_total";

/// The measurements of one snapshot.
struct Snapshot {
    before: f64,
    during: f64,
    length: Duration,
    mib: f64,
}

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let mut table = Table::new(&[
        "round",
        "MiB",
        "seconds",
        "puts/s before",
        "puts/s during the snapshot",
        "ratio",
    ]);
    let mut ratios = Vec::new();
    for round in 1..=context.arguments.rounds {
        let Snapshot { before, during, length, mib } = measure(context).await?;
        ratios.push(during / before);
        table.row([
            round.to_string(),
            format!("{mib:.0}"),
            shown(length.as_secs_f64()),
            format!("{before:.0}"),
            format!("{during:.0}"),
            shown(during / before),
        ]);
    }
    let what = "puts/s during a snapshot, divided by puts/s before";
    Ok(Report::new(table).figure(what, spread(ratios).median, Target::AtLeast(0.4)))
}

async fn measure(context: &Context<'_>) -> Result<Snapshot> {
    let whole = ["raftstore.region-size-max=2TiB", "raftstore.region-size-split=1TiB"];
    let stores: Vec<&str> = FAST_HEARTBEATS.into_iter().chain(whole).collect();
    let settings = Settings {
        scheduler: &["replication.max-replicas=4"],
        stores: &stores,
        ..Settings::DEFAULT
    };
    let mut cluster = context.start_cluster(settings).await?;
    let value_bytes = usize::try_from(ROW_BYTES - KEY_BYTES).expect("a row is small");
    let rows = context.arguments.region_mib * (1 << 20) / ROW_BYTES;
    fill(&cluster.system(value_bytes, true).await?, LOAD_KEYS + rows, 1).await?;
    let progress = Progress::new(&context.clock, LOAD_MAX);
    let clients = progress.over(context.clients(&cluster).await?);
    tokio::select! {
        ended = context.put(clients, LOAD_KEYS, LOAD_MAX, "puts") => {
            ended.and(Err(Timeout("a snapshot".to_owned()).into()))
        }
        snapshot = add_store(context, &mut cluster, &progress) => snapshot,
    }
}

/// A time, and the number of puts until then.
type Mark = (Instant, u64);

/// Adds a store, and measures the puts before and during its snapshot.
async fn add_store(
    context: &Context<'_>,
    cluster: &mut Cluster<'_>,
    progress: &Progress,
) -> Result<Snapshot> {
    let mark = || (context.clock.now(), progress.count());
    let led = cluster.leader(&key(0)).await?;
    tokio::time::sleep(context.arguments.warm_up).await;
    let quiet = mark();
    tokio::time::sleep(context.arguments.seconds).await;
    let before = rate(quiet, mark());
    // `add_store` returns only after the snapshot, so follow the snapshot at the same time.
    let admin = cluster.client.admin();
    let (added, followed) = tokio::join!(cluster.add_store(), follow(context, &admin, &led, mark));
    added?;
    let (begin, end) = followed?;
    let sent: u64 = cluster.counts(SENT).await?.iter().sum();
    let mib = float(sent) / float(1 << 20);
    let length = end.0.since(begin.0);
    Ok(Snapshot { before, during: rate(begin, end), length, mib })
}

/// Returns when the region gets a new peer, and when this peer has installed the snapshot.
async fn follow(
    context: &Context<'_>,
    admin: &Admin,
    (leader, region): &(u64, Region),
    mark: impl Fn() -> Mark,
) -> Result<(Mark, Mark)> {
    let state = async |store| admin.region_state(store, RegionId::new(region.id)).await.ok();
    let joined = async || {
        let peers = state(StoreId::new(*leader)).await?.region?.peers;
        peers.into_iter().find(|peer| !region.peers.contains(peer))
    };
    let new_store = context.wait_for(INTERVAL, "a fourth replica", joined).await?.store_id;
    let begin = mark();
    let arrived =
        async || state(StoreId::new(new_store)).await.filter(|state| state.applied_index > 0);
    context.wait_for(INTERVAL, "a snapshot to arrive", arrived).await?;
    // The peer applies later log entries only after it has installed the snapshot.
    let led =
        context.wait_for(INTERVAL, "a leader", async || state(StoreId::new(*leader)).await).await?;
    let is_installed = async || {
        state(StoreId::new(new_store))
            .await
            .filter(|state| state.applied_index >= led.committed_index)
    };
    context.wait_for(INTERVAL, "a snapshot to be installed", is_installed).await?;
    Ok((begin, mark()))
}

/// Returns the puts/s between two marks.
fn rate((begin, from): Mark, (end, to): Mark) -> f64 {
    float(to - from) / end.since(begin).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_counts_the_puts_between_two_marks() {
        let at = |ms| Instant::from_start(Duration::from_millis(ms));
        let rate = rate((at(1000), 500), (at(1500), 1500));
        assert!((rate - 2000.0).abs() < 1e-6, "{rate}");
    }
}
