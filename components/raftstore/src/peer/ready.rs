//! Handling a Ready: what a turn writes, sends and applies, and in which order.
//!
//! A turn collects the [`Ready`] of each peer (*collect*). It writes the changes of all peers in one batch with at most
//! one sync. Then it executes the steps that must wait for the write (*finish*):
//!
//! ```text
//! collect   0. propose the writes of this turn     as one entry
//!           1. end the lease, if necessary         before a message that transfers the leadership leaves
//!           2. send `messages`                     they travel while the disk works
//!           3. entries, term and vote              into the batch of the turn
//! write     4. write the batch                     one write, one sync, all regions
//! finish    5. send `persisted_messages`           the disk has what they confirm
//!           6. hand over committed entries         to the apply worker
//!           7. answer confirmed reads              after the earlier entries are applied
//! ```

use raft::{Ready, StateRole};
use slog::info;

use super::{Peer, at};
use crate::context::{Context, Outgoing};
use crate::error::{RegionError, Result};
use crate::peer::stage::Stage;
use crate::storage::Saved;
use crate::task::{ApplyTask, RegionTask};

/// A Ready whose writes are in the batch of the turn.
pub(crate) struct Collected {
    ready: Ready,
    saved: Option<Saved>,
}

impl Peer {
    /// Executes the steps 0 to 3. Returns `None` if there are no further steps.
    pub(crate) fn collect(
        &mut self,
        context: &Context,
        out: &mut Outgoing,
    ) -> Result<Option<Collected>> {
        self.propose_batch(context);
        if !self.stage.takes_messages() {
            return Ok(None);
        }
        self.request_read_index();
        // The only member of a group sends no heartbeats, so it may have no Ready.
        self.record_round(out.now);
        if !self.node.has_ready() {
            self.publish(context);
            return Ok(None);
        }
        let region = self.region_id();
        let mut ready = self.node.ready().map_err(at(region))?;
        self.record_round(out.now);
        self.on_role_changed(context, &ready, out);
        if self.node.storage_mut().take_snapshot_request() {
            self.log_gc.keep_log_behind(self.storage().applied_index(), context.ticks.snapshot_max);
            out.region.push(RegionTask::BuildSnapshot(region));
        }
        self.publish(context);
        if ready.snapshot.is_some() {
            self.stop_for_snapshot(ready, out);
            return Ok(None);
        }
        let messages = std::mem::take(&mut ready.messages);
        debug_assert!(!messages.iter().any(|sent| sent.body.waits_for_disk()), "T1: sync first");
        self.send_all(messages, &mut out.messages);
        let saved = self.storage().save_ready_state(&ready, &mut out.batch);
        out.must_sync |= saved.is_some();
        self.log_gc.appended(&ready.entries);
        Ok(Some(Collected { ready, saved }))
    }

    /// Executes the steps 5 to 7, after the batch is written.
    pub(crate) fn finish(&mut self, out: &mut Outgoing, collected: Collected) -> Result<()> {
        assert!(out.batch.is_empty(), "T1: the write comes before acknowledging and applying");
        assert!(self.stage.takes_messages(), "E1: a stopped peer hands over no entries");
        let Collected { mut ready, saved } = collected;
        if let Some(saved) = saved {
            self.node.storage_mut().install(saved);
        }
        self.node.on_persisted(ready.number).map_err(at(self.region_id()))?;
        let persisted_messages = std::mem::take(&mut ready.messages_after_persist);
        self.send_all(persisted_messages, &mut out.persisted_messages);
        if !ready.committed_entries.is_empty() {
            let oldest = self.proposals.oldest();
            let proposals = self.proposals.take_through(&ready.committed_entries);
            if !proposals.is_empty() {
                out.oldest_committed = out.oldest_committed.into_iter().chain(oldest).min();
            }
            let region = self.region_id();
            let entries = std::mem::take(&mut ready.committed_entries);
            let task = ApplyTask::Entries { region, entries, proposals };
            out.apply.push(task);
        }
        self.on_read_states(&ready.read_states);
        Ok(())
    }

    /// Ends the applying of entries before a snapshot replaces the log and the data.
    fn stop_for_snapshot(&mut self, ready: Ready, out: &mut Outgoing) {
        let covered = ready.snapshot.as_ref().map(|snapshot| (snapshot.index(), snapshot.term()));
        let (index, term) = covered.unwrap_or_default();
        info!(self.log, "snapshot accepted"; "index" => index);
        self.proposals.forget_through(index, term);
        // The apply worker also confirms this for a peer that has no data, so that both cases continue in the
        // same way.
        out.apply.push(ApplyTask::Stop {
            region: self.region_id(),
            has_data: self.storage().is_initialized(),
            marker: Box::new(self.storage().install_marker(&ready)),
        });
        self.stage = Stage::Stopping(Box::new(ready));
    }

    /// Handles a change of the leader.
    fn on_role_changed(&mut self, context: &Context, ready: &Ready, out: &mut Outgoing) {
        let Some(soft) = &ready.soft_state else { return };
        let region = self.region().id;
        match soft.role {
            StateRole::Leader => {
                info!(self.log, "leader elected"; "term" => self.term());
                self.report(context, out);
            }
            StateRole::Follower | StateRole::Candidate => {
                self.pending_split = None;
                let error = RegionError::NotLeader { region, leader: self.leader() };
                self.refuse_reads(&error);
            }
        }
    }
}
