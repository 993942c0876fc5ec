//! The real scheduler, with a model of its stores that is simple enough for hundreds of them.
//!
//! The model has no Raft and no clients. A command takes one tick. Each store sends one snapshot and receives one at a time,
//! at the default rate. No heartbeat is lost, so the scheduler's map of the regions is also the truth.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::metapb::{self, Peer, Region, RegionEpoch};
use proto::schedulerpb::{ChangePeer, CpuUsage, StoreStats};
use proto::{RegionId, StoreId};
use scheduler::cluster::region::RegionInfo;
use scheduler::schedule::config::Config;
use scheduler::schedule::controller::Command;
use scheduler::schedule::core::Core;
use util::Rng;
use util::clock::Instant;

pub(crate) const ZONES: u64 = 5;

/// A fifth of the ticks of a real scheduler.
pub(crate) const TICKS_PER_SECOND: u64 = 20;

const SNAPSHOT_MIB_PER_SECOND: u64 = 100;

/// A store that runs.
#[derive(Default)]
pub(crate) struct ModelStore {
    /// What its next heartbeat reports.
    pub(crate) cpu: Option<CpuUsage>,
    /// The ticks at which the snapshots end that it has to send, and to receive.
    sends_until: u64,
    receives_until: u64,
}

pub(crate) struct ModelCluster {
    pub(crate) core: Core,
    pub(crate) rng: Rng,
    pub(crate) tick: u64,
    pub(crate) stores: BTreeMap<u64, ModelStore>,
    /// The numbers of snapshots and of leader transfers so far.
    pub(crate) moves: u64,
    pub(crate) transfers: u64,
    /// The regions that the scheduler wants split. Only the caller knows where their load is.
    pub(crate) wanted_splits: Vec<RegionId>,
    commands: Vec<Command>,
    /// The regions whose learners have their data at a tick.
    snapshots: BTreeMap<u64, Vec<RegionId>>,
}

impl ModelCluster {
    pub(crate) fn new(config: Config, rng: &Rng) -> Self {
        let mut core = Core::new(config, rng.fork("scheduler"), Instant::default());
        core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: 3 });
        core.ids.extended(u64::MAX / 2);
        ModelCluster {
            core,
            rng: rng.fork("stores"),
            tick: 0,
            stores: BTreeMap::new(),
            moves: 0,
            transfers: 0,
            wanted_splits: Vec::new(),
            commands: Vec::new(),
            snapshots: BTreeMap::new(),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        Instant::from_start(Duration::from_millis(self.tick * 1000 / TICKS_PER_SECOND))
    }

    pub(crate) fn add_store(&mut self, id: u64) {
        let store = metapb::Store { id, zone: (id % ZONES).to_string(), ..Default::default() };
        self.core.put_store(store, self.now());
        self.stores.insert(id, ModelStore::default());
    }

    /// Returns a new region, which the first of `stores` leads.
    pub(crate) fn new_region(&mut self, [start, end]: [Bytes; 2], stores: &[u64]) -> RegionInfo {
        let ids = self.core.ids.take_all(1 + stores.len()).expect("the ids are reserved");
        let peers = ids[1..].iter().zip(stores).map(|(&id, &store_id)| Peer { id, store_id });
        let peers: Vec<Peer> = peers.collect();
        let leader = peers[0];
        let meta = Region {
            id: ids[0],
            start_key: start,
            end_key: end,
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers,
            ..Region::default()
        };
        RegionInfo::new(meta, Some(leader))
    }

    pub(crate) fn is_copying(&self) -> bool {
        !self.snapshots.is_empty()
    }

    pub(crate) fn has_operators(&self) -> bool {
        self.core.controller.iter().next().is_some()
    }

    /// Simulates one tick.
    pub(crate) fn step(&mut self) {
        let now = self.now();
        if self.tick.is_multiple_of(10 * TICKS_PER_SECOND) {
            for (&store_id, store) in &self.stores {
                let stats = StoreStats { store_id, cpu: store.cpu, ..StoreStats::default() };
                self.core.store_heartbeat(stats, now).expect("the store is registered");
            }
        }
        for command in std::mem::take(&mut self.commands) {
            self.execute(&command);
        }
        for id in self.snapshots.remove(&self.tick).unwrap_or_default() {
            self.promote_learner(id);
        }
        self.commands.extend(self.core.tick(now));
        self.tick += 1;
    }

    fn execute(&mut self, Command { store, message }: &Command) {
        let Some(mut region) = self.region(message.region_id.into()) else { return };
        if message.region_epoch != region.meta.region_epoch {
            return;
        }
        if let Some(transfer) = &message.transfer_leader {
            region.leader = transfer.peer;
            self.transfers += 1;
        } else if let Some(change) = &message.change_peer {
            self.change_peer(&mut region, *store, change);
        } else if let Some(target) = message.merge.as_ref().and_then(|it| it.target.as_ref()) {
            let Some(target) = self.region(target.region_id()) else { return };
            region = merged(target, &region);
        } else if message.split_for_load {
            self.wanted_splits.push(region.id());
            return;
        }
        self.report(region);
    }

    fn change_peer(&mut self, region: &mut RegionInfo, leader: StoreId, change: &ChangePeer) {
        let peer = change.peer.expect("a change names its peer");
        region.meta.region_epoch.get_or_insert_default().conf_ver += 1;
        region.meta.peers.retain(|other| *other != peer);
        if change.change_type() != ConfChangeType::RemoveNode {
            region.meta.peers.push(peer);
            let replaces = change.replaces.unwrap_or_default().id;
            let added = ConfChange::new(change.change_type(), peer.id);
            region.meta.change_roles(&ConfChange { replaces, ..added });
            self.send_snapshot(region, leader.get(), peer.store_id);
        }
    }

    fn send_snapshot(&mut self, region: &RegionInfo, from: u64, to: u64) {
        let ticks = (region.size_mib * TICKS_PER_SECOND).div_ceil(SNAPSHOT_MIB_PER_SECOND);
        let sender = self.stores.get_mut(&from).expect("only live stores send");
        sender.sends_until = sender.sends_until.max(self.tick) + ticks;
        let sent = sender.sends_until;
        let receiver = self.stores.get_mut(&to).expect("only live stores receive");
        receiver.receives_until = receiver.receives_until.max(self.tick) + ticks;
        self.snapshots.entry(sent.max(receiver.receives_until)).or_default().push(region.id());
        self.moves += 1;
    }

    fn promote_learner(&mut self, id: RegionId) {
        let mut region = self.region(id).expect("a region with a learner is not merged");
        region.meta.learners.clear();
        if let Some(replacement) = region.meta.replacement.take() {
            region.meta.peers.retain(|peer| peer.id != replacement.outgoing);
            region.meta.region_epoch.get_or_insert_default().conf_ver += 2;
            // An outgoing leader transfers its leadership first, when the new peer cannot lead yet.
            if region.leader.is_some_and(|leader| leader.id == replacement.outgoing) {
                region.leader = region.meta.peers.first().copied();
            }
        }
        region.meta.region_epoch.get_or_insert_default().conf_ver += 1;
        self.report(region);
    }

    pub(crate) fn region(&self, id: RegionId) -> Option<RegionInfo> {
        self.core.cluster.regions.get(id).map(|region| RegionInfo::clone(region))
    }

    /// Sends a heartbeat of a region.
    pub(crate) fn report(&mut self, region: RegionInfo) {
        let (_, command) =
            self.core.region_heartbeat(region, self.now()).expect("no heartbeat is stale");
        self.commands.extend(command);
    }
}

fn merged(mut target: RegionInfo, source: &RegionInfo) -> RegionInfo {
    let version = target.epoch().version.max(source.epoch().version) + 1;
    let conf_ver = target.epoch().conf_ver.max(source.epoch().conf_ver);
    target.meta.region_epoch = Some(RegionEpoch { conf_ver, version });
    target.meta.end_key = source.meta.end_key.clone();
    target.size += source.size;
    target.size_mib += source.size_mib;
    target
}
