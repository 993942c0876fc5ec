//! A machine with its disks, snapshot files and clock. Its store may start, stop and crash.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine as _, Engines, Faults, Faulty, Layout};
use proto::StoreId;
use raftstore::snapshot::SnapManager;
use raftstore::worker::apply::ApplyWorker;
use raftstore::worker::raft::{RaftWorker, Workers};
use raftstore::worker::region::RegionWorker;
use raftstore::worker::scheduler::SchedulerWorker;
use raftstore::{LogWrite, Result, Router, SchedulerClient, Setup, StoreParts};
use slog::Logger;
use util::Rng;
use util::clock::{Clock as _, Instant, ManualClock};

use super::events::Worker;
use super::outbox::Outbox;
use super::settings::{StoreSettings, whole_micros};
use super::slow::Slow;
use super::stall::{self, WorkerSlot};

/// A machine, whether its store runs or not.
pub(crate) struct Machine {
    pub(crate) id: u64,
    pub(crate) kv: Arc<Faulty>,
    pub(crate) raft: Arc<Faulty>,
    pub(crate) faults: [Arc<Faults>; 2],
    /// Whether a disk has a pending injected failure. The store may then stop with an error.
    pub(crate) has_disk_fault: bool,
    pub(crate) outbox: Arc<Outbox>,
    directory: PathBuf,
    clock: ManualClock,
    /// The speed of the clock, in thousandths of the simulated time.
    rate: u64,
    /// The simulated time up to which the clock has advanced.
    shown: Duration,
    /// The number of starts of the store. It identifies events from before a restart.
    pub(crate) incarnation: u64,
    pub(crate) running: Option<Running>,
    /// All events of the store wait until this time.
    pub(crate) paused_until: Duration,
    /// The factor by which each worker is slower: raft thread, apply worker, region worker, writes of the log.
    pub(crate) slowness: [u32; 4],
    /// The probability that a worker stalls in a step, in thousandths.
    pub(crate) stalls: [u64; 4],
    /// The worker whose reads fail, and the number of successful reads before each failure.
    pub(crate) read_fault: Option<(Worker, u64)>,
}

/// A running store.
pub(crate) struct Running {
    pub(crate) raft: WorkerSlot<RaftWorker>,
    /// The write of the log that has not reached the disk. A crash loses it.
    pub(crate) write: Option<LogWrite>,
    pub(crate) apply: Slow<ApplyWorker>,
    pub(crate) region: Slow<RegionWorker>,
    pub(crate) scheduler: Slow<SchedulerWorker>,
    pub(crate) router: Router,
    pub(crate) snapshots: Arc<SnapManager>,
    /// Whether the next step of each worker is in the queue.
    pub(crate) is_due: [bool; 4],
    /// The time of the next tick on the machine's clock.
    pub(crate) next_tick: Duration,
    /// The length of a tick.
    pub(crate) tick: Duration,
    /// Whether a tick was due while the raft thread was stalled.
    pub(crate) owes_tick: bool,
}

/// What a store needs for its start, in addition to its machine.
pub(crate) struct Start {
    pub(crate) settings: StoreSettings,
    pub(crate) scheduler: Arc<dyn SchedulerClient>,
    pub(crate) rng: Rng,
    pub(crate) log: Logger,
}

impl Machine {
    /// Creates an empty machine. Its snapshot files are in `directory`.
    pub(crate) fn new(id: u64, directory: &Path, rate: u64, stalls: [u64; 4]) -> Self {
        let faults = [Faults::none(), Faults::none()];
        Machine {
            id,
            kv: Arc::new(Faulty::new(Layout::Kv, Arc::clone(&faults[0]))),
            raft: Arc::new(Faulty::new(Layout::Raft, Arc::clone(&faults[1]))),
            faults,
            has_disk_fault: false,
            outbox: Outbox::new(),
            directory: directory.join(format!("store-{id}")),
            clock: ManualClock::new(),
            rate,
            shown: Duration::ZERO,
            incarnation: 0,
            running: None,
            paused_until: Duration::ZERO,
            slowness: [1; 4],
            read_fault: None,
            stalls,
        }
    }

    /// Enables worker stalls and failed reads at the disks.
    pub(crate) fn watch(&self) {
        self.faults.iter().for_each(|faults| stall::watch(faults));
    }

    /// Returns which workers are stalled during a step.
    pub(crate) fn is_stalled(&self) -> [bool; 4] {
        self.running.as_ref().map_or([false; 4], |running| {
            let Running { raft, apply, region, scheduler, .. } = running;
            let is_stalled = [apply.is_stalled(), region.is_stalled(), scheduler.is_stalled()];
            [raft.idle().is_none(), is_stalled[0], is_stalled[1], is_stalled[2]]
        })
    }

    pub(crate) fn engines(&self) -> Engines {
        let kv = Arc::clone(&self.kv);
        let raft = Arc::clone(&self.raft);
        Engines::new(kv, raft)
    }

    /// Returns the directory of the snapshot files.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Advances the machine's clock to a simulated time, and returns the time that it shows.
    pub(crate) fn clock_at(&mut self, now: Duration) -> Instant {
        let passed = self.local_micros(now) - self.local_micros(self.shown);
        self.clock.advance(Duration::from_micros(passed));
        self.shown = now;
        self.clock.now()
    }

    fn local_micros(&self, time: Duration) -> u64 {
        whole_micros(time) * self.rate / 1000
    }

    /// Returns the simulated time at which the machine's clock shows `local`.
    pub(crate) fn simulated_time(&self, local: Duration) -> Duration {
        Duration::from_micros((whole_micros(local) * 1000).div_ceil(self.rate))
    }

    /// Returns the time that the clock shows at a simulated time.
    pub(crate) fn local_time(&self, now: Duration) -> Duration {
        Duration::from_micros(self.local_micros(now))
    }

    /// Starts the store from the data on its disks.
    pub(crate) fn start(&mut self, start: Start, now: Duration) -> Result<()> {
        self.incarnation += 1;
        let _ = self.clock_at(now);
        let Start { settings: StoreSettings { config, snapshots, queues }, scheduler, rng, log } =
            start;
        let snapshots = SnapManager::open(&self.directory, snapshots, log.clone())?;
        let snapshots = Arc::new(snapshots);
        let setup = Setup {
            config: config.clone(),
            engines: self.engines(),
            store: StoreId::new(self.id),
            transport: Arc::clone(&self.outbox) as _,
            scheduler,
            snapshots: Arc::clone(&snapshots),
            clock: Arc::new(self.clock.clone()),
            rng,
            log,
        };
        let StoreParts { router, apply, region, scheduler, raft } = setup.into_parts(true);
        let (of_apply, of_others) = queues;
        let (apply_tasks, apply) = Slow::new(of_apply, apply, ApplyWorker::report_to);
        let (region_tasks, region) = Slow::new(of_others, region, RegionWorker::report_to);
        let (scheduler_tasks, scheduler) =
            Slow::new(of_others, scheduler, SchedulerWorker::report_to);
        let workers =
            Workers { apply: apply_tasks, region: region_tasks, scheduler: scheduler_tasks };
        let raft = raft.build(workers)?;
        let tick = config.tick.get();
        self.running = Some(Running {
            raft: WorkerSlot::Idle(raft),
            write: None,
            apply,
            region,
            scheduler,
            router,
            snapshots,
            is_due: [false; 4],
            next_tick: self.local_time(now) + tick,
            tick,
            owes_tick: false,
        });
        Ok(())
    }

    /// Stops the store gracefully: it completes accepted work, and syncs its disks.
    pub(crate) fn stop(&mut self) -> Result<()> {
        let Some(running) = self.running.take() else { return Ok(()) };
        let Running { raft, apply, region, scheduler, .. } = running;
        drop(raft.finish());
        drop((apply.stop(), region.stop(), scheduler.stop()));
        drop(self.outbox.take());
        self.kv.sync()?;
        self.raft.sync()?;
        Ok(())
    }

    /// Simulates a power failure. On each disk, a random part of the unsynced data survives.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        self.running = None;
        drop(self.outbox.take());
        for engine in [&mut self.kv, &mut self.raft] {
            let keep = rng.below(engine.pending_batches() as u64 + 1);
            *engine = Arc::new(engine.crash(usize::try_from(keep).unwrap_or(usize::MAX)));
        }
        self.repair_disks();
    }

    /// Removes the faults of the disks.
    pub(crate) fn repair_disks(&mut self) {
        self.has_disk_fault = false;
        self.read_fault = None;
        for faults in &self.faults {
            faults.fail_write_after(u64::MAX);
            faults.fail_sync_after(u64::MAX);
        }
    }
}
