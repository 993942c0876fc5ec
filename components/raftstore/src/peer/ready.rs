//! Handling a Ready: what an iteration writes, sends and applies, and in which order.
//!
//! ```text
//! 1. propose the writes of this iteration     as one entry
//! 2. end the lease, if necessary         before a message that transfers the leadership leaves
//! 3. send `messages`                     in parallel with the log write
//! 4. save entries, term and vote         into the next write, which all regions share
//! 5. send `messages_after_persist`       once what they acknowledge is persisted
//! 6. hand over committed entries         to the apply worker; Raft returns only those on this disk
//! 7. serve confirmed reads              after the earlier entries are applied
//! ```

use proto::RegionId;
use raft::{Ready, Role, StateRole};
use slog::info;

use super::{Peer, at};
use crate::context::{Context, Outgoing};
use crate::error::{RegionError, Result};
use crate::peer::stage::Stage;
use crate::task::{ApplyTask, RegionTask};

impl Peer {
    /// Handles the [`Ready`] of this peer, if it has one. Returns whether another one follows.
    pub(crate) fn handle_ready(&mut self, context: &Context, out: &mut Outgoing) -> Result<bool> {
        self.propose_batch(context);
        if !self.stage.takes_messages() {
            return Ok(false);
        }
        self.request_read_index();
        // The only member of a group sends no heartbeats, so it may have no Ready.
        self.record_round(out.now);
        if !self.node.has_ready() {
            self.publish(context);
            return Ok(false);
        }
        let region = self.region_id();
        let ready = self.node.ready().map_err(at(region))?;
        self.record_round(out.now);
        self.on_role_changed(context, &ready, out);
        if self.node.storage_mut().take_snapshot_request() {
            // The follower will need the entries that follow the snapshot. If they were compacted meanwhile, it
            // would need another snapshot.
            self.log_gc.keep_log_behind(self.storage().applied_index(), context.ticks.snapshot_max);
            out.region.push(RegionTask::BuildSnapshot(region));
        }
        // If the lease has ended, readers must learn of that before the messages of this Ready leave, because one
        // of them may hand the leadership to another peer.
        self.publish(context);
        if ready.snapshot.is_some() {
            self.stop_for_snapshot(ready, out);
            return Ok(false);
        }
        self.log_gc.appended(&ready.entries);
        self.on_read_states(&ready.read_states);
        if let Some(proposed_at) = self.proposals.oldest_in(&ready.committed_entries) {
            let oldest = out.oldest_committed.unwrap_or(proposed_at);
            out.oldest_committed = Some(oldest.min(proposed_at));
        }
        let must_sync = ready.must_sync;
        self.execute_ready(ready, out)?;
        assert!(
            !must_sync || out.unpersisted.contains(region),
            "a region that has saved a Ready waits in `unpersisted` for the sync"
        );
        self.serve_reads(context)?;
        Ok(self.node.has_ready())
    }

    /// Sends, saves and applies a Ready without a snapshot: steps 3 to 6. The function only adds to `out`; the raft
    /// worker then sends and writes for all regions together.
    fn execute_ready(&mut self, mut ready: Ready, out: &mut Outgoing) -> Result<()> {
        let region = self.region_id();
        let messages = std::mem::take(&mut ready.messages);
        assert!(
            !messages.iter().any(|sent| sent.body.waits_for_disk()),
            "a message that needs a sync must wait for it"
        );
        self.send_all(messages, &mut out.messages);
        if self.node.storage_mut().save_ready_state(&ready, &mut out.batch) {
            out.unpersisted.add(region);
        }
        self.confirm_when_persisted(&mut ready, out)?;
        if !ready.committed_entries.is_empty() {
            let proposals = self.proposals.take_through(&ready.committed_entries);
            let entries = std::mem::take(&mut ready.committed_entries);
            let task = ApplyTask::Entries { region, entries, proposals };
            out.apply.push(task);
        }
        Ok(())
    }

    /// Sends the votes and acknowledgements of a Ready, and tells Raft, as soon as the region's log is on disk. That is
    /// now, unless a write of `out.unpersisted` changes this log. Then the last such write gets the messages, and the
    /// number of the Ready for its `readies`.
    pub(super) fn confirm_when_persisted(
        &mut self,
        ready: &mut Ready,
        out: &mut Outgoing,
    ) -> Result<()> {
        let region = self.region_id();
        let messages = std::mem::take(&mut ready.messages_after_persist);
        // A Ready that writes nothing may have to wait too: a repeated acknowledgement confirms the same entries
        // as the first one, and those may not be on disk yet.
        if let Some(write) = out.unpersisted.last_of(region) {
            write.readies.insert(region, ready.number);
            self.send_all(messages, &mut write.messages);
            return Ok(());
        }
        self.send_all(messages, &mut out.messages);
        self.node.on_persisted(ready.number).map_err(at(region))
    }

    /// Whether this peer campaigns and waits for its disk. Its election timeout must not run meanwhile: on a slow disk,
    /// each campaign would time out before its vote requests are sent.
    pub(super) fn waits_for_own_vote(&self, out: &Outgoing) -> bool {
        matches!(self.node.raft().role(), Role::Candidate(_))
            && out.unpersisted.contains(self.region_id())
    }

    /// Begins an install, by asking the apply worker to stop and to write the applying state (step 2). The Ready
    /// waits in the stage until that is done. The clients of entries that the snapshot covers get no result.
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
            applying: Box::new(self.storage().applying_state(&ready)),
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
                // The scheduler learns from this heartbeat which peer leads the region now.
                self.send_heartbeat(context, out);
            }
            StateRole::Follower | StateRole::Candidate => {
                // Waiting reads can only be served by the leader of the term in which they arrived. Proposals keep
                // waiting, because the next leader may still commit their entries.
                self.pending_split = None;
                let error =
                    RegionError::NotLeader { region: RegionId::new(region), leader: self.leader() };
                self.reject_reads(&error);
            }
        }
    }
}
