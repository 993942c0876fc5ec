//! The simulated environment: machines, a network, a scheduler, the time, and a queue of events.
//!
//! The queue contains all future events with their times: a message arrives, a tick is due, a worker performs its next
//! step. `step` performs the next event, and adds the events that follow from it. Events at the same time occur in the
//! order in which they were added. So a run depends only on its seed and on the calls of the test.
//!
//! A test lets time pass with `run_for` and `run_until`, and sends commands with `command`. It injects faults with
//! `crash`, `network` and similar functions. `alarm` adds an event of the test to the queue.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine as _, Engines, WriteBatch};
use parking_lot::Mutex;
use proto::StoreId;
use proto::raft_serverpb::RaftMessage;
use raftstore::worker::raft::RaftWorker;
use raftstore::{Admin, Command, CommandResult, Header, LocalRead, Router};
use slog::{Logger, o};
use tempfile::TempDir;
use util::Rng;
use util::clock::{Instant, ManualClock};
use util::log::Capture;
use util::reply::Reply;

use super::counts::Counts;
use super::events::{Event, Worker};
use super::machine::{Machine, Running, Start};
use super::network::Network;
use super::pairs::Interruption;
use super::scheduler::{Handler, Scripted};
use super::settings::Settings;
use crate::property::Verdict;
use crate::trace::Trace;

/// The probability that a worker stalls during a step after `stall_often`, in thousandths.
const FREQUENT_STALLS: [u64; 4] = [100, 500, 500, 500];

/// The effect of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventOutcome {
    /// The peers of this store may have changed.
    Peers(u64),
    /// The data or the log of this store may have changed.
    Data(u64),
    /// A store has stopped because of an injected disk failure, as if it had crashed.
    Crashed(u64),
    /// A timer that the test has set with `alarm` has fired.
    Alarm(u64),
    /// No observable change.
    Nothing,
}

/// The commands of the scheduler that are not sent yet, each with its store and region.
type Commands = Arc<Mutex<Vec<(u64, Header, Admin)>>>;

/// A cluster of stores in simulated time. The module comment of `cluster.rs` explains its use.
pub struct SimulatedCluster {
    pub(super) settings: Settings,
    pub(crate) rng: Rng,
    pub(super) now: Duration,
    pub(super) sequence: u64,
    pub(super) queue: BTreeMap<(Duration, u64), Event>,
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(super) network: Network,
    scheduler: Arc<Scripted>,
    pub(super) commands: Commands,
    directory: TempDir,
    /// The trace of the events so far, and its hash.
    pub trace: Trace,
    log: Logger,
    /// The log lines that are not in the trace yet.
    pub(super) log_lines: Option<Capture>,
    /// The counts of the events so far.
    pub counts: Counts,
    /// Whether a store may crash while it receives a snapshot.
    pub crashes_receivers: bool,
    /// If a test sets this, it collects the messages that stores send.
    pub sent: Option<Vec<RaftMessage>>,
}

impl SimulatedCluster {
    /// Creates an environment without stores. Unless `lines` is zero, it records its events.
    pub fn new(seed: u64, settings: Settings, lines: usize) -> Self {
        // The snapshot files are real files. In memory they are fast.
        let memory = Path::new("/dev/shm");
        let directory = if memory.is_dir() {
            TempDir::with_prefix_in("tinykv-sim-", memory)
        } else {
            TempDir::with_prefix("tinykv-sim-")
        };
        let (log, log_lines) = if lines > 0 {
            let (log, capture) =
                Capture::open(settings.log_level, usize::MAX, Arc::new(ManualClock::new()));
            (log, Some(capture))
        } else {
            (Logger::root(slog::Discard, o!()), None)
        };
        SimulatedCluster {
            settings,
            rng: Rng::new(seed).fork("world"),
            now: Duration::ZERO,
            sequence: 0,
            queue: BTreeMap::new(),
            machines: BTreeMap::new(),
            network: Network::default(),
            scheduler: Arc::new(Scripted::new(1)),
            commands: Commands::default(),
            directory: directory.expect("a directory for snapshots can be made"),
            trace: Trace::new(lines > 0),
            log,
            log_lines,
            counts: Counts::default(),
            crashes_receivers: false,
            sent: None,
        }
    }

    /// Adds machines for the stores 1 to `stores`, and creates region 1 on the first `members` of
    /// them. Each peer has the id of its store. The stores are not started.
    pub fn bootstrap(&mut self, stores: u64, members: u64) -> raftstore::Result<()> {
        for id in 1..=stores {
            let skew = self.settings.skew;
            let rate = self.rng.range(1000 - skew..1001 + skew);
            let machine = Machine::new(id, self.directory.path(), rate, self.settings.stalls);
            if !self.settings.per_store.is_empty() {
                machine.watch();
            }
            self.machines.insert(id, machine);
        }
        let engines: Vec<Engines> = self.machines.values().map(Machine::engines).collect();
        self.scheduler = Arc::new(super::bootstrap(&engines, members)?);
        Ok(())
    }

    /// Returns the simulated time since the start.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the settings, so that a test can change them.
    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    /// Returns the network, so that a test can change it.
    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// Returns the scheduler.
    pub fn scheduler(&self) -> &Arc<Scripted> {
        &self.scheduler
    }

    /// Returns all stores, running or not.
    pub fn stores(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    /// Returns whether a store runs.
    pub fn is_up(&self, store: u64) -> bool {
        self.running(store).is_some()
    }

    /// Returns the current disks of a store. After a crash, a store has new ones.
    pub fn engines(&self, store: u64) -> Engines {
        self.machines[&store].engines()
    }

    /// Returns the directory with the snapshot files of a store.
    pub fn directory(&self, store: u64) -> &Path {
        self.machines[&store].directory()
    }

    /// Returns how often a store was started.
    pub fn incarnation(&self, store: u64) -> u64 {
        self.machines[&store].incarnation
    }

    /// Returns the time at which the last pause of a store ends.
    pub fn paused_until(&self, store: u64) -> Duration {
        self.machines[&store].paused_until
    }

    /// Returns whether a worker is stalled in the middle of a step.
    pub fn is_stalled(&self, store: u64, worker: Worker) -> bool {
        self.machines[&store].is_stalled()[worker as usize]
    }

    /// Returns the batches that the kv engines have written since the last call.
    pub fn take_kv_batches(&self) -> impl Iterator<Item = WriteBatch> {
        self.machines.values().flat_map(|machine| machine.faults[0].take_batches())
    }

    /// Brings the clocks of all stores up to the simulated time, for a caller that uses their routers directly.
    pub fn sync_clocks(&mut self) {
        for machine in self.machines.values_mut() {
            let _ = machine.clock_at(self.now);
        }
    }

    /// Returns the router of a running store.
    pub fn router(&self, store: u64) -> Option<&Router> {
        Some(&self.running(store)?.router)
    }

    /// Returns the peers of a running store, unless its raft thread is stalled during a step.
    pub fn peers(&self, store: u64) -> Option<&RaftWorker> {
        self.running(store)?.raft.idle()
    }

    pub(super) fn running(&self, store: u64) -> Option<&Running> {
        self.machines.get(&store)?.running.as_ref()
    }

    pub(super) fn machine(&mut self, store: u64) -> &mut Machine {
        self.machines.get_mut(&store).expect("stores are never taken away")
    }

    /// Starts a store from the data on its disks, if it is not running.
    pub fn start(&mut self, store: u64) -> raftstore::Result<()> {
        if self.is_up(store) {
            return Ok(());
        }
        self.trace.fault(store, || format!("store {store} starts"));
        let incarnation = self.machines[&store].incarnation + 1;
        let now = self.now;
        let start = Start {
            settings: self.settings.of(store),
            scheduler: Arc::clone(&self.scheduler) as _,
            rng: self.rng.fork(&format!("life {incarnation} of store {store}")),
            log: self.log.clone(),
        };
        self.machine(store).start(start, now)?;
        let commands = Arc::clone(&self.commands);
        let handler: Handler = Arc::new(move |header, admin| {
            let mut commands = commands.lock();
            commands.push((store, header, admin));
        });
        self.scheduler.attach(StoreId::new(store), handler);
        self.schedule_tick(store);
        self.schedule_work(store);
        Ok(())
    }

    /// Stops a store gracefully.
    pub fn stop(&mut self, store: u64) -> raftstore::Result<()> {
        self.trace.fault(store, || format!("store {store} stops"));
        self.trace.record(|recording| recording.stop_peers(store));
        self.note(Interruption::Stop, store);
        self.scheduler.detach(StoreId::new(store));
        self.machine(store).stop()
    }

    /// Crashes a machine. Its disks lose all or a part of the data that was not synced.
    pub fn crash(&mut self, store: u64) {
        self.trace.fault(store, || format!("store {store} crashes"));
        self.trace.record(|recording| recording.stop_peers(store));
        self.note(
            if self.has_disk_fault(store) { Interruption::Failure } else { Interruption::Crash },
            store,
        );
        self.scheduler.detach(StoreId::new(store));
        let machine = self.machines.get_mut(&store).expect("stores are never taken away");
        machine.crash(&mut self.rng);
    }

    /// Pauses a machine for a while. Its clock continues.
    pub fn pause(&mut self, store: u64, length: Duration) {
        let until = self.now + length;
        self.trace.fault(store, || format!("store {store} pauses until {until:?}"));
        self.note(Interruption::Pause, store);
        self.machine(store).paused_until = until;
    }

    /// Records, for coverage, what the store was doing when it was interrupted.
    fn note(&mut self, interruption: Interruption, store: u64) {
        if let Some(running) = &self.machines[&store].running {
            self.counts.pairs.note(interruption, running);
        }
    }

    /// Disables or enables the network of a store. The store notices the change.
    pub fn set_offline(&mut self, store: u64, is_offline: bool) {
        self.machine(store).outbox.set_broken(is_offline);
    }

    /// Sends a command to a store. If the store is down, the command is lost, and the reply is
    /// abandoned.
    pub fn command(
        &mut self,
        store: u64,
        header: Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        let now = self.now;
        let machine = self.machine(store);
        let _ = machine.clock_at(now);
        if let Some(running) = &machine.running {
            running.router.command(header, command, reply);
            self.schedule_work(store);
        }
    }

    /// Tries a lease read, which bypasses the raft thread. Returns `None`
    /// if the store is down or paused.
    pub fn read(&mut self, store: u64, header: &Header) -> Option<LocalRead> {
        let now = self.now;
        let machine = self.machine(store);
        if machine.paused_until > now {
            return None;
        }
        let _ = machine.clock_at(now);
        Some(machine.running.as_ref()?.router.read(header))
    }

    /// Makes a write or sync of the kv disk or the raft disk fail after `after` successful ones.
    /// The store stops at that point, and [`SimulatedCluster::step`] reports it.
    pub fn fail_disk(&mut self, store: u64, is_kv: bool, is_sync: bool, after: u64) {
        self.trace.fault(after, || {
            format!("a disk of store {store} will fail: kv {is_kv}, sync {is_sync}, after {after}")
        });
        let machine = self.machine(store);
        let faults = &machine.faults[usize::from(!is_kv)];
        if is_sync {
            faults.fail_sync_after(after);
        } else {
            faults.fail_write_after(after);
        }
        machine.has_disk_fault = true;
    }

    /// Makes reads of one worker fail, each time after `after` successful ones, until the store
    /// stops.
    pub fn fail_reads(&mut self, store: u64, worker: Worker, after: u64) {
        self.trace
            .fault(after, || format!("store {store}: reads of {worker:?} fail after {after}"));
        let machine = self.machine(store);
        machine.read_fault = Some((worker, after));
        machine.has_disk_fault = true;
    }

    /// Sets the probabilities with which the workers of all stores stall; see [`Settings::stalls`].
    pub fn set_stalls(&mut self, stalls: [u64; 4]) {
        for machine in self.machines.values_mut() {
            machine.stalls = stalls;
        }
    }

    /// Makes all workers of a store stall often during their steps.
    pub fn stall_often(&mut self, store: u64) {
        self.machine(store).stalls = FREQUENT_STALLS;
    }

    /// Returns whether a disk of the store has a pending injected failure.
    pub fn has_disk_fault(&self, store: u64) -> bool {
        self.machines[&store].has_disk_fault
    }

    /// Returns whether a disk of the store has failed. The store will notice it soon.
    pub fn has_failed_disk(&self, store: u64) -> bool {
        self.has_disk_fault(store) && self.machines[&store].kv.snapshot().is_err()
    }

    /// Makes a worker slower by a factor: 0 is the raft thread, 1 the apply worker, 2 the region
    /// worker, 3 the writes of the log.
    pub fn slow_down(&mut self, store: u64, worker: u64, factor: u32) {
        let worker = usize::try_from(worker).expect("there are four");
        self.machine(store).slowness[worker] = factor;
    }

    /// Returns the time on the clock of a store.
    pub fn clock_of(&mut self, store: u64) -> Instant {
        let now = self.now;
        self.machine(store).clock_at(now)
    }

    /// Changes one bit of a snapshot file that the store has built. `which` selects the file and
    /// `idx` the bit. Returns whether there was a file.
    pub fn corrupt_built_file(&mut self, store: u64, which: u64, idx: u64) -> bool {
        self.trace.fault(which, || format!("a bit of a snapshot file on store {store} changes"));
        super::snapshot_files::corrupt_built_file(self.machines[&store].directory(), which, idx)
    }

    /// Returns the data files of snapshots that a store has received, each with its region.
    pub fn received_files(&self, store: u64) -> Vec<(u64, PathBuf)> {
        super::snapshot_files::received_files(self.machines[&store].directory())
    }

    /// Returns a snapshot file of a store, if there is one.
    pub fn snapshot_file(&self, store: u64) -> Option<PathBuf> {
        super::snapshot_files::files(self.machines[&store].directory()).into_iter().next()
    }

    /// Heals all faults, and restores the normal delays. Stores that are down stay down, and
    /// stores with a pending disk failure crash now.
    pub fn heal(&mut self) {
        self.calm();
        self.scheduler.remove_down_peers();
    }

    /// Like `heal`, but the scheduler does not remove peers that have been down for long.
    pub fn calm(&mut self) {
        for store in self.stores() {
            if self.has_disk_fault(store) && self.is_up(store) {
                self.crash(store);
            }
        }
        self.network.heal();
        let Settings { skew, queues, per_store, stall, config, .. } = self.settings.clone();
        self.settings = Settings { queues, skew, stall, per_store, ..Settings::calm(config) };
        for machine in self.machines.values_mut() {
            machine.repair_disks();
            machine.outbox.set_broken(false);
            machine.paused_until = Duration::ZERO;
            machine.slowness = [1; 4];
            machine.stalls = [0; 4];
        }
    }

    /// Adds an alarm to the queue. [`SimulatedCluster::step`] reports it when it is due.
    pub fn alarm(&mut self, after: Duration, number: u64) {
        self.push(self.now + after, Event::Alarm(number));
    }

    /// Advances the time to `at`, unless an event is due before. Returns whether it has done so.
    pub fn skip_to(&mut self, at: Duration) -> bool {
        let is_free = self.queue.first_key_value().is_none_or(|((due, _), _)| at < *due);
        if is_free {
            self.now = self.now.max(at);
            self.trace.set_time(self.now);
        }
        is_free
    }

    /// Lets time pass. Alarms in this time are ignored.
    pub fn run_for(&mut self, length: Duration) -> Verdict {
        let end = self.now + length;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step()?;
        }
        self.now = end;
        Ok(())
    }

    /// Lets time pass until `asked` returns a value, which is called after each event. Returns
    /// `None` if that does not happen within `limit`.
    pub fn run_until<T>(
        &mut self,
        limit: Duration,
        mut asked: impl FnMut(&mut Self) -> Option<T>,
    ) -> Verdict<Option<T>> {
        let end = self.now + limit;
        loop {
            if let Some(found) = asked(self) {
                return Ok(Some(found));
            }
            if self.now >= end {
                return Ok(None);
            }
            self.step()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use engine::{Cf, WriteBatch};
    use raftstore::CommandResponse;

    use super::*;

    fn header(cluster: &SimulatedCluster) -> Option<(u64, Header)> {
        let region = cluster.scheduler().region_by_key(b"k")?;
        let leader = cluster.scheduler().leader(region.region_id())?;
        let id = region.region_id();
        let epoch = region.epoch();
        Some((leader.store_id, Header { region: id, peer: Some(leader), epoch, term: 0 }))
    }

    fn ask(cluster: &mut SimulatedCluster, command: &Command) -> CommandResponse {
        for _ in 0..100 {
            let Some((store, header)) = header(cluster) else {
                cluster.run_for(Duration::from_millis(100)).unwrap();
                continue;
            };
            let (reply, mut response) = Reply::new();
            cluster.command(store, header, command.clone(), reply);
            let limit = Duration::from_secs(1);
            let responded = cluster.run_until(limit, |_| response.try_take()).unwrap();
            if let Some(CommandResult(Ok(done))) = responded {
                return done;
            }
            cluster.run_for(Duration::from_millis(100)).unwrap();
        }
        panic!("no response to {command:?}");
    }

    #[test]
    fn acknowledged_writes_survive_the_crash_of_all_stores() {
        let mut cluster = SimulatedCluster::new(1, Settings::calm(raftstore::Config::default()), 0);
        cluster.bootstrap(3, 3).unwrap();
        (1..=3).for_each(|store| cluster.start(store).unwrap());
        let cf = Cf::Default;
        let key = Bytes::from("k");
        let value = Bytes::from("v");
        let mut batch = WriteBatch::new();
        batch.put(cf, key.clone(), value.clone());
        assert!(matches!(ask(&mut cluster, &Command::Write(batch)), CommandResponse::Written));
        (1..=3).for_each(|store| cluster.crash(store));
        (1..=3).for_each(|store| cluster.start(store).unwrap());
        let done = ask(&mut cluster, &Command::LogRead { keys: vec![key.clone()] });
        let CommandResponse::Read(view) = done else { panic!("{done:?}") };
        assert_eq!(view.snapshot.get(cf, &key).unwrap(), Some(value));
    }
}
