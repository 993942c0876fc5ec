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
//! A copy that is younger than one period still passes. If it is a clone, [`check`] finds that the original
//! store still responds at its registered address. A restored directory is stopped by a leader that finds an
//! acknowledged entry missing (`raftstore`), if that leader still leads.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use proto::StoreId;
use proto::metapb::{Store, StoreEpoch, StoreState};
use raftstore::state;
use rpc::Cluster as _;
use tinykv_client::error::Cause;

use crate::cluster::ClusterClient;
use crate::error::NodeError;

/// Time limit of the last renewal. The scheduler may be stopping, too.
const LAST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if the store of this directory was removed, or is running at another address.
pub(crate) async fn check(
    kv: &dyn Engine,
    address: &str,
    client: &ClusterClient,
) -> Result<(), NodeError> {
    // The registration that follows rejects a directory of another cluster, and waits for a scheduler that is down.
    let ident = state::store_ident(kv)?.filter(|it| it.cluster_id == client.scheduler.cluster_id());
    let Some(ident) = ident else { return Ok(()) };
    let store = StoreId::new(ident.store_id);
    let Ok(Some(registered)) = client.scheduler.store(store).await else { return Ok(()) };
    if registered.state() == StoreState::Tombstone {
        return Err(NodeError::Removed);
    }
    if registered.address != address
        && let Ok(response) = client.stores.admin().store_load(store).await
        && response.ident == Some(ident)
    {
        return Err(NodeError::Cloned { store, original: registered.address });
    }
    Ok(())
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
        client: &ClusterClient,
    ) -> Result<Self, NodeError> {
        let mut renewer = Renewer { raft, store, is_recorded: true };
        client.run_until_closed(renewer.renew(client)).transpose()?;
        Ok(renewer)
    }

    /// Invalidates all copies of the directory. The store must have stopped acknowledging entries.
    pub(crate) fn close(mut self, client: &ClusterClient) {
        // Without this renewal, the store is as well protected as after a crash.
        drop(client.run_briefly(LAST_RENEWAL_TIMEOUT, self.renew(client)));
    }

    /// The write may block the thread. An unreachable scheduler is no error: the heartbeats already log it.
    pub(crate) async fn renew(&mut self, client: &ClusterClient) -> Result<(), NodeError> {
        // Fault injection: a simulated network partition also blocks the renewal.
        if client.cut_off.is_on() {
            return Ok(());
        }
        if self.is_recorded {
            let Ok(timestamp) = client.scheduler.timestamp().await else { return Ok(()) };
            let previous = self.store.epoch.unwrap_or_default().current;
            // A scheduler that was restored from a copy may issue older timestamps.
            let epoch = StoreEpoch { previous, current: timestamp.get().max(previous) };
            state::save_store_epoch(&*self.raft, epoch)?;
            self.store.epoch = Some(epoch);
            self.is_recorded = false;
        }
        let registered = client.scheduler.put_store(&self.store).await;
        self.is_recorded = registered.is_ok();
        if let Err(error) = registered
            && let Cause::Outdated(reason) = error.cause()
        {
            return Err(NodeError::Failed(reason.as_str().into()));
        }
        Ok(())
    }
}
