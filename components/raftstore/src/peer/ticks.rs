//! The periodic tasks of a peer: log GC, split checks, and region heartbeats.

use proto::metapb::Peer as PeerRecord;
use proto::schedulerpb::PeerStats;
use proto::{PeerId, RegionId};
use raft::NodeId;
use raft::progress::ProgressState;
use slog::warn;
use util::reply::Reply;
use util::ticker::Schedule;

use super::Peer;
use super::log_gc::CompactMode;
use super::stage::Stage;
use crate::config::Ticks;
use crate::context::{Context, Outgoing};
use crate::message::{Admin, Command, CommandResult, Header};
use crate::ports::RegionHeartbeat;
use crate::task::{RegionTask, SchedulerTask};

/// The periodic tasks of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerTick {
    CompactLog,
    CheckSize,
    Heartbeat,
}

/// An upper bound of the unflushed bytes of an engine.
const UNFLUSHED_BYTES_MAX: u64 = 1 << 30;

/// A peer that cannot campaign asks the scheduler whether it is still a member after this many election timeouts without a leader.
const LEARNER_ELECTIONS: u64 = 5;

/// The counters of the periodic tasks.
#[derive(Debug)]
pub(crate) struct PeerTicks {
    due: Schedule<PeerTick>,
    /// Ticks since the last message from the leader. A peer may know a leader that is unresponsive forever: a peer
    /// that is not a member, as far as it knows, does not campaign.
    leaderless_ticks: u64,
    /// An upper bound of the region's size, once it is known.
    size: Option<u64>,
    /// Bytes written since the peer was created, which may not be in files yet.
    written: u64,
    /// Bytes written since the last check of the size began.
    written_since: u64,
    /// An estimate of the bytes deleted since then.
    deleted_since: u64,
    /// Periods of the size check that have ended since the last write.
    quiet_periods: u64,
    /// A check of the size is in progress, or the scheduler is asked for the ids of a split.
    is_checking: bool,
    /// The last check has found a split key.
    is_too_large: bool,
    /// The next check does not wait for its period.
    is_check_urgent: bool,
}

impl PeerTicks {
    pub(crate) fn new(ticks: &Ticks, region: RegionId) -> Self {
        // The regions have different phases, so that they do not all work at the same tick.
        let phase = region.get();
        let due = Schedule::new()
            .every_with_phase(ticks.log_gc, phase, PeerTick::CompactLog)
            .every_with_phase(ticks.split_check, phase, PeerTick::CheckSize)
            .every_with_phase(ticks.region_heartbeat, phase, PeerTick::Heartbeat);
        PeerTicks {
            due,
            leaderless_ticks: 0,
            size: None,
            written: 0,
            written_since: 0,
            deleted_since: 0,
            quiet_periods: 0,
            is_checking: false,
            is_too_large: false,
            is_check_urgent: false,
        }
    }

    /// Records a message from the leader.
    pub(crate) fn on_leader_message(&mut self) {
        self.leaderless_ticks = 0;
    }

    /// Counts bytes that were written into the data.
    pub(crate) fn written(&mut self, bytes: u64) {
        if bytes > 0 {
            self.quiet_periods = 0;
        }
        self.written += bytes;
        self.written_since += bytes;
        if let Some(size) = &mut self.size {
            *size += bytes;
        }
    }

    /// Adds the written bytes of a merged region. Both parts of a split inherit all written bytes, so without a limit
    /// each split and merge would double the number.
    pub(crate) fn absorb(&mut self, source: &PeerTicks) {
        let room = UNFLUSHED_BYTES_MAX.saturating_sub(self.written);
        self.written(source.written.min(room));
    }

    /// Counts bytes that were deleted from the data.
    pub(crate) fn deleted(&mut self, bytes: u64) {
        self.deleted_since = self.deleted_since.saturating_add(bytes);
    }

    /// Invalidates the size. The next check scans the region, because the files may contain deleted keys.
    fn forget_size(&mut self) {
        self.size = None;
        self.deleted_since = u64::MAX;
    }

    /// Whether enough has changed to justify a scan. Writes may have replaced data, and deletes may have removed more
    /// than was estimated, so the threshold decreases while the region is idle.
    fn may_have_shrunk(&self) -> bool {
        let size = self.size.unwrap_or(0);
        let changed = self.written_since.saturating_add(self.deleted_since);
        let is_much_deleted = self.deleted_since > size / 4;
        let has_been_quiet_for_long = changed.saturating_mul(self.quiet_periods) > size;
        is_much_deleted || has_been_quiet_for_long
    }

    /// Returns the number of written bytes that may not be in files yet.
    pub(crate) fn all_written(&self) -> u64 {
        self.written
    }

    /// Sets the number of bytes that were written before this region was split off. Some of them may be in
    /// it.
    pub(crate) fn set_written_before_split(&mut self, written: u64) {
        self.written = written;
        self.forget_size();
    }

    /// Whether the last check has found the region too large.
    pub(crate) fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    /// Forgets the size, because the region has only a part of its keys now.
    pub(crate) fn was_split(&mut self) {
        self.forget_size();
        self.is_checking = false;
        self.is_too_large = false;
    }

    /// Forgets size and counters, because a snapshot has replaced all data.
    pub(crate) fn on_snapshot_installed(&mut self) {
        self.written = 0;
        self.written_since = 0;
        self.forget_size();
    }

    /// Sets the size as it was when the check began, and adds the bytes written since.
    pub(crate) fn size_known(&mut self, size: u64) {
        self.size = Some(size + self.written_since);
        self.is_checking = false;
    }

    /// Ends a check without a result. The next period begins another one.
    pub(crate) fn check_failed(&mut self) {
        self.is_checking = false;
        self.forget_size();
    }
}

impl Peer {
    /// Does the work that is due at this tick.
    pub(crate) fn run_periodic_tasks(&mut self, context: &Context, out: &mut Outgoing) {
        self.check_leader(context, out);
        self.tick_snapshot(context);
        self.log_gc.tick();
        for task in self.periodic.due.tick() {
            self.on_periodic_task(task, context, out);
        }
        if self.periodic.is_check_urgent && self.is_leader() {
            self.periodic.is_check_urgent = false;
            self.check_size(context, out);
        }
    }

    /// Checks the size as soon as this peer leads. A split takes only one part off a region that is too large. With one
    /// split per period, a fast load would grow the rest without a limit.
    pub(crate) fn check_size_soon(&mut self) {
        self.periodic.is_check_urgent = true;
    }

    /// Does one periodic task, if this peer is the leader.
    pub(crate) fn on_periodic_task(
        &mut self,
        task: PeerTick,
        context: &Context,
        out: &mut Outgoing,
    ) {
        if !self.is_leader() {
            return;
        }
        match task {
            PeerTick::CompactLog => self.compact_log(context, CompactMode::EnforceLimits),
            PeerTick::CheckSize => self.check_size(context, out),
            PeerTick::Heartbeat => self.send_heartbeat(context, out),
        }
    }

    /// Proposes to compact the log, if that is worth an entry. This peer must be the leader.
    pub(crate) fn compact_log(&mut self, context: &Context, mode: CompactMode) {
        if let Some(compaction) = self.log_gc.compaction(&self.node, &context.config, mode) {
            self.propose_own(context, compaction);
        }
    }

    /// Asks the scheduler about the region if there has been no leader for long, because the peer may have
    /// been removed.
    fn check_leader(&mut self, context: &Context, out: &mut Outgoing) {
        // Peers that have missed the end of a merge may still elect a leader.
        if self.is_leader() && !self.region().is_sealed() {
            self.periodic.leaderless_ticks = 0;
            return;
        }
        self.periodic.leaderless_ticks += 1;
        // A removed voter learns of its removal when it campaigns. A learner or a broken peer never campaigns, and a peer
        // without data does not even know whom to ask. Meanwhile it keeps its range from other regions, and its store from
        // being removed.
        let is_voter = self.region().voters().any(|voter| *voter == self.own);
        let mut patience = context.ticks.leader_missing;
        if !is_voter || matches!(self.stage, Stage::Broken) {
            patience = patience.min(LEARNER_ELECTIONS * u64::from(context.config.election_ticks));
        }
        if self.periodic.leaderless_ticks >= patience {
            self.periodic.leaderless_ticks = 0;
            warn!(self.log, "no leader for long, asking the scheduler");
            let start = self.known_region().start_key.clone();
            out.scheduler.push(SchedulerTask::AskMembership(self.region_id(), start));
        }
    }

    /// Keeps a built snapshot while it is being sent, or while a follower may request it. A follower that
    /// responds to heartbeats does so after each heartbeat.
    fn tick_snapshot(&mut self, context: &Context) {
        // A build may wait behind many others. If the log were compacted meanwhile, the snapshot would be useless.
        if self.storage().is_building_snapshot() {
            self.log_gc.keep_log_longer(context.ticks.snapshot_max);
        }
        if !self.storage().has_snapshot() {
            return;
        }
        let followers = self.node.status().followers;
        let is_being_sent = followers
            .iter()
            .any(|follower| matches!(follower.state, ProgressState::Snapshot { .. }));
        self.node.storage_mut().tick_snapshot(is_being_sent, context.config.election_ticks);
    }

    pub(crate) fn propose_own(&mut self, context: &Context, admin: Admin) {
        let header = self.own_header();
        // The peer sees the result when the entry is applied.
        let reply = Reply::from_fn(|_response: CommandResult| ());
        self.begin(context, None, &header, Command::Admin(admin), reply);
    }

    fn own_header(&self) -> Header {
        Header {
            region: self.region_id(),
            peer: Some(self.own),
            epoch: self.region().epoch(),
            term: 0,
        }
    }

    /// Requests a check of the region's size, if the region may have reached its limit, or may have shrunk.
    fn check_size(&mut self, context: &Context, out: &mut Outgoing) {
        let max = context.config.region_size_max.get();
        let split = context.config.region_size_split.get();
        let periodic = &mut self.periodic;
        let may_be_large = periodic.size.is_none_or(|size| size >= max);
        // A scan yields the exact size, so an upper bound above the limit means that much was written. If old
        // data is overwritten repeatedly, the bound is too high. Then a few new bytes do not justify
        // another scan.
        let has_grown = periodic.size.is_none() || periodic.written_since >= split / 1024;
        let must_count = periodic.may_have_shrunk();
        periodic.quiet_periods += 1;
        let is_due = must_count || (may_be_large && has_grown);
        if periodic.is_checking || !is_due {
            return;
        }
        // The check runs on another thread. The counters restart here, so that the writes that it misses can be
        // added to its result.
        periodic.is_checking = true;
        periodic.written_since = 0;
        periodic.deleted_since = 0;
        // A region that may be at its limit is scanned, not estimated.
        let written = if must_count { max } else { periodic.written };
        out.region.push(RegionTask::CheckSize { region: self.region().clone(), written });
    }

    /// Handles the result of a size check: asks the scheduler for ids if the region must be split.
    pub(crate) fn on_size_known(
        &mut self,
        context: &Context,
        epoch: proto::metapb::RegionEpoch,
        size: u64,
        split_key: Option<bytes::Bytes>,
        out: &mut Outgoing,
    ) {
        // If the region has changed during the check, the size and the split key may be those of another range.
        if epoch != self.region().epoch() {
            self.periodic.check_failed();
            return;
        }
        let should_report = match self.periodic.size {
            Some(before) => size < before / 2,
            // While the size was unknown, the heartbeats had only a guess.
            None => true,
        };
        self.periodic.size_known(size);
        self.periodic.is_too_large = split_key.is_some();
        if should_report {
            // A merge may be waiting for the size.
            self.send_heartbeat(context, out);
        }
        if let Some(key) = split_key
            && self.is_leader()
        {
            // Only the scheduler can issue the ids of the new region and its peers. The check counts as running
            // until the scheduler responds, so that the next period does not ask for the same split again.
            self.periodic.is_checking = true;
            out.scheduler.push(SchedulerTask::AskSplit { region: self.region().clone(), key });
        }
    }

    /// Handles the report that a snapshot is still in flight.
    pub(crate) fn on_snapshot_progress(&mut self, context: &Context, to: NodeId) {
        self.node.report_snapshot_progress(to);
        self.log_gc.keep_log_longer(context.ticks.snapshot_max);
    }

    /// Handles a size check, or a request for ids, that was not executed.
    pub(crate) fn check_failed(&mut self) {
        self.periodic.check_failed();
    }

    /// Handles the ids from the scheduler: proposes the split. `ids` is `None` if the scheduler has failed.
    pub(crate) fn on_split_ids(
        &mut self,
        context: &Context,
        epoch: proto::metapb::RegionEpoch,
        key: bytes::Bytes,
        ids: Option<(RegionId, Vec<PeerId>)>,
    ) {
        // If the split fails, the next period checks the size again.
        self.periodic.check_failed();
        let Some((new_region, new_peers)) = ids else { return };
        // The key was chosen for the range at `epoch`, and there is one id for each peer of that time.
        if epoch == self.region().epoch() && self.is_leader() {
            self.propose_own(context, Admin::Split { key, new_region, new_peers });
        }
    }

    /// Returns the approximate size of the region, once it is known.
    pub(crate) fn size(&self) -> Option<u64> {
        self.periodic.size
    }

    /// Sends a region heartbeat to the scheduler, if this peer is the leader.
    pub(crate) fn send_heartbeat(&mut self, context: &Context, out: &mut Outgoing) {
        if !self.is_leader() {
            return;
        }
        let (approximate_size, split_size) = match self.periodic.size {
            Some(size) => (size, context.config.region_size_split.get()),
            // A split size of zero tells the scheduler that the region is not measured, and its size only a guess.
            None => (self.periodic.written, 0),
        };
        let heartbeat = RegionHeartbeat {
            region: self.region().clone(),
            leader: self.own,
            term: self.term(),
            down_peers: self.down_peers(context),
            pending_peers: self.pending_peers(),
            approximate_size,
            is_hibernated: self.is_hibernated(),
            split_size,
        };
        out.scheduler.push(SchedulerTask::Heartbeat(Box::new(heartbeat)));
    }

    /// Returns the members that have not responded for `leader-missing-period`. Their stores may still run: a
    /// replica with a corrupt snapshot is unresponsive forever.
    fn down_peers(&self, context: &Context) -> Vec<PeerStats> {
        let tick = context.config.tick.get();
        let mut down = Vec::new();
        for follower in self.node.status().followers {
            let Some(peer) = self.find(follower.id) else { continue };
            // A hibernated leader counts no ticks, but its store does.
            let store_ticks = context.liveness.idle_ticks(peer.on_store());
            let ticks = store_ticks.max(follower.idle_ticks.into());
            if ticks >= context.ticks.leader_missing {
                let down_seconds = (tick * u32::try_from(ticks).unwrap_or(u32::MAX)).as_secs();
                down.push(PeerStats { peer: Some(peer), down_seconds });
            }
        }
        down
    }

    /// Returns the learners, and the voters that lag or need a snapshot.
    fn pending_peers(&self) -> Vec<PeerRecord> {
        let truncated_index = self.storage().truncated().index;
        let due_index = super::progress::due_index(self);
        let mut pending = Vec::new();
        for follower in self.node.status().followers {
            let needs_snapshot = follower.match_index < truncated_index;
            let lags = follower.match_index < due_index;
            if follower.is_learner || needs_snapshot || lags {
                pending.extend(self.find(follower.id));
            }
        }
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_and_merges_do_not_double_the_written_bytes_for_ever() {
        let ticks = crate::Config::default().ticks();
        let [mut left, mut right] = [1, 2].map(|id| PeerTicks::new(&ticks, RegionId::new(id)));
        left.written(1000);
        for _ in 0..100 {
            right.set_written_before_split(left.all_written());
            left.absorb(&right);
        }
        assert_eq!(left.all_written(), UNFLUSHED_BYTES_MAX);
    }
}
