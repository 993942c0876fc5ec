//! The start of a store: loads its peers, and completes what a crash has interrupted.

use prost::Message as _;
use proto::RegionId;
use proto::metapb::Region;
use proto::raft_serverpb::RaftSnapshotData;
use slog::info;
use util::ticker::Schedule;
use util::worker::Queue;

use super::{RaftWorker, ShutdownStage, StoreTick};
use crate::context::{Context, Outgoing};
use crate::error::{Error, Result};
use crate::message::Completion;
use crate::metrics::RaftMetrics;
use crate::peer::stage::Stage;
use crate::peer::{self, Peer, stale};
use crate::region_index::{RegionIndex, Reservation};
use crate::router::Inbound;
use crate::snapshot::SnapKey;
use crate::state::{self, ApplyingState};
use crate::storage::PeerStorage;
use crate::worker::backlog::Backlog;
use crate::worker::dispatch::{Dispatcher, Workers};
use crate::worker::early_log_gc::EarlyLogGc;
use crate::worker::eviction::Eviction;
use crate::worker::hibernate::Hibernation;
use crate::worker::peers::Peers;
use crate::worker::pending_votes::PendingVotes;
use crate::worker::probe::Probes;
use crate::worker::reservations::SnapshotReservations;
use crate::worker::restart_wait::RestartWait;

impl RaftWorker {
    /// Creates the worker, with a peer for each region on disk.
    pub(crate) fn new(
        mut context: Context,
        inbox: Queue<Inbound>,
        completions: Queue<Completion>,
        workers: Workers,
        metrics: RaftMetrics,
    ) -> Result<Self> {
        let mut periodic = Schedule::new()
            .every(context.ticks.store_heartbeat, StoreTick::Heartbeat)
            .every(context.ticks.log_gc, StoreTick::ShareLogSpace)
            .every(context.ticks.snapshot_gc, StoreTick::CollectSnapshots);
        // The scheduler gives no peers to a store that has not sent a heartbeat.
        periodic.run_early(StoreTick::Heartbeat);
        let restart_wait = RestartWait::load(&mut context)?;
        let mut worker = RaftWorker {
            context,
            peers: Peers::default(),
            index: RegionIndex::default(),
            inbox,
            completions,
            out: Outgoing::default(),
            dispatcher: Dispatcher::new(workers),
            periodic,
            phase: ShutdownStage::Serving,
            hibernation: Hibernation::default(),
            snapshots: SnapshotReservations::default(),
            early_log_gc: EarlyLogGc::default(),
            backlog: Backlog::default(),
            eviction: Eviction::default(),
            probes: Probes::default(),
            pending_votes: PendingVotes::default(),
            restart_wait,
            metrics,
        };
        worker.load()?;
        worker.hibernation.start(&mut worker.peers, &worker.context, &mut worker.out);
        worker.schedule_tasks();
        Ok(worker)
    }

    /// Lets each peer that is its region's only member campaign immediately, because there can be no other leader.
    pub(crate) fn campaign_where_alone(&mut self) -> Result<()> {
        let mut campaigning = Vec::new();
        for peer in self.peers.iter_mut() {
            if peer.region().peers.len() == 1 && peer.stage.takes_messages() {
                let id = peer.region_id();
                peer.node.campaign().map_err(peer::at(id))?;
                campaigning.push(id);
            }
        }
        for id in campaigning {
            self.peers.mark_dirty(id);
        }
        Ok(())
    }

    /// Creates the peers of all regions on disk, and continues what a crash has interrupted.
    fn load(&mut self) -> Result<()> {
        let applying_states = state::applying_states(&*self.context.engines.kv)?;
        for (id, state) in state::region_states(&*self.context.engines.kv)? {
            // The data of such a region is half replaced. Its peer is created below, where the snapshot is installed again.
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
                return Err(Error::corrupt("region state", id, why));
            };
            if let Some(other) = self.index.overlapping(&region.start_key, &region.end_key).next() {
                let why = format!("its range overlaps region {}", other.id);
                return Err(Error::corrupt("region state", id, why));
            }
            let storage = PeerStorage::load(self.context.engines.clone(), region.clone())?;
            let mut peer = Peer::new(&self.context, own, storage, Stage::Active, true)?;
            peer.log_gc.load(peer.node.storage(), &self.context, &mut self.out)?;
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
            return Err(Error::corrupt("applying state", id, "it has no peer on this store"));
        };
        let start = applying.clear_start.clone();
        let end = applying.clear_end.clone();
        let carried = applying.snapshot.clone().unwrap_or_default();
        let data = RaftSnapshotData::decode(carried.data.clone()).unwrap_or_default();
        // If the files are missing, the install reports it.
        let key = SnapKey::of(&carried, id);
        let files = self.context.snapshots.accept(key, &data).ok().map(|guard| (key, guard));
        self.snapshots.reserve(id, Reservation { start, end }, files);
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
