//! Changes that are no faults, but move as much: more and fewer stores, and a load that the scheduler has to spread.

use std::time::Duration;

use futures_util::future::join_all;
use proto::StoreId;
use proto::tinykvext::{StoreChange, StoreStatus};
use rpc::Cluster as _;
use tinykv_client::Client;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::Run;
use crate::load::LoadState;

/// The scheduler needs 20 seconds after each leader transfer to learn a region's load.
const SPLIT_TIMEOUT: Duration = Duration::from_mins(3);

const HOT_KEYS: usize = 32;

impl Run {
    /// Adds a store in the zone of another one, waits until it has taken over regions, and removes it again.
    pub(crate) async fn grow_and_shrink(&mut self, neighbour: usize) {
        self.machines.set_environment(neighbour);
        let index = self.machines.cluster.add_store();
        let address = self.machines.cluster.store_address(index).to_owned();
        let id = self
            .until("the new store leads regions", async |run| {
                let status = run.store_at(&address).await?;
                let id = status.store.as_ref().map(proto::metapb::Store::store_id);
                id.filter(|_| status.leaders > 1).ok_or_else(|| format!("{status:?}"))
            })
            .await;
        self.expect_writes().await;

        self.remove_store(id).await;
        self.until("the store has left", async |run| {
            let stores = run.machines.client.scheduler().stores(false).await;
            let stores = stores.map_err(|error| error.to_string())?;
            let found = stores.iter().find(|store| store.store_id() == id);
            found.map_or(Ok(()), |store| Err(format!("{store:?}")))
        })
        .await;
        self.machines.cluster.kill_store(index);
    }

    pub(crate) async fn store_at(&self, address: &str) -> Result<StoreStatus, String> {
        let stores = self.machines.client.scheduler().store_statuses().await;
        let mut stores = stores.map_err(|error| error.to_string())?.into_iter();
        let found = stores.rfind(|it| it.store.as_ref().is_some_and(|it| it.address == address));
        found.ok_or_else(|| "the store has not registered".to_owned())
    }

    /// The scheduler rejects the removal while a move leaves a region without a spare replica.
    async fn remove_store(&mut self, id: StoreId) {
        self.until("the scheduler accepts the removal", async |run| {
            let removed = run.machines.client.scheduler().change_store(id, StoreChange::Remove);
            removed.await.map_err(|error| error.to_string())
        })
        .await;
    }

    /// Lets every store count as hot, and sends most requests to a few neighbouring keys, until their region is split.
    pub(crate) async fn heat_range(&mut self) {
        let splits = |run: &Run| -> usize {
            let logs = run.machines.cluster.logs();
            logs.map(|(_, log)| log.matches("splitting a hot region").count()).sum()
        };
        let before = splits(self);
        self.set_hot_percent(1).await;
        let mut hot = JoinSet::new();
        hot.spawn(use_hot_keys(self.machines.client.clone()));
        self.let_pass(Duration::from_secs(10)).await;
        self.expect_progress().await;
        // The administrator's random moves give the region a new leader too often.
        self.load.set_phase(LoadState::Idle);
        self.within(SPLIT_TIMEOUT, "a hot region is split", async |run| {
            assert!(hot.try_join_next().is_none(), "safety: a hot key has a wrong value");
            if splits(run) > before { Ok(()) } else { Err("none is".to_owned()) }
        })
        .await;
        self.load.set_phase(LoadState::Running);
        self.expect_progress().await;
        assert!(hot.try_join_next().is_none(), "safety: a hot key has a wrong value");
        self.set_hot_percent(60).await;
    }

    async fn set_hot_percent(&mut self, percent: u32) {
        let line = format!("config set schedulers schedule.hot-store-percent={percent}");
        self.until("the setting changes", async |run| {
            let output = run.machines.cluster.ctl(&line);
            if output.stdout.is_empty() { Err(output.stderr) } else { Ok(()) }
        })
        .await;
    }
}

/// Increments counters, and checks that none of them goes back.
async fn use_hot_keys(client: Client) {
    let mut highest = [0; HOT_KEYS];
    // At a fixed rate, so that the other clients of the run keep their share of the machine.
    let mut rounds = tokio::time::interval(Duration::from_millis(20));
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let sums = join_all((0..HOT_KEYS).map(|key| client.add(format!("hot/{key:02}"), 1))).await;
        for (sum, highest) in sums.into_iter().zip(&mut highest) {
            if let Ok(sum) = sum {
                assert!(sum > *highest, "an increment is lost");
                *highest = sum;
            }
        }
    }
}
