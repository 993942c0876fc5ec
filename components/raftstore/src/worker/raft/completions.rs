//! Handles the results of the other workers.

use proto::RegionId;
use proto::metapb::Region;
use proto::raft_serverpb::{RaftLocalState, RaftMessage};

use super::{RaftWorker, snapshot_key};
use crate::error::{Error, Result};
use crate::message::{Applied, Completion, SnapshotAccepted};
use crate::peer::applied::StoreEffect;
use crate::peer::stage::Stage;
use crate::peer::{self, Peer};
use crate::state;
use crate::storage::PeerStorage;
use crate::task::RegionTask;
use crate::worker::merge;

impl RaftWorker {
    pub(super) fn on_completion(&mut self, completion: Completion) -> Result<()> {
        match completion {
            Completion::Persisted => self.on_persisted()?,
            Completion::Probed => self.probes.finish(),
            Completion::Applied(reports) => {
                reports.into_iter().try_for_each(|applied| self.on_applied(applied))?;
            }
            Completion::ApplierStopped { region, applying } => {
                if let Some(peer) = self.peers.get_mut(region) {
                    peer.on_applier_stopped(applying, &mut self.out)?;
                    self.peers.mark_dirty(region);
                }
            }
            Completion::Destroyed { region, peer } => {
                // The store may already have a newer peer of the same region, which must stay.
                if self.peers.get(region).is_some_and(|known| known.own() == peer) {
                    self.remove_peer(region);
                } else {
                    util::mark!("a peer that was removed twice");
                }
            }
            Completion::HashWanted { index, data } => {
                if self.dispatcher.begin_hash() {
                    if let Some(peer) = self.peers.get_mut(data.region.region_id()) {
                        peer.hash_wanted_at = index;
                    }
                    self.out.region.push(RegionTask::Hash { index, data });
                } else {
                    util::mark!("too many hashes are requested");
                }
            }
            Completion::Hashed { region, found } => {
                self.dispatcher.end_hash();
                if let Some(peer) = self.peers.get_mut(region) {
                    peer.hash = Some(found);
                }
            }
            Completion::SnapshotBuilt { region, snapshot } => {
                if let Some(peer) = self.peers.get_mut(region) {
                    peer.node.storage_mut().snapshot_built(snapshot);
                    self.peers.mark_dirty(region);
                }
            }
            Completion::SnapshotChecked { message, is_intact, taken } => {
                let is_taken = self.on_snapshot_checked(*message, is_intact)?;
                taken.respond(SnapshotAccepted(is_taken));
            }
            Completion::SnapshotInstalled { region, installed } => {
                if !installed {
                    self.context.router.report_corrupt_snapshot();
                }
                self.on_installed(region, installed);
            }
            Completion::SizeKnown { region, epoch, size, split_key } => {
                if let Some(peer) = self.peers.get_mut(region) {
                    peer.on_size_known(&self.context, epoch, size, split_key, &mut self.out);
                }
            }
            Completion::SizeUnknown { region } => {
                if let Some(peer) = self.peers.get_mut(region) {
                    peer.check_failed();
                }
            }
            Completion::SplitIds { region, epoch, key, ids } => {
                if let Some(peer) = self.peers.get_mut(region) {
                    peer.on_split_ids(&self.context, epoch, key, ids);
                    self.peers.mark_dirty(region);
                }
            }
            Completion::Membership { region, current } => self.on_membership(region, current)?,
            Completion::Failed(why) => return Err(Error::Worker(why)),
        }
        Ok(())
    }

    fn on_applied(&mut self, applied: Applied) -> Result<()> {
        let id = applied.region;
        let Some(peer) = self.peers.get_mut(id) else { return Ok(()) };
        let store_effects = peer.on_applied(&self.context, applied, &mut self.out)?;
        self.peers.mark_dirty(id);
        for store_effect in store_effects {
            match store_effect {
                StoreEffect::RegionChanged(region) => self.index.put(&region),
                StoreEffect::NewSplitRegion { right, campaigns, written, was_too_large } => {
                    self.create_split_peer(&right, campaigns, written)?;
                    if was_too_large && let Some(peer) = self.peers.get_mut(right.region_id()) {
                        peer.check_size_soon();
                    }
                }
                StoreEffect::Merge { region, absorbed } => self.on_merge_step(&region, absorbed),
                StoreEffect::Destroyed => drop(self.remove_peer(id)),
            }
        }
        Ok(())
    }

    /// Updates the store after a region has applied a step of a merge. `absorbed` is the source after the last step.
    fn on_merge_step(&mut self, region: &Region, absorbed: Option<RegionId>) {
        if let Some(source) = absorbed {
            let source =
                self.remove_peer(source).expect("a source stays until its target has absorbed it");
            if let Some(target) = self.peers.get_mut(region.region_id()) {
                target.absorb(&source);
            }
        }
        self.index.put(region);
        self.merges().on_step(region);
    }

    /// Creates the active peer of the right part of a split, and adds it to the apply worker, the index and the peers.
    /// It starts an election if `campaigns` is set, and inherits the `written` bytes of the old region. It then gets
    /// the vote requests that have waited for it.
    ///
    /// A message may have created this peer before, without data. If that has left a raft state, in memory or on disk,
    /// the new peer inherits it, and waits before it votes, as a restarted one does.
    fn create_split_peer(&mut self, right: &Region, campaigns: bool, written: u64) -> Result<()> {
        let id = right.region_id();
        let Some(own) = right.peer_on_store(self.context.store).copied() else { return Ok(()) };
        if let Some(known) = self.peers.get(id)
            && matches!(known.stage, Stage::Destroying)
        {
            util::mark!("the right part of a split is being removed already");
            return Ok(());
        }
        // If the peer existed without data, its votes are saved. But it may also have responded to a
        // leader's heartbeat, which forbids it to vote for a while, and the new peer does not remember
        // that. So it waits like a restarted peer. A peer that has responded to any message has written its
        // term, so it has a raft state, also after a restart.
        let saved = self.inherit_raft_state(id)?;
        let needs_vote_guard = saved.is_some();
        let storage = PeerStorage::load_with(self.context.engines.clone(), right.clone(), saved)?;
        let mut peer = Peer::new(&self.context, own, storage, Stage::Active, needs_vote_guard)?;
        peer.set_written_before_split(written);
        self.out.apply.push(peer.registration());
        // The right part has no leader yet. Without this campaign, its keys would be unavailable for an election
        // timeout.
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

    /// Returns the raft state for a peer that a split creates, which may replace a peer without data.
    fn inherit_raft_state(&mut self, id: RegionId) -> Result<Option<RaftLocalState>> {
        if !self.out.unpersisted.contains(id) {
            return state::raft_state(&*self.context.engines.raft, id);
        }
        // The disk is behind, so the state comes from the replaced peer. The numbers of its Readies mean nothing
        // to the new Raft node, which must not be told that they are persisted.
        util::mark!("a split replaces a peer whose vote is not on disk");
        self.out.unpersisted.forget_readies(id);
        Ok(self.peers.get(id).map(|replaced| replaced.storage().raft_state()))
    }

    fn on_installed(&mut self, id: RegionId, installed: bool) {
        let Some(peer) = self.peers.get_mut(id) else { return };
        if let Some(region) = peer.on_installed(installed, &mut self.out) {
            // From now on the index keeps other regions out of the range. A broken peer keeps its reservation.
            self.snapshots.release(id);
            self.index.put(&region);
        }
        self.peers.mark_dirty(id);
    }

    /// Handles the scheduler's response to a peer without a leader.
    fn on_membership(&mut self, id: RegionId, current: Option<Region>) -> Result<()> {
        let (Some(peer), Some(current)) = (self.peers.get_mut(id), current) else { return Ok(()) };
        if current.region_id() != id {
            if merge::is_superseded(peer.known_region(), &current) {
                util::mark!("the scheduler reports that a region was merged");
                let ended = peer.known_region().epoch().ended();
                self.destroy(id, ended);
            }
            return Ok(());
        }
        // The scheduler may not know the membership change yet that has created this peer.
        let is_newer = current.epoch().conf_ver > peer.known_conf_ver();
        if is_newer && !current.peers.contains(&peer.own()) {
            util::mark!("the scheduler reports that a peer was removed");
            self.destroy(id, current.epoch());
            return Ok(());
        }
        peer.on_current_members(&current)?;
        self.peers.mark_dirty(id);
        Ok(())
    }

    /// Passes a snapshot to Raft, after its files were checked, if the peer has not changed meanwhile.
    /// Returns whether Raft has seen the snapshot.
    fn on_snapshot_checked(&mut self, envelope: RaftMessage, is_intact: bool) -> Result<bool> {
        let id = RegionId::new(envelope.region_id);
        // While the files were checked, the peer may have stopped, or a newer peer may have replaced it.
        let is_for_own = match self.peers.get(id) {
            Some(peer) => peer.stage.takes_messages() && envelope.to_peer == Some(peer.own()),
            None => false,
        };
        let key = snapshot_key(&envelope);
        let (Some(from), Some(message)) = (envelope.from_peer, envelope.message) else {
            return Ok(false);
        };
        if is_intact && is_for_own {
            self.snapshots.on_stepped(id);
            self.step(id, from, message)?;
            return Ok(true);
        }
        self.snapshots.release_if_for(id, key);
        Ok(false)
    }
}
