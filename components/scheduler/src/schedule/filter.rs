//! Store filters: decide which stores may be the source or the target of an operator.
//!
//! | | removed | leaving | drained | down for long | disconnected | no heartbeat since the start | busy |
//! |---|---|---|---|---|---|---|---|
//! | loses a leader | no | | | no | no | | |
//! | gets a leader | no | no | no | no | no | no | no |
//! | loses a peer | no | | | no | no | no | no |
//! | gets a peer | no | no | no | no | no | no | no |
//!
//! A store that is not fit gets no leader, except from a drain. It still gets peers, or repairs would stop when all disks are slow.
//! An almost full store gets neither.

use std::time::Duration;

use util::clock::Instant;

use crate::cluster::stores::Store;

/// The role of a store in an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreRole {
    /// The store loses a leader.
    LeaderSource,
    /// The store gets a leader.
    LeaderTarget,
    /// The store loses a peer.
    PeerSource,
    /// The store gets a peer.
    PeerTarget,
}

impl StoreRole {
    /// Returns whether the store may have this role.
    pub fn allows(self, store: &Store, now: Instant, down_max: Duration) -> bool {
        let is_lost = store.is_lost(now, down_max);
        let is_leaving = store.is_offline() || store.is_drained();
        let can_get =
            !is_lost && !is_leaving && store.has_recent_heartbeat(now) && !store.is_busy();
        match self {
            StoreRole::LeaderSource => !is_lost && !store.is_disconnected(now),
            StoreRole::LeaderTarget => can_get && !store.is_slow() && store.has_space(),
            // Only a heartbeat shows that the store is not damaged, and so may lose a peer without a comparison.
            StoreRole::PeerSource => {
                !is_lost && store.has_recent_heartbeat(now) && !store.is_busy()
            }
            // A store stops when its disk is full.
            StoreRole::PeerTarget => can_get && store.has_space(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb;
    use proto::schedulerpb::StoreStats;

    use super::*;

    #[test]
    fn a_store_gets_and_loses_no_peer_before_its_first_heartbeat() {
        let now = Instant::from_start(Duration::from_hours(1));
        let mut store = Store::new(metapb::Store::default(), now);
        let roles = [
            StoreRole::LeaderSource,
            StoreRole::LeaderTarget,
            StoreRole::PeerSource,
            StoreRole::PeerTarget,
        ];
        let may =
            |store: &Store| roles.map(|role| role.allows(store, now, Duration::from_hours(1)));
        assert_eq!(may(&store), [true, false, false, false]);
        store.last_heartbeat = Some(now);
        assert_eq!(may(&store), [true; 4]);
        store.stats = Some(StoreStats { is_slow: true, ..StoreStats::default() });
        assert_eq!(may(&store), [true, false, true, true], "a slow store gets no leader");
    }

    #[test]
    fn a_store_with_a_full_disk_gets_no_peer_and_no_leader() {
        let now = Instant::from_start(Duration::from_hours(1));
        let mut store = Store::new(metapb::Store::default(), now);
        store.last_heartbeat = Some(now);
        let cases = [
            (1000, 49, false),
            (1000, 50, true),
            (1 << 40, 1 << 29, false),
            (1 << 40, 1 << 30, true),
        ];
        for (capacity, available, may_get) in cases {
            store.stats = Some(StoreStats { capacity, available, ..StoreStats::default() });
            for role in [StoreRole::PeerTarget, StoreRole::LeaderTarget] {
                let may = role.allows(&store, now, Duration::from_hours(1));
                assert_eq!(may, may_get, "{available} of {capacity}");
            }
        }
    }
}
