//! The state of the peers, for tests and the simulation.

use proto::RegionId;
use proto::metapb::{Peer as PeerRecord, Region};
use raft::Storage as _;

use super::RaftWorker;
use crate::peer::Peer;
use crate::storage::PeerStorage;

impl RaftWorker {
    /// Returns the number of peers.
    pub fn peers(&self) -> usize {
        self.peers.len()
    }

    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self) {
        for peer in self.peers.iter() {
            let id = peer.region_id();
            peer.node.check_invariants();
            let storage = peer.storage();
            let truncated = storage.truncated().index;
            let applied = storage.applied_index();
            let last = storage.last_index();
            assert!(
                truncated <= applied && applied <= last,
                "region {id}: truncated {truncated} <= applied {applied} <= last {last}"
            );
        }
        for region in self.index.iter() {
            let peer = self.peers.get(region.region_id());
            assert!(peer.is_some(), "region {} of the index has no peer", region.id);
        }
    }

    /// Returns the regions with data on this store, in the order of their keys.
    pub fn regions(&self) -> Vec<Region> {
        self.index.iter().cloned().collect()
    }

    /// Returns the Raft node of each region.
    pub fn nodes(&self) -> impl Iterator<Item = (RegionId, &raft::RawNode<PeerStorage>)> {
        self.peers.iter().map(|peer| (peer.region_id(), &peer.node))
    }

    /// Returns the Raft status of each region.
    pub fn statuses(&self) -> Vec<(RegionId, PeerRecord, raft::Status)> {
        let status = |peer: &Peer| (peer.region_id(), peer.own(), peer.node.status());
        self.peers.iter().map(status).collect()
    }

    /// Returns the regions whose peers are hibernated.
    pub fn hibernated(&self) -> Vec<RegionId> {
        self.peers.iter().filter(|peer| peer.is_hibernated()).map(Peer::region_id).collect()
    }

    /// Returns the number of waiting commands and reads.
    pub fn waiting(&self) -> usize {
        self.peers.iter().map(Peer::waiting).sum()
    }
}
