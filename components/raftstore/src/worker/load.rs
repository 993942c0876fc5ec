//! Loading the state of a store at its start: peers, tombstones, and interrupted installs.

use engine::{Durability, WriteBatch};
use prost::Message as _;
use proto::RegionId;
use proto::metapb::Region;
use proto::raft_serverpb::RaftSnapshotData;
use slog::info;
use util::Mutant;

use super::raft::RaftWorker;
use crate::error::{Error, Result};
use crate::peer::Peer;
use crate::peer::stage::Stage;
use crate::peer::stale;
use crate::region_index::Reservation;
use crate::snapshot::SnapKey;
use crate::state::{self, InstallMarker};
use crate::storage::PeerStorage;

impl RaftWorker {
    /// Determines how long restarted peers must not vote, because they may have promised that to a leader
    /// before the restart. A promise under earlier settings counts as well.
    pub(super) fn load_restart_wait(&mut self) -> Result<()> {
        let config = &self.context.config;
        let (tick, own) = (config.tick.get(), config.election_timeout());
        let known = state::promise(&*self.context.engines.raft)?;
        let longest = if Mutant::RestartForgetsPromise.is_on() { own } else { known.max(own) };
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
    pub(super) fn tick_restart_wait(&mut self) {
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
    pub(super) fn load(&mut self) -> Result<()> {
        let markers = state::install_markers(&*self.context.engines.kv)?;
        for (id, state) in state::region_states(&*self.context.engines.kv)? {
            if markers.contains_key(&id) {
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
            let storage = PeerStorage::load(self.context.engines.clone(), region.clone())?;
            let peer = Peer::new(&self.context, own, storage, Stage::Active, true)?;
            self.out.apply.push(peer.registration());
            self.index.put(&region);
            self.insert(peer);
        }
        for (_, marker) in markers {
            self.resume_install(marker)?;
        }
        info!(self.context.log, "store opened"; "regions" => self.peers.len());
        Ok(())
    }

    pub(super) fn resume_install(&mut self, marker: InstallMarker) -> Result<()> {
        let region = marker.region.clone().unwrap_or_default();
        let id = region.region_id();
        let Some(own) = region.peer_on_store(self.context.store).copied() else {
            return Err(Error::corrupt("install marker", id.get(), "it has no peer on this store"));
        };
        let (start, end) = (marker.clear_start.clone(), marker.clear_end.clone());
        let carried = marker.snapshot.clone().unwrap_or_default();
        let data = RaftSnapshotData::decode(carried.data.clone()).unwrap_or_default();
        // If the files are missing, the install reports it.
        let key = SnapKey::of(&carried, id.get());
        let files = self.context.snapshots.accept(key, &data).ok().map(|hold| (key, hold));
        self.reserve(id, Reservation { start, end }, files);
        let peer = Peer::resume_install(&self.context, marker, own, &mut self.out)?;
        self.insert(peer);
        Ok(())
    }

    /// Deletes the log of a removed peer, if a crash came before this deletion. The log may also belong to a
    /// newer peer that a message has created; then it stays.
    pub(super) fn clear_after_tombstone(&mut self, id: RegionId, tombstone: &Region) -> Result<()> {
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
            self.clear_log(id)?;
        }
        Ok(())
    }
}
