//! Handling the reports of the other workers.

use proto::RegionId;
use proto::metapb::Region;
use proto::raft_serverpb::RaftMessage;
use util::Mutant;

use super::raft::{RaftWorker, snapshot_key};
use crate::error::{Error, Result};
use crate::message::{Applied, Completion, SnapshotAccepted};
use crate::peer::applied::StoreEffect;
use crate::peer::stage::Stage;
use crate::peer::{self, Peer};
use crate::state;
use crate::storage::PeerStorage;
use crate::task::RegionTask;

impl RaftWorker {
    pub(super) fn on_completion(&mut self, completion: Completion) -> Result<()> {
        match completion {
            Completion::Applied(reports) => {
                for applied in reports {
                    self.on_applied(applied)?;
                }
            }
            Completion::ApplierStopped { region, marker } => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.on_applier_stopped(marker, &mut self.out)?;
                    self.dirty.insert(region);
                }
            }
            Completion::Destroyed { region, peer } => {
                if self.peers.get(&region).is_some_and(|known| known.own() == peer) {
                    self.remove_peer(region)?;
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
                taken.answer(SnapshotAccepted(is_taken));
            }
            Completion::SnapshotInstalled { region, installed } => {
                self.on_installed(region, installed);
            }
            Completion::SizeKnown { region, epoch, size, split_key } => {
                if let Some(peer) = self.peers.get_mut(&region) {
                    peer.on_size_known(epoch, size, split_key, &mut self.out);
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
    pub(super) fn touch(&mut self, id: RegionId) -> Option<RegionId> {
        self.peers.contains_key(&id).then(|| {
            self.dirty.insert(id);
            id
        })
    }

    pub(super) fn on_applied(&mut self, applied: Applied) -> Result<()> {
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
                StoreEffect::Destroyed => self.remove_peer(id)?,
            }
        }
        Ok(())
    }

    /// Creates the peer of the right part of a split. A message may have created this peer before, without
    /// data.
    pub(super) fn create_split_peer(
        &mut self,
        right: &Region,
        campaigns: bool,
        written: u64,
    ) -> Result<()> {
        let id = right.region_id();
        let Some(own) = right.peer_on_store(self.context.store).copied() else { return Ok(()) };
        if let Some(known) = self.peers.get(&id)
            && matches!(known.stage, Stage::Destroying)
        {
            util::mark!("the right part of a split is being removed already");
            return Ok(());
        }
        // If the peer existed without data, its votes are on disk. But it may also have responded to a
        // leader's heartbeat, which promises not to vote for a while, and the new peer does not remember
        // that. So it waits like a restarted peer. A peer that has responded to any message has written its
        // term, so it has a raft state, also after a restart.
        let has_promised = if Mutant::SplitForgetsPromise.is_on() {
            self.peers.get(&id).is_some_and(|known| known.node.raft().leader().is_some())
        } else {
            state::raft_state(&*self.context.engines.raft, id)?.is_some()
        };
        let storage = PeerStorage::load(self.context.engines.clone(), right.clone())?;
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

    pub(super) fn on_installed(&mut self, id: RegionId, installed: bool) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if let Some(region) = peer.on_installed(installed, &mut self.out) {
            self.release(id);
            self.index.put(&region);
        }
        self.dirty.insert(id);
    }

    /// Handles the scheduler's answer to a peer without a leader.
    pub(super) fn on_membership(&mut self, id: RegionId, current: Option<Region>) {
        let (Some(peer), Some(current)) = (self.peers.get(&id), current) else { return };
        // The scheduler may not know the membership change yet that has created this peer.
        let is_newer = current.epoch().conf_ver > peer.known_conf_ver();
        if is_newer && !current.peers.contains(&peer.own()) {
            util::mark!("the scheduler reports that a peer was removed");
            self.destroy(id, current.epoch());
        }
    }

    /// Passes a snapshot to Raft, after its files were checked, if the peer has not changed meanwhile.
    /// Returns whether Raft has seen the snapshot.
    pub(super) fn on_snapshot_checked(
        &mut self,
        envelope: RaftMessage,
        is_intact: bool,
    ) -> Result<bool> {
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
