//! Quorum checks for membership changes.
//!
//! A peer is *reliable* if its store sends heartbeats and is not drained, the peer responds to the leader, and it does
//! not need a snapshot. A drained store may stop at any time.
//!
//! A learner counts as a voter that is not reliable, because the leader may promote it at any time.

use proto::StoreId;
use proto::metapb::Peer;

use super::ClusterView;
use super::region::RegionInfo;
use super::stores::Store;

impl ClusterView<'_> {
    /// Returns the stores whose peers are reliable.
    pub fn reliable_stores(self, region: &RegionInfo) -> Vec<StoreId> {
        let may_rely_on =
            |store: &Store| store.has_recent_heartbeat(self.now) && !store.is_drained();
        let is_reliable = |peer: &&Peer| {
            let store = self.cluster.stores.get(peer.on_store());
            region.is_peer_healthy(peer.peer_id()) && store.is_some_and(may_rely_on)
        };
        region.meta.peers.iter().filter(is_reliable).map(Peer::on_store).collect()
    }

    /// Returns whether the region keeps a majority of reliable peers after the peer on `store` was removed from it.
    pub fn keeps_majority_without(self, region: &RegionInfo, store: StoreId) -> bool {
        if region.peer_on(store).is_some_and(|peer| region.meta.is_learner(peer.id)) {
            return true;
        }
        let remaining = region.stores().filter(|&other| other != store).count();
        let reliable = self.reliable_stores(region).into_iter().filter(|&other| other != store);
        reliable.count() > remaining / 2
    }

    /// Returns whether the region keeps its majority if a new voter fails.
    ///
    /// Otherwise the promotion would make the region depend on one more store. With an even number of
    /// peers, one more does not increase the majority. A region with a single peer has no choice.
    pub fn may_add_peer(self, region: &RegionInfo) -> bool {
        let peers = region.meta.peers.len();
        let increased_majority = peers.div_ceil(2) + 1;
        peers == 1
            || peers.is_multiple_of(2)
            || self.reliable_stores(region).len() >= increased_majority
    }

    /// Returns whether the peer on `store` may be replaced.
    ///
    /// A replacement needs only the current majority. But a region without a spare peer waits for its unreliable peers, if they
    /// may recover: the move could take the only free store, which their own repair needs more.
    pub fn may_replace_peer(self, region: &RegionInfo, store: StoreId) -> bool {
        if self.may_add_peer(region) {
            return true;
        }
        let reliable = self.reliable_stores(region);
        if !region.meta.has_majority(|peer| reliable.contains(&peer.on_store())) {
            return false;
        }
        if !reliable.contains(&store) {
            // This move is that repair.
            return true;
        }
        // A peer on a damaged store may lag for as long as its disk is full. If `store` is damaged too, then the disk on which
        // the region depends is filling up meanwhile.
        let unreliable = region.stores().filter(|other| !reliable.contains(other));
        unreliable.chain([store]).all(|it| self.cluster.stores.is_damaged(it))
    }
}
