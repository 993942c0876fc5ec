//! Runs the real scheduler, [`scheduler::schedule::core::Core`], with the simulated stores.
//!
//! ```text
//!   stores ── heartbeats ──► Scripted, which queues them ──► Core ── commands ──► stores
//!                                                              ▲
//!          time: the heartbeat period of a store is ten seconds ┘
//! ```
//!
//! The scheduler measures time in seconds and minutes: stores send a heartbeat every ten seconds, and
//! are disconnected after twenty. A simulated store sends one every twenty ticks. Therefore the
//! simulation scales the time of the scheduler, so that this period takes ten seconds.
//!
//! Instead of random operators, there are events to which the scheduler must react: a store fails
//! permanently, a store is taken offline, a store is damaged, or the scheduler restarts. At least three
//! stores always remain, and no event destroys a majority. After all faults are repaired, every region
//! must get its replicas on the sound stores that remain in the cluster, as far as there are enough, and
//! these stores must have similar numbers of leaders. At any time, no removal of a peer may cost a region
//! its majority, and no store with a replica may become a tombstone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;
use std::time::Duration;

use proto::eraftpb::ConfChangeType;
use proto::metapb::{self, Peer, Region};
use proto::raft_serverpb::Fitness;
use proto::schedulerpb::{RegionHeartbeatRequest, RegionHeartbeatResponse, RegionRates};
use proto::tinykvext::StoreChange;
use proto::{RegionId, StoreId};
use raftstore::{Admin, Header, RegionHeartbeat, state};
use scheduler::cluster::region::RegionInfo;
use scheduler::cluster::stores::DISCONNECTED_AFTER;
use scheduler::schedule::config::Config;
use scheduler::schedule::controller::Command;
use scheduler::schedule::core::Core;
use test_support::stores::scheduler::Report;
use test_support::stores::settings::whole_micros;
use util::Rng;
use util::clock::Instant;
use util::units::Period;

use super::check::majority::Majority;
use super::check::{STORES, Verdict, emptied, votes};
use super::damage::Damage;
use super::nemesis::Fault;
use super::params::Params;
use super::simulation::Simulation;

/// The number of replicas of a region.
const REPLICAS: usize = 3;

/// The heartbeat period of a store, in the scheduler's time.
const STORE_REPORT: Duration = Duration::from_secs(10);

/// The time after which a store without heartbeats counts as down. Two minutes are a long time for a
/// simulated store.
const DOWN_MAX: Duration = Duration::from_mins(2);

/// The maximum difference between the numbers of leaders on two stores.
const LEADERS_APART: u64 = 10;

/// The range of ids that the scheduler allocates. [`Scripted`](test_support::stores::scheduler::Scripted)
/// allocates the ids for splits.
const IDS: (u64, u64) = (1_000_000, 2_000_000);

/// The counts of the scheduler. A run in which an event hardly occurs proves too little, and fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchedulerCounts {
    /// The number of commands that add a peer, transfer a leader, remove a peer, start a merge, and replace a peer of a
    /// damaged store.
    pub commands: [u64; 5],
    /// The number of stores that failed permanently, of stores that were asked to leave, of
    /// restarts of the scheduler, and of damaged stores.
    pub disruptions: [u64; 4],
}

impl SchedulerCounts {
    const NAMES: [&str; 9] = [
        "peers added",
        "leaders transferred",
        "peers removed",
        "merges requested",
        "damaged peers replaced",
        "stores lost",
        "stores asked to leave",
        "scheduler restarts",
        "stores damaged",
    ];

    fn all(&self) -> impl Iterator<Item = (u64, &'static str)> {
        self.commands.into_iter().chain(self.disruptions).zip(SchedulerCounts::NAMES)
    }

    /// Returns the events that occurred too rarely.
    pub fn missing(&self) -> Vec<&'static str> {
        self.all().filter(|(count, _)| *count < 3).map(|(_, name)| name).collect()
    }
}

impl AddAssign for SchedulerCounts {
    fn add_assign(&mut self, other: Self) {
        let own = self.commands.iter_mut().chain(&mut self.disruptions);
        for (own, (count, _)) in own.zip(other.all()) {
            *own += count;
        }
    }
}

impl fmt::Display for SchedulerCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known: Vec<String> =
            self.all().map(|(count, name)| format!("{count} {name}")).collect();
        f.write_str(&known.join(", "))
    }
}

/// The scheduler; see the [module](self).
pub(crate) struct RealScheduler {
    core: Core,
    rng: Rng,
    /// The heartbeat period of a store, in microseconds of the simulated time.
    report: u64,
    /// The approximate number of regions.
    regions: usize,
    majority: Majority,
    /// The stores that have failed permanently.
    pub(super) lost: BTreeSet<u64>,
    /// The stores that were taken offline.
    leaving: BTreeSet<u64>,
    damage: Damage,
    pub(super) counts: SchedulerCounts,
}

impl RealScheduler {
    /// Creates the scheduler, and changes the parameters so that the scheduler has work.
    pub(super) fn new(params: &mut Params, mut rng: Rng) -> Self {
        let pick =
            |rng: &mut Rng, values: &[u64]| *rng.pick(values).expect("the list is not empty");
        params.stores = pick(&mut rng, &[3, 4, 5, 5, 6]);
        params.members = pick(&mut rng, &[1, 3, 3, 5]).min(params.stores);
        params.rates.keys = 80;
        // A replica that is corrupted on disk and a store that fails permanently could together
        // destroy a majority.
        params.faults[Fault::CorruptReceivedFile as usize] = 0;
        let regions = usize::try_from(pick(&mut rng, &[1, 6, 20, 40])).expect("a small number");
        let period = params.settings.config.store_heartbeat_period.get();
        let mut real_scheduler = RealScheduler {
            core: Core::new(config(params.merges), rng.fork("core"), Instant::default()),
            rng: rng.fork("trials"),
            report: whole_micros(period),
            regions,
            majority: Majority::default(),
            lost: BTreeSet::new(),
            leaving: BTreeSet::new(),
            damage: Damage::new(rng.fork("damage")),
            counts: SchedulerCounts::default(),
        };
        real_scheduler.initialize(params.stores, Instant::default());
        real_scheduler
    }

    /// Sets the initial metadata of the scheduler.
    fn initialize(&mut self, stores: u64, now: Instant) {
        let max_peer_count = u32::try_from(REPLICAS).expect("a small number");
        self.core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count });
        for id in 1..=stores {
            let address = format!("store-{id}");
            self.core.cluster.stores.put(metapb::Store { id, address, ..Default::default() }, now);
        }
        let (first, end) = IDS;
        self.core.ids =
            scheduler::time::id::Ids::after(first + self.counts.disruptions[2] * 10_000);
        self.core.ids.extended(end);
    }

    /// Converts a simulated time to the scheduler's time.
    fn clock(&self, now: Duration) -> Instant {
        let micros = whole_micros(now) * whole_micros(STORE_REPORT) / self.report;
        Instant::default() + Duration::from_micros(micros)
    }

    /// Converts a duration of the scheduler's time to simulated time.
    fn simulated_time(&self, time: Duration) -> Duration {
        Duration::from_micros(whole_micros(time) * self.report / whole_micros(STORE_REPORT))
    }

    fn receive(&mut self, report: Report, now: Instant) -> Option<Command> {
        match report {
            Report::Store(mut stats) => {
                self.damage.describe(&mut stats);
                // A tombstone continues to send heartbeats until its machine is switched off.
                drop(self.core.store_heartbeat(*stats, now));
                None
            }
            Report::Region(heartbeat) => {
                let RegionHeartbeat { region, leader, pending_peers, .. } = *heartbeat;
                let mut down_peers = heartbeat.down_peers;
                let approximate_size = heartbeat.approximate_size;
                for peer in &mut down_peers {
                    let down_for = self.clock(Duration::from_secs(peer.down_seconds));
                    peer.down_seconds = down_for.since(Instant::default()).as_secs();
                }
                let request = RegionHeartbeatRequest {
                    region: Some(region),
                    leader: Some(leader),
                    down_peers,
                    pending_peers,
                    approximate_size,
                    split_size: heartbeat.split_size,
                    is_asleep: heartbeat.is_hibernated,
                    rates: Some(RegionRates::default()),
                    ..RegionHeartbeatRequest::default()
                };
                // The scheduler rejects a stale heartbeat.
                let known = self.core.region_heartbeat(RegionInfo::from_heartbeat(request), now);
                known.ok().and_then(|(_, command)| command)
            }
        }
    }

    /// Returns the stores that remain in the cluster.
    fn staying(&self, stores: u64) -> BTreeSet<u64> {
        (1..=stores).filter(|id| !self.lost.contains(id) && !self.leaving.contains(id)).collect()
    }

    /// Returns the stores that remain in the cluster, and are not damaged.
    fn sound(&self, stores: u64) -> BTreeSet<u64> {
        &self.staying(stores) - &self.damage.stores
    }
}

/// Returns the settings. The more `merges` a seed wants, the shorter is the pause after a split.
fn config(merges: u64) -> Config {
    Config {
        max_store_down_time: Period::secs(DOWN_MAX.as_secs()),
        merge_schedule_limit: merges.min(8),
        split_merge_interval: Period::secs(5000 / merges.max(1)),
        ..Config::default()
    }
}

/// Converts a command of the scheduler to a command for a store.
fn admin(command: &RegionHeartbeatResponse) -> Option<(Header, Admin)> {
    let admin = if let Some(change) = &command.change_peer {
        match change.replaces {
            Some(old) => Admin::ReplacePeer { old, new: change.peer? },
            None => Admin::ChangePeer { change: change.change_type(), peer: change.peer? },
        }
    } else if let Some(merge) = &command.merge {
        Admin::PrepareMerge { target: Box::new(merge.target.clone()?) }
    } else {
        Admin::TransferLeader { to: command.transfer_leader.as_ref()?.peer? }
    };
    let region = RegionId::new(command.region_id);
    let epoch = command.region_epoch.unwrap_or_default();
    Some((Header { region, peer: command.target_peer, epoch, term: 0 }, admin))
}

/// Returns a message if a region does not have the right number of replicas on the sound stores. If these are too few,
/// each of them has a replica, and the damaged stores keep the others.
fn misplaced(region: &Region, sound: &BTreeSet<u64>) -> Option<String> {
    let on_sound = region.voters().filter(|peer| sound.contains(&peer.store_id)).count();
    let is_whole = on_sound == REPLICAS.min(sound.len()) && region.peers.len() <= REPLICAS;
    (!is_whole).then(|| {
        format!("{region:?} does not have the right number of replicas on the stores {sound:?}")
    })
}

impl Simulation {
    /// Passes all new heartbeats to the scheduler, and sends its commands.
    pub(super) fn deliver_reports(&mut self) -> Verdict {
        let Some(mut real_scheduler) = self.real_scheduler.take() else { return Ok(()) };
        let now = real_scheduler.clock(self.cluster.now());
        let reports = self.cluster.scheduler().take_reports();
        let commands: Vec<Command> =
            reports.into_iter().filter_map(|report| real_scheduler.receive(report, now)).collect();
        let outcome =
            commands.iter().try_for_each(|command| self.send(&mut real_scheduler, command));
        self.real_scheduler = Some(real_scheduler);
        outcome
    }

    /// Performs a tick of the scheduler.
    pub(super) fn tick_scheduler(&mut self) -> Verdict {
        let Some(mut real_scheduler) = self.real_scheduler.take() else { return Ok(()) };
        for store in self.stores() {
            if self.cluster.is_up(store) {
                real_scheduler.majority.record_alive(store, self.cluster.now());
            }
        }
        let now = real_scheduler.clock(self.cluster.now());
        real_scheduler.damage.tick(&mut real_scheduler.core, &self.cluster, self.is_healed, now);
        let commands = real_scheduler.core.tick(now);
        for id in real_scheduler.core.cluster.empty_offline_stores(now) {
            emptied::check(id.get(), self.newest()?.values())?;
            if let Ok(gone) = real_scheduler.core.cluster.tombstone(id, now) {
                real_scheduler.core.cluster.stores.put(gone, now);
            }
        }
        let outcome =
            commands.iter().try_for_each(|command| self.send(&mut real_scheduler, command));
        self.real_scheduler = Some(real_scheduler);
        outcome
    }

    /// Checks a command of the scheduler, and sends it. The command may be lost during the phase
    /// with faults.
    fn send(&mut self, real_scheduler: &mut RealScheduler, command: &Command) -> Verdict {
        let Some((header, admin)) = admin(&command.message) else { return Ok(()) };
        // A later heartbeat of the same batch may have changed the region. The store then rejects the command.
        let region = real_scheduler.core.cluster.regions.get(header.region);
        if let Some(region) = region.filter(|region| region.epoch() == header.epoch) {
            votes::check(&region.meta, &admin, REPLICAS)?;
        }
        if real_scheduler.damage.check(&real_scheduler.core, header.region, &admin)? {
            real_scheduler.counts.commands[4] += 1;
        }
        let kind = match &admin {
            Admin::ChangePeer { change: ConfChangeType::AddLearnerNode, .. }
            | Admin::ReplacePeer { .. } => {
                self.cluster.scheduler().expect_learners();
                0
            }
            Admin::ChangePeer { change: ConfChangeType::RemoveNode, peer } => {
                self.check_removal(real_scheduler, header.region.get(), peer)?;
                2
            }
            Admin::TransferLeader { .. } => 1,
            Admin::PrepareMerge { .. } => 3,
            Admin::ContinueMerge(_)
            | Admin::ChangePeer { change: ConfChangeType::AddNode, .. }
            | Admin::Split { .. }
            | Admin::CompactLog { .. }
            | Admin::ComputeHash => {
                return Err(STORES.violated(format!("the scheduler sends {admin:?}")));
            }
        };
        real_scheduler.counts.commands[kind] += 1;
        if self.is_healed || !real_scheduler.rng.chance(1, 10) {
            self.cluster.send_command(command.store.get(), header, admin);
        }
        Ok(())
    }

    fn check_removal(&self, real_scheduler: &RealScheduler, region: u64, gone: &Peer) -> Verdict {
        let Some(region) = real_scheduler.core.cluster.regions.get(RegionId::new(region)) else {
            return Ok(());
        };
        // The time after which a store counts as disconnected, and the same time again for messages
        // in transit and slow clocks.
        let grace_period = real_scheduler.simulated_time(2 * DISCONNECTED_AFTER);
        let has_data = |peer: &Peer| self.has_data(region.id().get(), peer);
        real_scheduler.majority.check(
            (&region.meta, gone),
            (self.cluster.now(), grace_period),
            has_data,
        )
    }

    /// Returns whether this peer has the data of its region, or will install it after any crash. A
    /// snapshot from before the peer was a member does not list the peer yet. The peer will receive
    /// the missing entries like any follower.
    fn has_data(&self, region: u64, peer: &Peer) -> Verdict<bool> {
        if self.cluster.has_failed_disk(peer.store_id) {
            return Ok(true);
        }
        let kv = self.cluster.engines(peer.store_id).kv;
        let states = state::region_states(&*kv).map_err(|e| STORES.violated(e.to_string()))?;
        let state = states.iter().find(|(id, _)| id.get() == region);
        let known = state.and_then(|(_, state)| state.region.as_ref());
        let own = |region: &Region| region.peer_on_store(peer.on_store()).copied();
        let is_its = |region: &Region| own(region).is_none_or(|own| own.id == peer.id);
        let has_data = known.is_some_and(|region| !region.peers.is_empty() && is_its(region));
        let applying_state = state::applying_state(&*kv, RegionId::new(region));
        Ok(has_data || applying_state.map_err(|e| STORES.violated(e.to_string()))?.is_some())
    }

    /// Adds an event to which the scheduler must react.
    pub(super) fn disturb_scheduler(&mut self) -> Verdict {
        let Some(mut real_scheduler) = self.real_scheduler.take() else { return Ok(()) };
        let now = real_scheduler.clock(self.cluster.now());
        if self.cluster.scheduler().regions().len() < real_scheduler.regions
            && let Some(region) = self.cluster.scheduler().random_region(&mut self.rng)
        {
            self.split(&region);
        }
        let idx = real_scheduler.rng.below(60);
        let stores = self.params.stores;
        let store = 1 + real_scheduler.rng.below(stores);
        let staying = real_scheduler.staying(stores);
        let mut sound = real_scheduler.sound(stores);
        let is_sound = sound.remove(&store);
        let may_go = sound.len() >= REPLICAS && staying.contains(&store);
        // A damaged store takes no replicas, so a store that has gone needs three sound ones in its place.
        let may_lack_room = staying.len() as u64 == stores && !sound.is_empty();
        match idx {
            0 if may_go && self.survives(&real_scheduler, store)? => {
                self.cluster.trace.fault(store, || format!("store {store} fails permanently"));
                real_scheduler.lost.insert(store);
                real_scheduler.counts.disruptions[0] += 1;
                self.cluster.crash(store);
                self.workload.forget(store);
            }
            1 | 3 if may_go => {
                self.cluster
                    .trace
                    .event(store, || format!("store {store} is asked to leave the cluster"));
                let cluster = &real_scheduler.core.cluster;
                if let Ok(leaving) =
                    cluster.changed_store(StoreId::new(store), StoreChange::Remove, now)
                {
                    real_scheduler.core.cluster.stores.put(leaving, now);
                    real_scheduler.leaving.insert(store);
                    real_scheduler.counts.disruptions[1] += 1;
                }
            }
            2 => self.forget(&mut real_scheduler, now),
            4 | 5 if is_sound && (may_go || may_lack_room) => {
                self.cluster.trace.fault(store, || format!("store {store} is damaged"));
                real_scheduler.damage.stores.insert(store);
                real_scheduler.counts.disruptions[3] += 1;
            }
            6..=9 if real_scheduler.damage.stores.remove(&store) => {
                self.cluster.trace.fault(store, || format!("store {store} reads its files again"));
                self.set_fitness(store, Fitness::Fit);
            }
            _ => {}
        }
        self.real_scheduler = Some(real_scheduler);
        Ok(())
    }

    /// Restarts the scheduler with its metadata: the stores, and the regions at that time. With an
    /// external etcd, the metadata contains no regions.
    fn forget(&mut self, real_scheduler: &mut RealScheduler, now: Instant) {
        self.cluster.trace.fault(0, || "the scheduler restarts".to_owned());
        real_scheduler.counts.disruptions[2] += 1;
        let core = &real_scheduler.core.cluster;
        let regions = core.regions.scan(b"", b"").map(|region| region.meta.clone()).collect();
        let region_states: Vec<_> = core.stores.iter().map(|store| store.meta.clone()).collect();
        real_scheduler.core.reset(now);
        real_scheduler.initialize(self.params.stores, now);
        for record in region_states {
            real_scheduler.core.cluster.stores.put(record, now);
        }
        if real_scheduler.rng.chance(1, 2) {
            real_scheduler.core.load_regions(regions);
        }
    }

    /// Returns whether every region keeps a majority of peers with data if this store fails
    /// permanently, in addition to those that have already failed.
    fn survives(&self, real_scheduler: &RealScheduler, store: u64) -> Verdict<bool> {
        let stays =
            |peer: &&Peer| peer.store_id != store && !real_scheduler.lost.contains(&peer.store_id);
        for region in self.newest()?.values() {
            let mut left = 0;
            for peer in region.voters().filter(stays) {
                left += usize::from(self.has_data(region.id, peer)?);
            }
            // The scheduler may remove surplus peers before it knows of the failure, so they add no tolerance.
            let surplus = region.voters().count().saturating_sub(REPLICAS);
            if left.saturating_sub(surplus) <= region.voters().count().min(REPLICAS) / 2 {
                return Ok(false);
            }
            // The promotion of a learner may already be in the log.
            if left <= region.peers.len() / 2 {
                return Ok(false);
            }
            // A peer that has not heard of the last change still needs a majority of the earlier members.
            for peer in region.voters().filter(stays) {
                let Some(known) = self.delegate(peer.store_id, region.region_id()) else {
                    continue;
                };
                if known.region.voters().filter(stays).count() <= known.region.peers.len() / 2 {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the work that the scheduler still has to do after all faults are repaired.
    pub(super) fn unfinished_scheduling(&self) -> Verdict<Option<String>> {
        let Some(real_scheduler) = &self.real_scheduler else { return Ok(None) };
        let sound = real_scheduler.sound(self.params.stores);
        let mut led = BTreeMap::new();
        for region in self.newest()?.values() {
            if let Some(missing) = misplaced(region, &sound) {
                return Ok(Some(missing));
            }
            let delegates = region
                .peers
                .iter()
                .filter_map(|peer| self.delegate(peer.store_id, region.region_id()));
            let Some(leader) =
                delegates.max_by_key(|delegate| delegate.term).and_then(|delegate| delegate.leader)
            else {
                return Ok(Some(format!("{region:?} has no leader")));
            };
            *led.entry(leader.store_id).or_insert(0) += 1;
        }
        let of = |store: &u64| led.get(store).copied().unwrap_or(0);
        let most: u64 = sound.iter().map(of).max().unwrap_or(0);
        let fewest = sound.iter().map(of).min().unwrap_or(0);
        let is_balanced = most - fewest <= LEADERS_APART;
        Ok((!is_balanced).then(|| format!("numbers of leaders on the stores: {led:?}")))
    }

    /// Returns the stores that have not failed permanently.
    pub(super) fn live_stores(&self) -> Vec<u64> {
        let is_lost =
            |store: &u64| self.real_scheduler.as_ref().is_some_and(|g| g.lost.contains(store));
        self.stores().into_iter().filter(|store| !is_lost(store)).collect()
    }
}
