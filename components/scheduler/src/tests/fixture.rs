//! A cluster whose stores have the loads that a test sets, without the regions that would cause them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::eraftpb::ConfChange;
use proto::metapb::{self, Peer, Region, RegionEpoch, StoreState};
use proto::schedulerpb::RegionHeartbeatResponse;
use proto::{RegionId, StoreId};
use util::Rng;
use util::clock::Instant;

use crate::cluster::region::RegionInfo;
use crate::cluster::regions::Load;
use crate::cluster::stores::Store;
use crate::schedule::ClusterView;
use crate::schedule::config::Config;
use crate::schedule::controller::Command;
use crate::schedule::coordinator::TickContext;
use crate::schedule::core::Core;
use crate::schedule::operator::{Kind, Operator, Step};

/// The time at which every test starts. It is late enough for stores that have been down for a day.
pub(super) const START: Duration = Duration::from_hours(24);

/// The size of a region in mebibytes.
pub(super) const SIZE: u64 = 10;

pub(super) struct Fixture {
    pub(super) core: Core,
    pub(super) now: Instant,
    pub(super) config: Config,
    next_peer: u64,
}

impl Fixture {
    pub(super) fn new(replicas: u32) -> Self {
        Self::with(replicas, Config::default())
    }

    pub(super) fn with(replicas: u32, config: Config) -> Self {
        let now = Instant::from_start(START);
        let mut core = Core::new(config.clone(), Rng::new(7), now);
        core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: replicas });
        core.ids.extended(100_000);
        Fixture { core, now, config, next_peer: 1_000_000 }
    }

    pub(super) fn set_replicas(&mut self, replicas: u32) {
        self.core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: replicas });
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        // All stores send heartbeats, except those that the test has switched off.
        let is_down = |store: u64| self.is_down(store);
        let ids: Vec<u64> = self.core.cluster.stores.iter().map(|store| store.meta.id).collect();
        let reporting: Vec<u64> = ids.into_iter().filter(|id| !is_down(*id)).collect();
        for id in reporting {
            self.core.cluster.stores.get_mut(StoreId::new(id)).unwrap().last_heartbeat =
                Some(self.now);
        }
    }

    fn is_down(&self, store: u64) -> bool {
        let store = self.core.cluster.stores.get(StoreId::new(store)).unwrap();
        store.is_disconnected(self.now) && store.last_heartbeat.is_none()
    }

    fn store(&mut self, id: u64) -> &mut Store {
        if self.core.cluster.stores.get(StoreId::new(id)).is_none() {
            let meta = metapb::Store { id, address: format!("s{id}"), ..metapb::Store::default() };
            self.core.cluster.stores.put(meta, self.now);
        }
        self.core.cluster.stores.get_mut(StoreId::new(id)).unwrap()
    }

    /// Sets the number of regions on a store. Each has ten mebibytes.
    pub(super) fn set_regions(&mut self, id: u64, regions: u64) {
        let now = self.now;
        let store = self.store(id);
        store.load.regions = regions;
        store.load.region_mib = regions * SIZE;
        store.last_heartbeat = Some(now);
    }

    /// Sets the number of leaders on a store.
    pub(super) fn leads(&mut self, id: u64, leaders: u64) {
        let now = self.now;
        let store = self.store(id);
        store.load = Load { leaders, leader_mib: leaders * SIZE, ..store.load };
        store.last_heartbeat = Some(now);
    }

    pub(super) fn state(&mut self, id: u64, state: StoreState) {
        self.store(id).meta.state = state.into();
    }

    pub(super) fn busy(&mut self, id: u64, is_busy: bool) {
        self.store(id).stats.get_or_insert_default().is_busy = is_busy;
    }

    pub(super) fn up(&mut self, id: u64) {
        let now = self.now;
        self.store(id).last_heartbeat = Some(now);
    }

    /// Marks a store as down since the start of the clock.
    pub(super) fn down(&mut self, id: u64) {
        self.set_down_for(id, START);
    }

    pub(super) fn set_down_for(&mut self, id: u64, down_time: Duration) {
        let since =
            Instant::from_start(self.now.since(Instant::default()).saturating_sub(down_time));
        let store = self.store(id);
        store.last_heartbeat = None;
        store.known_since = since;
    }

    /// Creates a region that is led by the first of these stores.
    pub(super) fn region(&mut self, id: u64, stores: &[u64]) -> RegionInfo {
        let mut region = self.leaderless(id, stores);
        region.leader = region.meta.peers.first().copied();
        region
    }

    pub(super) fn leaderless(&mut self, id: u64, stores: &[u64]) -> RegionInfo {
        let mut peer = |&store_id: &u64| {
            self.next_peer += 1;
            Peer { id: self.next_peer, store_id }
        };
        let peers = stores.iter().map(&mut peer).collect();
        let key = |number: u64| Bytes::from(format!("{number:20}"));
        let meta = Region {
            id,
            start_key: key(id),
            end_key: key(id + 1),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers,
            merge: None,
            learners: Vec::new(),
            replacement: None,
        };
        RegionInfo { size_mib: SIZE, ..RegionInfo::new(meta, None) }
    }

    /// Adds a region without a change of the loads.
    pub(super) fn put(&mut self, region: RegionInfo) {
        self.core.cluster.regions.put(Arc::new(region));
    }

    pub(super) fn put_new(&mut self, id: u64, stores: &[u64]) {
        let region = self.region(id, stores);
        self.put(region);
    }

    pub(super) fn known(&self, id: u64) -> RegionInfo {
        self.core.cluster.regions.get(RegionId::new(id)).unwrap().as_ref().clone()
    }

    pub(super) fn view(&self) -> ClusterView<'_> {
        ClusterView { cluster: &self.core.cluster, now: self.now }
    }

    pub(super) fn balance_region(&mut self) -> Option<Operator> {
        self.core.context(self.now).balance_region()
    }

    pub(super) fn balance_leader(&mut self) -> Option<Operator> {
        self.core.context(self.now).balance_leader()
    }

    pub(super) fn repair(&mut self, region: &RegionInfo) -> Option<Operator> {
        self.core.context(self.now).repair(region)
    }

    pub(super) fn add(&mut self, operator: Operator) -> bool {
        let view = ClusterView { cluster: &self.core.cluster, now: self.now };
        self.core.controller.add(view, operator).is_ok()
    }

    /// Handles a heartbeat of a region without a change of the loads.
    pub(super) fn dispatch(&mut self, region: &RegionInfo) -> Option<Command> {
        self.put(region.clone());
        let view = ClusterView { cluster: &self.core.cluster, now: self.now };
        self.core.controller.dispatch(view, region)
    }

    /// Runs the patrol and the balancers, even if too few regions have sent heartbeats.
    pub(super) fn tick(&mut self) -> Vec<Command> {
        let Core { cluster, controller, coordinator, ids, .. } = &mut self.core;
        let mut rng = Rng::new(9);
        let floor = TickContext { cluster, controller, ids, rng: &mut rng, config: &self.config };
        coordinator.tick(floor, self.now)
    }
}

/// Returns the region after its leader has executed the command. A new peer is a voter immediately here.
pub(super) fn done(region: &RegionInfo, message: &RegionHeartbeatResponse) -> RegionInfo {
    let mut region = region.clone();
    let mut epoch = region.epoch();
    if let Some(change) = &message.change_peer {
        let peer = change.peer.unwrap();
        region.meta.peers.retain(|known| known.id != peer.id);
        if change.change_type() == proto::eraftpb::ConfChangeType::AddLearnerNode {
            region.meta.peers.push(peer);
        }
        epoch.conf_ver += 1;
    }
    if let Some(transfer) = &message.transfer_leader {
        region.leader = transfer.peer;
    }
    region.meta.region_epoch = Some(epoch);
    region
}

/// Returns the membership change that a leader proposes for a command.
pub(super) fn conf_change(command: &proto::schedulerpb::ChangePeer) -> ConfChange {
    let replaces = command.replaces.unwrap_or_default().id;
    ConfChange { replaces, ..ConfChange::new(command.change_type(), command.peer.unwrap().id) }
}

/// Applies a membership change, as a store does.
pub(super) fn change_peer(region: &mut Region, change: &ConfChange, peer: Peer) {
    if change.change_type() == proto::eraftpb::ConfChangeType::RemoveNode {
        region.peers.retain(|known| *known != peer);
    } else if !region.peers.contains(&peer) {
        region.peers.push(peer);
    }
    region.change_roles(change);
    region.region_epoch = Some(region.epoch().after_peer_change());
}

pub(super) fn is_add_on(command: &Command, store: u64) -> bool {
    let change = command.message.change_peer.as_ref();
    change.is_some_and(|change| {
        change.change_type() == proto::eraftpb::ConfChangeType::AddLearnerNode
            && change.peer.unwrap().store_id == store
    })
}

pub(super) fn is_remove_from(command: &Command, store: u64) -> bool {
    let change = command.message.change_peer.as_ref();
    change.is_some_and(|change| {
        change.change_type() == proto::eraftpb::ConfChangeType::RemoveNode
            && change.peer.unwrap().store_id == store
    })
}

pub(super) fn is_transfer_to(command: &Command, store: u64) -> bool {
    let transfer = command.message.transfer_leader.as_ref();
    transfer.is_some_and(|transfer| transfer.peer.unwrap().store_id == store)
}

pub(super) fn assert_adds(operator: Option<Operator>, kind: Kind, on: u64) {
    let operator = operator.expect("an operator");
    assert!(operator.kind.contains(kind.union(Kind::REGION)), "{operator}");
    assert!(
        matches!(operator.steps(), [Step::AddPeer { store, .. }] if *store == StoreId::new(on)),
        "{operator}"
    );
}

pub(super) fn assert_removes(operator: Option<Operator>, kind: Kind, from: u64) {
    let operator = operator.expect("an operator");
    assert!(operator.kind.contains(kind.union(Kind::REGION)), "{operator}");
    let fits = match operator.steps() {
        [Step::RemovePeer { store }] => *store == StoreId::new(from),
        [Step::TransferLeader { from: leader, .. }, Step::RemovePeer { store }] => {
            *leader == StoreId::new(from) && *store == StoreId::new(from)
        }
        _ => false,
    };
    assert!(fits, "{operator}");
}

pub(super) fn assert_transfers(operator: Option<Operator>, from: u64, to: u64) {
    let operator = operator.expect("an operator");
    assert!(operator.kind.contains(Kind::BALANCE.union(Kind::LEADER)), "{operator}");
    assert_eq!(
        operator.steps(),
        [Step::TransferLeader { from: StoreId::new(from), to: StoreId::new(to) }],
        "{operator}"
    );
}

/// Checks that an operator moves a peer. Returns whether it also transfers the leadership.
pub(super) fn assert_moves(operator: Option<Operator>, kind: Kind, from: u64, to: u64) -> bool {
    let operator = operator.expect("an operator");
    assert!(operator.kind.contains(kind.union(Kind::REGION)), "{operator}");
    let steps: Vec<Step> = operator.steps().to_vec();
    let is_transfer = |step: &Step| matches!(step, Step::TransferLeader { .. });
    let rest: Vec<Step> = steps.iter().copied().filter(|step| !is_transfer(step)).collect();
    let [Step::AddPeer { store, .. }, Step::RemovePeer { store: removed }] = rest.as_slice() else {
        panic!("{operator}");
    };
    assert_eq!((removed.get(), store.get()), (from, to), "{operator}");
    let moves_leader = steps.len() == 3;
    assert_eq!(moves_leader, operator.kind.contains(Kind::LEADER), "{operator}");
    moves_leader
}
