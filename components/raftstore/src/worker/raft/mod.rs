//! The loop of the raft thread, which owns all peers of a store.
//!
//! In each iteration, [`RaftWorker`] passes all waiting messages to the peers. Then it executes the effects of all
//! peers together: one round of messages, and one [`LogWrite`] with one sync, which its caller executes. What arrives
//! meanwhile shares the next write (group commit).
//!
//! The worker never waits for another worker. If a queue is full, the worker offers the task again in the
//! next iteration, or drops it if the task will be requested again.
//!
//! This file has the loop. `startup` loads the peers, `messages` routes what arrives from outside, `completions`
//! handles the results of other workers, and `inspect` shows the state to tests.
//!
//! # Invariants
//!
//! - **Persist first:** votes and acknowledgements leave, and entries are applied, only after their writes are synced.
//! - **No stale load:** no peer is loaded from the raft engine while a write of its region is pending.

mod completions;
#[cfg(any(test, feature = "testing"))]
mod inspect;
mod messages;
mod startup;

use proto::RegionId;
use proto::metapb::RegionEpoch;
use proto::raft_serverpb::RaftMessage;
use proto::schedulerpb::StoreStats;
use slog::info;
use util::clock::Instant;
use util::ticker::Schedule;
use util::worker::Queue;

use super::backlog::Backlog;
use super::dispatch::Dispatcher;
pub use super::dispatch::Workers;
use super::early_log_gc::EarlyLogGc;
use super::entry_memory;
use super::eviction::Eviction;
use super::hibernate::Hibernation;
use super::log_write::LogWrite;
use super::merge::{self, Merges};
use super::peers::Peers;
use super::pending_votes::PendingVotes;
use super::probe::{self, Probes};
use super::reservations::SnapshotReservations;
use super::restart_wait::RestartWait;
use crate::context::{Context, Outgoing};
use crate::error::Result;
use crate::message::{Completion, ReplicaPage, StoreMsg};
use crate::metrics::{RaftMetrics, number};
use crate::peer::stage::Stage;
use crate::peer::{self, Peer};
use crate::region_index::RegionIndex;
use crate::router::Inbound;
use crate::snapshot::SnapKey;
use crate::state;
use crate::task::{ApplyTask, RegionTask, SchedulerTask};

/// Maximum number of messages and commands in an iteration, so that the first of them does not wait too long for
/// the sync.
const BATCH_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreTick {
    Heartbeat,
    CollectSnapshots,
    ShareLogSpace,
}

/// How far a store has got with its shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ShutdownStage {
    Serving,
    /// The store accepts no leaders and no peers from the scheduler.
    Draining,
    Stopping,
}

/// The owner of all peers of a store.
pub struct RaftWorker {
    pub(crate) context: Context,
    pub(crate) peers: Peers,
    index: RegionIndex,
    inbox: Queue<Inbound>,
    completions: Queue<Completion>,
    out: Outgoing,
    dispatcher: Dispatcher,
    periodic: Schedule<StoreTick>,
    phase: ShutdownStage,
    hibernation: Hibernation,
    pub(crate) snapshots: SnapshotReservations,
    early_log_gc: EarlyLogGc,
    backlog: Backlog,
    eviction: Eviction,
    probes: Probes,
    pending_votes: PendingVotes,
    restart_wait: RestartWait,
    pub(crate) metrics: RaftMetrics,
}

impl RaftWorker {
    /// Returns the queues, so that the thread can wait for both.
    pub(crate) fn queues(&self) -> (&Queue<Inbound>, &Queue<Completion>) {
        (&self.inbox, &self.completions)
    }

    /// Whether there are new messages or changed peers.
    pub fn has_arrivals(&self) -> bool {
        !self.inbox.is_empty() || !self.completions.is_empty() || !self.peers.dirty().is_empty()
    }

    /// Whether there is anything to do, including tasks that did not fit into a queue.
    pub fn has_work(&self) -> bool {
        self.has_arrivals() || !self.out.apply.is_empty() || !self.out.region.is_empty()
    }

    /// Whether the store was asked to stop.
    pub fn is_stopping(&self) -> bool {
        self.phase == ShutdownStage::Stopping
    }

    /// Handles all waiting messages, and executes the effects. `now` must be a time before the iteration. After an
    /// error the store must stop, because it can no longer persist its state.
    pub fn run_once(&mut self, now: Instant) -> Result<()> {
        self.out.now = now;
        // There is no limit here: the number of completions is bounded by the number of tasks, and a completion
        // makes room for new tasks.
        while let Some(completion) = self.completions.try_take() {
            self.on_completion(completion)?;
        }
        let mut arrived = 0;
        while arrived < BATCH_MAX {
            let Some(inbound) = self.inbox.try_take() else { break };
            arrived += 1;
            match inbound {
                Inbound::Peer(region, message) => self.on_peer_message(region, message)?,
                Inbound::Store(StoreMsg::Raft(message)) => self.on_raft_message(*message)?,
                Inbound::Store(StoreMsg::Probe(reply)) => self.probes.request(reply),
                Inbound::Store(StoreMsg::ListReplicas(start, reply)) => {
                    reply.respond(ReplicaPage(Some(probe::list_replicas(
                        &self.peers,
                        &self.context,
                        start,
                    ))));
                }
                Inbound::Store(StoreMsg::PrepareToStop) => {
                    self.phase = self.phase.max(ShutdownStage::Draining);
                    self.send_store_heartbeat();
                }
                Inbound::Store(StoreMsg::Stop) => self.phase = ShutdownStage::Stopping,
            }
        }
        if arrived > 0 {
            self.metrics.on_admitted(arrived, now);
        }
        self.handle_ready()
    }

    /// Counts a tick of a store that has no thread to sample its disk.
    #[cfg(any(test, feature = "testing"))]
    pub fn tick_with_disk(&mut self, now: Instant) -> Result<()> {
        self.context.disk.tick(self.context.config.tick.get());
        self.tick(now)
    }

    /// Counts a tick.
    pub fn tick(&mut self, now: Instant) -> Result<()> {
        self.out.now = now;
        self.hibernation.tick(&mut self.peers, &mut self.context, &mut self.out)?;
        let dropped = self.context.router.take_dropped() + self.out.unpersisted.drop_excess();
        self.metrics.dropped.inc_by(dropped as u64);
        self.backlog.tick(&self.context);
        if self.eviction.tick(&self.context) {
            self.send_store_heartbeat();
        }
        self.eviction.evict_leaders(&mut self.peers, self.hibernation.leaders(), &self.context);
        self.probes.tick(&mut self.out);
        Merges::new(&mut self.peers, &self.context, &mut self.out).tick(&self.hibernation);
        self.hibernation.sweep(&mut self.peers, &self.context, &mut self.out);
        self.early_log_gc.tick(&mut self.peers, &self.hibernation, &self.context);
        entry_memory::share(&mut self.peers, &self.hibernation, &self.context.config);
        self.restart_wait.tick(&mut self.context, &mut self.out);
        for task in self.periodic.tick() {
            match task {
                StoreTick::Heartbeat => self.send_store_heartbeat(),
                StoreTick::ShareLogSpace => {
                    entry_memory::share_log_space(&mut self.peers, &self.context.config);
                }
                StoreTick::CollectSnapshots => self.out.region.push(RegionTask::CollectSnapshots),
            }
        }
        self.check_caught_up();
        self.measure();
        self.handle_ready()
    }

    /// Executes the effects of all peers together.
    fn handle_ready(&mut self) -> Result<()> {
        self.hibernation.wake_dirty(&self.peers);
        for id in self.peers.take_dirty() {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            if peer.handle_ready(&self.context, &mut self.out)? {
                self.peers.mark_dirty(id);
            }
        }
        // A peer whose Raft has accepted a snapshot is in one of these stages by now. Otherwise Raft has ignored
        // the snapshot, and no install will ever release its range.
        self.snapshots.release_ignored(|id| {
            let stage = self.peers.get(id).map(|peer| &peer.stage);
            matches!(stage, Some(Stage::Stopping(_) | Stage::Installing | Stage::Broken))
        });
        if let Some(oldest) = self.out.oldest_committed.take() {
            self.metrics.on_committed(oldest);
        }
        let messages = std::mem::take(&mut self.out.messages);
        self.send(messages);
        self.schedule_tasks();
        Ok(())
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        if messages.is_empty() {
            return;
        }
        for mut message in messages {
            self.eviction.stamp(&mut message);
            let region = RegionId::new(message.region_id);
            let to = message.to_peer.unwrap_or_default();
            let is_snapshot =
                message.message.as_ref().is_some_and(|inner| inner.snapshot.is_some());
            if self.context.transport.send(message).is_ok() {
                continue;
            }
            let Some(peer) = self.peers.get_mut(region) else { continue };
            if is_snapshot {
                // The leader sends this follower no entries while it waits for the outcome of a snapshot.
                peer.node.report_snapshot(to.id, false);
            }
            peer.node.report_unreachable(to.id);
        }
        self.context.transport.flush();
    }

    /// Offers the tasks to the other workers, and cancels those that are dropped.
    fn schedule_tasks(&mut self) {
        // Whoever waits for a dropped task must learn of that, or would never ask again.
        for task in self.dispatcher.offer(&mut self.out) {
            match task {
                RegionTask::BuildSnapshot(region) => {
                    if let Some(peer) = self.peers.get_mut(region) {
                        peer.node.storage_mut().snapshot_built(None);
                    }
                }
                RegionTask::CheckSize { region, .. } => {
                    if let Some(peer) = self.peers.get_mut(region.region_id()) {
                        peer.check_failed();
                    }
                }
                RegionTask::CheckSnapshot { message, .. } => {
                    self.snapshots
                        .release_if_for(RegionId::new(message.region_id), snapshot_key(&message));
                }
                RegionTask::Hash { data, .. } => {
                    if let Some(peer) = self.peers.get_mut(data.region.region_id()) {
                        peer.hash_wanted_at = 0;
                    }
                }
                RegionTask::Install(_)
                | RegionTask::DeleteLog { .. }
                | RegionTask::CollectSnapshots => {}
            }
        }
    }

    /// Whether a log write was started, and no iteration has seen its completion.
    pub fn is_writing(&self) -> bool {
        self.out.unpersisted.running.is_some()
    }

    /// Whether the next write can begin.
    pub(crate) fn has_write(&self) -> bool {
        !self.is_writing() && !self.out.batch.is_empty()
    }

    /// Returns the next write, unless one is in progress. The raft loop calls this after each iteration and each tick.
    pub fn take_write(&mut self) -> Option<LogWrite> {
        if !self.has_write() {
            self.metrics.on_no_write();
            return None;
        }
        self.metrics.on_write_begun();
        self.early_log_gc.on_write(self.out.batch.size_bytes());
        self.context.disk.begin_log_write(self.out.batch.size_bytes());
        self.out.unpersisted.running = Some(std::mem::take(&mut self.out.unpersisted.next));
        Some(LogWrite::new(&self.context, std::mem::take(&mut self.out.batch)))
    }

    /// Completes the next write immediately, for callers whose disks take no time. Returns whether there was one.
    #[cfg(any(test, feature = "testing"))]
    pub fn write_log(&mut self) -> Result<bool> {
        let Some(write) = self.take_write() else { return Ok(false) };
        write.write()?;
        self.on_persisted()?;
        self.schedule_tasks();
        Ok(true)
    }

    /// Runs the actions that have waited for the write in progress.
    fn on_persisted(&mut self) -> Result<()> {
        let done = self.out.unpersisted.running.take().expect("a write was in progress");
        self.send(done.messages);
        self.metrics.on_write_ended();
        self.out.region.extend(done.tasks);
        if done.has_probe {
            self.out.apply.push(ApplyTask::Probe);
        }
        for (id, number) in done.readies {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            peer.node.on_persisted(number).map_err(peer::at(id))?;
            if peer.node.has_ready() {
                self.peers.mark_dirty(id);
            }
        }
        Ok(())
    }

    /// Adds a peer, and publishes its state.
    pub(crate) fn insert(&mut self, mut peer: Peer) {
        peer.publish(&self.context);
        self.peers.insert(peer);
    }

    /// Begins the removal of a peer. The apply worker writes the tombstone.
    fn destroy(&mut self, id: RegionId, ended_by: RegionEpoch) {
        if ended_by.has_ended() && merge::waits_for_target(&self.peers, id) {
            // The region was merged, and the target on this store still needs its data to apply that merge.
            return;
        }
        let Some(peer) = self.peers.get_mut(id) else { return };
        if !peer.stage.may_be_destroyed() {
            // Either the removal has begun already, or an install is writing into the range and must end first.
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
    fn remove_peer(&mut self, id: RegionId) -> Option<Peer> {
        let mut peer = self.peers.remove(id)?;
        peer.reject_waiting();
        // A message may create a new peer of this region afterwards, whose log must not begin with these
        // entries.
        self.clear_log(id);
        self.index.remove(id);
        self.snapshots.release(id);
        self.context.router.withdraw(id);
        self.hibernation.on_peer_removed(id);
        Some(peer)
    }

    /// Deletes the log of a removed peer, after the pending writes of that peer.
    fn clear_log(&mut self, id: RegionId) {
        state::clear_raft(&mut self.out.batch, id);
        self.out.unpersisted.add(id);
    }

    fn merges(&mut self) -> Merges<'_> {
        Merges::new(&mut self.peers, &self.context, &mut self.out)
    }

    /// Sends a store heartbeat to the scheduler.
    pub(crate) fn send_store_heartbeat(&mut self) {
        let count = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let stats = StoreStats {
            store_id: self.context.store.get(),
            region_count: count,
            applying_snap_count: u32::try_from(self.installing()).unwrap_or(u32::MAX),
            is_busy: self.phase >= ShutdownStage::Draining,
            is_slow: !self.eviction.is_fit(),
            fitness: self.eviction.own().into(),
            ..StoreStats::default()
        };
        self.out.scheduler.push(SchedulerTask::StoreHeartbeat(Box::new(stats)));
    }

    /// Marks the store as caught up when, for the first time since its start, all its peers are.
    fn check_caught_up(&self) {
        let router = &self.context.router;
        if !router.is_caught_up()
            && !self.hibernation.has_queued()
            && self.hibernation.awake(&self.peers).all(Peer::is_caught_up)
        {
            router.set_caught_up();
        }
    }

    /// Updates the metrics that are measured once per tick.
    fn measure(&self) {
        let gauges = &self.metrics.gauges;
        let awake = self.hibernation.awake(&self.peers).count();
        gauges.regions.set(number(self.peers.len()));
        gauges.leaders.set(number(self.hibernation.leaders().len()));
        gauges.hibernated.set(number(self.peers.len() - awake));
        gauges.installing.set(number(self.installing()));
        gauges.snapshots.set(number(self.context.snapshots.list().len()));
        gauges.inbox.set(number(self.inbox.len()));
        self.dispatcher.measure(gauges);
    }

    fn installing(&self) -> usize {
        self.hibernation
            .awake(&self.peers)
            .filter(|peer| matches!(peer.stage, Stage::Installing))
            .count()
    }
}

/// Returns the snapshot of a message, if it has one.
fn snapshot_key(envelope: &RaftMessage) -> Option<SnapKey> {
    let carried = envelope.message.as_ref()?.snapshot.as_ref()?;
    Some(SnapKey::of(carried, RegionId::new(envelope.region_id)))
}

impl Drop for RaftWorker {
    fn drop(&mut self) {
        // A reader that still has a read delegate must not find a lease in it.
        for peer in self.peers.iter() {
            self.context.router.withdraw(peer.region_id());
        }
    }
}
