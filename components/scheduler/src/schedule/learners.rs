//! Removes learners that will not become voters. The leader of a region promotes the others by itself.
//!
//! No majority needs a learner, so the scheduler does not wait `max-store-down-time` for one.

use proto::StoreId;
use proto::metapb::Peer;
use util::clock::Instant;

use super::ClusterView;
use crate::cluster::Cluster;
use crate::cluster::region::RegionInfo;

fn learners(region: &RegionInfo) -> impl Iterator<Item = &Peer> {
    region.meta.peers.iter().filter(|peer| region.meta.is_learner(peer.id))
}

impl Cluster {
    /// Remembers the stores of learners that are unresponsive, or whose operator is overdue. The latter respond, but may be
    /// unable to read the snapshots that they receive. Otherwise each new attempt of a repair would choose the same store.
    pub(crate) fn note_failing_learners(
        &mut self,
        region: &RegionInfo,
        is_overdue: bool,
        now: Instant,
    ) {
        let is_failing =
            |peer: &&Peer| is_overdue || region.peer_down_time(peer.peer_id()).is_some();
        for peer in learners(region).filter(is_failing) {
            if let Some(store) = self.stores.get_mut(peer.on_store()) {
                store.learner_failed_at = Some(now);
            }
        }
    }
}

impl ClusterView<'_> {
    /// Returns the store of a learner that is unresponsive, or whose store is down, full, damaged or leaving.
    pub(super) fn failed_learner(self, region: &RegionInfo) -> Option<StoreId> {
        let has_failed = |peer: &&Peer| {
            let store = self.cluster.stores.get(peer.on_store());
            region.peer_down_time(peer.peer_id()).is_some()
                || self.is_leaving(peer.on_store())
                || store.is_some_and(|store| {
                    store.is_disconnected(self.now) || !store.has_space() || store.is_damaged
                })
        };
        learners(region).find(has_failed).map(Peer::on_store)
    }

    /// Returns the store of a learner that has failed or is surplus. A voter must never be removed instead.
    pub(super) fn removable_learner(self, region: &RegionInfo) -> Option<StoreId> {
        let has_surplus =
            region.meta.replacement.is_some() || region.meta.peers.len() > self.cluster.replicas();
        let surplus = if has_surplus { learners(region).last() } else { None };
        self.failed_learner(region).or(surplus.map(Peer::on_store))
    }
}
