//! The scheduler declares a store a tombstone only if no region has a voter on it, because the
//! disk of a tombstone may be erased.
//!
//! It cannot rule out a learner: a change that it has sent long ago may still be committed. It removes such a learner
//! afterwards.

use proto::metapb::Region;

use super::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "a store that the scheduler declares a tombstone has no voter",
    source: "`Cluster::tombstone` in components/scheduler/src/cluster/mod.rs",
};

/// Checks that the scheduler may declare `store` a tombstone. `regions` are the current regions.
pub(crate) fn check<'a>(store: u64, regions: impl Iterator<Item = &'a Region>) -> Verdict {
    let is_on = |region: &&Region| region.voters().any(|peer| peer.store_id == store);
    let left: Vec<u64> = regions.filter(is_on).map(|region| region.id).collect();
    PROPERTY.require(left.is_empty(), || {
        format!("store {store} still has voters of the regions {left:?}")
    })
}

#[cfg(test)]
mod tests {
    use proto::metapb::Peer;

    use super::*;

    #[test]
    fn a_store_with_one_replica_is_not_empty() {
        let region =
            Region { id: 7, peers: vec![Peer { id: 1, store_id: 2 }], ..Region::default() };
        assert!(check(1, [&region].into_iter()).is_ok());
        assert!(check(2, [&region].into_iter()).is_err());
        let learning = Region { learners: vec![1], ..region };
        assert!(check(2, [&learning].into_iter()).is_ok());
    }
}
