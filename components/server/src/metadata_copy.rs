//! Keeps a copy of the scheduler's metadata on the disk of the store, from which lost metadata is rebuilt.
//!
//! The copy also detects a scheduler with outdated metadata: its timestamps are before that of the copy. Transactions
//! would commit in the past, so the store stops.

use std::sync::Arc;

use engine::{Cf, Durability, Engine, WriteBatch};
use prost::Message as _;
use proto::tinykvext::RecordsCopy;
use raftstore::{keys, state};

use crate::config::Config;
use crate::error::NodeError;
use crate::scheduler_adapter::SchedulerAdapter;

const OUTDATED: &str = "the timestamps of the scheduler have gone back, so its metadata is outdated; \
                        stop it, and rebuild them (see docs/operate/recover.md)";

pub(crate) struct Copier {
    kv: Arc<dyn Engine>,
    schedulers: Vec<String>,
}

impl Copier {
    /// Makes the first copy, before the store serves.
    pub(crate) fn open(
        config: &Config,
        kv: Arc<dyn Engine>,
        scheduler: &SchedulerAdapter,
    ) -> Result<Self, NodeError> {
        let schedulers = config.scheduler.split(',').map(|it| it.trim().to_owned()).collect();
        let copier = Copier { kv, schedulers };
        scheduler.run_until_closed(copier.copy(scheduler)).transpose()?;
        Ok(copier)
    }

    /// Renews the copy. The write may block the thread.
    pub(crate) async fn copy(&self, scheduler: &SchedulerAdapter) -> Result<(), NodeError> {
        let Some(mut new) = scheduler.metadata().await else { return Ok(()) };
        new.schedulers.clone_from(&self.schedulers);
        let old = state::metadata_copy(&*self.kv)?.unwrap_or_default();
        if new.timestamp < old.timestamp {
            return Err(NodeError::Failed(OUTDATED.to_owned()));
        }
        // A rebuild skips past the timestamps that a power failure loses.
        let is_same = new == RecordsCopy { timestamp: new.timestamp, ..old };
        let durability = if is_same { Durability::Unsynced } else { Durability::Synced };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Local, keys::METADATA_COPY, new.encode_to_vec());
        Ok(self.kv.write(&batch, durability)?)
    }
}
