//! A point-in-time sample of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::metapb::{self, Peer};
use proto::tinykvext::{MemberStatus, ProblemKind, SchedulingStatus};
use proto::{PeerId, RegionId, StoreId};
use serde::Serialize;

use crate::gateways::Gateway;

/// A cluster, as the scheduler and the stores describe it.
#[expect(clippy::struct_excessive_bools, reason = "any of them may go with any other")]
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cluster {
    /// Whether the scheduler responds. If it does not, the other fields are stale.
    pub has_scheduler: bool,
    /// The schedulers, and the members of their etcd.
    pub members: Vec<MemberStatus>,
    /// The gateways.
    pub gateways: Vec<Gateway>,
    /// The addresses of the servers that respond, by their version.
    pub versions: BTreeMap<String, Vec<String>>,
    /// The number of replicas that the scheduler wants for each region.
    pub replicas: usize,
    /// The stores, in the order of their ids.
    pub stores: Vec<Store>,
    /// The regions, in key order. Several samples share them if there are many.
    pub regions: Arc<Vec<Region>>,
    /// Whether `regions` has all regions, and not only the first ones.
    pub is_complete: bool,
    /// Whether some keys are in none of these regions. The scheduler knows a region only after its first heartbeat.
    pub has_gaps: bool,
    /// Whether a split or a merge has happened that the scheduler does not know completely yet.
    pub is_changing: bool,
    /// The sentences about garbage collection, if the scheduler has responded.
    pub garbage: Option<String>,
    /// Why garbage collection is stuck. Empty if it is not.
    pub gc_stall: String,
    /// A sentence about what has held garbage collection back for long, if anything has.
    pub gc_hold: Option<String>,
    /// The long work of the scheduler.
    pub scheduling: SchedulingStatus,
    /// Whether the scheduler has failed to issue a timestamp.
    pub lacks_timestamps: bool,
    /// What the servers report about themselves, as whole sentences.
    pub reported: Vec<(ProblemKind, String)>,
}

/// A store.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Store {
    /// Its id.
    pub id: StoreId,
    /// The address for clients and other stores.
    pub address: String,
    /// Empty if the store has no such label.
    #[serde(skip)]
    pub zone: String,
    /// Whether it serves.
    pub state: StoreState,
    /// Why the store has failed to start, if it has said so.
    #[serde(skip)]
    pub failure: String,
    /// How the store describes its damage, as in `is damaged: kv/000012.sst is corrupt`. Empty if it has none.
    #[serde(skip)]
    pub damage: String,
    /// Why the scheduler cannot move the replicas of this damaged store. Empty if it knows of no obstacle.
    #[serde(skip)]
    pub obstacle: String,
    /// Whether an administrator has drained the store (evicted its leaders).
    #[serde(skip)]
    pub is_drained: bool,
    /// Whether the store may soon stop persisting entries.
    #[serde(skip)]
    pub is_almost_full: bool,
    /// Whether the store does not support the probe (older versions).
    #[serde(skip)]
    pub is_unverified: bool,
    /// Size of the store's disk in bytes; zero if it is not known yet.
    pub capacity: u64,
    /// Free bytes of the store's disk.
    pub available: u64,
    /// The number of regions that the store leads.
    pub leaders: usize,
    /// The number of regions with a replica on the store.
    pub replicas: usize,
}

/// The state of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreState {
    /// The store responds.
    #[default]
    Up,
    /// The store responds, but is unfit to lead.
    Slow,
    /// The store responds, but its heartbeats do not reach the scheduler.
    Disconnected,
    /// The store responds, but neither the scheduler nor the other stores reach it.
    CutOff,
    /// The store responds, but its disk or its apply thread makes no progress.
    Stalled,
    /// The store does not respond, although it may accept connections.
    Unresponsive,
    /// No process listens at the store's address.
    Stopped,
    /// The store responds, and the scheduler moves its replicas to other stores.
    Leaving,
}

/// A region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Region {
    /// Its id.
    pub id: RegionId,
    /// The first key, as text. An empty text is the beginning of the key space.
    pub start: String,
    /// The key after the last one, as text. An empty text is the end of the key space.
    pub end: String,
    /// The stores that have a replica.
    pub stores: Vec<StoreId>,
    /// The ids of the replicas, in the order of `stores`.
    #[serde(skip)]
    pub peers: Vec<PeerId>,
    /// The stores whose replica is a learner.
    #[serde(skip)]
    pub learners: Vec<StoreId>,
    /// The stores of the outgoing and the incoming voter, while the region is in a joint configuration.
    #[serde(skip)]
    pub joint: Option<[StoreId; 2]>,
    /// The stores whose replica does not count towards a quorum, as the module `progress` decides.
    #[serde(skip)]
    pub lagging: Vec<StoreId>,
    /// The version of the region epoch, as the scheduler knows it.
    #[serde(skip)]
    pub version: u64,
    /// The store that leads. `None` during an election, and before the first heartbeat to a new scheduler.
    pub leader: Option<StoreId>,
    /// Whether the last leader is gone.
    pub is_electing: bool,
}

impl Cluster {
    /// Returns the unavailable stores.
    pub fn absent(&self) -> Vec<StoreId> {
        self.stores_that(|store| store.state.is_absent())
    }

    /// Returns the stores whose replicas do not count towards a quorum.
    pub fn unreliable(&self) -> Vec<StoreId> {
        self.stores_that(|store| store.state.is_absent() || store.is_almost_full)
    }

    /// Returns whether the regions cover the keys, and all stores that respond have reported their progress.
    pub fn is_verified(&self) -> bool {
        self.has_scheduler
            && !self.regions.is_empty()
            && !self.has_gaps
            && !self.is_changing
            && !self.stores.iter().any(|store| store.is_unverified)
    }

    /// Returns the stores that do not respond.
    pub fn unresponsive(&self) -> Vec<StoreId> {
        self.stores_that(|store| store.state.is_unresponsive())
    }

    /// Returns the stores that match a predicate.
    pub fn stores_that(&self, matches: impl Fn(&Store) -> bool) -> Vec<StoreId> {
        self.stores.iter().filter(|store| matches(store)).map(|store| store.id).collect()
    }

    /// Clears the leaders on unavailable stores, and counts leaders and replicas for each store. The scheduler reports
    /// the last leader of a region until the next one sends a heartbeat.
    pub fn update_leaders(&mut self) {
        let absent = self.absent();
        let is_gone =
            |region: &Region| region.leader.is_some_and(|leader| absent.contains(&leader));
        if self.regions.iter().any(is_gone) {
            let gone = Arc::make_mut(&mut self.regions).iter_mut().filter(|region| is_gone(region));
            gone.for_each(|region| (region.leader, region.is_electing) = (None, true));
        }
        let mut counts: BTreeMap<StoreId, [usize; 2]> = BTreeMap::new();
        for region in self.regions.iter() {
            region.leader.iter().for_each(|store| counts.entry(*store).or_default()[0] += 1);
            region.stores.iter().for_each(|store| counts.entry(*store).or_default()[1] += 1);
        }
        for store in &mut self.stores {
            [store.leaders, store.replicas] = counts.remove(&store.id).unwrap_or_default();
        }
    }
}

impl Store {
    /// Returns whether the store has corrupt or unreadable files.
    pub fn is_damaged(&self) -> bool {
        !self.damage.is_empty()
    }
}

impl StoreState {
    /// Returns whether the store does not respond, for whatever reason.
    pub fn is_unresponsive(self) -> bool {
        matches!(self, StoreState::Unresponsive | StoreState::Stopped)
    }

    /// Returns whether the store is unavailable to the cluster.
    pub fn is_absent(self) -> bool {
        self.is_unresponsive() || matches!(self, StoreState::CutOff | StoreState::Stalled)
    }
}

impl Region {
    /// Copies the members from the region's metadata.
    pub fn set_members(&mut self, region: &metapb::Region) {
        self.stores = region.peers.iter().map(Peer::on_store).collect();
        self.peers = region.peers.iter().map(Peer::peer_id).collect();
        let learners = region.peers.iter().filter(|peer| region.is_learner(peer.id));
        self.learners = learners.map(Peer::on_store).collect();
        let store_of = |id: u64| region.peer(id.into()).map_or(StoreId::INVALID, Peer::on_store);
        self.joint = region.joint().map(|joint| [joint.outgoing, joint.incoming].map(store_of));
    }

    /// Returns the stores of the lagging voters.
    pub fn lagging_voters(&self) -> impl Iterator<Item = StoreId> {
        self.voters().copied().filter(|store| self.lagging.contains(store))
    }

    /// Returns the stores whose replicas vote.
    pub fn voters(&self) -> impl Iterator<Item = &StoreId> {
        self.stores.iter().filter(|store| !self.learners.contains(store))
    }

    /// Returns whether the leader has never been reported.
    pub fn is_unknown(&self) -> bool {
        self.leader.is_none() && !self.is_electing
    }

    /// Returns how many more stores may fail before the region has no majority. A negative number means that it has
    /// none now.
    pub fn spare(&self, absent: &[StoreId]) -> isize {
        let is_useful = |store: &&StoreId| !absent.contains(store) && !self.lagging.contains(store);
        let spare_without = |other: Option<StoreId>| {
            let voters = || self.voters().filter(|store| Some(**store) != other);
            let majority = voters().count() / 2 + 1;
            voters().filter(is_useful).count().cast_signed() - majority.cast_signed()
        };
        match self.joint {
            Some([outgoing, incoming]) => {
                spare_without(Some(outgoing)).min(spare_without(Some(incoming)))
            }
            None => spare_without(None),
        }
    }
}
