//! Limits how many replicas each store copies at a time.
//!
//! A snapshot costs only the two stores that send and receive it. So the limit is for each store, and a larger cluster moves
//! more at once. With the default settings, a store may be the sender of this many snapshots, and the receiver of as many:
//!
//! | | any store | a hot store | what counts |
//! |---|---|---|---|
//! | for a repair | 4 | 2 | other repairs |
//! | for balancing or a merge | 2 | 1 | all snapshots |
//!
//! So repairs never wait for balancing, and balancing slows down for clients, but does not stop. The operators of
//! administrators count, but are not limited.

use std::collections::{BTreeMap, BTreeSet};

use proto::StoreId;

use super::Context;
use super::operator::Kind;
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;

/// The limits of a hot store.
const HOT_REPAIRS_MAX: u64 = 2;
const HOT_MOVES_MAX: u64 = 1;

/// The snapshots of the operators in progress.
#[derive(Default)]
pub(super) struct Snapshots {
    sent: BTreeMap<StoreId, Count>,
    received: BTreeMap<StoreId, Count>,
    /// The stores whose peers these snapshots replace.
    replaced: BTreeSet<StoreId>,
}

#[derive(Clone, Copy, Default)]
struct Count {
    all: u64,
    repairs: u64,
}

impl Count {
    fn add(&mut self, kind: Kind) {
        self.all += 1;
        self.repairs += u64::from(kind.contains(Kind::REPLICA));
    }
}

impl Snapshots {
    /// Returns whether a store is getting a peer.
    pub(super) fn is_gaining(&self, store: StoreId) -> bool {
        self.received.contains_key(&store)
    }

    /// Returns whether a store is losing a peer.
    pub(super) fn is_losing(&self, store: StoreId) -> bool {
        self.replaced.contains(&store)
    }
}

impl Context<'_> {
    pub(super) fn snapshots(&self) -> &Snapshots {
        self.snapshots.get_or_init(|| {
            let mut snapshots = Snapshots::default();
            for operator in self.operators.iter() {
                let Some(region) = self.view.cluster.regions.get(operator.region) else { continue };
                let Some((sender, receiver)) = operator.next_snapshot(region) else { continue };
                snapshots.sent.entry(sender).or_default().add(operator.kind);
                snapshots.received.entry(receiver).or_default().add(operator.kind);
                snapshots.replaced.extend(operator.replaced_store());
            }
            snapshots
        })
    }

    /// Returns whether a region can send a snapshot for a peer that replaces the one on `from`.
    pub(super) fn may_copy(&self, region: &RegionInfo, from: Option<StoreId>, kind: Kind) -> bool {
        let Some(leader) = region.leader_store() else { return true };
        // A leader that leaves first transfers its leadership.
        let sender =
            if from == Some(leader) { self.view.heir(region).unwrap_or(leader) } else { leader };
        self.may_send(sender, kind)
    }

    fn may_send(&self, store: StoreId, kind: Kind) -> bool {
        self.is_below_limit(store, &self.snapshots().sent, kind)
    }

    pub(super) fn may_receive(&self, store: StoreId, kind: Kind) -> bool {
        self.is_below_limit(store, &self.snapshots().received, kind)
    }

    fn is_below_limit(&self, store: StoreId, of: &BTreeMap<StoreId, Count>, kind: Kind) -> bool {
        // A limit of zero stops the scheduler that it belongs to, but not the merges.
        let Some(count) = of.get(&store) else { return true };
        let (running, limit, hot_limit) = if kind.contains(Kind::REPLICA) {
            (count.repairs, self.config.replica_schedule_limit, HOT_REPAIRS_MAX)
        } else {
            (count.all, self.config.region_schedule_limit, HOT_MOVES_MAX)
        };
        let cpu = self.view.cluster.stores.get(store).and_then(Store::cpu);
        let is_hot = cpu.is_some_and(|cpu| self.config.is_hot(cpu.percent));
        // Snapshots take CPU time, which a hot store needs for its clients.
        let limit = if is_hot { limit.min(hot_limit) } else { limit };
        running < limit
    }
}
