//! Builds operators from steps.
//!
//! A leader is never removed. It first transfers the leadership to a follower on a healthy store, so that the
//! region has a leader that can complete the removal.

use proto::{PeerId, StoreId};

use super::operator::{Kind, Operator, Step};
use crate::cluster::ClusterView;
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// Transfers the leadership of a region to another store.
pub fn transfer_leader(
    desc: &'static str,
    region: &RegionInfo,
    to: StoreId,
    kind: Kind,
) -> Option<Operator> {
    let from = region.leader_store()?;
    let step = Step::TransferLeader { from, to };
    Some(Operator::new(desc, region, kind.union(Kind::LEADER), vec![step]))
}

/// Adds a peer to a region.
pub fn add_peer(
    desc: &'static str,
    region: &RegionInfo,
    store: StoreId,
    peer: PeerId,
    kind: Kind,
) -> Operator {
    let steps = vec![Step::AddPeer { store, peer }];
    Operator::new(desc, region, kind.union(Kind::REGION), steps)
}

/// Moves a peer to another store. Unlike with [`move_peer`](ClusterView::move_peer), the new peer leads if the old one did.
pub fn move_with_role(
    desc: &'static str,
    region: &RegionInfo,
    from: StoreId,
    to: StoreId,
    peer: PeerId,
    kind: Kind,
) -> Operator {
    let mut kind = kind.union(Kind::REGION);
    let mut steps = vec![Step::AddPeer { store: to, peer }];
    if region.leader_store() == Some(from) {
        kind = kind.union(Kind::LEADER);
        steps.push(Step::TransferLeader { from, to });
    }
    steps.push(Step::RemovePeer { store: from });
    Operator::new(desc, region, kind, steps)
}

impl ClusterView<'_> {
    /// Returns whether a balancer may move a peer that does not lag. The replica checker repairs other regions first.
    pub(super) fn is_movable(self, region: &RegionInfo) -> bool {
        region.meta.peers.len() == self.cluster.replicas()
            && region.is_healthy()
            && self.may_add_peer(region)
    }

    /// Returns the store of the follower that leads a region after its leader has been moved.
    pub(super) fn heir(self, region: &RegionInfo) -> Option<StoreId> {
        self.first_healthy(region.follower_stores(), region)
    }

    /// Removes a peer from a region. Returns `None` if the peer is the leader and no other peer can lead.
    pub fn remove_peer(
        self,
        desc: &'static str,
        region: &RegionInfo,
        store: StoreId,
        kind: Kind,
    ) -> Option<Operator> {
        let (transfer, moves_leader) = self.transfer_before_removal(region, store, None)?;
        let steps = transfer.into_iter().chain([Step::RemovePeer { store }]).collect();
        Some(Operator::new(desc, region, kind.union(moves_leader).union(Kind::REGION), steps))
    }

    /// Moves a peer of a region to another store: the new peer replaces the old one when it has the data.
    pub fn move_peer(
        self,
        desc: &'static str,
        region: &RegionInfo,
        from: StoreId,
        (to, peer): (StoreId, PeerId),
        kind: Kind,
    ) -> Option<Operator> {
        let (transfer, moves_leader) = self.transfer_before_removal(region, from, Some(to))?;
        let mut steps = vec![Step::AddPeer { store: to, peer }];
        if let Some(transfer) = transfer {
            // The transfer comes first if it can, because a leader cannot complete its own replacement.
            let needs_new_peer = transfer == Step::TransferLeader { from, to };
            if needs_new_peer {
                steps.push(transfer);
            } else {
                steps.insert(0, transfer);
            }
        }
        steps.push(Step::RemovePeer { store: from });
        Some(Operator::new(desc, region, kind.union(moves_leader).union(Kind::REGION), steps))
    }

    /// Returns the transfer that is necessary before the removal of the peer on `store`, if that peer is the
    /// leader. The new leader is a follower, or else the new peer.
    fn transfer_before_removal(
        self,
        region: &RegionInfo,
        store: StoreId,
        new: Option<StoreId>,
    ) -> Option<(Option<Step>, Kind)> {
        if region.leader_store() != Some(store) {
            return Some((None, Kind::default()));
        }
        let candidates = region.follower_stores().into_iter().chain(new);
        let to = self.first_healthy(candidates, region)?;
        Some((Some(Step::TransferLeader { from: store, to }), Kind::LEADER))
    }

    /// Returns the first known store that is healthy, or else the first known store.
    pub fn first_healthy(
        self,
        stores: impl IntoIterator<Item = StoreId>,
        region: &RegionInfo,
    ) -> Option<StoreId> {
        let is_known = |id: &StoreId| self.cluster.stores.get(*id).is_some();
        let known: Vec<StoreId> = stores.into_iter().filter(is_known).collect();
        let is_healthy = |&&id: &&StoreId| {
            let is_peer_healthy =
                region.peer_on(id).is_none_or(|peer| region.is_peer_healthy(peer.peer_id()));
            let store = self.cluster.stores.get(id);
            let can_lead = |store: &Store| {
                store.is_up() && !store.is_drained() && store.has_recent_heartbeat(self.now)
            };
            is_peer_healthy && store.is_some_and(can_lead)
        };
        // A leader does not transfer to a store that is less fit than its own.
        let is_slow = |id: &&StoreId| self.cluster.stores.get(**id).is_some_and(Store::is_slow);
        let healthy = known.iter().filter(is_healthy).min_by_key(is_slow);
        healthy.or(known.first()).copied()
    }

    /// Returns whether an administrator removes or drains a store.
    pub fn is_leaving(self, store: StoreId) -> bool {
        self.cluster.stores.get(store).is_some_and(|store| !store.is_up() || store.is_drained())
    }

    /// Returns whether a store has been removed. Its peers never get data.
    pub fn is_removed(self, store: StoreId) -> bool {
        self.cluster.stores.get(store).is_some_and(Store::is_tombstone)
    }

    /// Returns whether a store of the region is drained.
    pub fn has_drained_store(self, region: &RegionInfo) -> bool {
        let is_drained = |id: StoreId| self.cluster.stores.get(id).is_some_and(Store::is_drained);
        region.stores().any(is_drained)
    }
}
