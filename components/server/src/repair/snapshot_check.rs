//! Removes the replicas whose snapshot became corrupt after they had accepted it. The scheduler could replace them only on
//! a spare store.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use proto::StoreId;
use proto::metapb::Region;
use raftstore::state;
use slog::{Logger, warn};
use tokio::time::sleep;

use super::Blocked;
use super::verify::Verifier;
use crate::scheduler_adapter::SchedulerAdapter;

const PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct SnapshotCheck {
    pub(crate) kv: Arc<dyn Engine>,
    pub(crate) store: StoreId,
    pub(crate) scheduler: Arc<SchedulerAdapter>,
    pub(crate) log: Logger,
}

impl SnapshotCheck {
    /// Runs until the future is dropped.
    pub(crate) async fn run(&self) {
        loop {
            self.check().await;
            sleep(PERIOD).await;
        }
    }

    async fn check(&self) {
        // A read that fails here has recorded the damage.
        let installs = state::applying_states(&*self.kv).unwrap_or_default();
        let corrupt = installs.into_values().filter(|install| install.is_corrupt);
        for region in corrupt.filter_map(|install| install.region) {
            if let Err(reason) = self.remove(&region).await {
                warn!(self.log, "a replica with a corrupt snapshot has to stay"; "reason" => %reason);
            }
        }
    }

    /// The peer has applied nothing since its snapshot, so only the scheduler knows the present region.
    async fn remove(&self, installed: &Region) -> Result<(), Blocked> {
        let found = self.scheduler.client.region_by_id(installed.region_id()).await?;
        let region = found.ok_or(Blocked::UnknownRegions)?.region;
        if region.peer_on_store(self.store) != installed.peer_on_store(self.store) {
            return Ok(());
        }
        Verifier::new(self.scheduler.new_admin(), self.store).remove(&region, &self.log).await
    }
}
