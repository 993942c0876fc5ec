//! The nemesis: adds faults of machines, disks and the network.
//!
//! It injects faults in *fault phases*; a *calm* phase has none.
//!
//! No fault destroys the last copy of data. Disks keep what they have synced, and a region loses at
//! most one replica to a snapshot that is corrupted after the store has accepted it.

use std::time::Duration;

use raftstore::{Admin, Header};
use test_support::stores::Worker;
use test_support::stores::settings::{Settings, draw};
use test_support::stores::snapshot_files;

use super::Verdict;
use super::check::STORES;
use super::simulation::{CORRUPTION_RETRIES, RESTARTS, Simulation};

/// The number of ticks for which the nemesis tries to find a received file.
const CORRUPTION_TRIES: u64 = 100;

/// The types of faults, in the order of their weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// One machine crashes.
    Crash,
    /// Several machines crash at the same time, perhaps all.
    CrashSeveral,
    /// One store stops gracefully.
    Stop,
    /// A disk fails at a later write, which may be in the middle of a step, and the store stops.
    FailDisk,
    /// Some links are cut.
    Cut,
    /// All links are repaired.
    Heal,
    /// A machine is paused.
    Pause,
    /// A worker of a machine becomes slow or fast.
    Slow,
    /// A machine loses its network and notices the loss, or its network returns.
    Offline,
    /// A bit changes in a snapshot file that is not sent yet.
    CorruptBuiltFile,
    /// A bit changes in a received snapshot file, before or after the store has verified it.
    CorruptReceivedFile,
}

const FAULTS: [Fault; 11] = [
    Fault::Crash,
    Fault::CrashSeveral,
    Fault::Stop,
    Fault::FailDisk,
    Fault::Cut,
    Fault::Heal,
    Fault::Pause,
    Fault::Slow,
    Fault::Offline,
    Fault::CorruptBuiltFile,
    Fault::CorruptReceivedFile,
];

impl Simulation {
    /// Adds one fault.
    pub(super) fn disturb(&mut self) -> Verdict {
        let mut idx = self.rng.below(self.params.faults.iter().sum());
        let fault = FAULTS.iter().zip(self.params.faults).find(|(_, weight)| {
            let is_here = idx < *weight;
            idx = idx.saturating_sub(*weight);
            is_here
        });
        let Some((fault, _)) = fault else { return Ok(()) };
        self.cluster.trace.fault(*fault as u64, || format!("nemesis: {fault:?}"));
        match fault {
            Fault::Crash => self.crash_some(1),
            Fault::CrashSeveral => {
                let count = 1 + self.rng.below(self.params.stores);
                self.crash_some(count);
            }
            Fault::Stop => return self.stop_one(),
            Fault::FailDisk => self.fail_a_disk(),
            Fault::Cut => self.cut(),
            Fault::Heal => self.reconnect(),
            Fault::Pause => {
                let store = self.some_store();
                let length = self.some_time(4);
                self.cluster.counts.pauses += 1;
                self.cluster.pause(store, length);
            }
            Fault::Slow => {
                let store = self.some_store();
                let which = self.rng.below(4);
                let factor = *self.rng.pick(&[1, 1, 10, 100]).expect("not empty");
                self.cluster.slow_down(store, which, factor);
            }
            Fault::Offline => {
                let store = self.some_store();
                let is_offline = self.rng.chance(2, 3);
                self.cluster.set_offline(store, is_offline);
            }
            Fault::CorruptBuiltFile => self.corrupt_a_file(),
            Fault::CorruptReceivedFile => return self.corrupt_received_file(CORRUPTION_TRIES),
        }
        Ok(())
    }

    /// Repairs all faults, and adds none until the next fault phase.
    pub(crate) fn begin_calm(&mut self) -> Verdict {
        self.cluster.trace.fault(12, || "a calm phase begins".to_owned());
        self.is_calm = true;
        self.cluster.calm();
        self.stores().into_iter().try_for_each(|store| self.start(store))
    }

    /// Ends a calm phase with a fault. Half of the fault phases keep the short delays, so that their faults hit many
    /// requests.
    pub(crate) fn begin_faults(&mut self) -> Verdict {
        self.is_calm = false;
        if self.rng.chance(1, 2) {
            let per_store = std::mem::take(&mut self.cluster.settings_mut().per_store);
            *self.cluster.settings_mut() = Settings { per_store, ..self.params.settings.clone() };
        }
        self.cluster.set_stalls(self.params.settings.stalls);
        self.disturb()
    }

    /// Repairs the network.
    pub(super) fn reconnect(&mut self) {
        self.cluster.network().heal();
        self.stores().into_iter().for_each(|store| self.cluster.set_offline(store, false));
    }

    pub(super) fn stores(&self) -> Vec<u64> {
        (1..=self.params.stores).collect()
    }

    pub(super) fn some_store(&mut self) -> u64 {
        1 + self.rng.below(self.params.stores)
    }

    /// Returns a random duration of up to this number of election timeouts.
    pub(super) fn some_time(&mut self, timeouts: u32) -> Duration {
        let config = &self.params.settings.config;
        let most = config.tick.get() * config.election_ticks * timeouts;
        draw(&mut self.rng, &(Duration::from_micros(1)..most))
    }

    fn crash_some(&mut self, count: u64) {
        let mut stores = self.stores();
        self.rng.shuffle(&mut stores);
        stores.truncate(usize::try_from(count).expect("stores are few"));
        for store in stores {
            self.crash_one(store);
        }
    }

    /// Crashes a machine, if its store runs.
    pub(super) fn crash_one(&mut self, store: u64) {
        if self.cluster.is_up(store) {
            self.cluster.counts.crashes += 1;
            self.cluster.crash(store);
            self.schedule_restart(store);
        }
    }

    fn stop_one(&mut self) -> Verdict {
        let store = self.some_store();
        if self.cluster.is_up(store) && !self.cluster.has_disk_fault(store) {
            self.cluster.counts.stops += 1;
            let stopped = self.cluster.stop(store);
            stopped.map_err(|error| STORES.violated(format!("store {store} stops: {error}")))?;
            self.schedule_restart(store);
        }
        Ok(())
    }

    /// Schedules the restart of a store, soon or later.
    pub(super) fn schedule_restart(&mut self, store: u64) {
        self.workload.forget(store);
        let after = if self.rng.chance(1, 2) { self.some_time(1) } else { self.some_time(10) };
        self.cluster.alarm(after, RESTARTS + store);
    }

    fn fail_a_disk(&mut self) {
        let store = self.some_store();
        if self.cluster.is_up(store) {
            let disk = self.rng.below(2);
            let is_sync = self.rng.chance(1, 2);
            let most = *self.rng.pick(&[2, 10, 100]).expect("not empty");
            let after = self.rng.below(most);
            self.cluster.fail_disk(store, disk == 0, is_sync, after);
        }
    }

    fn cut(&mut self) {
        self.cluster.counts.cuts += 1;
        let stores = self.stores();
        let kind = self.rng.below(6);
        if kind == 5 {
            return self.cut_leader_during_transfer();
        }
        let victim = self.leader().unwrap_or_else(|| self.some_store());
        let other = self.some_store();
        let sides: Vec<bool> = stores.iter().map(|_| self.rng.chance(1, 2)).collect();
        let is_one_way = self.rng.chance(1, 3);
        let share = 1 + self.rng.below(4);
        for (i, from) in stores.iter().enumerate() {
            for (j, to) in stores.iter().enumerate() {
                let is_cut = match kind {
                    // Two groups of stores cannot reach each other, or only in one direction.
                    0 | 1 => sides[i] != sides[j] && !(is_one_way && sides[i]),
                    // A leader is isolated, or cannot send.
                    2 => (*from == victim) != (*to == victim) && !(is_one_way && *to == victim),
                    // A leader and another store cannot reach each other, but all others can reach
                    // both.
                    3 => [(victim, other), (other, victim)].contains(&(*from, *to)),
                    // Single links are cut.
                    _ => self.rng.chance(share, 8),
                };
                self.cluster.network().set_cut(*from, *to, is_cut && from != to);
            }
        }
    }

    /// Cuts all links to a leader, and asks the leader for a transfer. The transferee may then
    /// become leader before the old leader learns of it.
    fn cut_leader_during_transfer(&mut self) {
        let scheduler = self.cluster.scheduler();
        let Some(region) = scheduler.random_region(&mut self.rng) else { return };
        let Some(leader) = scheduler.leader(region.region_id()) else { return };
        for other in self.stores() {
            if other != leader.store_id {
                self.cluster.network().set_cut(other, leader.store_id, true);
            }
        }
        let Some(to) = self.rng.pick(&region.peers).copied() else { return };
        let id = region.region_id();
        let epoch = region.epoch();
        let header = Header { region: id, peer: Some(leader), epoch, term: 0 };
        let admin = Admin::TransferLeader { to };
        self.workload.change(&mut self.cluster, leader.store_id, header, admin);
    }

    /// Returns a store with a leader of some region.
    fn leader(&mut self) -> Option<u64> {
        let region = self.cluster.scheduler().random_region(&mut self.rng)?;
        Some(self.cluster.scheduler().leader(region.region_id())?.store_id)
    }

    fn corrupt_a_file(&mut self) {
        let store = self.some_store();
        let which = self.rng.next_u64();
        let idx = self.rng.next_u64();
        if self.cluster.corrupt_built_file(store, which, idx) {
            self.cluster.counts.snapshots_corrupted += 1;
        }
    }

    /// Corrupts a received snapshot file. If the store has already verified the file, the replica is
    /// lost until it is replaced. Therefore this happens only once in a region, and only if the
    /// region has at least four members. Then it keeps its majority even if another member is being
    /// removed. From then on, the region removes no further member.
    ///
    /// Received files exist only for a short time, so the function tries again later.
    pub(super) fn corrupt_received_file(&mut self, tries: u64) -> Verdict {
        if self.is_healed {
            return Ok(());
        }
        let newest = self.newest()?;
        let mut stores = self.stores();
        self.rng.shuffle(&mut stores);
        for store in stores {
            if self.cluster.is_stalled(store, Worker::Region) {
                // The store verifies the files immediately before it installs them, and not again
                // after that.
                continue;
            }
            let mut files = self.cluster.received_files(store);
            files.retain(|(region, _)| {
                let voters = newest.get(region).into_iter().flat_map(proto::metapb::Region::voters);
                voters.filter(|peer| peer.store_id != store).count() >= 3
                    && !self.corrupted_regions.contains(region)
            });
            let Some((region, file)) = self.rng.pick(&files) else { continue };
            let idx = self.rng.next_u64();
            self.cluster.trace.event(idx, || format!("{} changes", file.display()));
            self.cluster.scheduler().clear_operator((*region).into());
            self.corrupted_regions.insert(*region);
            self.cluster.counts.corrupted_on_disk +=
                u64::from(snapshot_files::flip_a_bit(file, idx));
            return Ok(());
        }
        if tries > 1 {
            self.cluster
                .alarm(self.params.settings.config.tick.get(), CORRUPTION_RETRIES + tries - 1);
        }
        Ok(())
    }
}
