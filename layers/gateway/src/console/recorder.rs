//! Polls the load of the stores even while no page is open, so that a new page can show the last hour.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use proto::StoreId;
use proto::tinykvext::StoreLoadResponse;
use rpc::Cluster as _;
use tinykv_client::Client;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use util::clock::{Clock as _, Instant, SystemClock};

use super::heat::Heat;
use super::load::{History, PERIOD};
use super::parts::Parts;
use health::{SCHEDULER_TIMEOUT, STORE_TIMEOUT};

/// The per-region load that a recorder writes, and the heat map reads.
pub(super) type SharedHeat = Arc<Mutex<Heat>>;

/// Records the load of a cluster until it is dropped.
pub(super) struct Recorder {
    history: Arc<Mutex<History>>,
    /// Aborted on drop.
    _task: JoinSet<()>,
}

impl Recorder {
    /// Starts to record.
    pub(super) fn start(client: Client, heat: SharedHeat) -> Self {
        let history = Arc::default();
        let mut task = JoinSet::new();
        task.spawn(record(client, Arc::clone(&history), heat));
        Recorder { history, _task: task }
    }

    /// Adds the load of the last hour to the state of the pages.
    pub(super) fn put(&self, parts: &mut Parts) {
        self.history.lock().put(parts);
    }
}

async fn record(client: Client, history: Arc<Mutex<History>>, heat: SharedHeat) {
    let scheduler = client.scheduler();
    let admin = client.admin();
    let mut period = interval(PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stores = Vec::new();
    loop {
        period.tick().await;
        // While the scheduler does not respond, the stores are the same as before.
        if let Ok(Ok(found)) = timeout(SCHEDULER_TIMEOUT, scheduler.stores(false)).await {
            stores = found.iter().map(proto::metapb::Store::store_id).collect();
        }
        let responses = stores.iter().map(async |store| {
            let response = timeout(STORE_TIMEOUT, admin.store_load(*store)).await.ok()?.ok()?;
            Some((SystemClock.now(), response))
        });
        let responses = join_all(responses).await;
        let responses: BTreeMap<StoreId, _> = stores.iter().copied().zip(responses).collect();
        let wall = SystemClock.wall();
        heat.lock().add(wall, &responses);
        let counters = |(store, timed): (StoreId, Option<(Instant, StoreLoadResponse)>)| {
            (store, timed.map(|(at, response)| (at, response.into())))
        };
        history.lock().add(wall, responses.into_iter().map(counters).collect());
    }
}
