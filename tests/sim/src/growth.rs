//! The real scheduler with a large cluster, which loses one of five zones and then grows to twice its first size.
//!
//! The stores are a model without Raft or clients. A command takes one tick. Each store sends one snapshot and receives
//! one at a time, at the default rate. Regions send heartbeats only after changes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::metapb::{self, Peer, Region, RegionEpoch};
use proto::schedulerpb::StoreStats;
use proto::{RegionId, StoreId};
use scheduler::cluster::region::RegionInfo;
use scheduler::schedule::config::Config;
use scheduler::schedule::controller::Command;
use scheduler::schedule::core::Core;
use util::Rng;
use util::clock::Instant;
use util::units::Period;

const ZONES: u64 = 5;
const SNAPSHOT_MIB_PER_SECOND: u64 = 100;

/// A fifth of the ticks of a real scheduler, which is still more than the moves that end in a second.
const TICKS_PER_SECOND: u64 = 20;

/// A phase ends after this time without an operator.
const QUIET_TICKS: u64 = 40 * TICKS_PER_SECOND;

/// What the scheduler did until the cluster was quiet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Phase {
    /// Seconds until the last operator ended.
    pub seconds: u64,
    /// Replicas that were added.
    pub moves: u64,
    /// Moves in excess of the stores' net gain of replicas.
    pub needless: u64,
    /// Transfers of leaders.
    pub transfers: u64,
    /// The leaders of the store with the fewest, when the last snapshot had arrived.
    pub fewest_leaders: u64,
    /// How much more data the fullest store has than the emptiest, in percent.
    pub imbalance_percent: u64,
    /// Regions that do not have three replicas on live stores in three zones.
    pub misplaced: usize,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Phase { seconds, moves, needless, transfers, imbalance_percent, misplaced, .. } = self;
        write!(f, "{} min, {moves} moves ({needless} needless), ", seconds / 60)?;
        write!(
            f,
            "{transfers} transfers; stores differ by {imbalance_percent} %, {misplaced} regions misplaced"
        )
    }
}

/// Returns the repair and the growth. `stores` is a multiple of five.
pub fn run(stores: u64, regions: u64) -> [Phase; 2] {
    let mut config = Config { max_store_down_time: Period::secs(30), ..Config::default() };
    let mut simulation = Simulation {
        core: Core::new(config.clone(), Rng::new(1), Instant::default()),
        rng: Rng::new(2),
        tick: 0,
        alive: BTreeMap::new(),
        commands: Vec::new(),
        snapshots: BTreeMap::new(),
        phase: Phase::default(),
    };
    simulation.core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: 3 });
    simulation.core.ids.extended(u64::MAX / 2);
    (1..=stores).for_each(|id| simulation.add_store(id));
    (0..regions).for_each(|number| simulation.add_region(number, regions, stores));
    simulation.lose_zone();
    let repair = simulation.settle();

    // The patrol has nothing more to find, and would take most of the CPU time.
    config.patrol_region_interval = Period::secs(60);
    simulation.core.set_config(config, simulation.now());
    let replacements = (2 * stores + 1..=3 * stores).filter(|id| id.is_multiple_of(ZONES));
    (stores + 1..=2 * stores).chain(replacements).for_each(|id| simulation.add_store(id));
    [repair, simulation.settle()]
}

struct Simulation {
    core: Core,
    rng: Rng,
    tick: u64,
    /// The ticks until which each store sends, and receives.
    alive: BTreeMap<u64, [u64; 2]>,
    commands: Vec<Command>,
    /// The regions whose learners have their data at a tick.
    snapshots: BTreeMap<u64, Vec<u64>>,
    phase: Phase,
}

impl Simulation {
    fn now(&self) -> Instant {
        Instant::from_start(Duration::from_millis(self.tick * 1000 / TICKS_PER_SECOND))
    }

    fn add_store(&mut self, id: u64) {
        let store = metapb::Store { id, zone: (id % ZONES).to_string(), ..Default::default() };
        self.core.put_store(store, self.now());
        self.alive.insert(id, [0, 0]);
    }

    fn add_region(&mut self, number: u64, regions: u64, stores: u64) {
        let ids = self.core.ids.take_all(4).expect("the ids are reserved");
        let mut zones: Vec<u64> = (1..=ZONES).collect();
        self.rng.shuffle(&mut zones);
        let peer = |(&id, zone): (&u64, u64)| Peer {
            id,
            store_id: zone + ZONES * self.rng.below(stores / ZONES),
        };
        let peers: Vec<Peer> = ids[1..].iter().zip(zones).map(peer).collect();
        let key = |at: u64| {
            if at.is_multiple_of(regions) { Vec::new() } else { at.to_be_bytes().to_vec() }
        };
        let leader = peers[0];
        let meta = Region {
            id: ids[0],
            start_key: key(number).into(),
            end_key: key(number + 1).into(),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers,
            ..Region::default()
        };
        let size_mib = self.rng.range(48..145);
        self.report(RegionInfo { size_mib, ..RegionInfo::new(meta, Some(leader)) });
    }

    fn lose_zone(&mut self) {
        self.alive.retain(|id, _| !id.is_multiple_of(ZONES));
        let regions: Vec<_> = self.core.cluster.regions.iter().cloned().collect();
        for region in regions {
            if !self.alive.contains_key(&region.meta.peers[0].store_id) {
                self.report(RegionInfo { leader: Some(region.meta.peers[1]), ..(*region).clone() });
            }
        }
    }

    /// Runs until the scheduler is idle, or has clearly failed to converge.
    fn settle(&mut self) -> Phase {
        let loads = |simulation: &Simulation| -> Vec<_> {
            simulation
                .alive
                .keys()
                .map(|&id| simulation.core.cluster.regions.load(StoreId::new(id)))
                .collect()
        };
        let before = loads(self);
        let began = self.tick;
        let mut busy = self.tick;
        let ticks_max = (100 + 3 * self.core.cluster.regions.len() as u64) * TICKS_PER_SECOND;
        while self.tick < (busy + QUIET_TICKS).min(began + ticks_max) {
            let was_moving = !self.snapshots.is_empty();
            self.step();
            if was_moving && self.snapshots.is_empty() {
                let leaders = loads(self).into_iter().map(|load| load.leaders);
                self.phase.fewest_leaders = leaders.min().unwrap_or(0);
            }
            if self.core.controller.iter().next().is_some() {
                busy = self.tick;
            }
        }
        let after = loads(self);
        let phase = std::mem::take(&mut self.phase);
        let gains =
            after.iter().zip(&before).map(|(new, old)| new.regions.saturating_sub(old.regions));
        let sizes = after.iter().map(|load| load.region_mib.max(1));
        Phase {
            seconds: (busy - began) / TICKS_PER_SECOND,
            needless: phase.moves - gains.sum::<u64>(),
            imbalance_percent: sizes.clone().max().unwrap_or(1) * 100 / sizes.min().unwrap_or(1)
                - 100,
            misplaced: self.core.cluster.regions.iter().filter(|it| !self.is_placed(it)).count(),
            ..phase
        }
    }

    fn is_placed(&self, region: &RegionInfo) -> bool {
        let living = region.stores().filter(|store| self.alive.contains_key(&store.get()));
        let zones = living.fold(0_u8, |zones, store| zones | (1 << (store.get() % ZONES)));
        zones.count_ones() == 3 && region.meta.peers.len() == 3
    }

    fn step(&mut self) {
        let now = self.now();
        if self.tick.is_multiple_of(10 * TICKS_PER_SECOND) {
            for &store_id in self.alive.keys() {
                let stats = StoreStats { store_id, ..StoreStats::default() };
                self.core.store_heartbeat(stats, now).expect("the store is registered");
            }
        }
        for command in std::mem::take(&mut self.commands) {
            self.execute(&command);
        }
        for id in self.snapshots.remove(&self.tick).unwrap_or_default() {
            let mut region = self.region(id);
            region.meta.learners.clear();
            if let Some(replacement) = region.meta.replacement.take() {
                region.meta.peers.retain(|peer| peer.id != replacement.outgoing);
                region.meta.region_epoch.get_or_insert_default().conf_ver += 2;
                // The stores would transfer the leadership first.
                if region.leader.is_some_and(|leader| leader.id == replacement.outgoing) {
                    region.leader = region.meta.peers.last().copied();
                }
            }
            region.meta.region_epoch.get_or_insert_default().conf_ver += 1;
            self.report(region);
        }
        self.commands.extend(self.core.tick(now));
        self.tick += 1;
    }

    fn execute(&mut self, Command { store, message }: &Command) {
        let mut region = self.region(message.region_id);
        if message.region_epoch != region.meta.region_epoch {
            return;
        }
        if let Some(transfer) = &message.transfer_leader {
            region.leader = transfer.peer;
            self.phase.transfers += 1;
        } else if let Some(change) = &message.change_peer {
            let peer = change.peer.expect("a change names its peer");
            region.meta.region_epoch.get_or_insert_default().conf_ver += 1;
            region.meta.peers.retain(|other| *other != peer);
            if change.change_type() != ConfChangeType::RemoveNode {
                region.meta.peers.push(peer);
                let replaces = change.replaces.unwrap_or_default().id;
                region.meta.change_roles(&ConfChange {
                    replaces,
                    ..ConfChange::new(change.change_type(), peer.id)
                });
                self.send_snapshot(&region, store.get(), peer.store_id);
            }
        }
        self.report(region);
    }

    fn send_snapshot(&mut self, region: &RegionInfo, from: u64, to: u64) {
        let ticks = (region.size_mib * TICKS_PER_SECOND).div_ceil(SNAPSHOT_MIB_PER_SECOND);
        let mut end = 0;
        for (direction, store) in [from, to].into_iter().enumerate() {
            let until = &mut self.alive.get_mut(&store).expect("only live stores send or receive")
                [direction];
            *until = self.tick.max(*until) + ticks;
            end = end.max(*until);
        }
        self.snapshots.entry(end).or_default().push(region.id().get());
        self.phase.moves += 1;
    }

    /// No heartbeat is lost, so the scheduler knows each region as it is.
    fn region(&self, id: u64) -> RegionInfo {
        RegionInfo::clone(self.core.cluster.regions.get(RegionId::new(id)).expect("no region ends"))
    }

    fn report(&mut self, region: RegionInfo) {
        let (_, command) =
            self.core.region_heartbeat(region, self.now()).expect("no heartbeat is stale");
        self.commands.extend(command);
    }
}
