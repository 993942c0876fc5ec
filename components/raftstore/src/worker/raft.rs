//! The loop of the raft thread, which owns all peers of a store.
//!
//! In each turn, [`RaftWorker`] passes all waiting messages to the peers. Then it executes the effects of all
//! peers together: one write to the raft engine with one sync, and one round of messages. Messages that
//! arrive meanwhile belong to the next turn, so a busy store handles more messages with each sync.
//!
//! The worker never waits for another worker. If a queue is full, the worker offers the task again in the
//! next turn, or drops it if the task will be requested again.

use std::collections::{BTreeMap, BTreeSet};

use engine::{Durability, WriteBatch};
use proto::RegionId;
use proto::raft_serverpb::RaftMessage;
use proto::schedulerpb::StoreStats;
use slog::info;
use util::busy::Activity;
use util::clock::Instant;
use util::ticker::Duties;
use util::worker::{Queue, Tasks};

use super::pending_votes::PendingVotes;
use super::reports::Reports;
use crate::context::{Context, Outgoing};
use crate::error::Result;
use crate::message::{Completion, StoreMsg};
use crate::meters::{RaftMeters, number};
use crate::peer::Peer;
use crate::peer::stage::Stage;
use crate::region_index::{RegionIndex, Reservation};
use crate::router::Inbound;
use crate::snapshot::{SnapGuard, SnapKey};
use crate::state;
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
enum StoreDuty {
    Report,
    CollectSnapshots,
}

/// The owner of all peers of a store.
pub struct RaftWorker {
    pub(crate) context: Context,
    pub(crate) peers: BTreeMap<RegionId, Peer>,
    pub(super) index: RegionIndex,
    pub(super) pending_votes: PendingVotes,
    pub(super) inbox: Queue<Inbound>,
    pub(super) completions: Queue<Completion>,
    pub(super) workers: Workers,
    /// The peers that have changed in this turn.
    pub(crate) dirty: BTreeSet<RegionId>,
    /// The claims on the files of snapshots that are being checked or installed, so that they are not
    /// deleted.
    pub(crate) holds: BTreeMap<RegionId, (SnapKey, SnapGuard)>,
    /// The regions whose snapshot was passed to Raft in this turn. Raft may not have accepted it.
    pub(super) stepped_snapshots: Vec<RegionId>,
    pub(super) out: Outgoing,
    reports: Reports,
    duties: Duties<StoreDuty>,
    pub(crate) meters: RaftMeters,
    /// The time when the commands of this turn were admitted, until the batch is written.
    admitted: Option<Instant>,
    /// The region worker is computing a hash.
    pub(super) is_hashing: bool,
    /// The number of ticks until the last promise under earlier settings ends.
    pub(super) old_restart_wait_ticks: u32,
    /// The store accepts no leaders and no peers from the scheduler.
    is_busy: bool,
    pub(super) is_stopping: bool,
}

impl RaftWorker {
    /// Creates the worker, with a peer for each region on disk.
    pub(crate) fn new(
        context: Context,
        inbox: Queue<Inbound>,
        completions: Queue<Completion>,
        workers: Workers,
        meters: RaftMeters,
    ) -> Result<Self> {
        let mut duties = Duties::new()
            .every(context.ticks.store_heartbeat, StoreDuty::Report)
            .every(context.ticks.snapshot_gc, StoreDuty::CollectSnapshots);
        // The scheduler gives no peers to a store that has not sent a heartbeat.
        duties.run_early(StoreDuty::Report);
        let mut worker = RaftWorker {
            context,
            peers: BTreeMap::new(),
            index: RegionIndex::default(),
            pending_votes: PendingVotes::default(),
            inbox,
            completions,
            workers,
            dirty: BTreeSet::new(),
            holds: BTreeMap::new(),
            stepped_snapshots: Vec::new(),
            out: Outgoing::default(),
            reports: Reports::default(),
            duties,
            meters,
            admitted: None,
            is_hashing: false,
            old_restart_wait_ticks: 0,
            is_busy: false,
            is_stopping: false,
        };
        worker.load_restart_wait()?;
        worker.load()?;
        worker.schedule_tasks();
        Ok(worker)
    }

    pub(super) fn clear_log(&self, id: RegionId) -> Result<()> {
        let mut batch = WriteBatch::new();
        state::clear_raft(&mut batch, id);
        self.context.engines.raft.write(&batch, Durability::Synced)?;
        Ok(())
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
                Inbound::Store(StoreMsg::Raft(message)) => self.on_unknown(*message)?,
                Inbound::Store(StoreMsg::PrepareToStop) => {
                    self.is_busy = true;
                    self.report();
                }
                Inbound::Store(StoreMsg::Stop) => self.is_stopping = true,
            }
        }
        if arrived > 0 {
            self.meters.arrived.observe(arrived as u64);
            self.admitted = Some(self.meters.ended(&self.meters.admit, now));
        }
        self.handle_ready()
    }

    /// Counts a tick.
    pub fn tick(&mut self, now: Instant) -> Result<()> {
        self.out.now = now;
        for (id, peer) in &mut self.peers {
            peer.tick(&self.context, &mut self.out)?;
            self.dirty.insert(*id);
        }
        self.share_entry_memory();
        self.tick_restart_wait();
        for duty in self.duties.tick() {
            match duty {
                StoreDuty::Report => self.report(),
                StoreDuty::CollectSnapshots => self.out.region.push(RegionTask::CollectSnapshots),
            }
        }
        self.measure();
        self.handle_ready()
    }

    /// Updates the metrics that are measured once a tick.
    fn measure(&mut self) {
        let router = &self.context.router;
        let is_caught_up = router.is_caught_up() || self.peers.values().all(Peer::is_caught_up);
        if is_caught_up {
            router.set_caught_up();
        }
        let gauges = &self.meters.gauges;
        gauges.regions.set(number(self.peers.len()));
        gauges.leaders.set(number(self.peers.values().filter(|peer| peer.is_leader()).count()));
        gauges.installing.set(number(self.installing()));
        gauges.snapshots.set(number(self.context.snapshots.list().len()));
        gauges.inbox.set(number(self.inbox.len()));
        gauges.apply.set(number(self.workers.apply.len()));
        gauges.region.set(number(self.workers.region.len()));
        gauges.scheduler.set(number(self.workers.scheduler.len()));
    }

    fn installing(&self) -> usize {
        self.peers.values().filter(|peer| matches!(peer.stage, Stage::Installing)).count()
    }

    /// Releases the range and the files of a snapshot that will not be installed, unless they belong to
    /// another snapshot now.
    pub(super) fn release_snapshot(&mut self, id: RegionId, key: Option<SnapKey>) {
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

    pub(super) fn release(&mut self, id: RegionId) {
        self.index.release(id);
        self.holds.remove(&id);
    }

    /// Begins the removal of a peer. The apply worker writes the tombstone.
    pub(super) fn destroy(&mut self, id: RegionId, ended_by: proto::metapb::RegionEpoch) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if !peer.stage.may_be_destroyed() {
            return;
        }
        info!(self.context.log, "peer is being removed"; "region" => id.get());
        let own = peer.own();
        let tombstone = state::tombstone_region(peer.region(), own, ended_by);
        peer.stage = Stage::Destroying;
        peer.refuse_waiting();
        peer.publish(&self.context);
        self.out.apply.push(ApplyTask::Destroy { region: id, peer: own, tombstone });
    }

    /// Deletes the log of a removed peer, and the peer. The tombstone is on disk.
    pub(super) fn remove_peer(&mut self, id: RegionId) -> Result<()> {
        let Some(mut peer) = self.peers.remove(&id) else { return Ok(()) };
        peer.refuse_waiting();
        // A message may create a new peer of this region afterwards, whose log must not begin with these
        // entries.
        self.clear_log(id)?;
        self.index.remove(id);
        self.release(id);
        self.context.router.withdraw(id);
        self.dirty.remove(&id);
        Ok(())
    }

    /// Executes the effects of all peers together.
    fn handle_ready(&mut self) -> Result<()> {
        let dirty = std::mem::take(&mut self.dirty);
        let mut collected = Vec::with_capacity(dirty.len());
        for id in dirty {
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            if let Some(part) = peer.collect(&self.context, &mut self.out)? {
                collected.push((id, part));
            }
        }
        self.release_unused();
        let messages = std::mem::take(&mut self.out.messages);
        let has_sent = !messages.is_empty();
        self.send(messages);
        if has_sent {
            self.context.transport.flush();
        }
        self.write()?;
        for (id, part) in collected {
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            peer.finish(&mut self.out, part)?;
            peer.answer_reads(&self.context)?;
            if peer.node.has_ready() {
                self.dirty.insert(id);
            }
        }
        if let Some(oldest) = self.out.oldest_committed.take() {
            self.meters.ended(&self.meters.commit, oldest);
        }
        let persisted_messages = std::mem::take(&mut self.out.persisted_messages);
        if !persisted_messages.is_empty() {
            self.send(persisted_messages);
            self.context.transport.flush();
        }
        self.schedule_tasks();
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        if self.out.batch.is_empty() {
            self.admitted = None;
            return Ok(());
        }
        let before = self.meters.now();
        if let Some(admitted) = self.admitted.take() {
            self.meters.propose.observe(before.since(admitted));
        }
        self.meters.begin(Activity::Syncing, before);
        let durability = if self.out.must_sync { Durability::Synced } else { Durability::Unsynced };
        self.context.engines.raft.write(&self.out.batch, durability)?;
        let after = self.meters.ended(&self.meters.sync, before);
        self.meters.begin(Activity::Working, after);
        self.out.batch.clear();
        self.out.must_sync = false;
        Ok(())
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        for message in messages {
            let (region, to) =
                (RegionId::new(message.region_id), message.to_peer.unwrap_or_default());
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
    }

    /// Releases the ranges of snapshots that Raft has not accepted.
    fn release_unused(&mut self) {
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
    fn schedule_tasks(&mut self) {
        if !self.out.apply.is_empty() {
            let tasks = std::mem::take(&mut self.out.apply);
            if let Err(refused) = self.workers.apply.try_send(tasks) {
                // Each region limits the size of its unapplied entries, so this list cannot grow without end.
                self.out.apply = refused.into_task();
            }
        }
        for task in std::mem::take(&mut self.out.region) {
            if let Err(refused) = self.workers.region.try_send(task) {
                self.region_task_refused(refused.into_task());
            }
        }
        for task in std::mem::take(&mut self.out.scheduler) {
            self.reports.add(task);
        }
        self.reports.offer(&self.workers.scheduler);
    }

    fn region_task_refused(&mut self, task: RegionTask) {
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

    fn report(&mut self) {
        let count = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let stats = StoreStats {
            store_id: self.context.store.get(),
            region_count: count,
            applying_snap_count: u32::try_from(self.installing()).unwrap_or(u32::MAX),
            is_busy: self.is_busy,
            ..StoreStats::default()
        };
        self.out.scheduler.push(SchedulerTask::StoreHeartbeat(Box::new(stats)));
    }

    pub(super) fn send_now(&mut self, message: RaftMessage) {
        self.out.messages.push(message);
    }
}

/// Returns the snapshot of a message, if it has one.
pub(super) fn snapshot_key(envelope: &RaftMessage) -> Option<SnapKey> {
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
