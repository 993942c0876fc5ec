//! Compares gets without leases with gets under a lease. Without a lease, the leader asks a majority whether it still
//! leads. Gets that arrive together share one such round.

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::workload::Workload;

use super::comparison::{compare, ratio, table};
use super::context::{Context, Result};
use super::report::{Report, Target};

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let [regions, stores] = FAST_HEARTBEATS;
    let lease = Settings { stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let without = [regions, stores, "raftstore.lease-reads=false"];
    let read_index = Settings { stores: &without, ..Settings::DEFAULT };
    let lease = context.start_cluster(lease).await?;
    let read_index = context.start_cluster(read_index).await?;
    let systems =
        [("with leases", lease.address.as_str()), ("without leases", &read_index.address)];
    let results = compare(context, &systems, Workload::Get, None).await?;
    let ratio = ratio(&results, "without leases", "with leases");
    let what = "gets/s without leases, divided by gets/s with leases";
    Ok(Report::new(table(&results)).figure(what, ratio, Target::AtLeast(0.5)))
}
