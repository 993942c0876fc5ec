//! Lets only one process, on the newest state of the data directory, act as a store.
//!
//! An older copy of a directory, such as a restored virtual machine, has forgotten votes and acknowledged entries. A
//! clone would vote a second time. Either can lose committed writes, so both must stop before their peers start.
//!
//! The directory has an *epoch*, which the store renews at its start, periodically, and at a graceful stop. The store
//! syncs the new epoch, and then registers with it. The scheduler records it, and from then on rejects every copy that
//! lacks it:
//!
//! ```text
//!   directory   (10, 20) ──────► (20, 30) ──► accepted       the scheduler records 30
//!                   └── copy ──► (10, 20) ──► rejected       it does not know 30
//! ```
//!
//! A copy that is younger than one period still passes. If it is a clone, [`reject_clone`] finds that the original
//! store still responds at its registered address. A restored directory is stopped by a leader that finds an
//! acknowledged entry missing (`raftstore`), if that leader still leads.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use proto::StoreId;
use proto::metapb::{Store, StoreEpoch};
use raftstore::state;
use rpc::Cluster as _;
use tinykv_client::error::Cause;

use crate::error::NodeError;
use crate::scheduler_adapter::SchedulerAdapter;

/// Time limit of the last renewal. The scheduler may be stopping, too.
const LAST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if the store of this directory is running at another address.
pub(crate) fn reject_clone(
    kv: &dyn Engine,
    address: &str,
    scheduler: &SchedulerAdapter,
) -> Result<(), NodeError> {
    let Some(ident) = state::store_ident(kv)? else { return Ok(()) };
    let find_original = async {
        let registered = scheduler.client.store(StoreId::new(ident.store_id)).await.ok()??;
        if registered.address == address {
            return None;
        }
        let response =
            scheduler.stores.admin().store_load(StoreId::new(ident.store_id)).await.ok()?;
        (response.ident == Some(ident)).then_some(registered.address)
    };
    match scheduler.run_until_closed(find_original).flatten() {
        Some(original) => Err(NodeError::Cloned { store: StoreId::new(ident.store_id), original }),
        None => Ok(()),
    }
}

/// Renews the epoch of the data directory.
pub(crate) struct Renewer {
    raft: Arc<dyn Engine>,
    /// The registration, with the epoch that is on disk.
    store: Store,
    /// Whether the scheduler is known to have recorded that epoch. Only then may the next one follow. Otherwise a
    /// stale copy could advance its epoch at each restart until it is newer than the recorded one, and be accepted.
    is_recorded: bool,
}

impl Renewer {
    /// Takes the registration that the scheduler has just accepted, and renews it before the peers start.
    pub(crate) fn open(
        raft: Arc<dyn Engine>,
        store: Store,
        scheduler: &SchedulerAdapter,
    ) -> Result<Self, NodeError> {
        let mut renewer = Renewer { raft, store, is_recorded: true };
        scheduler.run_until_closed(renewer.renew(scheduler)).transpose()?;
        Ok(renewer)
    }

    /// Invalidates all copies of the directory. The store must have stopped acknowledging entries.
    pub(crate) fn close(mut self, scheduler: &SchedulerAdapter) {
        if scheduler.failure.reason().is_none() {
            // Without this renewal, the store is as well protected as after a crash.
            drop(scheduler.run_briefly(LAST_RENEWAL_TIMEOUT, self.renew(scheduler)));
        }
    }

    /// The write may block the thread. An unreachable scheduler is no error: the heartbeats already log it.
    pub(crate) async fn renew(&mut self, scheduler: &SchedulerAdapter) -> Result<(), NodeError> {
        // Fault injection: a simulated network partition also blocks the renewal.
        if scheduler.cut_off().is_on() {
            return Ok(());
        }
        if self.is_recorded {
            let Ok(timestamp) = scheduler.client.timestamp().await else { return Ok(()) };
            let previous = self.store.epoch.unwrap_or_default().current;
            // A scheduler that was restored from a copy may issue older timestamps.
            let epoch = StoreEpoch { previous, current: timestamp.get().max(previous) };
            state::save_store_epoch(&*self.raft, epoch)?;
            self.store.epoch = Some(epoch);
            self.is_recorded = false;
        }
        let registered = scheduler.client.put_store(&scheduler.labelled(&self.store)).await;
        self.is_recorded = registered.is_ok();
        if let Err(error) = registered
            && let Cause::Outdated(reason) = error.cause()
        {
            return Err(NodeError::Failed(reason.clone()));
        }
        Ok(())
    }
}
