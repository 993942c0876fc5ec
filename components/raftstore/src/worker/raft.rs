//! The loop of the raft thread, which owns all peers of a store.
//!
//! In each turn, [`RaftWorker`] passes all waiting messages to the peers. Then it executes the effects of all
//! peers together: one round of messages, and one [`LogWrite`](crate::LogWrite) with one sync, which its
//! driver executes. What arrives meanwhile shares the next write, so a busy store does more with each sync.
//!
//! The worker never waits for another worker. If a queue is full, the worker offers the task again in the
//! next turn, or drops it if the task will be requested again.
//!
//! Invariants:
//!
//! - T1: votes and acknowledgements leave, and entries are applied, only after their writes are synced.
//! - T2: no peer is loaded from the raft engine while a write of its region is pending.

use std::collections::{BTreeMap, BTreeSet};

use engine::{Durability, WriteBatch};
use prost::Message as _;
use proto::RegionId;
use proto::metapb::{Peer as PeerRecord, Region};
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};
use proto::schedulerpb::StoreStats;
use slog::{debug, info};
use util::clock::Instant;
use util::reply::Reply;
use util::ticker::Schedule;
use util::worker::{Queue, Tasks};

use super::hibernate::Hibernation;
use super::pending_votes::PendingVotes;
use super::probe::Probes;
use super::reports::Reports;
use super::slow_disk::SlowDisk;
use super::sweep::Sweeps;
use crate::context::{Context, Outgoing};
use crate::error::{Error, RegionError, Result};
use crate::message::{
    Applied, Command, CommandResult, Completion, Header, PeerMsg, PeerStatusResult, ReplicaPage,
    SnapshotAccepted, StoreMsg,
};
use crate::metrics::{RaftMetrics, number};
use crate::peer::applied::StoreEffect;
use crate::peer::stage::Stage;
use crate::peer::stale::{self, Verdict};
use crate::peer::{self, Peer};
use crate::region_index::{RegionIndex, Reservation};
use crate::router::Inbound;
use crate::snapshot::{Side, SnapGuard, SnapKey};
use crate::state::{self, ApplyingState};
use crate::storage::PeerStorage;
use crate::task::{ApplyTask, RegionTask, SchedulerTask};

/// Maximum number of messages and commands in a turn, so that the first of them does not wait too long for
/// the sync.
const TURN_MAX: usize = 1024;

/// The queues of the other workers.
pub struct Workers {
    /// The queue of the apply worker.
    pub apply: Tasks<Vec<ApplyTask>>,
    /// The queue of the region worker.
    pub region: Tasks<RegionTask>,
    /// The queue of the scheduler worker.
    pub scheduler: Tasks<SchedulerTask>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreTick {
    Report,
    CollectSnapshots,
    ShareLogSpace,
}

/// The owner of all peers of a store.
pub struct RaftWorker {
    pub(crate) context: Context,
    pub(crate) peers: BTreeMap<RegionId, Peer>,
    pub(super) index: RegionIndex,
    pub(super) hibernation: Hibernation,
    pub(super) pending_votes: PendingVotes,
    inbox: Queue<Inbound>,
    completions: Queue<Completion>,
    workers: Workers,
    /// The peers that have changed in this turn.
    pub(crate) dirty: BTreeSet<RegionId>,
    /// The claims on the files of snapshots that are being checked or installed, so that they are not
    /// deleted.
    pub(crate) holds: BTreeMap<RegionId, (SnapKey, SnapGuard)>,
    /// The regions whose snapshot was passed to Raft in this turn. Raft may not have accepted it.
    stepped_snapshots: Vec<RegionId>,
    pub(super) out: Outgoing,
    reports: Reports,
    pub(super) sweeps: Sweeps,
    periodic: Schedule<StoreTick>,
    pub(crate) metrics: RaftMetrics,
    /// The time when the commands of this turn were admitted, until the batch is written.
    pub(super) admitted: Option<Instant>,
    pub(super) slow_disk: SlowDisk,
    pub(super) probes: Probes,
    /// The region worker is computing a hash.
    is_hashing: bool,
    /// The number of ticks until the last promise under earlier settings ends.
    old_restart_wait_ticks: u32,
    /// The store accepts no leaders and no peers from the scheduler.
    is_busy: bool,
    is_stopping: bool,
}

impl RaftWorker {
    /// Creates the worker, with a peer for each region on disk.
    pub(crate) fn new(
        context: Context,
        inbox: Queue<Inbound>,
        completions: Queue<Completion>,
        workers: Workers,
        metrics: RaftMetrics,
    ) -> Result<Self> {
        let mut periodic = Schedule::new()
            .every(context.ticks.store_heartbeat, StoreTick::Report)
            .every(context.ticks.log_gc, StoreTick::ShareLogSpace)
            .every(context.ticks.snapshot_gc, StoreTick::CollectSnapshots);
        // The scheduler gives no peers to a store that has not sent a heartbeat.
        periodic.run_early(StoreTick::Report);
        let mut worker = RaftWorker {
            context,
            peers: BTreeMap::new(),
            index: RegionIndex::default(),
            hibernation: Hibernation::default(),
            pending_votes: PendingVotes::default(),
            inbox,
            completions,
            workers,
            dirty: BTreeSet::new(),
            holds: BTreeMap::new(),
            stepped_snapshots: Vec::new(),
            out: Outgoing::default(),
            reports: Reports::default(),
            sweeps: Sweeps::default(),
            periodic,
            metrics,
            admitted: None,
            slow_disk: SlowDisk::default(),
            probes: Probes::default(),
            is_hashing: false,
            old_restart_wait_ticks: 0,
            is_busy: false,
            is_stopping: false,
        };
        worker.load_restart_wait()?;
        worker.load()?;
        worker.start_hibernated();
        worker.schedule_tasks();
        Ok(worker)
    }

    /// Adds a peer, and publishes its state.
    pub(crate) fn insert(&mut self, mut peer: Peer) {
        let id = peer.region_id();
        peer.publish(&self.context);
        self.dirty.insert(id);
        self.peers.insert(id, peer);
    }

    /// Returns the queues, so that the thread can wait for both.
    pub(crate) fn queues(&self) -> (&Queue<Inbound>, &Queue<Completion>) {
        (&self.inbox, &self.completions)
    }

    /// Whether there are new messages or changed peers.
    pub fn has_arrivals(&self) -> bool {
        !self.inbox.is_empty() || !self.completions.is_empty() || !self.dirty.is_empty()
    }

    /// Whether there is anything to do, including tasks that did not fit into a queue.
    pub fn has_work(&self) -> bool {
        self.has_arrivals() || !self.out.apply.is_empty() || !self.out.region.is_empty()
    }

    /// Whether the store was asked to stop.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Handles all waiting messages, and executes the effects. `now` must be a time before the turn. After an
    /// error the store must stop, because it can no longer persist its state.
    pub fn turn(&mut self, now: Instant) -> Result<()> {
        self.out.now = now;
        // There is no limit here: the number of reports is limited by the number of tasks, and a report makes
        // room for new tasks.
        while let Some(completion) = self.completions.try_take() {
            self.on_completion(completion)?;
        }
        let mut arrived = 0;
        while arrived < TURN_MAX {
            let Some(inbound) = self.inbox.try_take() else { break };
            arrived += 1;
            match inbound {
                Inbound::Peer(region, message) => self.on_peer_message(region, message)?,
                Inbound::Store(StoreMsg::Raft(message)) => self.on_raft_message(*message)?,
                Inbound::Store(StoreMsg::Probe(reply)) => self.probes.request(reply),
                Inbound::Store(StoreMsg::ListReplicas(start, reply)) => {
                    reply.respond(ReplicaPage(Some(self.list_replicas(start))));
                }
                Inbound::Store(StoreMsg::PrepareToStop) => {
                    self.is_busy = true;
                    self.report();
                }
                Inbound::Store(StoreMsg::Stop) => self.is_stopping = true,
            }
        }
        if arrived > 0 {
            self.metrics.arrived.observe(arrived as u64);
            self.admitted = Some(self.metrics.ended(&self.metrics.admit, now));
        }
        self.handle_ready()
    }

    /// Counts a tick.
    pub fn tick(&mut self, now: Instant) -> Result<()> {
        self.out.now = now;
        self.tick_peers()?;
        self.watch_disks();
        self.begin_probe();
        self.tick_merges();
        self.sweep();
        self.share_entry_memory();
        self.tick_restart_wait();
        for task in self.periodic.tick() {
            match task {
                StoreTick::Report => self.report(),
                StoreTick::ShareLogSpace => self.share_log_space(),
                StoreTick::CollectSnapshots => self.out.region.push(RegionTask::CollectSnapshots),
            }
        }
        self.measure();
        self.handle_ready()
    }

    /// Updates the metrics that are measured once a tick.
    fn measure(&mut self) {
        let router = &self.context.router;
        let is_caught_up = router.is_caught_up()
            || (self.hibernation.queue.is_empty() && self.awake_peers().all(Peer::is_caught_up));
        if is_caught_up {
            router.set_caught_up();
        }
        let gauges = &self.metrics.gauges;
        gauges.regions.set(number(self.peers.len()));
        gauges.leaders.set(number(self.hibernation.leaders.len()));
        gauges.hibernated.set(number(self.peers.len() - self.awake_peers().count()));
        gauges.installing.set(number(self.installing()));
        gauges.snapshots.set(number(self.context.snapshots.list().len()));
        gauges.inbox.set(number(self.inbox.len()));
        gauges.apply.set(number(self.workers.apply.len()));
        gauges.region.set(number(self.workers.region.len()));
        gauges.scheduler.set(number(self.workers.scheduler.len()));
    }

    fn installing(&self) -> usize {
        self.awake_peers().filter(|peer| matches!(peer.stage, Stage::Installing)).count()
    }

    /// Releases the range and the files of a snapshot that will not be installed, unless they belong to
    /// another snapshot now.
    fn release_snapshot(&mut self, id: RegionId, key: Option<SnapKey>) {
        if self.holds.get(&id).map(|(held, _)| *held) == key {
            self.release(id);
        }
    }

    /// Reserves a range for a snapshot, and keeps its files.
    pub(super) fn reserve(
        &mut self,
        id: RegionId,
        range: Reservation,
        files: Option<(SnapKey, SnapGuard)>,
    ) {
        self.index.reserve(id, range);
        if let Some(files) = files {
            self.holds.insert(id, files);
        }
    }

    fn release(&mut self, id: RegionId) {
        self.index.release(id);
        self.holds.remove(&id);
    }

    /// Begins the removal of a peer. The apply worker writes the tombstone.
    pub(super) fn destroy(&mut self, id: RegionId, ended_by: proto::metapb::RegionEpoch) {
        if ended_by.has_ended() && self.waits_for_target(id) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if !peer.stage.may_be_destroyed() {
            return;
        }
        info!(self.context.log, "peer is being removed"; "region" => id.get());
        let own = peer.own();
        let tombstone = state::tombstone_region(peer.region(), own, ended_by);
        peer.stage = Stage::Destroying;
        peer.reject_waiting();
        peer.publish(&self.context);
        self.out.apply.push(ApplyTask::Destroy { region: id, peer: own, tombstone });
    }

    /// Deletes the log of a removed peer, and takes the peer out. The tombstone is on disk.
    pub(super) fn remove_peer(&mut self, id: RegionId) -> Option<Peer> {
        let mut peer = self.peers.remove(&id)?;
        peer.reject_waiting();
        // A message may create a new peer of this region afterwards, whose log must not begin with these
        // entries.
        self.clear_log(id);
        self.index.remove(id);
        self.release(id);
        self.context.router.withdraw(id);
        self.dirty.remove(&id);
        self.hibernation.leaders.remove(&id);
        Some(peer)
    }

    /// Releases the ranges of snapshots that Raft has not accepted.
    pub(super) fn release_unused(&mut self) {
        for id in std::mem::take(&mut self.stepped_snapshots) {
            let is_used = self.peers.get(&id).is_some_and(|peer| {
                matches!(peer.stage, Stage::Stopping(_) | Stage::Installing | Stage::Broken)
            });
            if !is_used {
                self.release(id);
            }
        }
    }

    /// Offers the tasks to the other workers.
    pub(super) fn schedule_tasks(&mut self) {
        if !self.out.apply.is_empty() {
            let tasks = std::mem::take(&mut self.out.apply);
            if let Err(rejected) = self.workers.apply.try_send(tasks) {
                // Each region limits the size of its unapplied entries, so this list cannot grow without end.
                self.out.apply = rejected.into_task();
            }
        }
        for task in std::mem::take(&mut self.out.region) {
            if let Err(rejected) = self.workers.region.try_send(task) {
                self.region_task_rejected(rejected.into_task());
            }
        }
        for task in std::mem::take(&mut self.out.scheduler) {
            self.reports.add(task);
        }
        self.reports.offer(&self.workers.scheduler);
    }

    fn region_task_rejected(&mut self, task: RegionTask) {
        match task {
            RegionTask::BuildSnapshot(region) => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.node.storage_mut().snapshot_built(None);
                }
            }
            RegionTask::CheckSize { region, .. } => {
                if let Some(peer) = self.peers.get_mut(&region.region_id()) {
                    peer.check_failed();
                }
            }
            RegionTask::CheckSnapshot { message, .. } => {
                self.release_snapshot(RegionId::new(message.region_id), snapshot_key(&message));
            }
            // These tasks must be executed, so they wait until there is room.
            RegionTask::Install(_) | RegionTask::DeleteLog { .. } => self.out.region.push(task),
            RegionTask::Hash { .. } => self.is_hashing = false,
            RegionTask::CollectSnapshots => {}
        }
    }

    pub(crate) fn report(&mut self) {
        let count = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let stats = StoreStats {
            store_id: self.context.store.get(),
            region_count: count,
            applying_snap_count: u32::try_from(self.installing()).unwrap_or(u32::MAX),
            is_busy: self.is_busy,
            is_slow: self.slow_disk.is_slow,
            ..StoreStats::default()
        };
        self.out.scheduler.push(SchedulerTask::StoreHeartbeat(Box::new(stats)));
    }

    pub(super) fn send_now(&mut self, message: RaftMessage) {
        self.out.messages.push(message);
    }
}

// The start: peers, tombstones, and interrupted installs.
impl RaftWorker {
    /// Determines how long restarted peers must not vote, because they may have promised that to a leader
    /// before the restart. A promise under earlier settings counts as well.
    fn load_restart_wait(&mut self) -> Result<()> {
        assert!(self.peers.is_empty(), "the restart wait is known before any peer can vote");
        let config = &self.context.config;
        let tick = config.tick.get();
        let own = config.election_timeout();
        let known = state::promise(&*self.context.engines.raft)?;
        let longest = known.max(own);
        let ticks = longest.as_nanos().div_ceil(tick.as_nanos());
        self.context.restart_wait_ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        if longest > own {
            util::mark!("promises of other settings are kept after a restart");
            self.old_restart_wait_ticks = self.context.restart_wait_ticks;
        }
        if longest != known {
            let mut batch = WriteBatch::new();
            state::put_promise(&mut batch, longest);
            self.context.engines.raft.write(&batch, Durability::Synced)?;
        }
        Ok(())
    }

    /// Counts a tick. When the promises under earlier settings have ended, only the present settings count.
    fn tick_restart_wait(&mut self) {
        if self.old_restart_wait_ticks > 0 {
            self.old_restart_wait_ticks -= 1;
            if self.old_restart_wait_ticks == 0 {
                self.context.restart_wait_ticks = self.context.config.election_ticks;
                let own = self.context.config.election_timeout();
                state::put_promise(&mut self.out.batch, own);
            }
        }
    }

    /// Creates the peers of all regions on disk, and continues what a crash has interrupted.
    fn load(&mut self) -> Result<()> {
        let applying_states = state::applying_states(&*self.context.engines.kv)?;
        for (id, state) in state::region_states(&*self.context.engines.kv)? {
            if applying_states.contains_key(&id) {
                continue;
            }
            if state::is_tombstone(&state) {
                self.clear_after_tombstone(id, &state::region_of(&state))?;
                continue;
            }
            let region = state::region_of(&state);
            let Some(own) = region.peer_on_store(self.context.store).copied() else {
                let why = "it has no peer on this store";
                return Err(Error::corrupt("region state", id.get(), why));
            };
            if let Some(other) = self.index.overlapping(&region.start_key, &region.end_key).next() {
                let why = format!("its range overlaps region {}", other.id);
                return Err(Error::corrupt("region state", id.get(), why));
            }
            let storage = PeerStorage::load(self.context.engines.clone(), region.clone())?;
            let mut peer = Peer::new(&self.context, own, storage, Stage::Active, true)?;
            peer.measure_log(&self.context, &mut self.out)?;
            self.out.apply.push(peer.registration());
            self.index.put(&region);
            self.insert(peer);
        }
        for (_, applying) in applying_states {
            self.resume_install(applying)?;
        }
        info!(self.context.log, "store opened"; "regions" => self.peers.len());
        Ok(())
    }

    fn resume_install(&mut self, applying: ApplyingState) -> Result<()> {
        let region = applying.region.clone().unwrap_or_default();
        let id = region.region_id();
        let Some(own) = region.peer_on_store(self.context.store).copied() else {
            return Err(Error::corrupt("install marker", id.get(), "it has no peer on this store"));
        };
        let start = applying.clear_start.clone();
        let end = applying.clear_end.clone();
        let carried = applying.snapshot.clone().unwrap_or_default();
        let data = RaftSnapshotData::decode(carried.data.clone()).unwrap_or_default();
        // If the files are missing, the install reports it.
        let key = SnapKey::of(&carried, id.get());
        let files = self.context.snapshots.accept(key, &data).ok().map(|hold| (key, hold));
        self.reserve(id, Reservation { start, end }, files);
        let peer = Peer::resume_install(&self.context, applying, own, &mut self.out)?;
        self.insert(peer);
        Ok(())
    }

    /// Deletes the log of a removed peer, if a crash came before this deletion. The log may also belong to a
    /// newer peer that a message has created; then it stays.
    fn clear_after_tombstone(&mut self, id: RegionId, tombstone: &Region) -> Result<()> {
        let raft = &*self.context.engines.raft;
        if state::raft_state(raft, id)?.is_none() {
            return Ok(());
        }
        let owner: Option<Region> =
            state::load(raft, &crate::keys::raft_owner(id), "raft owner", id)?;
        let is_later = owner.is_some_and(|owner| {
            let peer = owner.peer_on_store(self.context.store).copied().unwrap_or_default();
            stale::is_newer_peer(peer, owner.epoch(), tombstone)
        });
        if !is_later {
            self.clear_log(id);
        }
        Ok(())
    }
}

// Raft messages and commands for the regions of this store.
impl RaftWorker {
    fn on_peer_message(&mut self, id: RegionId, message: PeerMsg) -> Result<()> {
        match message {
            PeerMsg::Raft(message) => self.on_raft_message(*message)?,
            PeerMsg::Snapshot { message, taken } => self.on_envelope(*message, taken)?,
            PeerMsg::Command { header, command, reply } => {
                self.on_command(id, &header, command, reply);
            }
            PeerMsg::Unreachable { peer: other } => {
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.node.report_unreachable(other);
                }
            }
            PeerMsg::SnapshotProgress { to } => {
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.on_snapshot_progress(&self.context, to);
                }
            }
            PeerMsg::SnapshotSent { to, key, delivered } => {
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.node.report_snapshot(to, delivered);
                    if !delivered {
                        debug!(self.context.log, "a snapshot did not arrive"; "to" => to, "index" => key.index);
                        // If the files are intact, the leader sends the same snapshot again: the receiver may
                        // have had no space for it.
                        let is_intact = self.context.snapshots.exists(key, Side::Built);
                        if !is_intact {
                            peer.node.storage_mut().forget_snapshot();
                        }
                    }
                }
            }
            PeerMsg::Status(reply) => {
                let status = self.peers.get(&id).map(|peer| Box::new(peer.status()));
                reply.respond(PeerStatusResult(status));
                return Ok(());
            }
        }
        self.dirty.insert(id);
        Ok(())
    }

    fn on_command(
        &mut self,
        id: RegionId,
        header: &Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return reply.respond(CommandResult(Err(RegionError::NotFound { region: id.get() })));
        };
        peer.stay_awake(&self.context);
        match peer.admit(header, &command).and_then(|()| self.slow_disk.admit(&command, &self.out))
        {
            Ok(()) => peer.begin(&self.context, Some(self.out.now), header, command, reply),
            Err(error) => reply.respond(CommandResult(Err(self.with_neighbours(error)))),
        }
    }

    /// Adds the neighbours of a changed region to the error for a client.
    fn with_neighbours(&self, error: RegionError) -> RegionError {
        let RegionError::EpochNotMatch { mut regions } = error else { return error };
        if let Some(region) = regions.first().cloned() {
            regions.extend(self.index.right_neighbour(&region).cloned());
            regions.extend(self.index.left_neighbour(&region).cloned());
        }
        RegionError::EpochNotMatch { regions }
    }

    pub(super) fn on_raft_message(&mut self, envelope: RaftMessage) -> Result<()> {
        let no_sender = Reply::from_fn(|_: SnapshotAccepted| ());
        self.on_envelope(envelope, no_sender)
    }

    /// The same; `taken` is answered if the message has a snapshot.
    fn on_envelope(&mut self, envelope: RaftMessage, taken: Reply<SnapshotAccepted>) -> Result<()> {
        if self.on_signal(&envelope)? {
            return Ok(());
        }
        let id = RegionId::new(envelope.region_id);
        let Some(from) = super::store::validate(&envelope, self.context.store) else {
            util::mark!("a malformed message between stores");
            return Ok(());
        };
        if self.drops_append(&envelope) {
            return Ok(());
        }
        let Some(peer) = self.peers.get_mut(&id) else { return self.on_unknown(envelope) };
        if envelope.is_ready_to_merge {
            peer.on_ready_to_merge(from, envelope.region_epoch.unwrap_or_default().version);
            self.advance_merge(id);
            return Ok(());
        }
        if envelope.is_tombstone {
            if stale::is_newer_removal(&envelope, peer.region(), peer.own()) {
                self.destroy(id, envelope.region_epoch.unwrap_or_default());
            }
            return Ok(());
        }
        let Some(message) = envelope.message.clone() else { return Ok(()) };
        let wants_vote = peer::wants_vote(&message);
        match stale::check_message(&envelope, peer.region(), peer.own(), wants_vote) {
            Verdict::Fresh => {}
            Verdict::Ignore | Verdict::ForRemovedPeer | Verdict::LastMember => return Ok(()),
            Verdict::StaleSender => {
                let epoch = peer.region().epoch();
                self.send_tombstone(&envelope, epoch);
                return Ok(());
            }
            Verdict::OwnIsRemoved => {
                self.destroy(id, envelope.region_epoch.unwrap_or_default());
                return Ok(());
            }
        }
        if !peer.stage.takes_messages() {
            return Ok(());
        }
        peer.check_no_entries_lost(&envelope, &message)?;
        peer.negotiate_hibernation(&self.context, &message, envelope.sleep_index)?;
        if let Some(snapshot) = &message.snapshot {
            if !peer.could_use_snapshot(snapshot.index()) {
                // The snapshot is a duplicate, or late. If the leader learned that it was not accepted, it
                // would send it forever.
                taken.respond(SnapshotAccepted(true));
                return Ok(());
            }
            // The region worker checks the files first. While it does so, further snapshots are dropped.
            if !self.holds.contains_key(&id) && self.admit_snapshot(id, snapshot) {
                self.out
                    .region
                    .push(RegionTask::CheckSnapshot { message: Box::new(envelope), taken });
            }
            return Ok(());
        }
        self.step(id, from, message)
    }

    fn step(
        &mut self,
        id: RegionId,
        from: PeerRecord,
        message: proto::eraftpb::Message,
    ) -> Result<()> {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.cache_peer(from);
            peer.step(message)?;
            self.dirty.insert(id);
        }
        Ok(())
    }
}

// The reports of the other workers.
impl RaftWorker {
    fn on_completion(&mut self, completion: Completion) -> Result<()> {
        match completion {
            Completion::Persisted => self.on_persisted()?,
            Completion::Probed => self.probes.finish(),
            Completion::Applied(reports) => {
                reports.into_iter().try_for_each(|applied| self.on_applied(applied))?;
            }
            Completion::ApplierStopped { region, applying } => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.on_applier_stopped(applying, &mut self.out)?;
                    self.dirty.insert(region);
                }
            }
            Completion::Destroyed { region, peer } => {
                if self.peers.get(&region).is_some_and(|known| known.own() == peer) {
                    self.remove_peer(region);
                } else {
                    util::mark!("a peer that was removed twice");
                }
            }
            Completion::HashWanted { index, view } => {
                // Only one hash is computed at a time, because any client may request hashes, and other tasks
                // must not wait for them.
                if self.is_hashing {
                    util::mark!("a hash is requested while another is computed");
                } else {
                    self.is_hashing = true;
                    self.out.region.push(RegionTask::Hash { index, view });
                }
            }
            Completion::Hashed { region, found } => {
                assert!(self.is_hashing, "one hash is computed at a time");
                self.is_hashing = false;
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.hash = Some(found);
                }
            }
            Completion::SnapshotBuilt { region, snapshot } => {
                if self.touch(region).is_some()
                    && let Some(peer) = self.peers.get_mut(&region)
                {
                    peer.node.storage_mut().snapshot_built(snapshot);
                }
            }
            Completion::SnapshotChecked { message, is_intact, taken } => {
                let is_taken = self.on_snapshot_checked(*message, is_intact)?;
                taken.respond(SnapshotAccepted(is_taken));
            }
            Completion::SnapshotInstalled { region, installed } => {
                self.on_installed(region, installed);
            }
            Completion::SizeKnown { region, epoch, size, split_key } => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.on_size_known(&self.context, epoch, size, split_key, &mut self.out);
                }
            }
            Completion::SizeUnknown { region } => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.check_failed();
                }
            }
            Completion::SplitIds { region, epoch, key, ids } => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.on_split_ids(&self.context, epoch, key, ids);
                    self.dirty.insert(region);
                }
            }
            Completion::Membership { region, current } => self.on_membership(region, current),
            Completion::Failed(why) => return Err(Error::Worker(why)),
        }
        Ok(())
    }

    /// Marks a peer as changed in this turn, if it exists.
    fn touch(&mut self, id: RegionId) -> Option<RegionId> {
        self.peers.contains_key(&id).then(|| {
            self.dirty.insert(id);
            id
        })
    }

    fn on_applied(&mut self, applied: Applied) -> Result<()> {
        let id = applied.region;
        let Some(peer) = self.peers.get_mut(&id) else { return Ok(()) };
        let store_effects = peer.on_applied(&self.context, applied, &mut self.out)?;
        self.dirty.insert(id);
        for store_effect in store_effects {
            match store_effect {
                StoreEffect::RegionChanged(region) => self.index.put(&region),
                StoreEffect::NewSplitRegion { right, campaigns, written } => {
                    self.create_split_peer(&right, campaigns, written)?;
                }
                StoreEffect::Merge { region, absorbed } => self.on_merge_step(&region, absorbed),
                StoreEffect::Destroyed => drop(self.remove_peer(id)),
            }
        }
        Ok(())
    }

    /// Creates the peer of the right part of a split. A message may have created this peer before, without
    /// data.
    fn create_split_peer(&mut self, right: &Region, campaigns: bool, written: u64) -> Result<()> {
        let id = right.region_id();
        let Some(own) = right.peer_on_store(self.context.store).copied() else { return Ok(()) };
        if let Some(known) = self.peers.get(&id)
            && matches!(known.stage, Stage::Destroying)
        {
            util::mark!("the right part of a split is being removed already");
            return Ok(());
        }
        // If the peer existed without data, its votes are saved. But it may also have responded to a
        // leader's heartbeat, which promises not to vote for a while, and the new peer does not remember
        // that. So it waits like a restarted peer. A peer that has responded to any message has written its
        // term, so it has a raft state, also after a restart.
        let saved = self.inherit_raft_state(id)?;
        let has_promised = saved.is_some();
        let storage = PeerStorage::load_with(self.context.engines.clone(), right.clone(), saved)?;
        let mut peer = Peer::new(&self.context, own, storage, Stage::Active, has_promised)?;
        peer.set_written_before_split(written);
        self.out.apply.push(peer.registration());
        if campaigns {
            peer.node.campaign().map_err(peer::at(id))?;
        }
        self.index.put(right);
        self.insert(peer);
        for request in self.pending_votes.take(id) {
            self.on_raft_message(request)?;
        }
        Ok(())
    }

    fn on_installed(&mut self, id: RegionId, installed: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if let Some(region) = peer.on_installed(installed, &mut self.out) {
            self.release(id);
            self.index.put(&region);
        }
        self.dirty.insert(id);
    }

    /// Handles the scheduler's response to a peer without a leader.
    fn on_membership(&mut self, id: RegionId, current: Option<Region>) {
        let (Some(peer), Some(current)) = (self.peers.get(&id), current) else { return };
        if current.region_id() != id {
            return self.on_successor(id, &current);
        }
        // The scheduler may not know the membership change yet that has created this peer.
        let is_newer = current.epoch().conf_ver > peer.known_conf_ver();
        if is_newer && !current.peers.contains(&peer.own()) {
            util::mark!("the scheduler reports that a peer was removed");
            self.destroy(id, current.epoch());
        }
    }

    /// Passes a snapshot to Raft, after its files were checked, if the peer has not changed meanwhile.
    /// Returns whether Raft has seen the snapshot.
    fn on_snapshot_checked(&mut self, envelope: RaftMessage, is_intact: bool) -> Result<bool> {
        let id = RegionId::new(envelope.region_id);
        let own = self.peers.get(&id).filter(|peer| peer.stage.takes_messages()).map(Peer::own);
        let is_for_own = own.is_some() && own == envelope.to_peer;
        let key = snapshot_key(&envelope);
        let (Some(from), Some(message)) = (envelope.from_peer, envelope.message) else {
            return Ok(false);
        };
        if is_intact && is_for_own {
            self.stepped_snapshots.push(id);
            self.step(id, from, message)?;
            return Ok(true);
        }
        self.release_snapshot(id, key);
        Ok(false)
    }
}

/// Returns the snapshot of a message, if it has one.
fn snapshot_key(envelope: &RaftMessage) -> Option<SnapKey> {
    let carried = envelope.message.as_ref()?.snapshot.as_ref()?;
    Some(SnapKey::of(carried, envelope.region_id))
}

impl Drop for RaftWorker {
    fn drop(&mut self) {
        // A reader that still holds a view must not find a lease in it.
        for id in self.peers.keys() {
            self.context.router.withdraw(*id);
        }
    }
}
