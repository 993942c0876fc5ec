//! Decides whether a store or a scheduler is fit to lead. `docs/operate/fitness.md` explains the rules.
//!
//! ```text
//!   a timer, a synced write, an uncached read, a timestamp ──► Judge ──► fit, or unfit because ...
//!   the peers' reports on the connections that they open ────────┘
//! ```
//!
//! The latency of clients' requests is no input. Load follows the leaders, so they would move in circles.

mod disk;
mod judge;
mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
pub use proto::raft_serverpb::Fitness;
use proto::tinykvext::{FitnessReport, ProblemKind, ServerProblem};
use security::Security;
use slog::{Logger, info, warn};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use util::Rng;
use util::clock::Clock;

use self::judge::{Judge, Probe, Sample};
pub use self::link::Link;

/// The problems that a [`Prober`] reports.
pub const PROBLEMS: [ProblemKind; 2] = [ProblemKind::Unfit, ProblemKind::LinkCut];

/// How often the verdict is updated, and a probe that fails or hangs is counted.
const TICK: Duration = Duration::from_millis(250);

/// How long a probe may take, and the pause after one that has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timing {
    deadline: Duration,
    pause: Duration,
}

const DISK: Timing = Timing { deadline: Duration::from_millis(150), pause: Duration::from_secs(1) };
const TIMESTAMP: Timing =
    Timing { deadline: Duration::from_millis(500), pause: Duration::from_secs(1) };

/// The debt at which a link counts as cut.
const LINK_LIMIT: Duration = Duration::from_secs(2);

/// For this long after a start, the peers may still report that they have not reached the stopped process.
const START_GRACE: Duration = Duration::from_secs(5);

/// Runs the probes of this server. Clones share the results.
#[derive(Clone)]
pub struct Prober {
    clock: Arc<dyn Clock>,
    judge: Arc<Mutex<Judge>>,
    links: Arc<Mutex<BTreeMap<Link, LinkState>>>,
}

#[derive(Default)]
struct LinkState {
    debt: Duration,
    is_cut: bool,
}

impl Prober {
    /// Creates the prober of a server that is fit.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Prober { clock, judge: Arc::default(), links: Arc::default() }
    }

    /// Returns the verdict.
    pub fn fitness(&self) -> Fitness {
        self.judge.lock().fitness(self.clock.now())
    }

    /// Returns whether this server is unfit, and a peer can lead in its place.
    pub fn should_give_way(&self) -> bool {
        let judge = self.judge.lock();
        judge.failing().is_some()
            && judge.peers.iter().any(|peer| peer.fitness() < Fitness::Suspect)
    }

    /// Returns what the peers need to know.
    pub fn report(&self) -> FitnessReport {
        let unreached: BTreeSet<_> = self.cut_links().into_iter().map(|link| link.name).collect();
        let fitness = self.fitness().into();
        let has_timestamps = self.judge.lock().has_timestamps();
        FitnessReport { fitness, unreached: Vec::from_iter(unreached), has_timestamps }
    }

    /// Replaces the reports of the peers, which are the servers of the same kind that respond.
    pub fn set_peer_reports(&self, reports: Vec<FitnessReport>) {
        self.judge.lock().peers = reports;
    }

    /// Tells a scheduler what a store reports, or that the store does not respond.
    pub fn set_store_report(&self, address: &str, report: Option<FitnessReport>) {
        let stores = &mut self.judge.lock().stores;
        match report {
            Some(report) => stores.insert(address.to_owned(), report),
            None => stores.remove(address),
        };
    }

    /// Sets the links that [`probe_links`](Self::probe_links) tries.
    pub fn set_links(&self, wanted: impl IntoIterator<Item = Link>) {
        let mut links = self.links.lock();
        let mut old = std::mem::take(&mut *links);
        for link in wanted {
            let state = old.remove(&link).unwrap_or_default();
            links.insert(link, state);
        }
    }

    /// Returns why this server is unfit, and which links are cut.
    pub fn problems(&self) -> Vec<ServerProblem> {
        let unfit = self.judge.lock().failing().map(|probe| ServerProblem {
            kind: ProblemKind::Unfit.into(),
            text: format!("is unfit to lead, because {}", probe.reason()),
            peer: String::new(),
        });
        let cut = self.cut_links().into_iter().map(|link| ServerProblem {
            kind: ProblemKind::LinkCut.into(),
            text: format!("cannot open a connection to {} in time", link.title),
            peer: link.address,
        });
        unfit.into_iter().chain(cut).collect()
    }

    fn cut_links(&self) -> Vec<Link> {
        let links = self.links.lock();
        links.iter().filter(|(_, state)| state.is_cut).map(|(link, _)| link.clone()).collect()
    }

    /// Runs the probes that every server has, and passes each new verdict on, until the future is dropped. `name` is
    /// what the reports of the peers call this server.
    pub async fn run(
        &self,
        name: &str,
        directories: &[PathBuf],
        log: &Logger,
        on_change: impl Fn(Fitness),
    ) {
        tokio::join!(
            self.probe_disks(Probe::Write, disk::write, directories),
            self.probe_disks(Probe::Read, disk::read, directories),
            self.tick(name, log, on_change),
        );
    }

    async fn tick(&self, name: &str, log: &Logger, on_change: impl Fn(Fitness)) {
        let started = self.clock.now();
        let mut known = Fitness::Fit;
        loop {
            let before = self.clock.now();
            sleep(TICK).await;
            let elapsed = self.clock.now().since(before);
            self.record(Probe::Timer, Sample { has_passed: elapsed < 2 * TICK, elapsed });
            let is_reached =
                before.since(started) < START_GRACE || self.judge.lock().is_reached(name);
            self.record(Probe::Connection, Sample { has_passed: is_reached, elapsed });
            let fitness = self.fitness();
            if std::mem::replace(&mut known, fitness) == fitness {
                continue;
            }
            on_change(fitness);
            let failing = self.judge.lock().failing();
            if let Some(probe) = failing {
                warn!(log, "this server is unfit to lead"; "reason" => probe.reason());
            } else {
                info!(log, "fitness changed"; "fitness" => fitness.as_str_name());
            }
        }
    }

    async fn probe_disks(
        &self,
        probe: Probe,
        work: fn(&Path, &mut Rng) -> io::Result<()>,
        directories: &[PathBuf],
    ) {
        let attempt = || async {
            let tasks = directories.iter().cloned().map(|directory| {
                let mut rng = Rng::new(self.clock.seed());
                spawn_blocking(move || work(&directory, &mut rng))
            });
            join_all(tasks).await.iter().all(|result| matches!(result, Ok(Ok(()))))
        };
        self.repeat(DISK, attempt, |sample| self.record(probe, sample)).await;
    }

    /// Takes timestamps until the future is dropped. An attempt returns whether it has got one.
    pub async fn probe_timestamps<F: Future<Output = bool>>(&self, attempt: impl Fn() -> F) {
        self.repeat(TIMESTAMP, attempt, |sample| self.record(Probe::Timestamp, sample)).await;
    }

    /// Opens connections until the future is dropped, with the certificates for the cluster and for etcd.
    pub async fn probe_links(&self, cluster: &Security, etcd: &Security) {
        loop {
            let links: Vec<Link> = self.links.lock().keys().cloned().collect();
            let probes = links.iter().map(|link| {
                self.repeat(
                    link.timing,
                    || link.opens(cluster, etcd),
                    |sample| self.record_link(link, sample),
                )
            });
            let changed = async {
                while self.links.lock().keys().eq(&links) {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                _ = join_all(probes), if !links.is_empty() => {}
                () = changed => {}
            }
        }
    }

    /// Runs one attempt after the other. An attempt that hangs fails at each tick, and no second one piles up behind it.
    async fn repeat<F: Future<Output = bool>>(
        &self,
        timing: Timing,
        attempt: impl Fn() -> F,
        record: impl Fn(Sample),
    ) {
        let mut previous = self.clock.now();
        loop {
            let started = self.clock.now();
            let mut running = pin!(attempt());
            let mut wait = timing.deadline;
            let has_passed = loop {
                let result = timeout(wait, &mut running).await;
                let now = self.clock.now();
                let has_passed = result == Ok(true) && now.since(started) <= timing.deadline;
                record(Sample { has_passed, elapsed: now.since(previous) });
                previous = now;
                if result.is_ok() {
                    break has_passed;
                }
                wait = TICK;
            };
            sleep(if has_passed { timing.pause } else { TICK }).await;
        }
    }

    fn record(&self, probe: Probe, sample: Sample) {
        self.judge.lock().record(probe, sample, self.clock.now());
    }

    fn record_link(&self, link: &Link, sample: Sample) {
        if let Some(state) = self.links.lock().get_mut(link) {
            state.debt = sample.applied_to(state.debt, LINK_LIMIT);
            state.is_cut = state.debt >= LINK_LIMIT && !sample.has_passed;
        }
    }
}
