//! The end of a turn, and the writes of the log.
//!
//! The worker does not wait for the disk. Its driver takes a [`LogWrite`] and executes it, and may run further turns
//! meanwhile. [`unpersisted`](crate::unpersisted) keeps what must wait for the write.

use std::sync::Arc;

use engine::{Durability, Engine, WriteBatch};
use proto::RegionId;
use proto::raft_serverpb::{RaftLocalState, RaftMessage};
use util::busy::Activity;
use util::worker::Tasks;

use super::raft::RaftWorker;
use crate::error::Result;
use crate::message::Completion;
use crate::task::ApplyTask;
use crate::{peer, state};

/// One synced write to the raft engine, for all regions.
#[must_use = "the store writes nothing else until this write is executed"]
pub struct LogWrite {
    engine: Arc<dyn Engine>,
    batch: WriteBatch,
    completions: Tasks<Completion>,
}

impl LogWrite {
    /// Writes and syncs, and reports the result to the next turn. After an error the store must stop.
    pub fn execute(self) -> Result<()> {
        let result = self.write();
        let report = match &result {
            Ok(()) => Completion::Persisted,
            Err(error) => Completion::Failed(error.to_string()),
        };
        // An error means that the store has stopped.
        drop(self.completions.send(report));
        result
    }

    fn write(&self) -> Result<()> {
        Ok(self.engine.write(&self.batch, Durability::Synced)?)
    }
}

impl RaftWorker {
    /// Executes the effects of all peers together.
    pub(super) fn handle_ready(&mut self) -> Result<()> {
        self.wake_dirty();
        for id in std::mem::take(&mut self.dirty) {
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            if peer.handle_ready(&self.context, &mut self.out)? {
                self.dirty.insert(id);
            }
        }
        self.release_unused();
        if let Some(oldest) = self.out.oldest_committed.take() {
            self.metrics.ended(&self.metrics.commit, oldest);
        }
        let messages = std::mem::take(&mut self.out.messages);
        self.send(messages);
        self.schedule_tasks();
        Ok(())
    }

    /// Whether a write was taken, and no turn has seen its end.
    pub fn is_writing(&self) -> bool {
        self.out.unpersisted.running.is_some()
    }

    /// Whether the next write can begin.
    pub(crate) fn has_write(&self) -> bool {
        !self.is_writing() && !self.out.batch.is_empty()
    }

    /// Returns the next write, unless one is in progress. A driver calls this after each turn and each tick.
    pub fn take_write(&mut self) -> Option<LogWrite> {
        let admitted = self.admitted.take();
        if !self.has_write() {
            return None;
        }
        let now = self.metrics.now();
        if let Some(admitted) = admitted {
            self.metrics.propose.observe(now.since(admitted));
        }
        self.metrics.begin(Activity::Syncing, now);
        self.metrics.write_began = now;
        self.metrics.log_steps.advance();
        self.out.unpersisted.running = Some(std::mem::take(&mut self.out.unpersisted.next));
        Some(LogWrite {
            engine: Arc::clone(&self.context.engines.raft),
            batch: std::mem::take(&mut self.out.batch),
            completions: self.context.completions.clone(),
        })
    }

    /// Completes the next write at once, for drivers whose disks take no time. Returns whether there was one.
    pub fn write_log(&mut self) -> Result<bool> {
        let Some(write) = self.take_write() else { return Ok(false) };
        write.write()?;
        self.on_persisted()?;
        self.schedule_tasks();
        Ok(true)
    }

    /// Does what has waited for the write in progress.
    pub(super) fn on_persisted(&mut self) -> Result<()> {
        let done = self.out.unpersisted.running.take().expect("T1: a write was in progress");
        self.send(done.messages);
        self.metrics.ended(&self.metrics.sync, self.metrics.write_began);
        self.metrics.log_steps.advance();
        self.out.region.extend(done.tasks);
        if done.has_probe {
            self.out.apply.push(ApplyTask::Probe);
        }
        for (id, number) in done.readies {
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            peer.node.on_persisted(number).map_err(peer::at(id))?;
            if peer.node.has_ready() {
                self.dirty.insert(id);
            }
        }
        Ok(())
    }

    /// Deletes the log of a removed peer, after the pending writes of that peer.
    pub(super) fn clear_log(&mut self, id: RegionId) {
        state::clear_raft(&mut self.out.batch, id);
        self.out.unpersisted.add(id);
    }

    /// T2: returns the raft state for a peer that a split creates, which may replace a peer without data.
    pub(super) fn inherit_raft_state(&mut self, id: RegionId) -> Result<Option<RaftLocalState>> {
        if !self.out.unpersisted.contains(id) {
            return state::raft_state(&*self.context.engines.raft, id);
        }
        util::mark!("a split replaces a peer whose vote is not on disk");
        self.out.unpersisted.forget_readies(id);
        Ok(self.peers.get(&id).map(|replaced| replaced.storage().raft_state()))
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        if messages.is_empty() {
            return;
        }
        for mut message in messages {
            message.is_from_slow_store = self.slow_disk.wants_no_leaders();
            let region = RegionId::new(message.region_id);
            let to = message.to_peer.unwrap_or_default();
            let is_snapshot =
                message.message.as_ref().is_some_and(|inner| inner.snapshot.is_some());
            if self.context.transport.send(message).is_err()
                && let Some(peer) = self.peers.get_mut(&region)
            {
                if is_snapshot {
                    peer.node.report_snapshot(to.id, false);
                }
                peer.node.report_unreachable(to.id);
            }
        }
        self.context.transport.flush();
    }
}
