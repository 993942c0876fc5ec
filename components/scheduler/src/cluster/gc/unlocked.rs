//! The regions that a round need not scan. A scan is a read at the leader, which would wake every hibernated region.
//!
//! After the round has begun, each store lists its replicas that have applied their whole log and have no lock. A lock
//! that was committed earlier is in the logs of a majority. So if a majority is listed, one of these replicas has
//! applied the lock, and also its removal. For the same reason, that replica would show another epoch after a split or
//! a membership change. The scheduler's record of the region may be old.
//!
//! A prewrite with async commit fetches its timestamp before it reaches any log, and only its leader knows of it. So that
//! leader must be listed, too. If a majority is listed with the term of a listed leader, no later leader was elected before
//! the round began, and the writes of earlier ones can no longer succeed.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::StoreId;
use proto::metapb::{Peer, Region};
use proto::tinykvext::UnlockedReplica;

/// The lists of the stores, by store id. Each was requested after the round began, and is ordered by region id.
#[derive(Debug, Default)]
pub struct UnlockedReplicas(pub BTreeMap<StoreId, Vec<UnlockedReplica>>);

impl UnlockedReplicas {
    /// Returns the first user key after a region, if the round may continue there.
    pub fn skip(&self, region: &Region) -> Option<Bytes> {
        let listed = |peer: &Peer| self.find(region, peer);
        let term = region
            .peers
            .iter()
            .filter_map(listed)
            .filter(|it| it.is_leader)
            .map(|it| it.term)
            .max()?;
        let is_majority =
            region.has_majority(|peer| listed(peer).is_some_and(|it| it.term == term));
        is_majority.then(|| codec::boundary::first_key(&region.end_key).into())
    }

    fn find(&self, region: &Region, peer: &Peer) -> Option<&UnlockedReplica> {
        let list = self.0.get(&peer.on_store())?;
        let replica = &list[list.binary_search_by_key(&region.id, |it| it.region_id).ok()?];
        (replica.peer_id == peer.id && replica.region_epoch == region.region_epoch)
            .then_some(replica)
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::RegionEpoch;
    use proto::{PeerId, RegionId, StoreId};

    use super::*;

    #[test]
    fn a_round_skips_a_region_only_if_a_majority_of_its_epoch_has_no_lock() {
        let epoch = |version| Some(RegionEpoch { conf_ver: 1, version });
        let mut region = Region::new(RegionId::new(7), "", codec::boundary::at(b"m"));
        region.peers = (1..=3).map(|id| Peer::new(PeerId::new(id), StoreId::new(id))).collect();
        region.region_epoch = epoch(5);
        let list = |peer_id, version, term| {
            let is_leader = peer_id == 1;
            vec![UnlockedReplica {
                region_id: 7,
                peer_id,
                region_epoch: epoch(version),
                term,
                is_leader,
            }]
        };
        let skip_of = |store, first, second| {
            UnlockedReplicas([(StoreId::new(store), first), (StoreId::new(2), second)].into())
                .skip(&region)
        };
        let skip = |second| skip_of(1, list(1, 5, 9), second);
        assert_eq!(skip(list(2, 5, 9)), Some("m".into()));
        assert_eq!(skip(Vec::new()), None, "the other two may have a lock");
        assert_eq!(skip(list(2, 6, 9)), None, "a lock may be in the other part of a split");
        assert_eq!(skip(list(1, 5, 9)), None, "store 1 has responded at the address of store 2");
        assert_eq!(skip(list(2, 5, 10)), None, "store 3 may lead, and be about to write a lock");
        assert_eq!(skip_of(3, list(3, 5, 9), list(2, 5, 9)), None, "so may store 1");
    }
}
