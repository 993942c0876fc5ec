//! The entry point of a store: it routes messages to regions, and serves reads under a lease.
//!
//! Any thread may use a [`Router`]. It knows the regions of the store from a list that the raft thread
//! updates, which is the only state that the threads share. A message for an unknown region goes to the store
//! itself. A command for an unknown region is rejected immediately.
//!
//! # Reads under a lease
//!
//! For each region, the raft thread publishes a [`ReadDelegate`]: the region, its leader and the leader's term. If this
//! store's peer is the leader, the delegate also has the end of its *lease*, until which no other peer can become leader.
//! A reader checks the delegate, takes a snapshot of the engine, and checks the delegate again:
//!
//! ```text
//!   first: lease valid, term 7       then: the same term, epoch, and a lease that is still valid
//!          |                                 |
//!   -------+------------ snapshot -----------+-------> served without another thread
//! ```
//!
//! The second check proves that no other peer was leader until a moment after the snapshot, so no other store can have
//! newer writes. The first check proves that the snapshot contains all writes of earlier leaders: the raft thread
//! publishes a lease only after the peer has applied them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use engine::Engine;
use parking_lot::RwLock;
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::{Fitness, RaftMessage};
use proto::{PeerId, RegionId, StoreId, Timestamp};
use util::clock::{Clock, Instant};
use util::reply::Reply;
use util::worker::Tasks;

use crate::error::RegionError;
use crate::message::{
    Command, CommandResponse, CommandResult, Header, PeerMsg, PeerStatusResult, Probed,
    RegionSnapshot, ReplicaPage, SnapshotAccepted, StoreMsg,
};
use crate::snapshot::SnapKey;
use crate::traffic::{RegionTraffic, Traffic};

/// The state of a region that any thread may read.
#[derive(Clone, Debug)]
pub struct ReadDelegate {
    /// The region.
    pub region: Arc<Region>,
    /// This store's peer.
    pub peer: Peer,
    /// The term of the peer.
    pub term: u64,
    /// The leader, as far as the peer knows.
    pub leader: Option<Peer>,
    /// The end of the lease, until which the peer may serve reads without its followers.
    pub lease_until: Option<Instant>,
    /// The last index of the log, if the peer has applied all of it and the region is not part of a merge.
    pub settled_at: Option<u64>,
}

impl ReadDelegate {
    fn has_lease(&self, now: Instant) -> bool {
        self.lease_until.is_some_and(|until| now < until)
    }
}

/// A message to the raft thread.
#[derive(Debug)]
pub enum Inbound {
    /// A message to the peer of a region.
    Peer(RegionId, PeerMsg),
    /// A message to the store itself.
    Store(StoreMsg),
}

/// The result of a read without the raft thread.
#[derive(Debug)]
pub enum LocalRead {
    /// The response.
    Served(Result<RegionSnapshot, RegionError>),
    /// There is no lease. The caller must send a [`Command::Read`].
    Ask,
}

/// Routes commands and messages to the regions of the store.
#[derive(Clone)]
pub struct Router(Arc<Shared>);

struct Shared {
    store: StoreId,
    kv: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
    inbox: Tasks<Inbound>,
    dropped: AtomicUsize,
    slots: RwLock<BTreeMap<RegionId, Arc<Slot>>>,
    is_caught_up: AtomicBool,
    has_lost_reports: AtomicBool,
    has_corrupt_snapshot: AtomicBool,
    is_almost_full: Arc<AtomicBool>,
    is_drained: AtomicBool,
    fitness: RwLock<Fitness>,
    safe_point: AtomicU64,
}

/// The state of a region that the threads share.
struct Slot {
    delegate: RwLock<ReadDelegate>,
    traffic: Traffic,
    records_written: AtomicU64,
}

impl Slot {
    fn delegate(&self) -> ReadDelegate {
        self.delegate.read().clone()
    }
}

impl Router {
    /// Creates a router without regions. The raft thread receives from the other end of `inbox`.
    pub(crate) fn new(
        store: StoreId,
        kv: Arc<dyn Engine>,
        clock: Arc<dyn Clock>,
        inbox: Tasks<Inbound>,
    ) -> Self {
        let slots = RwLock::default();
        let is_caught_up = AtomicBool::new(false);
        let safe_point = AtomicU64::new(0);
        let dropped = AtomicUsize::new(0);
        Router(Arc::new(Shared {
            store,
            kv,
            clock,
            inbox,
            dropped,
            slots,
            is_caught_up,
            has_lost_reports: AtomicBool::new(false),
            has_corrupt_snapshot: AtomicBool::new(false),
            is_almost_full: Arc::default(),
            is_drained: AtomicBool::new(false),
            fitness: RwLock::default(),
            safe_point,
        }))
    }

    /// Returns the id of the store.
    pub fn store(&self) -> StoreId {
        self.0.store
    }

    /// Sends a command to its region. The reply always gets a response.
    pub fn command(&self, header: Header, command: Command, reply: Reply<CommandResult>) {
        if let Err(error) = self.check_store(&header) {
            return reply.respond(CommandResult(Err(error)));
        }
        let Some(slot) = self.slot(header.region) else {
            let region = header.region.get();
            return reply.respond(CommandResult(Err(RegionError::NotFound {
                region: RegionId::new(region),
            })));
        };
        slot.traffic.count(&header, &command);
        let region = header.region;
        let inbound = Inbound::Peer(region, PeerMsg::Command { header, command, reply });
        // The caller never waits for room in the queue. A command that does not fit was certainly not executed, so
        // its client may safely send it again.
        if let Err(rejected) = self.0.inbox.try_send(inbound) {
            let why = if rejected.is_full() {
                "too many commands wait for the raft thread"
            } else {
                "the store is stopping"
            };
            if let Inbound::Peer(_, PeerMsg::Command { reply, .. }) = rejected.into_task() {
                reply.respond(CommandResult(Err(RegionError::Busy(why))));
            }
        }
    }

    /// Serves a read if the leader has a lease.
    pub fn read(&self, header: &Header) -> LocalRead {
        self.read_between(header, || ())
    }

    /// Like `read`, with a test hook between the two checks.
    pub(crate) fn read_between(&self, header: &Header, meanwhile: impl FnOnce()) -> LocalRead {
        if let Err(error) = self.check_store(header) {
            return LocalRead::Served(Err(error));
        }
        let Some(slot) = self.slot(header.region) else {
            let region = header.region.get();
            return LocalRead::Served(Err(RegionError::NotFound { region: RegionId::new(region) }));
        };
        // A lease is published only after the peer has applied the writes of all earlier leaders, so a snapshot
        // that is taken after this check contains those writes.
        let before = slot.delegate();
        if !before.has_lease(self.0.clock.now()) {
            return LocalRead::Ask;
        }
        // The raft thread finds out that the disk has failed. A reader only falls back to it.
        let Ok(snapshot) = self.0.kv.snapshot() else { return LocalRead::Ask };
        meanwhile();
        // This thread may have been paused for any length of time before it took the snapshot. Another peer may
        // have become leader meanwhile, so the lease is checked again, with a new reading of the clock.
        let after = slot.delegate();
        let is_unchanged =
            after.term == before.term && after.region.epoch() == before.region.epoch();
        if !is_unchanged || !after.has_lease(self.0.clock.now()) {
            util::mark!("lease ended during a read");
            return LocalRead::Ask;
        }
        if !is_meant_for(header, &after) {
            return LocalRead::Ask;
        }
        slot.traffic.count_read();
        LocalRead::Served(Ok(RegionSnapshot { region: after.region, term: after.term, snapshot }))
    }

    /// Receives a Raft message. If the queue is full, the message is dropped, and Raft sends it again.
    pub fn raft_message(&self, message: Box<RaftMessage>) {
        let region = RegionId::new(message.region_id);
        let inbound = if self.slot(region).is_some() {
            Inbound::Peer(region, PeerMsg::Raft(message))
        } else {
            Inbound::Store(StoreMsg::Raft(message))
        };
        if self.0.inbox.try_send(inbound).is_err() {
            self.0.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of Raft messages that were dropped since the last call.
    pub(crate) fn take_dropped(&self) -> usize {
        self.0.dropped.swap(0, Ordering::Relaxed)
    }

    /// Receives a message with a snapshot whose files have arrived. `taken` gets its response when the store has
    /// read the files. Until then, the leader sends nothing else to the peer.
    pub fn snapshot_arrived(&self, message: Box<RaftMessage>, taken: Reply<SnapshotAccepted>) {
        let region = RegionId::new(message.region_id);
        // If there is no peer, or the queue is full, dropping the reply responds that the snapshot was not
        // accepted.
        if self.slot(region).is_some() {
            let message = PeerMsg::Snapshot { message, taken };
            drop(self.0.inbox.try_send(Inbound::Peer(region, message)));
        }
    }

    /// Reports that the transport could not reach a peer.
    pub fn unreachable(&self, region: RegionId, peer: PeerId) {
        drop(self.0.inbox.try_send(Inbound::Peer(region, PeerMsg::Unreachable { peer })));
    }

    /// Reports that another chunk of a snapshot was sent, so that the leader does not time the snapshot out.
    pub fn snapshot_progress(&self, region: RegionId, to: PeerId) {
        let message = PeerMsg::SnapshotProgress { to };
        drop(self.0.inbox.try_send(Inbound::Peer(region, message)));
    }

    /// Reports whether the receiver has accepted a snapshot. If this report is lost, the leader contacts the
    /// follower again after a while.
    pub fn snapshot_sent(&self, region: RegionId, to: PeerId, key: SnapKey, delivered: bool) {
        let message = PeerMsg::SnapshotSent { to, key, delivered };
        drop(self.0.inbox.try_send(Inbound::Peer(region, message)));
    }

    /// Requests the status of a region's peer.
    pub fn peer_status(&self, region: RegionId, reply: Reply<PeerStatusResult>) {
        // If there is no peer, or the queue is full, dropping the reply responds `None`.
        if self.slot(region).is_some() {
            drop(self.0.inbox.try_send(Inbound::Peer(region, PeerMsg::Status(reply))));
        }
    }

    /// Requests a synced write through the Raft log and the apply worker. If a disk hangs, so does the reply.
    pub fn probe(&self, reply: Reply<Probed>) {
        drop(self.0.inbox.try_send(Inbound::Store(StoreMsg::Probe(reply))));
    }

    /// Requests the progress of the replicas, from the region `start` on.
    pub fn list_replicas(&self, start: RegionId, reply: Reply<ReplicaPage>) {
        drop(self.0.inbox.try_send(Inbound::Store(StoreMsg::ListReplicas(start, reply))));
    }

    /// Returns the flag that the server sets while the disk is almost full. The store then evicts its leaders.
    pub fn almost_full(&self) -> &Arc<AtomicBool> {
        &self.0.is_almost_full
    }

    /// Tells the store whether an administrator has drained it. Other stores then give it no leaders.
    pub fn set_drained(&self, is_drained: bool) {
        self.0.is_drained.store(is_drained, Ordering::Relaxed);
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.0.is_drained.load(Ordering::Relaxed)
    }

    /// Tells the store whether it is fit to lead. An unfit store evicts its leaders.
    pub fn set_fitness(&self, fitness: Fitness) {
        *self.0.fitness.write() = fitness;
    }

    pub(crate) fn fitness(&self) -> Fitness {
        *self.0.fitness.read()
    }

    /// Returns whether a replica has lost its data, because a snapshot became corrupt after the replica had accepted it.
    pub fn has_corrupt_snapshot(&self) -> bool {
        self.0.has_corrupt_snapshot.load(Ordering::Relaxed)
    }

    pub(crate) fn report_corrupt_snapshot(&self) {
        self.0.has_corrupt_snapshot.store(true, Ordering::Relaxed);
    }

    /// Returns the published state of a region, if this store has the region.
    pub fn delegate(&self, region: RegionId) -> Option<ReadDelegate> {
        Some(self.slot(region)?.delegate())
    }

    /// Returns the published states of all regions of this store.
    pub fn delegates(&self) -> Vec<ReadDelegate> {
        let slots = self.0.slots.read();
        slots.values().map(|slot| slot.delegate()).collect()
    }

    /// Returns the published states of at most `limit` regions, from the id `start` on.
    pub fn delegates_from(&self, start: RegionId, limit: usize) -> Vec<ReadDelegate> {
        let slots = self.0.slots.read();
        slots.range(start..).take(limit).map(|(_, slot)| slot.delegate()).collect()
    }

    /// Returns the number of regions of this store.
    pub fn region_count(&self) -> usize {
        self.0.slots.read().len()
    }

    /// Makes all hibernated leaders send a region heartbeat soon, because the scheduler has missed some, or is new.
    pub fn resend_heartbeats(&self) {
        self.0.has_lost_reports.store(true, Ordering::Relaxed);
    }

    /// Whether a resend of the heartbeats was requested since the last call.
    pub(crate) fn take_resend_request(&self) -> bool {
        self.0.has_lost_reports.swap(false, Ordering::Relaxed)
    }

    /// Returns how many reads a region has had on this store. The peer does not see those that its lease has served.
    pub(crate) fn reads(&self, region: RegionId) -> u64 {
        self.slot(region).map_or(0, |slot| slot.traffic.reads())
    }

    /// Returns the traffic of the regions with the most requests since the last call, the hottest first. The second
    /// value is the number of other regions that have had requests.
    pub fn hottest(&self, regions_max: usize) -> (Vec<RegionTraffic>, usize) {
        let slots = self.0.slots.read();
        let new = slots.iter().filter_map(|(id, slot)| Some((slot.traffic.take_new()?, *id)));
        let mut new: Vec<(u64, RegionId)> = new.collect();
        drop(slots);
        new.sort_unstable_by_key(|(calls, _)| Reverse(*calls));
        let left_out = new.len().saturating_sub(regions_max);
        new.truncate(regions_max);
        let slots = new.into_iter().filter_map(|(_, id)| self.slot(id));
        (slots.map(|slot| slot.traffic.of(slot.delegate().region)).collect(), left_out)
    }

    /// Whether all regions of this store have had a leader and applied its entries, at some time since the
    /// start.
    pub fn is_caught_up(&self) -> bool {
        self.0.is_caught_up.load(Ordering::Relaxed)
    }

    /// Records that all regions have caught up.
    pub(crate) fn set_caught_up(&self) {
        self.0.is_caught_up.store(true, Ordering::Relaxed);
    }

    /// Returns the number of waiting messages and commands.
    pub fn waiting(&self) -> usize {
        self.0.inbox.len()
    }

    /// Returns the sending end of the raft thread's queue.
    pub(crate) fn inbox(&self) -> Tasks<Inbound> {
        self.0.inbox.clone()
    }

    /// Publishes the state of a region.
    pub(crate) fn publish(&self, region: RegionId, delegate: ReadDelegate) {
        if let Some(slot) = self.slot(region) {
            *slot.delegate.write() = delegate;
            return;
        }
        let traffic = Traffic::default();
        let records_written = AtomicU64::new(0);
        let slot = Slot { delegate: RwLock::new(delegate), traffic, records_written };
        self.0.slots.write().insert(region, Arc::new(slot));
    }

    /// Removes a region that this store no longer has.
    pub(crate) fn withdraw(&self, region: RegionId) {
        let slot = self.0.slots.write().remove(&region);
        // A reader may still hold the state.
        if let Some(slot) = slot {
            slot.delegate.write().lease_until = None;
        }
    }

    fn slot(&self, region: RegionId) -> Option<Arc<Slot>> {
        self.0.slots.read().get(&region).map(Arc::clone)
    }

    fn check_store(&self, header: &Header) -> Result<(), RegionError> {
        let actual = self.0.store.get();
        match header.peer {
            Some(peer) if peer.store_id != actual => Err(RegionError::StoreNotMatch {
                asked: peer.on_store(),
                actual: StoreId::new(actual),
            }),
            Some(_) | None => Ok(()),
        }
    }
}

/// The interface for garbage collection.
impl Router {
    /// Returns the [safe point](crate::safe_point). It holds for all snapshots that were taken before this call.
    pub fn safe_point(&self) -> Timestamp {
        self.0.safe_point.load(Ordering::SeqCst).into()
    }

    /// Raises the safe point in memory, and returns the new one. It never decreases.
    pub fn raise_safe_point(&self, safe_point: Timestamp) -> Timestamp {
        let before = self.0.safe_point.fetch_max(safe_point.get(), Ordering::SeqCst);
        safe_point.max(before.into())
    }

    /// Returns the locally applied data of a region, which may be stale.
    pub fn read_stale(&self, delegate: &ReadDelegate) -> engine::Result<RegionSnapshot> {
        let region = Arc::clone(&delegate.region);
        Ok(RegionSnapshot { region, term: delegate.term, snapshot: self.0.kv.snapshot()? })
    }

    /// Returns data that contains every entry that the peer had acknowledged at the time of `delegate`. Returns `None` if
    /// that is not certain.
    pub fn read_settled(&self, delegate: &ReadDelegate) -> Option<RegionSnapshot> {
        let index = delegate.settled_at?;
        let snapshot = self.read_stale(delegate).ok()?;
        // A removal or a Raft snapshot may have cleared the range meanwhile.
        let after = self.delegate(delegate.region.region_id())?;
        (after.peer.id == delegate.peer.id && after.settled_at == Some(index)).then_some(snapshot)
    }

    /// Returns the number of records that a region has put into the column family `write`, since this store started or
    /// got the region. A later snapshot contains all of them.
    pub fn records_written(&self, region: RegionId) -> u64 {
        self.slot(region).map_or(0, |slot| slot.records_written.load(Ordering::SeqCst))
    }

    /// Counts such records after they are written.
    pub(crate) fn count_records(&self, region: RegionId, records: u64) {
        if records > 0
            && let Some(slot) = self.slot(region)
        {
            slot.records_written.fetch_add(records, Ordering::SeqCst);
        }
    }
}

/// Whether a read is for this peer and this range. If not, the peer serves it, because the peer knows the
/// right error.
fn is_meant_for(header: &Header, delegate: &ReadDelegate) -> bool {
    let is_peer = header.peer.is_none_or(|peer| peer.id == 0 || peer.id == delegate.peer.id);
    is_peer && header.epoch.is_same_range_as(&delegate.region.epoch())
}

impl CommandResponse {
    /// Returns the snapshot in the response to a read.
    pub fn into_snapshot(self) -> Option<RegionSnapshot> {
        match self {
            CommandResponse::Read(snapshot) => Some(snapshot),
            CommandResponse::Written | CommandResponse::Admin(_) => None,
        }
    }
}
