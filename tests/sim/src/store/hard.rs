//! The hard scenario: a variant of the simulation in which several faults are as severe as in real
//! clusters.
//!
//! | subject | default | hard scenario |
//! |---|---|---|
//! | workers | perform a step atomically, and report the result later | may also stall for seconds at a disk operation |
//! | stores | have equal settings, except for their clocks | have their own ticks, limits and sizes, and other ones after a restart |
//! | disks | fail to write or to sync | fail to read as well |
//! | snapshots | old ones are deleted | are kept for hours, which is the default setting, and space is scarce |
//! | peers | are added and removed one by one | are replaced in quick succession, with crashes and one-way partitions in between |
//! | broken stores | are repaired before the final checks | stay broken for a while, and [regions with a majority](super::degraded) must respond |
//!
//! The variant is an option, so that existing seeds still produce the same runs.

use std::time::Duration;

use proto::eraftpb::ConfChangeType;
use proto::metapb::Peer;
use proto::{RegionId, StoreId};
use raftstore::{Admin, Header, ReadDelegate};
use test_support::stores::Worker;
use test_support::stores::settings::{StoreSettings, draw, micros, whole_micros};
use util::Rng;
use util::units::{ByteSize, Period};

use super::params::{self, Params, pick, small};
use super::simulation::Simulation;

/// The maximum number of stores.
const STORES_MAX: u64 = 7;

/// The minimum and the maximum number of peers while the peers of a region are being replaced.
const PEERS: (usize, usize) = (2, 5);

/// The maximum age of a snapshot, in election timeouts. With the default settings, this is four
/// hours and one second.
const AGE_IN_ELECTIONS: u32 = 4 * 3600;

/// The additional parameters of the hard scenario.
pub(super) struct Hard {
    rng: Rng,
    /// The tick of the slowest store, in milliseconds.
    tick_millis: u64,
    /// Whether snapshots are kept for so long that space becomes scarce.
    is_space_scarce: bool,
    /// The probability of a failed read, in thousandths, and the probability that the peers of a
    /// region are replaced.
    reads: u64,
    repairs: u64,
    /// One in this number of membership changes comes with a crash, a cut link or a slow worker.
    calm: u64,
    /// The region whose peers are being replaced, and the number of remaining changes.
    repaired: Option<(RegionId, u64)>,
}

impl Hard {
    /// Draws the additional parameters, and changes `params`.
    pub(super) fn new(params: &mut Params, mut rng: Rng) -> Self {
        let settings = &mut params.settings;
        let tick = settings.config.tick.get();
        let election = tick * settings.config.election_ticks;
        settings.stalls = [
            pick(&mut rng, &[0, 2, 10, 30]),
            pick(&mut rng, &[0, 20, 100, 300]),
            pick(&mut rng, &[0, 50, 200, 500]),
            pick(&mut rng, &[0, 0, 20, 100]),
        ];
        settings.stall = election * small(pick(&mut rng, &[1, 4, 4, 16]));
        if rng.chance(1, 4) {
            settings.apply = micros(1..whole_micros(election * 2));
        }
        let mut hard = Hard {
            tick_millis: u64::try_from(tick.as_millis()).expect("a tick is short"),
            is_space_scarce: rng.chance(1, 3),
            reads: pick(&mut rng, &[0, 2, 10]),
            repairs: pick(&mut rng, &[0, 20, 100]),
            calm: pick(&mut rng, &[2, 4, 16]),
            repaired: None,
            rng: rng.fork("hardships"),
        };
        settings.per_store = (1..=STORES_MAX).map(|store| (store, hard.draw_settings())).collect();
        hard
    }

    /// Draws the settings of a store. Heartbeats must reach all followers more than twice in an
    /// election timeout, whichever store has the leader. All other settings are independent.
    fn draw_settings(&mut self) -> StoreSettings {
        let rng = &mut self.rng;
        let mut own = params::store_settings(rng, self.tick_millis);
        let config = &mut own.config;
        config.tick = Period::micros(self.tick_millis * pick(rng, &[1000, 1000, 1250, 1500]));
        config.heartbeat_ticks = small(rng.range(1..3));
        config.election_ticks = small(rng.range(8..14));
        config.entry_size_max = ByteSize::new(pick(rng, &[2 << 10, 8 << 10]));
        if self.is_space_scarce {
            // Regions are small, so that any snapshot fits into little space.
            config.region_size_max = ByteSize::new(300);
            config.region_size_split = ByteSize::new(200);
            own.snapshots.space_bytes = 24 << 10;
            own.snapshots.age = config.tick.get() * config.election_ticks * AGE_IN_ELECTIONS;
        }
        assert_eq!(config.validate(), Vec::<String>::new(), "{config:?}");
        own
    }

    /// Returns the random numbers for the degraded phase.
    pub(super) fn degraded_phase_rng(&self) -> Rng {
        self.rng.fork("trial")
    }

    /// Returns the time until the next hard fault may occur.
    pub(super) fn pause(&mut self) -> Duration {
        let tick = Duration::from_millis(self.tick_millis);
        draw(&mut self.rng, &(Duration::ZERO..tick * 2))
    }
}

impl Simulation {
    /// Gives new settings to some stores that restart.
    pub(super) fn change_settings(&mut self, store: u64) {
        if let Some(hard) = &mut self.hard
            && !self.is_healed
            && !self.cluster.is_up(store)
            && hard.rng.chance(1, 4)
        {
            let mut own = hard.draw_settings();
            own.snapshots.space_bytes *= self.params.space_factor;
            self.cluster.trace.event(store, || format!("store {store} gets new settings: {own:?}"));
            self.cluster.settings_mut().per_store.insert(store, own);
        }
    }

    /// Adds a fault that occurs only in the hard scenario.
    pub(super) fn inject_hard_fault(&mut self) {
        let Some(mut hard) = self.hard.take() else { return };
        if hard.rng.chance(hard.reads, 1000) {
            let store = self.some_store();
            let workers = [Worker::Raft, Worker::Apply, Worker::Region];
            let worker = *hard.rng.pick(&workers).expect("not empty");
            let most = pick(&mut hard.rng, &[1, 4, 20]);
            self.cluster.fail_reads(store, worker, hard.rng.below(most));
        }
        match hard.repaired {
            Some((region, left)) => {
                hard.repaired = (left > 1).then_some((region, left - 1));
                self.repair(&mut hard, region);
            }
            None if hard.rng.chance(hard.repairs, 1000) => {
                let region = self.cluster.scheduler().random_region(&mut hard.rng);
                let changes = hard.rng.range(2..12);
                hard.repaired = region.map(|region| (region.region_id(), changes));
            }
            None => {}
        }
        self.hard = Some(hard);
    }

    /// Adds or removes one more peer, if the leader has applied the last change.
    fn repair(&mut self, hard: &mut Hard, id: RegionId) {
        let Some(leader) = self.leader_delegate(id) else { return };
        let region = &leader.region;
        let peers = &leader.region.peers;
        let free: Vec<u64> = self
            .stores()
            .into_iter()
            .filter(|store| region.peer_on_store(StoreId::new(*store)).is_none())
            .collect();
        let (fewest, most) = PEERS;
        let grows = peers.len() <= fewest || (peers.len() < most && hard.rng.chance(1, 2));
        let change = if grows {
            let id = self.cluster.scheduler().next_id();
            let store = hard.rng.pick(&free).copied();
            self.cluster.scheduler().expect_learners();
            let kinds = [ConfChangeType::AddNode, ConfChangeType::AddLearnerNode];
            let kind = kinds[usize::from(hard.rng.chance(1, 2))];
            store.map(|store_id| (kind, Peer { id, store_id }))
        } else if self.corrupted_regions.contains(&id.get()) {
            // A region must not need a lost replica for its majority, until the replica is
            // replaced.
            None
        } else {
            // An older operator must not add this peer again, because the id of a removed peer
            // never returns.
            self.cluster.scheduler().clear_operator(id);
            hard.rng.pick(peers).map(|peer| (ConfChangeType::RemoveNode, *peer))
        };
        if let Some((change, peer)) = change {
            let epoch = region.epoch();
            let header = Header { region: id, peer: Some(leader.peer), epoch, term: 0 };
            let replaces = change == ConfChangeType::AddLearnerNode && hard.rng.chance(1, 2);
            let admin = match hard.rng.pick(peers).filter(|_| replaces) {
                Some(old) => Admin::ReplacePeer { old: *old, new: peer },
                None => Admin::ChangePeer { change, peer },
            };
            self.workload.change(&mut self.cluster, leader.peer.store_id, header, admin);
        }
        if hard.rng.chance(1, hard.calm) {
            self.disturb_a_repair(hard, &leader);
        }
    }

    fn disturb_a_repair(&mut self, hard: &mut Hard, leader: &ReadDelegate) {
        let Some(peer) = hard.rng.pick(&leader.region.peers) else { return };
        let from = leader.peer.store_id;
        let to = peer.store_id;
        let kind = hard.rng.below(6);
        self.cluster
            .trace
            .event(kind, || format!("repairing region {}: {kind}, {to}", leader.region.id));
        match kind {
            0 => self.crash_one(to),
            1 | 2 if from != to => {
                let (from, to) = if kind == 1 { (from, to) } else { (to, from) };
                self.cluster.counts.cuts += 1;
                self.cluster.network().set_cut(from, to, true);
            }
            3 => self.cluster.slow_down(to, 1, 100),
            4 => self.cluster.slow_down(to, 1, 1),
            _ => self.cluster.network().heal(),
        }
    }

    /// Returns the read delegate of a region's leader. If several peers believe that they lead, the
    /// latest term wins.
    pub(super) fn leader_delegate(&self, region: RegionId) -> Option<ReadDelegate> {
        let delegates = self.stores().into_iter().filter_map(|store| self.delegate(store, region));
        delegates
            .filter(|delegate| delegate.leader == Some(delegate.peer))
            .max_by_key(|delegate| delegate.term)
    }
}
