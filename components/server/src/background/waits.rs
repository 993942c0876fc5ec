//! Drives the requests that wait for locks or changes: expires their timeouts, and detects deadlocks.

use std::sync::Arc;
use std::time::Duration;

use proto::StoreId;
use proto::tinykvext::WaitFor;
use storage::{Kv, WAIT_TICK};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cluster::ClusterClient;

/// After this time, a report of lock waits and its response are out of date.
const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the future is dropped. A standalone node has no `cluster`.
pub(crate) async fn run(kv: Arc<Kv>, cluster: Option<(StoreId, Arc<ClusterClient>)>) {
    let (report, mut reports) = watch::channel(Vec::new());
    let ticks = async {
        loop {
            sleep(WAIT_TICK).await;
            let waits = kv.tick();
            // One empty report withdraws the last wait-for edges.
            if !waits.is_empty() || !report.borrow().is_empty() {
                kv.locker().break_deadlocks(&[]);
                report.send_replace(waits);
            }
        }
    };
    // A scheduler that does not respond must not delay the ticks.
    let exchanges = async {
        let Some((store, client)) = cluster else { return };
        while reports.changed().await.is_ok() {
            let waits = reports.borrow_and_update().clone();
            if let Some(others) = exchange(&client, store, waits).await {
                kv.locker().break_deadlocks(&others);
            }
        }
    };
    tokio::join!(ticks, exchanges);
}

/// Reports this store's wait-for edges, and returns those of other stores. Returns `None` if the scheduler does not
/// respond, which the heartbeats already log.
async fn exchange(
    client: &ClusterClient,
    store: StoreId,
    waits: Vec<WaitFor>,
) -> Option<Vec<WaitFor>> {
    if client.cut_off.is_on() {
        return None;
    }
    let scheduler = client.scheduler.clone();
    let others = client.runtime().spawn(async move {
        timeout(EXCHANGE_TIMEOUT, scheduler.exchange_waits(store, &waits)).await.ok()?.ok()
    });
    others.await.ok()?
}
