//! Keeps a copy of the scheduler's metadata on the disk of the store, from which lost metadata is rebuilt.
//!
//! The copy also detects a scheduler with outdated metadata: its timestamps are before that of the copy. Transactions
//! would commit in the past, so the store stops.

use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Durability, Engine, WriteBatch};
use prost::Message as _;
use proto::Timestamp;
use proto::metapb::Store;
use proto::tinykvext::RecordsCopy;
use raftstore::{keys, state};

use crate::cluster::{ClusterClient, ClusterView};
use crate::config::Config;
use crate::error::NodeError;

const OUTDATED: &str = "the timestamps of the scheduler have gone back, so its metadata is outdated; \
                        stop it, and rebuild them (see docs/operate/recover.md)";

const TIMESTAMP_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Copier {
    kv: Arc<dyn Engine>,
    view: Arc<ClusterView>,
    schedulers: Vec<String>,
}

impl Copier {
    /// Makes the first copy, before the store serves.
    pub(crate) fn open(
        config: &Config,
        kv: Arc<dyn Engine>,
        client: &ClusterClient,
        view: &Arc<ClusterView>,
    ) -> Result<Self, NodeError> {
        let schedulers = config.scheduler.split(',').map(|it| it.trim().to_owned()).collect();
        let copier = Copier { kv, view: Arc::clone(view), schedulers };
        client.run_until_closed(copier.copy(client)).transpose()?;
        Ok(copier)
    }

    /// Renews the copy. The write may block the thread.
    pub(crate) async fn copy(&self, client: &ClusterClient) -> Result<(), NodeError> {
        let Some(timestamp) = timestamp(client).await else { return Ok(()) };
        let Some(new) = self.records_at(timestamp) else { return Ok(()) };
        let old = state::metadata_copy(&*self.kv)?.unwrap_or_default();
        if new.timestamp < old.timestamp {
            return Err(NodeError::Failed(OUTDATED.into()));
        }
        // A rebuild skips past the timestamps that a power failure loses.
        let is_same = new == RecordsCopy { timestamp: new.timestamp, ..old };
        let durability = if is_same { Durability::Unsynced } else { Durability::Synced };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Local, keys::METADATA_COPY, new.encode_to_vec());
        Ok(self.kv.write(&batch, durability)?)
    }

    fn records_at(&self, timestamp: Timestamp) -> Option<RecordsCopy> {
        let known = self.view.known();
        let stores = known.stores.iter().filter_map(|status| status.store.clone());
        Some(RecordsCopy {
            cluster: Some(known.cluster?),
            // A rebuilt scheduler must accept the directories from which it was rebuilt, regardless of their age.
            stores: stores.map(|store| Store { epoch: None, ..store }).collect(),
            timestamp: timestamp.get(),
            schedulers: self.schedulers.clone(),
        })
    }
}

/// Returns `None` if the scheduler does not respond, which the heartbeats already log.
async fn timestamp(client: &ClusterClient) -> Option<Timestamp> {
    if client.cut_off.is_on() {
        return None;
    }
    if let Ok(timestamp) = client.scheduler.timestamp().await {
        return Some(timestamp);
    }
    // A client rejects timestamps before its last one, but the caller must see them.
    client.scheduler.with_own_connection(TIMESTAMP_TIMEOUT).timestamp().await.ok()
}
