//! The periodic work of a peer: compacting the log, checking the size, reporting to the scheduler.

use proto::RegionId;
use proto::eraftpb::Entry;
use proto::metapb::Peer as PeerRecord;
use proto::schedulerpb::PeerStats;
use raft::Storage as _;
use raft::progress::ProgressState;
use slog::warn;
use util::reply::Reply;
use util::ticker::Duties;

use super::Peer;
use crate::config::Ticks;
use crate::context::{Context, Outgoing};
use crate::message::{Admin, Command, CommandResult, Header};
use crate::ports::RegionHeartbeat;
use crate::task::{RegionTask, SchedulerTask};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    CompactLog,
    CheckSize,
    Report,
}

/// The counters behind the periodic work.
#[derive(Debug)]
pub(crate) struct PeerDuties {
    due: Duties<Duty>,
    /// Ticks since the last message from the leader. A peer may know a leader that is silent forever: a peer
    /// that is not a member, as far as it knows, does not campaign.
    leader_silent_ticks: u64,
    /// The approximate size of the log in bytes.
    log_bytes: u64,
    /// An upper bound of the region's size, once it is known.
    size: Option<u64>,
    /// Bytes written since the peer was created, which may not be in files yet.
    written: u64,
    /// Bytes written since the last check of the size began.
    written_since: u64,
    /// A check of the size is in progress, or the scheduler is asked for the ids of a split.
    is_checking: bool,
    /// The index of a snapshot that a follower is waiting for, and the number of ticks for which the log
    /// after this index is kept.
    log_kept: Option<(u64, u32)>,
}

/// Maximum size of a log that is kept after a snapshot, as a multiple of `log-gc-size`.
const LOG_KEPT_FACTOR: u64 = 8;

impl PeerDuties {
    pub(crate) fn new(ticks: &Ticks, region: RegionId) -> Self {
        // The regions have different phases, so that they do not all work at the same tick.
        let phase = region.get();
        let due = Duties::new()
            .every_with_phase(ticks.log_gc, phase, Duty::CompactLog)
            .every_with_phase(ticks.split_check, phase, Duty::CheckSize)
            .every_with_phase(ticks.region_heartbeat, phase, Duty::Report);
        PeerDuties {
            due,
            leader_silent_ticks: 0,
            log_bytes: 0,
            size: None,
            written: 0,
            written_since: 0,
            is_checking: false,
            log_kept: None,
        }
    }

    /// Keeps the log entries after `index`, because a snapshot that contains at least this entry is going to
    /// be built, sent and installed. If the leader compacted them meanwhile, the follower would need another
    /// snapshot, again and again while there are writes.
    ///
    /// A later call does not prolong the time, so that a follower that never finishes does not keep the log
    /// forever.
    pub(crate) fn keep_log_behind(&mut self, index: u64, ticks: u32) {
        self.log_kept.get_or_insert((index, ticks));
    }

    /// Prolongs this time, because the snapshot is on its way. The transport limits the time of a transfer.
    pub(crate) fn keep_log_longer(&mut self, ticks: u32) {
        if let Some((_, left)) = &mut self.log_kept {
            *left = ticks;
        }
    }

    /// Counts entries that were appended to the log.
    pub(crate) fn appended(&mut self, entries: &[Entry]) {
        self.log_bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
    }

    /// Records a message from the leader.
    pub(crate) fn heard_leader(&mut self) {
        self.leader_silent_ticks = 0;
    }

    /// Estimates the size of the log after a compaction, as if all entries had the same size.
    pub(crate) fn log_compacted(&mut self, cut: u64, left: u64) {
        self.log_bytes = self.log_bytes / (cut + left).max(1) * left;
    }

    /// Counts bytes that were written into the data.
    pub(crate) fn written(&mut self, bytes: u64) {
        self.written += bytes;
        self.written_since += bytes;
        if let Some(size) = &mut self.size {
            *size += bytes;
        }
    }

    /// Returns the number of written bytes that may not be in files yet.
    pub(crate) fn all_written(&self) -> u64 {
        self.written
    }

    /// Sets the number of bytes that were written before this region was split off. Some of them may be in
    /// it.
    pub(crate) fn set_written_before_split(&mut self, written: u64) {
        self.written = written;
    }

    /// Forgets the size, because the region has only a part of its keys now.
    pub(crate) fn was_split(&mut self) {
        self.size = None;
        self.is_checking = false;
    }

    /// Forgets size and counters, because a snapshot has replaced all data.
    pub(crate) fn was_replaced(&mut self) {
        (self.size, self.written, self.written_since) = (None, 0, 0);
        self.log_bytes = 0;
    }

    /// Sets the size as it was when the check began, and adds the bytes written since.
    pub(crate) fn size_known(&mut self, size: u64) {
        self.size = Some(size + self.written_since);
        self.is_checking = false;
    }

    /// Ends a check without a result. The next period begins another one.
    pub(crate) fn check_failed(&mut self) {
        self.is_checking = false;
        self.size = None;
    }
}

impl Peer {
    /// Does the work that is due at this tick.
    pub(crate) fn do_duties(&mut self, context: &Context, out: &mut Outgoing) {
        self.check_leader(context, out);
        self.tick_snapshot(context);
        self.duties.log_kept =
            self.duties.log_kept.and_then(|(index, ticks)| Some((index, ticks.checked_sub(1)?)));
        for duty in self.duties.due.tick() {
            if !self.is_leader() {
                continue;
            }
            match duty {
                Duty::CompactLog => self.compact_log(context),
                Duty::CheckSize => self.check_size(context, out),
                Duty::Report => self.report(context, out),
            }
        }
    }

    /// Asks the scheduler about the region if no leader has been heard for long, because the peer may have
    /// been removed.
    fn check_leader(&mut self, context: &Context, out: &mut Outgoing) {
        if self.is_leader() {
            self.duties.leader_silent_ticks = 0;
            return;
        }
        self.duties.leader_silent_ticks += 1;
        if self.duties.leader_silent_ticks >= context.ticks.leader_missing {
            self.duties.leader_silent_ticks = 0;
            warn!(self.log, "no leader for long, asking the scheduler");
            out.scheduler.push(SchedulerTask::AskMembership(self.region_id()));
        }
    }

    /// Keeps a built snapshot while it is being sent, or while a follower may request it. A follower that
    /// responds to heartbeats does so after each heartbeat.
    fn tick_snapshot(&mut self, context: &Context) {
        if !self.storage().has_snapshot() {
            return;
        }
        let followers = self.node.status().followers;
        let is_being_sent = followers
            .iter()
            .any(|follower| matches!(follower.state, ProgressState::Snapshot { .. }));
        self.node.storage_mut().tick_snapshot(is_being_sent, context.config.election_ticks);
    }

    /// Proposes to compact the log. The leader deletes the entries that all followers have. If the log is too
    /// long, the leader deletes all applied entries, but keeps those after a snapshot that a follower is
    /// waiting for.
    fn compact_log(&mut self, context: &Context) {
        let config = &context.config;
        let storage = self.storage();
        let (applied, first) = (storage.applied_index(), storage.first_index());
        let held = applied.saturating_sub(first - 1);
        let is_full =
            held >= config.log_gc_count || self.duties.log_bytes >= config.log_gc_size.get();
        let followers = self.node.status().followers;
        let replicated =
            followers.iter().map(|follower| follower.match_index).min().unwrap_or(applied);
        let is_worth_it =
            |index: u64| index.saturating_sub(first - 1) >= (config.log_gc_count / 2).max(1);
        let index = if is_full {
            // The follower with the snapshot needs the entries after it. Other followers need fewer entries.
            let is_endless = self.duties.log_bytes / LOG_KEPT_FACTOR >= config.log_gc_size.get();
            let log_kept = self.duties.log_kept.filter(|_| !is_endless);
            let needed = log_kept.and_then(|(index, _)| {
                followers.iter().map(|follower| follower.match_index.max(index)).min()
            });
            needed.map_or(applied, |index| index.min(applied))
        } else if is_worth_it(replicated.min(applied)) {
            replicated.min(applied)
        } else {
            return;
        };
        if index < first {
            return;
        }
        assert!(index <= applied, "P1: only applied entries are compacted");
        let Ok(term) = self.storage().term(index) else { return };
        self.propose_own(context, Admin::CompactLog { index, term });
    }

    fn propose_own(&mut self, context: &Context, admin: Admin) {
        let header = self.own_header();
        // The peer sees the result when the entry is applied.
        let reply = Reply::from_fn(|_answer: CommandResult| ());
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

    /// Requests a check of the region's size, if the region may have reached its limit.
    fn check_size(&mut self, context: &Context, out: &mut Outgoing) {
        let (max, split) =
            (context.config.region_size_max.get(), context.config.region_size_split.get());
        let duties = &mut self.duties;
        let may_be_large = duties.size.is_none_or(|size| size >= max);
        // The counted size is exact, so an upper bound above the limit means that much was written. If old
        // data is replaced again and again, the bound is too high. Then a few new bytes do not justify
        // another count.
        let has_grown = duties.size.is_none() || duties.written_since >= split / 1024;
        if duties.is_checking || !may_be_large || !has_grown {
            return;
        }
        duties.is_checking = true;
        duties.written_since = 0;
        let written = duties.written;
        out.region.push(RegionTask::CheckSize { region: self.region().clone(), written });
    }

    /// Handles the result of a size check: asks the scheduler for ids if the region must be split.
    pub(crate) fn on_size_known(
        &mut self,
        epoch: proto::metapb::RegionEpoch,
        size: u64,
        split_key: Option<bytes::Bytes>,
        out: &mut Outgoing,
    ) {
        if epoch != self.region().epoch() {
            self.duties.check_failed();
            return;
        }
        self.duties.size_known(size);
        if let Some(key) = split_key
            && self.is_leader()
        {
            self.duties.is_checking = true;
            out.scheduler.push(SchedulerTask::AskSplit { region: self.region().clone(), key });
        }
    }

    /// Handles the report that a snapshot is still on its way.
    pub(crate) fn on_snapshot_progress(&mut self, context: &Context, to: u64) {
        self.node.report_snapshot_progress(to);
        self.duties.keep_log_longer(context.ticks.snapshot_max);
    }

    /// Handles a size check, or a request for ids, that was not executed.
    pub(crate) fn check_failed(&mut self) {
        self.duties.check_failed();
    }

    /// Handles the ids from the scheduler: proposes the split. `ids` is `None` if the scheduler has failed.
    pub(crate) fn on_split_ids(
        &mut self,
        context: &Context,
        epoch: proto::metapb::RegionEpoch,
        key: bytes::Bytes,
        ids: Option<(RegionId, Vec<u64>)>,
    ) {
        // If the split fails, the next period checks the size again.
        self.duties.check_failed();
        let Some((new_region, new_peers)) = ids else { return };
        if epoch == self.region().epoch() && self.is_leader() {
            self.propose_own(context, Admin::Split { key, new_region, new_peers });
        }
    }

    /// Returns the approximate size of the region, once it is known.
    pub(crate) fn size(&self) -> Option<u64> {
        self.duties.size
    }

    /// Reports the region to the scheduler, if this peer is the leader.
    pub(crate) fn report(&mut self, context: &Context, out: &mut Outgoing) {
        if !self.is_leader() {
            return;
        }
        let heartbeat = RegionHeartbeat {
            region: self.region().clone(),
            leader: self.own,
            term: self.term(),
            down_peers: self.down_peers(context),
            pending_peers: self.pending_peers(),
            approximate_size: self.duties.size.unwrap_or(self.duties.written),
        };
        out.scheduler.push(SchedulerTask::Heartbeat(Box::new(heartbeat)));
    }

    /// Returns the members that have not responded for `leader-missing-period`. Their stores may still run: a
    /// replica with a damaged snapshot is silent forever.
    fn down_peers(&self, context: &Context) -> Vec<PeerStats> {
        let tick = context.config.tick.get();
        let followers = self.node.status().followers.into_iter();
        let down = followers
            .filter(|follower| u64::from(follower.silent_ticks) >= context.ticks.leader_missing);
        let stats = down.map(|follower| PeerStats {
            peer: self.find(follower.id),
            down_seconds: (tick * follower.silent_ticks).as_secs(),
        });
        stats.filter(|stats| stats.peer.is_some()).collect()
    }

    /// Returns the members that need a snapshot.
    fn pending_peers(&self) -> Vec<PeerRecord> {
        let truncated = self.storage().truncated().index;
        let followers = self.node.status().followers;
        let behind = followers
            .iter()
            .filter(|follower| follower.id != self.own.id && follower.match_index < truncated);
        behind.filter_map(|follower| self.find(follower.id)).collect()
    }
}
