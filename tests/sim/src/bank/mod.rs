//! A bank on simulated stores: its clients run transactions on accounts in many regions,
//! while regions split and merge, leaders and peers change, and machines and clients crash.
//!
//! ```text
//!   Application ─► client library ─► Link ─┐   requests that are late, cancelled or lose their responses
//!   Application ─► CourseClient ───────────┤
//!                                          ▼
//!                 the server's handlers, and Kv with SlowStorage with Replicated, on each store
//!                                          ▼
//!                 the simulated stores of `store`, with their nemesis, operators and checks
//! ```
//!
//! The client library and the handlers are the production code. Applications mix all modes of transactions on the same
//! accounts. In a third of the runs, a `hostile` client joins them.
//! They are futures in one thread. One that crashes is dropped at any point, and its requests continue.
//!
//! Calm phases alternate with fault phases, in which the nemesis injects faults. A calm phase has short delays and no
//! store faults, so the next fault phase hits many running transactions. Regions change, and GC runs, in both.
//!
//! At the end, all faults are repaired, all clients finish, and the remaining locks are resolved. A
//! final audit reads all accounts. Then the simulation compares the records on the disks with the
//! history of the clients:
//!
//! 1. A transaction is committed on all its keys at one timestamp, or on none of them, and its
//!    client has received this result.
//! 2. A read returns the newest version that was committed at or before the timestamp of its
//!    snapshot. A read for update returns a version that was the newest during its transaction.
//! 3. If a committed transaction has written or locked a key, no other transaction has committed this key between the
//!    read and the commit. The reads of serializable transactions and atomic operations hold at their commits.
//! 4. No lock remains, and every remaining value belongs to a put.
//! 5. Every snapshot of all accounts has the same sum.
//! 6. Garbage collection and range deletes remove no record that is newer than their timestamps.
//!    After a last round, only the newest value of each account remains.
//! 7. A watch delivers exactly the committed transactions, in order. In half of the runs, `watcher`s follow the accounts.
//! 8. An atomic operation is applied at most once.
//! 9. With the [`Workload`] `Dependencies`, the history has no cycle.
//! 10. With the workload `Etcd`, the guarantees of the etcd layer hold instead of those about accounts.
//!
//! The limits of the [`store`](crate::store) simulation apply here too.

mod application;
mod atomic;
mod counts;
mod course;
mod cycles;
mod dependencies;
mod environment;
mod garbage;
mod gateway;
mod history;
mod hostile;
mod link;
mod requests;
mod rules;
mod slow;
#[cfg(test)]
mod tests;
mod transfer;
mod watcher;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Client, Config};
use util::Rng;
use util::units::ByteSize;

use self::application::Application;
use self::environment::{Environment, Owner};
use self::gateway::Gateway;
use self::history::History;
use self::rules::{Archive, Records};
use self::watcher::WatchingApplication;
use crate::outcome::{self, Failure, RunInfo};
use crate::store::check::STORES;
use crate::store::simulation::Simulation;
use crate::store::workload::name;
use crate::store::{Property, Scenario, Violation};

pub use self::counts::Counts;

/// The maximum number of accounts. A transaction uses up to four.
const ACCOUNTS_MAX: usize = 16;

/// The number of fault phases, each after a calm phase.
const FAULT_PHASES: u32 = 8;

/// A phase ends after this many commits, or at its time limit.
const PHASE_COMMITS: usize = 80;

/// A store is checked after one in this many events, in a calm phase and in a fault phase. These checks read whole
/// regions. The rules of transactions are checked for every read and every record.
const CHECK_PERIODS: [u64; 2] = [61, 7];

/// The maximum number of election timeouts for each step of the final phase.
const TIMEOUTS_MAX: u32 = 400;

static ENDS: Property = Property {
    name: "after all faults are repaired, every transaction ends",
    source: "any client can resolve a lock, and no wake-up is lost",
};

static COLLECTED: Property = Property {
    name: "after all faults are repaired, all garbage is removed",
    source: "GC skips only regions without garbage",
};

type Verdict<T = ()> = Result<T, Violation>;

/// What the applications do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// They transfer money in all modes.
    Transfers,
    /// They read keys and ranges, and write others. The history must be strictly serializable.
    Dependencies {
        /// The mode of their transactions. Without it, the run is expected to fail.
        serializable: bool,
    },
    /// They use keys, leases, locks and watches of the etcd layer.
    Etcd,
}

/// The result of a successful run.
pub type Run = outcome::Run<Counts>;

/// Runs a seed with the default faults. A failure contains the last `lines` events.
pub fn run(seed: u64, lines: usize) -> Result<Run, Box<Failure>> {
    run_in(Scenario::default(), seed, lines)
}

/// Runs a seed in this variant of the simulation. Random operators change the regions.
pub fn run_in(scenario: Scenario, seed: u64, lines: usize) -> Result<Run, Box<Failure>> {
    outcome::run_traced(lines, |lines| play(Workload::Transfers, scenario, seed, lines))
}

/// Runs a seed once. Unless `lines` is zero, the run is recorded, and gets an HTML trace.
pub fn play(
    workload: Workload,
    scenario: Scenario,
    seed: u64,
    lines: usize,
) -> Result<Run, Box<Failure>> {
    let scenario = Scenario { has_real_scheduler: false, ..scenario };
    let target = match workload {
        Workload::Transfers => "bank",
        Workload::Dependencies { .. } => "serializable",
        Workload::Etcd => "etcd",
    };
    let replay = format!("make simulate OF={target} {}SEED={seed}", scenario.settings());
    let info = RunInfo { seed, replay, noun: "store", lines };
    let mut bank = Bank::new(scenario, seed, lines).map_err(|violation| info.failure(violation))?;
    bank.workload = workload;
    if workload == Workload::Etcd {
        bank.simulation.split_keys = gateway::split_keys();
        bank.environment.start_ms.set(gateway::START_MS);
    }
    let verdict = outcome::catch_panic(&STORES, || bank.run());
    bank.environment.end();
    let cluster = bank.simulation.cluster;
    info.finish(verdict, format!("{:?}", cluster.now()), &cluster.trace)
}

/// The simulated stores of a seed, and their clients.
struct Bank {
    simulation: Simulation,
    environment: Rc<Environment>,
    workload: Workload,
    archive: Archive,
    rng: Rng,
    accounts: Vec<Bytes>,
    /// The number of applications that run at the same time, and of all that were started.
    clients: u64,
    processes: u64,
}

impl Bank {
    fn new(scenario: Scenario, seed: u64, lines: usize) -> Verdict<Self> {
        let simulation = Simulation::adjusted(scenario, seed, lines, |params| {
            // An account has hundreds of versions, and some accounts should share a region.
            let settings = &mut params.settings;
            let config = &mut settings.config;
            for size in [&mut config.region_size_max, &mut config.region_size_split] {
                *size = ByteSize::new((size.get() * 16).min(size.get() + (1 << 20)));
            }
            params.space_factor = 16;
            settings.snapshots.space_bytes *= params.space_factor;
            for own in settings.per_store.values_mut() {
                own.snapshots.space_bytes *= params.space_factor;
            }
            params.fault_pace /= 2;
        })?;
        let mut rng = Rng::new(seed).fork("bank");
        let factor = *rng.pick(&[4, 8, 16]).expect("not empty");
        Ok(Bank::on(simulation, rng, factor))
    }

    fn on(mut simulation: Simulation, mut rng: Rng, speed: u32) -> Self {
        // The clients of the store simulation do not run, because their keys are not in the format
        // of transactions.
        simulation.is_quiet = true;
        Bank {
            environment: Environment::new(&simulation.cluster, rng.fork("environment"), speed),
            accounts: (0..simulation.params.rates.keys.min(ACCOUNTS_MAX)).map(name).collect(),
            simulation,
            workload: Workload::Transfers,
            archive: Archive::default(),
            clients: rng.range(3..8),
            processes: 0,
            rng,
        }
    }

    fn run(&mut self) -> Verdict<Counts> {
        if self.rng.chance(7, 8) {
            self.environment.begin_request(Rc::clone(&self.environment).remove_repeatedly());
        }
        let has_accounts = self.workload != Workload::Etcd;
        let is_attacked = self.rng.chance(1, 3) && has_accounts;
        if is_attacked {
            let rng = Rng::new(self.rng.next_u64());
            let attack = hostile::attack(Rc::clone(&self.environment), self.accounts.clone(), rng);
            self.environment.begin_request(attack);
        }
        if self.rng.fork("watcher").chance(1, 2) && has_accounts {
            self.start_watchers();
        }
        let length = self.simulation.params.length / FAULT_PHASES;
        for _ in 0..FAULT_PHASES {
            self.simulation.begin_calm()?;
            self.phase(false, length * 4)?;
            self.simulation.begin_faults()?;
            self.phase(true, length / 2)?;
        }
        self.environment.set_faulty(false);
        // Meanwhile the clients do nothing, as if all of them were slow.
        self.simulation.recover()?;
        self.environment.is_healed.set(true);
        self.wait_for("some transactions have not ended")?;
        if is_attacked {
            let client = self.application(Config::default()).client;
            self.environment.begin_request(hostile::reclaim(client));
            self.wait_for("the keys of the hostile client are blocked")?;
        }
        if !has_accounts {
            let gateway = Gateway::new(self.application(Config::default()));
            self.environment.begin_request(gateway.outlive_leases());
            self.wait_for("some leases have not expired")?;
        }
        self.environment.begin_request(Rc::clone(&self.environment).resolve_all_locks());
        self.wait_for("some locks are not resolved")?;
        self.audit()?;
        self.remove_all_garbage()?;
        self.audit()?;
        self.verify()
    }

    fn phase(&mut self, is_faulty: bool, limit: Duration) -> Verdict {
        self.environment.set_faulty(is_faulty);
        self.simulation.check_period = CHECK_PERIODS[usize::from(is_faulty)];
        let end = self.simulation.cluster.now() + limit;
        let enough = self.archive.committed() + PHASE_COMMITS;
        while self.simulation.cluster.now() < end && self.archive.committed() < enough {
            if self.processes < self.clients + self.environment.executor.crashes() {
                self.start_application();
            }
            self.step()?;
        }
        Ok(())
    }

    /// Reads all accounts, and checks the records on the disks.
    fn audit(&mut self) -> Verdict {
        let auditor = self.application(Config::default());
        let now = self.environment.next_ts();
        self.environment.begin_request(async move { while !auditor.audit(now).await {} });
        self.wait_for("the final audit has not ended")?;
        self.records()?.verify(&self.archive, &self.environment.garbage.borrow())
    }

    fn remove_all_garbage(&mut self) -> Verdict {
        self.environment.begin_request(Rc::clone(&self.environment).remove_all());
        self.wait_for("the receipts are not deleted")?;
        let end = self.environment.time.now() + self.environment.election * TIMEOUTS_MAX;
        while let Some(record) = self.records()?.garbage() {
            COLLECTED.require(self.environment.time.now() < end, || record)?;
            (0..100).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    fn records(&self) -> Verdict<Records> {
        Records::read(&self.simulation.cluster, self.simulation.newest()?.values())
    }

    /// Performs one event, and polls the clients.
    fn step(&mut self) -> Verdict {
        let wakeup = self.environment.next_wakeup();
        if !wakeup.is_some_and(|at| self.simulation.cluster.skip_to(at)) {
            self.simulation.step()?;
            for batch in self.simulation.cluster.take_kv_batches() {
                self.archive.observe(&batch, &self.environment.garbage.borrow())?;
            }
        }
        self.environment.poll_tasks(&mut self.simulation.cluster);
        let violation = self.environment.history.borrow_mut().violation.take();
        violation.map_or(Ok(()), Err)
    }

    /// Starts an application. Some have short timeouts, so that they have to report unknown outcomes.
    fn start_application(&mut self) {
        let election = self.environment.election;
        let total = election * *self.rng.pick(&[1, 4, 20]).expect("not empty");
        let config = Config {
            store_timeout: election * 2,
            operation_total: total,
            commit_total: total,
            transact_total: total,
            attempts_max: *self.rng.pick(&[2, 5, 1000, 1000]).expect("not empty"),
            holds_safe_point: self.rng.chance(1, 2),
            ..Config::default()
        };
        let application = self.application(config);
        let rng = Rng::new(self.rng.next_u64());
        let owner = Owner::Process(self.processes);
        match self.workload {
            Workload::Transfers => self.environment.executor.spawn(owner, application.run(rng)),
            Workload::Dependencies { serializable } => {
                let run = application.run_dependencies(serializable, rng);
                self.environment.executor.spawn(owner, run);
            }
            Workload::Etcd => {
                self.environment.executor.spawn(owner, Gateway::new(application).run(rng));
            }
        }
    }

    fn start_watchers(&mut self) {
        let environment = Rc::clone(&self.environment);
        let election = environment.election;
        let config = Config {
            watch_progress: election / 2,
            operation_total: election * 4,
            ..Config::default()
        };
        let link = environment.link(Owner::Request);
        let clock = Arc::clone(&environment.time);
        let client = Client::with_environment(link, config, clock, self.rng.fork("watch client"));
        // The watchers share feeds. With little memory, each round has room for one transaction, and feeds wait for memory.
        let mut rng = self.rng.fork("watchers");
        let memory = *rng.pick(&[4 << 10, 32 << 10, usize::MAX]).expect("not empty");
        let client = client.with_watch_memory(tinykv_client::MemoryQuota::new(memory, None));
        for _ in 0..rng.range(1..4) {
            let environment = Rc::clone(&environment);
            let with_previous = memory == usize::MAX && rng.chance(1, 2);
            let accounts = self.accounts.clone();
            let watcher = WatchingApplication {
                environment,
                client: client.clone(),
                accounts,
                with_previous,
            };
            self.environment.begin_request(watcher.run());
        }
    }

    /// Returns an application with a process of its own.
    fn application(&mut self, config: Config) -> Application {
        self.processes += 1;
        let environment = Rc::clone(&self.environment);
        let link = environment.link(Owner::Process(self.processes));
        let clock = Arc::clone(&environment.time);
        let rng = Rng::new(self.rng.next_u64());
        let client = Client::with_environment(link, config, clock, rng);
        Application { environment, client, accounts: self.accounts.clone() }
    }

    /// Lets time pass until no client and no request is running.
    fn wait_for(&mut self, what: &str) -> Verdict {
        self.step()?;
        let limit = self.environment.election * TIMEOUTS_MAX;
        let end = self.environment.time.now() + limit;
        while !self.environment.executor.runs_only(Owner::Store) {
            ENDS.require(self.environment.time.now() < end, || format!("{what} after {limit:?}"))?;
            self.step()?;
        }
        Ok(())
    }

    fn verify(&mut self) -> Verdict<Counts> {
        let mut history: History = self.environment.history.take();
        let archive = std::mem::take(&mut self.archive);
        let (committed, rolled_back) = if self.workload == Workload::Etcd {
            gateway::verify(&history.claims, archive.changes())?;
            (archive.committed() as u64, 0)
        } else {
            archive.verify(&mut history, self.workload)?
        };
        let crate::store::Counts { crashes, splits, merges, .. } = self.simulation.cluster.counts;
        let deaths = self.environment.executor.crashes();
        Ok(Counts {
            seeds: 1,
            committed,
            rolled_back,
            deaths,
            crashes,
            splits,
            merges,
            ..history.counts
        })
    }
}
