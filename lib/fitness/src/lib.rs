//! Decides whether a store or a scheduler is fit to lead. `docs/operate/fitness.md` explains the rules.
//!
//! ```text
//!   a timer ────────────────────────────────┐
//!   the DiskMonitor, with its two probes ───┼──► Judge ──► fit, or unfit because ...
//!   the table of who can reach whom ────────┤
//!   a request for a timestamp ──────────────┘
//! ```
//!
//! The time that requests spend in queues is no input. Load follows the leaders, so they would move in circles.

mod attempts;
mod disk;
mod judge;
mod link;
mod table;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
pub use proto::raft_serverpb::Fitness;
use proto::tinykvext::{FitnessReport, ProblemKind, ServerProblem};
use slog::{Logger, info, warn};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use util::Rng;
use util::clock::Clock;
use util::disk::{DiskMonitor, Work};

use self::attempts::{Outcome, Timing, repeat};
use self::judge::{Judge, Probe};
pub use self::link::{Link, Links};

/// The problems that a [`Prober`] reports.
pub const PROBLEMS: [ProblemKind; 2] = [ProblemKind::Unfit, ProblemKind::LinkCut];

/// How often the verdict is updated, and a probe that fails or hangs is counted.
const TICK: Duration = Duration::from_millis(250);

/// One pause of the process counts as a failure of at most this length, however long it was.
const PAUSE_MAX: Duration = Duration::from_millis(1500);

/// The pause between two probes of a disk. After a recent failure it is short, so that the probes see all of the bad time.
const DISK_PAUSE: Duration = Duration::from_millis(500);
const DISK_PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(50);

const TIMESTAMP: Timing =
    Timing { deadline: Duration::from_millis(500), pause: Duration::from_secs(1), passes: 1 };

/// A store reports that it gets timestamps after this many prompt ones in a row.
const TIMESTAMPS_MIN: u64 = 3;

/// A timestamp is prompt if it arrives within half of the deadline. Without this margin, a scheduler that needs about as long
/// as the deadline would let some stores pass by chance, and the other stores would blame themselves.
const PROMPT: Duration = Duration::from_millis(250);

/// For this long after a start, the peers may still report that they have not reached the stopped process.
const START_GRACE: Duration = Duration::from_secs(5);

/// Runs the probes of this server.
pub struct Prober {
    clock: Arc<dyn Clock>,
    judge: Mutex<Judge>,
    /// The number of prompt timestamps in a row.
    timestamps: AtomicU64,
    /// The monitor of the disk, which the caller ticks.
    pub disk: DiskMonitor,
    /// The links to the other servers, which the caller sets and probes.
    pub links: Links,
}

impl Prober {
    /// Creates the prober of a server that is fit.
    pub fn new(clock: Arc<dyn Clock>, disk: DiskMonitor) -> Self {
        Prober {
            clock,
            judge: Mutex::default(),
            timestamps: AtomicU64::new(0),
            disk,
            links: Links::default(),
        }
    }

    /// Returns the verdict.
    pub fn fitness(&self) -> Fitness {
        self.judge.lock().fitness()
    }

    /// Returns what the other servers need to know.
    pub fn report(&self) -> FitnessReport {
        let has_timestamps = self.timestamps.load(Relaxed) >= TIMESTAMPS_MIN;
        FitnessReport { fitness: self.fitness().into(), has_timestamps, ..self.links.report() }
    }

    /// Returns why this server is unfit, and which links are cut.
    pub fn problems(&self) -> Vec<ServerProblem> {
        let unfit = self.judge.lock().failing().map(|probe| ServerProblem {
            kind: ProblemKind::Unfit.into(),
            text: format!("is unfit to lead, because {}", probe.reason()),
            peer: String::new(),
        });
        unfit.into_iter().chain(self.links.problems()).collect()
    }

    /// Runs the probes that every server has, and passes the verdict on at each tick, until the future is dropped. `own` is
    /// the link that other servers have to this one.
    pub async fn run(
        &self,
        own: &Link,
        directories: &[PathBuf],
        log: &Logger,
        on_tick: impl Fn(Fitness),
    ) {
        tokio::join!(
            self.probe_disks(Work::WriteProbe, disk::write, directories),
            self.probe_disks(Work::ReadProbe, disk::read, directories),
            self.tick(own, log, on_tick),
        );
    }

    async fn tick(&self, own: &Link, log: &Logger, on_tick: impl Fn(Fitness)) {
        let started = self.clock.now();
        loop {
            let known = self.fitness();
            on_tick(known);
            let before = self.clock.now();
            sleep(TICK).await;
            let now = self.clock.now();
            let elapsed = now.since(before).min(PAUSE_MAX);
            let is_isolated = now.since(started) > START_GRACE && self.links.is_isolated(own);

            let mut judge = self.judge.lock();
            if elapsed >= 2 * TICK {
                judge.record(Probe::Timer, elapsed, now);
            }
            if is_isolated {
                judge.record(Probe::Connection, elapsed, now);
            }
            for work in Work::ALL {
                judge.record(Probe::Disk(work), self.disk.take_late(work), now);
            }
            judge.tick(now);
            match judge.failing() {
                _ if judge.fitness() == known => {}
                Some(probe) => {
                    warn!(log, "this server is unfit to lead"; "reason" => probe.reason());
                }
                None => info!(log, "fitness changed"; "fitness" => judge.fitness().as_str_name()),
            }
        }
    }

    /// Probes the directories in turn, because they may be on different disks.
    async fn probe_disks(
        &self,
        work: Work,
        probe: fn(&Path, &mut Rng) -> io::Result<()>,
        directories: &[PathBuf],
    ) {
        let mut turns = directories.iter().cycle().peekable();
        while let Some(&directory) = turns.peek() {
            let directory = directory.clone();
            let tracker = self.disk.tracker(work).clone();
            let mut rng = Rng::new(self.clock.seed());
            // A step ends only with a success, so the monitor sees a probe that fails like one that hangs.
            let attempt = spawn_blocking(move || {
                if tracker.running().is_none() {
                    tracker.advance();
                }
                probe(&directory, &mut rng).inspect(|()| tracker.advance())
            });
            if matches!(attempt.await, Ok(Ok(()))) {
                turns.next();
            }
            let has_failed = !self.judge.lock().failed_for(Probe::Disk(work)).is_zero();
            sleep(if has_failed { DISK_PAUSE_AFTER_FAILURE } else { DISK_PAUSE }).await;
        }
    }

    /// Takes timestamps until the future is dropped. An attempt returns whether it has got one.
    pub async fn probe_timestamps<F: Future<Output = bool>>(&self, attempt: impl Fn() -> F) {
        repeat(&*self.clock, TIMESTAMP, attempt, |outcome| self.record_timestamp(outcome)).await;
    }

    fn record_timestamp(&self, outcome: Outcome) {
        if matches!(outcome, Outcome::Passed(took) if took <= PROMPT) {
            self.timestamps.fetch_add(1, Relaxed);
        } else {
            self.timestamps.store(0, Relaxed);
        }
        // If most stores fail, the fault is the scheduler's, even if the store on its own machine still reaches it.
        if let Outcome::Failed(time) = outcome
            && self.links.most_stores_have_timestamps()
        {
            self.judge.lock().record(Probe::Timestamp, time, self.clock.now());
        }
    }
}

#[cfg(test)]
mod tests {
    use util::clock::SystemClock;

    use super::*;

    #[test]
    fn a_store_that_barely_gets_timestamps_is_no_witness_against_others() {
        let prober = Prober::new(Arc::new(SystemClock), DiskMonitor::default());
        for (took, is_witness) in [(PROMPT, true), (TIMESTAMP.deadline, false)] {
            for _ in 0..TIMESTAMPS_MIN {
                prober.record_timestamp(Outcome::Passed(took));
            }
            assert_eq!(prober.report().has_timestamps, is_witness, "{took:?}");
        }
    }
}
