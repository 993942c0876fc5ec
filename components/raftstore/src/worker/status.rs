//! The status of the peers, for tools, tests and the simulation.

use proto::RegionId;
use proto::metapb::{Peer as PeerRecord, Region};
use raft::Storage as _;

use super::raft::RaftWorker;
use crate::message::PeerStatus;
use crate::peer::Peer;
use crate::storage::PeerStorage;

impl Peer {
    /// Returns the status of the peer.
    pub(super) fn status(&self) -> PeerStatus {
        let status = self.node.status();
        let truncated = self.storage().truncated();
        let last_term = self.node.raft().log().term(status.last_index);
        PeerStatus {
            region: self.region().clone(),
            peer: self.own(),
            leader: self.leader(),
            last_term: last_term.unwrap_or(truncated.term),
            truncated,
            size: self.size(),
            hash: self.hash,
            raft: status,
        }
    }
}

impl RaftWorker {
    /// Returns the number of peers.
    pub fn peers(&self) -> usize {
        self.peers.len()
    }

    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self) {
        for (id, peer) in &self.peers {
            peer.node.check_invariants();
            assert_eq!(*id, peer.region_id(), "a peer stands under another region's id");
            let storage = peer.storage();
            let truncated = storage.truncated().index;
            let applied = storage.applied_index();
            let last = storage.last_index();
            assert!(
                truncated <= applied && applied <= last,
                "P1: region {id}: truncated {truncated} <= applied {applied} <= last {last}"
            );
        }
        for region in self.index.iter() {
            let peer = self.peers.get(&region.region_id());
            assert!(peer.is_some(), "region {} of the index has no peer", region.id);
        }
    }

    /// Returns the regions with data on this store, in the order of their keys.
    pub fn regions(&self) -> Vec<Region> {
        self.index.iter().cloned().collect()
    }

    /// Returns the Raft node of each region.
    pub fn nodes(&self) -> impl Iterator<Item = (RegionId, &raft::RawNode<PeerStorage>)> {
        self.peers.iter().map(|(id, peer)| (*id, &peer.node))
    }

    /// Returns the Raft status of each region.
    pub fn statuses(&self) -> Vec<(RegionId, PeerRecord, raft::Status)> {
        let status = |(id, peer): (&RegionId, &Peer)| (*id, peer.own(), peer.node.status());
        self.peers.iter().map(status).collect()
    }

    /// Returns the number of waiting commands and reads.
    pub fn waiting(&self) -> usize {
        self.peers.values().map(Peer::waiting).sum()
    }
}
