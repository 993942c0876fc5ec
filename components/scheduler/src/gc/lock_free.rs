//! The regions that a round need not scan. A scan is a read at the leader, which would wake every hibernated region.
//!
//! After the round has begun, each store lists its replicas that have applied their whole log and have no lock. A lock
//! that was committed earlier is in the logs of a majority. So if a majority is listed, one of these replicas has
//! applied the lock, and also its removal. For the same reason, that replica would show another epoch after a split or
//! a membership change. The argument needs no leader, and the scheduler's record of the region may be old.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::StoreId;
use proto::metapb::{Peer, Region};
use proto::tinykvext::LockFreeReplica;

/// The lists of the stores, by store id. Each was requested after the round began, and is ordered by region id.
#[derive(Debug, Default)]
pub struct LockFree(pub BTreeMap<StoreId, Vec<LockFreeReplica>>);

impl LockFree {
    /// Returns the first user key after a region, if the round may continue there.
    pub fn skip(&self, region: &Region) -> Option<Bytes> {
        let is_majority = region.has_majority(|peer| self.lists(region, peer));
        is_majority.then(|| codec::boundary::first_key(&region.end_key).into())
    }

    fn lists(&self, region: &Region, peer: &Peer) -> bool {
        let Some(list) = self.0.get(&peer.on_store()) else { return false };
        let found = list.binary_search_by_key(&region.id, |replica| replica.region_id);
        found.is_ok_and(|at| {
            list[at].peer_id == peer.id && list[at].region_epoch == region.region_epoch
        })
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
        let list = |peer_id, version| {
            vec![LockFreeReplica { region_id: 7, peer_id, region_epoch: epoch(version) }]
        };
        let skip = |second| {
            LockFree([(StoreId::new(1), list(1, 5)), (StoreId::new(2), second)].into())
                .skip(&region)
        };
        assert_eq!(skip(list(2, 5)), Some("m".into()));
        assert_eq!(skip(Vec::new()), None, "the other two may have a lock");
        assert_eq!(skip(list(2, 6)), None, "a lock may be in the other part of a split");
        assert_eq!(skip(list(1, 5)), None, "store 1 has responded at the address of store 2");
    }
}
