//! A simulated cluster that executes the scheduler's commands, most of the time. Whatever happens to its
//! stores, the scheduler restores three healthy peers for every region and balances the stores. None of its
//! removals costs a region its majority.
//!
//! One seed determines everything. Stores fail and return one at a time, and one store leaves the cluster.
//! Commands get lost, and new peers need some time to catch up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::StoreId;
use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::metapb::{self, Peer, Region, RegionEpoch};
use proto::schedulerpb::{PeerStats, StoreStats};
use proto::tinykvext::StoreChange;
use util::Rng;
use util::clock::Instant;
use util::units::Period;

use super::fixture::{change_peer, conf_change};
use crate::cluster::region::RegionInfo;
use crate::schedule::config::Config;
use crate::schedule::controller::Command;
use crate::schedule::core::Core;

const SIZE_MIB: u64 = 96;
const SECOND: Duration = Duration::from_secs(1);

/// How long a peer is unresponsive before its leader reports it as down.
const DOWN_AFTER: Duration = Duration::from_mins(2);

pub(super) struct Simulation {
    pub(super) core: Core,
    pub(super) now: Instant,
    second: u64,
    pub(super) rng: Rng,
    pub(super) regions: BTreeMap<u64, RegionInfo>,
    /// The second at which a pending peer will have caught up, by peer.
    lags: BTreeMap<u64, u64>,
    pub(super) alive: BTreeSet<u64>,
    /// Number of ticks of the core per second.
    ticks: u32,
    /// Number of commands that the scheduler has sent.
    commands: u64,
}

impl Simulation {
    /// Creates a cluster in which all regions are on the first three stores, and the first store leads them.
    pub(super) fn new(seed: u64, stores: u64, regions: u64) -> Self {
        let config = Config { max_store_down_time: Period::secs(300), ..Config::default() };
        let now = Instant::default();
        let rng = Rng::new(seed);
        let mut core = Core::new(config, rng.fork("core"), now);
        core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: 3 });
        core.ids.extended(1_000_000);
        for id in 1..=stores {
            let store = metapb::Store { id, address: format!("s{id}"), ..Default::default() };
            core.cluster.stores.put(store, now);
        }
        let region = |id: u64| {
            let is_end = |number: u64| number == 0 || number == regions;
            let name =
                |number: u64| if is_end(number) { String::new() } else { format!("{number:04}") };
            let key = |number: u64| name(number).into_bytes().into();
            let peers: Vec<Peer> = (1..=3)
                .map(|store_id| Peer { id: 500_000 + id * 10 + store_id, store_id })
                .collect();
            let meta = Region {
                id: 900_000 + id,
                start_key: key(id),
                end_key: key(id + 1),
                region_epoch: Some(RegionEpoch { conf_ver: 3, version: 1 }),
                peers: peers.clone(),
                merge: None,
                learners: Vec::new(),
                replacement: None,
            };
            let info = RegionInfo::new(meta, Some(peers[0]));
            (info.meta.id, RegionInfo { size_mib: SIZE_MIB, ..info })
        };
        let regions = (0..regions).map(region).collect();
        let alive = (1..=stores).collect();
        let lags = BTreeMap::new();
        Simulation { core, now, second: 0, rng, regions, lags, alive, ticks: 1, commands: 0 }
    }

    fn is_peer_healthy(&self, region: &RegionInfo, peer: &Peer) -> bool {
        self.has_caught_up(peer) && !region.meta.is_learner(peer.id)
    }

    fn has_caught_up(&self, peer: &Peer) -> bool {
        self.alive.contains(&peer.store_id) && !self.lags.contains_key(&peer.id)
    }

    pub(super) fn has_majority(&self, region: &Region) -> bool {
        region.has_majority(|peer| self.has_caught_up(peer))
    }

    /// Simulates one second.
    fn step(&mut self) {
        self.second += 1;
        self.now = self.now + SECOND;
        let second = self.second;
        let alive = &self.alive;
        self.lags.retain(|_, until| *until > second);
        for &store_id in alive.iter().filter(|&&id| (second + id).is_multiple_of(10)) {
            let stats = StoreStats { store_id, ..StoreStats::default() };
            let is_gone =
                self.core.cluster.stores.get(StoreId::new(store_id)).unwrap().is_tombstone();
            assert_eq!(self.core.store_heartbeat(stats, self.now).is_err(), is_gone);
        }
        let ids: Vec<u64> = self.regions.keys().copied().collect();
        for id in ids {
            self.elect(id);
            self.promote(id);
            if (second + id).is_multiple_of(5) {
                self.report(id);
            }
        }
        for tick in 0..self.ticks {
            let commands = self.core.tick(self.now + SECOND * tick / self.ticks);
            for command in commands {
                self.execute(&command);
            }
        }
        for id in self.core.cluster.empty_offline_stores(self.now) {
            let removed = self.core.cluster.tombstone(id, self.now).unwrap();
            self.core.cluster.stores.put(removed, self.now);
        }
    }

    /// Makes the leader's own next change: continues a replacement, or promotes a learner that has caught up.
    fn promote(&mut self, id: u64) {
        let mut region = self.regions[&id].clone();
        let meta = &region.meta;
        let ready = meta.peers.iter().find(|it| meta.is_learner(it.id) && self.has_caught_up(it));
        let promotion = ready.map(|peer| (ConfChangeType::AddNode, *peer));
        let Some((kind, peer)) = meta.next_replacement_change().or(promotion) else { return };
        if !self.has_majority(meta) {
            return;
        }
        if region.leader == Some(peer) {
            let other = meta.voters().find(|it| **it != peer && self.has_caught_up(it));
            region.leader = other.copied();
        } else {
            change_peer(&mut region.meta, &ConfChange::new(kind, peer.id), peer);
        }
        self.regions.insert(id, region);
    }

    /// Elects a new leader if the store of the current one is down and the region has a majority.
    fn elect(&mut self, id: u64) {
        let region = &self.regions[&id];
        let peers = region.meta.peers.clone();
        if !self.has_caught_up(&region.leader.unwrap()) && self.has_majority(&region.meta) {
            let well: Vec<Peer> =
                peers.into_iter().filter(|peer| self.is_peer_healthy(region, peer)).collect();
            let leader = self.rng.pick(&well).copied();
            self.regions.get_mut(&id).unwrap().leader = leader;
            self.report_election(id);
        }
    }

    /// Sends the first heartbeat of a new leader. The leader does not know yet how far its followers are, so it
    /// reports them as pending.
    fn report_election(&mut self, id: u64) {
        let mut region = self.regions[&id].clone();
        let leader = region.leader;
        region.pending = region.meta.peers.clone();
        region.pending.retain(|peer| Some(*peer) != leader);
        if let (_, Some(command)) = self.core.region_heartbeat(region, self.now).unwrap() {
            self.execute(&command);
        }
    }

    /// Splits the last region, as a load with ascending keys does. The same store leads both parts.
    fn split(&mut self) {
        let last = self.regions.values().find(|region| region.meta.end_key.is_empty());
        let mut left = last.unwrap().clone();
        let mut right = last.unwrap().clone();
        let number = 1000 + self.regions.len() as u64;
        let key = bytes::Bytes::from(number.to_string());
        left.meta.end_key = key.clone();
        right.meta.start_key = key;
        right.meta.id = number;
        for region in [&mut left, &mut right] {
            region.meta.region_epoch.as_mut().unwrap().version += 1;
        }
        let leader = right.leader_store().unwrap();
        for peer in &mut right.meta.peers {
            peer.id = 10 * number + peer.store_id;
        }
        right.leader = right.peer_on(leader).copied();
        let ids = [left.id(), right.id()];
        self.regions.extend([left, right].map(|region| (region.meta.id, region)));
        self.report(ids[0].get());
        self.report_election(ids[1].get());
    }

    /// Returns the report of a down peer, if its store has been unresponsive for long enough.
    fn down(&self, peer: Peer) -> Option<PeerStats> {
        let down_time = self.core.cluster.stores.get(peer.on_store())?.down_time(self.now);
        let is_long = down_time >= DOWN_AFTER;
        is_long.then_some(PeerStats { peer: Some(peer), down_seconds: down_time.as_secs() })
    }

    fn report(&mut self, id: u64) {
        let mut region = self.regions[&id].clone();
        let peers = region.meta.peers.clone();
        if !self.has_majority(&region.meta) || !self.has_caught_up(&region.leader.unwrap()) {
            return;
        }
        // The leader has compacted the entries that an unresponsive peer needs, and later reports it as down.
        region.pending =
            peers.iter().filter(|peer| !self.is_peer_healthy(&region, peer)).copied().collect();
        let unresponsive = peers.into_iter().filter(|peer| !self.alive.contains(&peer.store_id));
        region.down = unresponsive.filter_map(|peer| self.down(peer)).collect();
        let (_, command) = self.core.region_heartbeat(region, self.now).unwrap();
        if let Some(command) = command {
            self.execute(&command);
        }
    }

    /// Executes a command, unless it gets lost.
    fn execute(&mut self, command: &Command) {
        self.commands += 1;
        let message = &command.message;
        let region = self.regions[&message.region_id].clone();
        let is_lost = self.rng.chance(1, 5);
        let leader = region.leader.unwrap();
        if is_lost || leader.on_store() != command.store || !self.has_caught_up(&leader) {
            return;
        }
        if message.region_epoch != region.meta.region_epoch || !self.has_majority(&region.meta) {
            return;
        }
        let mut changed = region;
        if let Some(transfer) = &message.transfer_leader {
            let to = transfer.peer.unwrap();
            if self.is_peer_healthy(&changed, &to) {
                changed.leader = Some(to);
                self.regions.insert(changed.id().get(), changed);
                self.report_election(message.region_id);
            }
            return;
        }
        if let Some(change) = &message.change_peer {
            let peer = change.peer.unwrap();
            assert!(changed.meta.joint().is_none(), "only a leader changes a joint region");
            match change.change_type() {
                ConfChangeType::AddNode => unreachable!("only a leader adds voters"),
                ConfChangeType::AddLearnerNode => {
                    assert!(changed.peer_on(peer.on_store()).is_none(), "two peers on one store");
                    self.lags.insert(peer.id, self.second + self.rng.below(30));
                }
                ConfChangeType::RemoveNode => {
                    assert_ne!(peer, leader, "a leader must not remove itself");
                    let is_learner = changed.meta.is_learner(peer.id);
                    let is_forgotten =
                        self.core.cluster.stores.get(peer.on_store()).unwrap().is_tombstone();
                    assert!(
                        is_learner || is_forgotten,
                        "a voter must not be removed without a replacement"
                    );
                }
            }
            change_peer(&mut changed.meta, &conf_change(change), peer);
            assert!(self.has_majority(&changed.meta), "a change cost the majority");
        }
        self.regions.insert(changed.id().get(), changed);
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.step());
    }

    fn peers_on(&self, store: u64) -> usize {
        self.regions.values().filter(|region| region.peer_on(StoreId::new(store)).is_some()).count()
    }

    fn led_by(&self, store: u64) -> usize {
        self.regions
            .values()
            .filter(|region| region.leader_store() == Some(StoreId::new(store)))
            .count()
    }

    pub(super) fn assert_healthy(&self, stores: &[u64]) {
        for region in self.regions.values() {
            assert_eq!(region.meta.peers.len(), 3, "{region:?}");
            assert!(
                region.meta.peers.iter().all(|peer| self.is_peer_healthy(region, peer)),
                "{region:?}"
            );
            assert!(region.stores().all(|store| stores.contains(&store.get())), "{region:?}");
        }
        let (peers, leaders) = self.differences(stores);
        assert!(
            peers <= 1 && leaders <= 1,
            "the stores differ by {peers} peers, {leaders} leaders"
        );
    }

    /// Returns the largest differences between two stores, in peers and in leaders.
    fn differences(&self, stores: &[u64]) -> (usize, usize) {
        let spread = |count: &dyn Fn(u64) -> usize| {
            let counts: Vec<usize> = stores.iter().map(|&store| count(store)).collect();
            counts.iter().max().unwrap() - counts.iter().min().unwrap()
        };
        (spread(&|store| self.peers_on(store)), spread(&|store| self.led_by(store)))
    }

    /// Checks that the scheduler sends no commands while nothing happens.
    fn assert_quiet(&mut self) {
        let before = self.commands;
        self.pass(600);
        assert_eq!(self.commands, before, "operators move peers or leaders back and forth");
    }
}

#[test]
fn the_scheduler_repairs_and_balances_a_cluster_after_failures() {
    for seed in 1..=3 {
        let mut sim = Simulation::new(seed, 6, 60);
        let stores: Vec<u64> = (1..=6).collect();
        sim.pass(1800);
        sim.assert_healthy(&stores);
        sim.assert_quiet();
        // The scheduler waits for a store that is down for a short time, and replaces its peers after a long
        // time.
        for down_time in [30, 400, 90, 1000] {
            let store = 1 + sim.rng.below(6);
            sim.alive.remove(&store);
            sim.pass(down_time);
            sim.alive.insert(store);
            sim.pass(600);
        }
        sim.pass(1800);
        sim.assert_healthy(&stores);
        // One store leaves the cluster, and then another one fails.
        let leaving =
            sim.core.cluster.changed_store(StoreId::new(2), StoreChange::Remove, sim.now).unwrap();
        sim.core.cluster.stores.put(leaving, sim.now);
        sim.pass(1800);
        assert!(
            sim.core.cluster.stores.get(StoreId::new(2)).unwrap().is_tombstone(),
            "the offline store must have no peers"
        );
        sim.assert_healthy(&[1, 3, 4, 5, 6]);
        sim.alive.remove(&4);
        sim.pass(3600);
        sim.assert_healthy(&[1, 3, 5, 6]);
        sim.assert_quiet();
    }
}

#[test]
fn leaders_are_spread_as_fast_as_regions_split() {
    for seed in 1..=10 {
        let mut sim = Simulation::new(seed, 3, 1);
        sim.ticks = 20;
        sim.pass(10);
        for _ in 0..40 {
            sim.split();
            sim.pass(2);
            let (_, leaders) = sim.differences(&[1, 2, 3]);
            assert!(leaders <= 4, "under load, the stores differ by {leaders} leaders");
        }
        sim.pass(30);
        sim.assert_healthy(&[1, 2, 3]);
        sim.assert_quiet();
    }
}

#[test]
fn a_few_regions_on_many_stores_are_spread() {
    for regions in 1..=12 {
        let mut sim = Simulation::new(regions, 5, regions);
        sim.pass(900);
        sim.assert_healthy(&[1, 2, 3, 4, 5]);
        sim.assert_quiet();
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let trace = |seed: u64| {
        let mut sim = Simulation::new(seed, 6, 60);
        sim.pass(300);
        sim.alive.remove(&1);
        sim.pass(300);
        format!("{:?}", sim.regions)
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}
