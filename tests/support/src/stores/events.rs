//! The events of the simulation. An event is taken from the queue, affects one store, and adds new
//! events to the queue.

use std::time::Duration;

use proto::RegionId;
use proto::raft_serverpb::RaftMessage;
use raftstore::worker::raft::RaftWorker;
use raftstore::{Admin, Command, CommandResult, Header, LogWrite, SnapshotAccepted};
use util::log::Capture;
use util::reply::Reply;
use util::worker::Inline;

use super::cluster::{EventOutcome, SimulatedCluster};
use super::ends;
use super::settings::{draw, random_duration};
use super::slow::Progress;
use super::snapshot_files::{self, Corruption};
use super::stall::{StepFaults, WorkerSlot};
use super::trace::{record_message, record_peers};
use super::{STORES, snapshot_epoch};
use crate::property::Verdict;
use crate::trace::Kind;

/// The delay before the raft thread repeats a task for which the queue of a worker was full.
pub(super) const RETRY: Duration = Duration::from_millis(1);

/// The workers of a store, in the order of `Running::is_due`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Worker {
    /// The raft thread.
    Raft,
    /// The apply worker.
    Apply,
    /// The region worker, which builds and installs snapshots.
    Region,
    /// The scheduler worker, which sends heartbeats.
    Scheduler,
}

impl Worker {
    const ALL: [Worker; 4] = [Worker::Raft, Worker::Apply, Worker::Region, Worker::Scheduler];
}

/// A future event.
#[derive(Debug)]
pub(super) enum Event {
    /// A worker of a store performs its next step.
    Work { store: u64, incarnation: u64, worker: Worker },
    /// A write of the log reaches the disk.
    Sync { store: u64, incarnation: u64 },
    /// A tick of a store is due.
    Tick { store: u64, incarnation: u64 },
    /// A message arrives.
    Message(Box<RaftMessage>),
    /// The files of a snapshot arrive, together with its message.
    SnapshotFiles { message: Box<RaftMessage>, incarnation: u64 },
    /// A command of the scheduler arrives at a store.
    Command { store: u64, header: Header, admin: Admin },
    /// An alarm of the caller.
    Alarm(u64),
}

impl Event {
    /// Returns the store that the event affects.
    fn store(&self) -> Option<u64> {
        match self {
            Event::Work { store, .. }
            | Event::Sync { store, .. }
            | Event::Tick { store, .. }
            | Event::Command { store, .. } => Some(*store),
            Event::Message(message) | Event::SnapshotFiles { message, .. } => Some(ends(message).1),
            Event::Alarm(_) => None,
        }
    }
}

impl SimulatedCluster {
    /// Performs the next event.
    pub fn step(&mut self) -> Verdict<EventOutcome> {
        self.counts.events += 1;
        let Some(((at, _), event)) = self.queue.pop_first() else {
            self.now += RETRY;
            return Ok(EventOutcome::Nothing);
        };
        self.now = self.now.max(at);
        self.trace.set_time(self.now);
        let paused_until =
            event.store().and_then(|store| Some(self.machines.get(&store)?.paused_until));
        if let Some(until) = paused_until
            && until > self.now
        {
            self.push(until, event);
            return Ok(EventOutcome::Nothing);
        }
        match event {
            Event::Work { store, incarnation, worker }
                if self.is_same_incarnation(store, incarnation) =>
            {
                self.work(store, worker)
            }
            Event::Tick { store, incarnation } if self.is_same_incarnation(store, incarnation) => {
                self.tick(store)
            }
            Event::Sync { store, incarnation } if self.is_same_incarnation(store, incarnation) => {
                self.sync(store)
            }
            Event::Work { .. } | Event::Sync { .. } | Event::Tick { .. } => {
                Ok(EventOutcome::Nothing)
            }
            Event::Message(message) => Ok(self.arrive(message)),
            Event::SnapshotFiles { message, incarnation } => {
                self.receive_files(message, incarnation)
            }
            Event::Command { store, header, admin } => {
                self.trace.event(store, || format!("scheduler -> store {store}: {admin:?}"));
                self.command(
                    store,
                    header,
                    Command::Admin(admin),
                    Reply::from_fn(drop::<CommandResult>),
                );
                Ok(EventOutcome::Nothing)
            }
            Event::Alarm(number) => Ok(EventOutcome::Alarm(number)),
        }
    }

    fn is_same_incarnation(&self, store: u64, incarnation: u64) -> bool {
        let machine = &self.machines[&store];
        machine.incarnation == incarnation && machine.running.is_some()
    }

    pub(super) fn push(&mut self, at: Duration, event: Event) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), event);
    }

    fn work(&mut self, store: u64, worker: Worker) -> Verdict<EventOutcome> {
        let now = self.now;
        let faults = self.faults_for(store, worker);
        let machine = self.machine(store);
        let clock = machine.clock_at(now);
        let Some(running) = &mut machine.running else { return Ok(EventOutcome::Nothing) };
        running.is_due[worker as usize] = false;
        let mut result = Ok(());
        let (progress, happened) = match worker {
            Worker::Raft => {
                // A worker that has stalled first completes its previous step.
                let is_tick =
                    running.raft.idle().is_some() && std::mem::take(&mut running.owes_tick);
                let iteration = move |raft: &mut RaftWorker| {
                    if is_tick { raft.tick_with_disk(clock) } else { raft.run_once(clock) }
                };
                let ended = running.raft.step(faults, iteration);
                let progress = if ended.is_some() { Progress::Work } else { Progress::Stall };
                result = ended.unwrap_or(Ok(()));
                (progress, EventOutcome::Peers(store))
            }
            Worker::Apply => {
                (running.apply.advance(faults, Inline::run_all), EventOutcome::Data(store))
            }
            Worker::Region => {
                (running.region.advance(faults, Inline::step), EventOutcome::Data(store))
            }
            Worker::Scheduler => {
                (running.scheduler.advance(faults, Inline::step), EventOutcome::Nothing)
            }
        };
        let number = store << 3 | (progress as u64) << 2 | worker as u64;
        self.trace.work(number, || format!("store {store}: {worker:?} worker, {progress:?}"));
        // The caller has already checked the changes on the disks that are reported now.
        let happened = if progress == Progress::Report { EventOutcome::Nothing } else { happened };
        self.after(store, result, happened)
    }

    /// Begins the next write of a store's log, if there is one. The store continues meanwhile.
    fn schedule_sync(&mut self, store: u64) {
        let machine = self.machine(store);
        let incarnation = machine.incarnation;
        let slowness = machine.slowness[3];
        let stalls = machine.stalls[0];
        let Some(running) = &mut machine.running else { return };
        let WorkerSlot::Idle(raft) = &mut running.raft else { return };
        let Some(write) = raft.take_write() else { return };
        running.write = Some(write);
        let delay = if stalls > 0 && self.rng.chance(stalls, 1000) {
            random_duration(&mut self.rng, self.settings.stall)
        } else {
            draw(&mut self.rng, &self.settings.raft) * slowness
        };
        let delay = delay.min(self.settings.config.tick.get() * 200);
        self.push(self.now + delay, Event::Sync { store, incarnation });
    }

    fn sync(&mut self, store: u64) -> Verdict<EventOutcome> {
        let write = self.machine(store).running.as_mut().and_then(|running| running.write.take());
        self.trace.work(store, || format!("store {store}: log synced"));
        self.after(store, write.map_or(Ok(()), LogWrite::execute), EventOutcome::Nothing)
    }

    /// Returns the faults for the next step of a worker.
    fn faults_for(&mut self, store: u64, worker: Worker) -> StepFaults {
        let machine = &self.machines[&store];
        let stalls = machine.stalls[worker as usize];
        let is_stalled = machine.is_stalled()[worker as usize];
        let stalls = if is_stalled { stalls.max(500) } else { stalls };
        let stalls_after = (stalls > 0 && self.rng.chance(stalls, 1000)).then(|| {
            let most = *self.rng.pick(&[2, 8, 64]).expect("not empty");
            self.rng.below(most)
        });
        let fault = self.machines[&store].read_fault.filter(|(of, _)| *of == worker);
        StepFaults { stalls_after, read_fails_after: fault.map(|(_, after)| after) }
    }

    fn tick(&mut self, store: u64) -> Verdict<EventOutcome> {
        let now = self.now;
        let faults = self.faults_for(store, Worker::Raft);
        let machine = self.machine(store);
        let clock = machine.clock_at(now);
        let Some(running) = &mut machine.running else { return Ok(EventOutcome::Nothing) };
        let mut result = Ok(());
        if running.raft.idle().is_some() {
            let ended = running.raft.step(faults, move |raft| raft.tick_with_disk(clock));
            result = ended.unwrap_or(Ok(()));
        } else {
            running.owes_tick = true;
        }
        self.trace.work(store, || format!("store {store}: tick"));
        self.schedule_tick(store);
        self.after(store, result, EventOutcome::Peers(store))
    }

    /// Completes an event on a store. The store may have stopped, or may have messages to send and
    /// work to do.
    fn after(
        &mut self,
        store: u64,
        result: raftstore::Result<()>,
        happened: EventOutcome,
    ) -> Verdict<EventOutcome> {
        for line in self.log_lines.iter().flat_map(Capture::take) {
            self.trace.record(|recording| recording.text(Kind::Note, format!("    {line}")));
        }
        match result {
            Ok(()) => {
                let running = self.machines[&store].running.as_ref();
                if happened == EventOutcome::Peers(store)
                    && let Some(peers) = running.and_then(|running| running.raft.idle())
                {
                    self.trace.record(|recording| record_peers(recording, store, peers));
                }
                self.schedule_work(store);
                Ok(happened)
            }
            // A panic is never the consequence of a fault.
            Err(error)
                if self.machines[&store].has_disk_fault
                    && !error.to_string().contains("panicked") =>
            {
                self.trace
                    .record(|it| it.text(Kind::Note, format!("store {store} stops: {error}")));
                self.counts.failed_disks += 1;
                self.crash(store);
                Ok(EventOutcome::Crashed(store))
            }
            Err(error) => Err(STORES.violated(format!("store {store} stops: {error}"))),
        }
    }

    pub(super) fn schedule_tick(&mut self, store: u64) {
        let now = self.now;
        let late = draw(&mut self.rng, &self.settings.tick_delay);
        let machine = self.machine(store);
        let local = machine.local_time(now);
        let incarnation = machine.incarnation;
        let Some(running) = &mut machine.running else { return };
        // Missed ticks are skipped.
        while running.next_tick <= local {
            running.next_tick += running.tick;
        }
        let next = running.next_tick;
        let at = machine.simulated_time(next) + late;
        self.push(at, Event::Tick { store, incarnation });
    }

    /// Sends the messages of a store, and adds events for its workers to the queue.
    pub fn schedule_work(&mut self, store: u64) {
        for message in self.machines[&store].outbox.take() {
            self.send(&message);
            if let Some(sent) = &mut self.sent {
                sent.push(message);
            }
        }
        self.send_commands();
        self.schedule_sync(store);
        let machine = &self.machines[&store];
        let incarnation = machine.incarnation;
        let slowness = machine.slowness;
        let Some(running) = &machine.running else { return };
        let owes_tick = running.owes_tick;
        let has_arrivals = owes_tick || running.raft.idle().is_none_or(RaftWorker::has_arrivals);
        let has_work = [
            owes_tick || running.raft.idle().is_none_or(RaftWorker::has_work),
            running.apply.has_work(),
            running.region.has_work(),
            running.scheduler.has_work(),
        ];
        let is_due = running.is_due;
        let is_stalled = machine.is_stalled();
        for worker in Worker::ALL {
            let idx = worker as usize;
            if !has_work[idx] || is_due[idx] {
                continue;
            }
            let (range, slowness) = match worker {
                Worker::Raft => (&self.settings.raft, slowness[0]),
                Worker::Apply => (&self.settings.apply, slowness[1]),
                Worker::Region => (&self.settings.region, slowness[2]),
                Worker::Scheduler => (&self.settings.scheduler, 1),
            };
            let mut delay = if is_stalled[idx] {
                random_duration(&mut self.rng, self.settings.stall)
            } else {
                draw(&mut self.rng, range) * slowness
            };
            if worker == Worker::Raft && !has_arrivals {
                delay = delay.max(RETRY);
            }
            // Even a slow worker performs its next step after a limited time.
            delay = delay.min(self.settings.config.tick.get() * 200);
            self.push(self.now + delay, Event::Work { store, incarnation, worker });
            if let Some(running) = &mut self.machine(store).running {
                running.is_due[idx] = true;
            }
        }
    }

    fn send_commands(&mut self) {
        let mut commands = self.commands.lock();
        let new = std::mem::take(&mut *commands);
        drop(commands);
        for (store, header, admin) in new {
            self.send_command(store, header, admin);
        }
    }

    /// Sends a command of the scheduler to a store.
    pub fn send_command(&mut self, store: u64, header: Header, admin: Admin) {
        let delay = draw(&mut self.rng, &self.settings.scheduler);
        self.push(self.now + delay, Event::Command { store, header, admin });
    }

    fn send(&mut self, message: &RaftMessage) {
        let arrivals = self.network.arrivals(message, &self.settings, self.now, &mut self.rng);
        let has_files = raftstore::testing::has_snapshot(message);
        if arrivals.is_empty() {
            self.trace.record(|recording| record_message(recording, message, true));
            if self.settings.reports_losses {
                self.report_loss(message);
            }
        }
        for at in arrivals {
            let message = Box::new(message.clone());
            if has_files {
                let incarnation = self.machines[&ends(&message).0].incarnation;
                let at = at + draw(&mut self.rng, &self.settings.snapshot_delay);
                self.push(at, Event::SnapshotFiles { message, incarnation });
            } else {
                self.push(at, Event::Message(message));
            }
        }
    }

    /// Tells the sender that a message was lost.
    fn report_loss(&self, message: &RaftMessage) {
        let (Some(router), Some(peer)) = (self.router(ends(message).0), message.to_peer) else {
            return;
        };
        let region = RegionId::new(message.region_id);
        if let Some((key, _)) = snapshot_files::of(message) {
            router.snapshot_sent(region, peer.peer_id(), key, false);
        }
        router.unreachable(region, peer.peer_id());
    }

    fn arrive(&mut self, message: Box<RaftMessage>) -> EventOutcome {
        let (from, to) = ends(&message);
        let inner = message.message.as_ref();
        let (kind, index) = inner.map_or((0, 0), |inner| (inner.msg_type, inner.index));
        let word = index << 16 | from << 12 | to << 8 | u64::from(kind.unsigned_abs());
        let is_lost = self.running(to).is_none() || self.network.is_cut(from, to);
        self.trace.add(word, |recording| record_message(recording, &message, is_lost));
        if is_lost {
            // The sender may notice a broken connection, but often does not.
            if (self.rng.chance(1, 4) || self.settings.reports_losses) && self.is_up(from) {
                self.report_loss(&message);
                self.schedule_work(from);
            }
            return EventOutcome::Nothing;
        }
        self.counts.messages += 1;
        if let Some(running) = self.running(to) {
            running.router.raft_message(message);
        }
        self.schedule_work(to);
        EventOutcome::Nothing
    }

    /// Delivers the files of a snapshot, perhaps corrupted or not at all.
    fn receive_files(
        &mut self,
        message: Box<RaftMessage>,
        incarnation: u64,
    ) -> Verdict<EventOutcome> {
        let (from, to) = ends(&message);
        let corruption = Corruption::draw(&mut self.rng, self.settings.corruption);
        let Some((key, data)) = snapshot_files::of(&message) else {
            return Ok(EventOutcome::Nothing);
        };
        snapshot_epoch::check(&message, &data)?;
        if self.crashes_receivers
            && self.rng.chance(1, 20)
            && self.crash_receiver((from, to), key, &data)
        {
            return Ok(EventOutcome::Crashed(to));
        }
        let is_cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let managers = self.running(from).zip(self.running(to));
        let managers = managers.filter(|_| !is_cut && self.is_same_incarnation(from, incarnation));
        let has_arrived = managers.is_some_and(|(source, target)| {
            snapshot_files::transfer_files(
                (&source.snapshots, &target.snapshots),
                key,
                &data,
                corruption,
            )
            .is_ok()
        });
        self.trace.event(key.index << 8 | from << 4 | to, || {
            format!("files of {key} from {from} to {to}: {corruption:?}, arrived: {has_arrived}")
        });
        self.trace.record(|recording| record_message(recording, &message, !has_arrived));
        self.counts.snapshots_sent += 1;
        self.counts.snapshots_corrupted += u64::from(corruption != Corruption::None);
        let region = RegionId::new(message.region_id);
        let peer = message.to_peer;
        let sender = self.running(from).filter(|_| self.is_same_incarnation(from, incarnation));
        let sender = sender.map(|running| running.router.clone());
        // The sender receives the result when the receiver has verified the files, or when the
        // transfer has failed.
        let taken = Reply::from_fn(move |SnapshotAccepted(taken)| {
            if let (Some(sender), Some(peer)) = (sender, peer) {
                let delivered = taken && corruption != Corruption::Unreported;
                sender.snapshot_sent(region, peer.peer_id(), key, delivered);
            }
        });
        if has_arrived && let Some(running) = self.running(to) {
            running.router.snapshot_arrived(message, taken);
            self.schedule_work(to);
        } else {
            drop(taken);
            self.schedule_work(from);
        }
        Ok(EventOutcome::Nothing)
    }
}
