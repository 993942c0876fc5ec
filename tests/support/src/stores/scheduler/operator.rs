//! The operators of the simulated scheduler.

use std::fmt;

use proto::eraftpb::ConfChangeType;
use proto::metapb::{Peer, Region};
use raftstore::Admin;

/// An operator for one region. The scheduler repeats its command at every heartbeat until the
/// region is as requested.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operator {
    /// Adds this peer, and waits until it has caught up.
    AddPeer(Peer),
    /// Adds this peer as a learner. The leader does the rest.
    AddLearner(Peer),
    /// Adds a learner that replaces a voter. The leader does the rest.
    ReplacePeer {
        /// The voter.
        old: Peer,
        /// The new peer.
        new: Peer,
    },
    /// Removes this peer.
    RemovePeer(Peer),
    /// Transfers the leadership to this peer.
    TransferLeader(Peer),
}

impl Operator {
    /// Returns whether the region is as requested. `pending` are the peers that have not caught up.
    pub(super) fn is_done(&self, region: &Region, leader: Peer, pending: &[Peer]) -> bool {
        let has = |wanted: &Peer| region.peers.iter().any(|peer| peer.id == wanted.id);
        match self {
            Operator::AddPeer(peer) => has(peer) && !pending.iter().any(|other| other == peer),
            Operator::AddLearner(peer) => has(peer),
            Operator::ReplacePeer { old, new } => has(new) || !has(old),
            Operator::RemovePeer(peer) => !has(peer),
            Operator::TransferLeader(peer) => leader.id == peer.id,
        }
    }

    /// Returns the command for the leader, or `None` if a new peer only has to catch up.
    pub(super) fn command(&self, region: &Region) -> Option<Admin> {
        match *self {
            Operator::AddPeer(peer) if region.peers.iter().any(|other| other.id == peer.id) => None,
            Operator::AddPeer(peer) => {
                Some(Admin::ChangePeer { change: ConfChangeType::AddNode, peer })
            }
            Operator::AddLearner(peer) => {
                Some(Admin::ChangePeer { change: ConfChangeType::AddLearnerNode, peer })
            }
            Operator::ReplacePeer { old, new } => Some(Admin::ReplacePeer { old, new }),
            Operator::RemovePeer(peer) => {
                Some(Admin::ChangePeer { change: ConfChangeType::RemoveNode, peer })
            }
            Operator::TransferLeader(to) => Some(Admin::TransferLeader { to }),
        }
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, peer) = match self {
            Operator::AddPeer(peer) => ("add", peer),
            Operator::AddLearner(peer) => ("add as a learner", peer),
            Operator::ReplacePeer { old, .. } => ("replace", old),
            Operator::RemovePeer(peer) => ("remove", peer),
            Operator::TransferLeader(peer) => ("transfer the leadership to", peer),
        };
        write!(f, "{what} peer {} on store {}", peer.id, peer.store_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_peer_is_done_when_it_has_caught_up() {
        let [old, new] = [1, 2].map(|id| Peer { id, store_id: id });
        let operator = Operator::AddPeer(new);
        let mut region = Region::new(1.into(), "", "").with_peers([old]);
        assert!(operator.command(&region).is_some());
        region.peers.push(new);
        assert!(!operator.is_done(&region, old, &[new]) && operator.command(&region).is_none());
        assert!(operator.is_done(&region, old, &[]));
    }
}
