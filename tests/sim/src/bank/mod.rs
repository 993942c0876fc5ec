//! A bank on simulated stores: its clients run Percolator transactions on accounts in many regions,
//! while regions split and merge, leaders and peers change, and machines and clients crash.
//!
//! ```text
//!   Client ─┐  one transaction each: reads, decides, prewrites, commits; or reads all accounts
//!   Client ─┼─► Environment    known regions, timestamps, requests that are late or lost
//!   Client ─┘     │
//!                 ├─► Kv with SlowStorage with Replicated   on store 1, until it stops
//!                 ├─► Kv with SlowStorage with Replicated   on store 2
//!                 ▼
//!              the simulated stores of `store`, with their nemesis, operators and checks
//! ```
//!
//! Clients follow the protocol of `storage::txn`, like a client library. They read at their start
//! timestamp, resolve locks according to the status of the primary key, prewrite region by region,
//! commit the primary key, and commit the other keys later. Clients are futures in one thread. A
//! client that crashes is dropped at any point, and its requests may continue. Requests and
//! responses take time, and some take very long. Some responses are lost, and the client then asks
//! for the status of its transaction.
//!
//! At the end, all faults are repaired, all clients finish, and the remaining locks are resolved. A
//! final audit reads all accounts. Then the simulation compares the records on the disks with the
//! history of the clients:
//!
//! 1. A transaction is committed on all its keys at one timestamp, or on none of them, and its
//!    client has received this result.
//! 2. A read returns the newest version that was committed at or before the start timestamp of the
//!    reader.
//! 3. If two transactions write the same key, one is committed before the other starts.
//! 4. No lock remains, and every remaining value belongs to a put.
//! 5. Every snapshot of all accounts has the same sum.
//! 6. Garbage collection and range deletes remove no record that is newer than their timestamps.
//!    After a last round, only the newest value of each account remains.
//!
//! The simulation does not include what the simulation of [`store`](crate::store) leaves out.

mod client;
mod environment;
mod garbage;
mod history;
mod requests;
mod rules;
mod slow;
mod time;

use std::rc::Rc;

use bytes::Bytes;
use util::Rng;

use self::client::Client;
use self::environment::Environment;
use self::history::{History, Transaction};
use self::rules::{Archive, Records};
use crate::outcome::{self, Failure};
use crate::store::check::STORES;
use crate::store::simulation::Simulation;
use crate::store::workload::name;
use crate::store::{Kind, Property, Violation};

pub use self::history::Counts;

/// The maximum number of accounts. A transaction uses up to four.
const ACCOUNTS_MAX: usize = 10;

/// The maximum number of transactions in one run. The history and the disks keep all of them.
const TRANSACTIONS_MAX: usize = 400;

/// The maximum number of election timeouts for each step of the final phase.
const TIMEOUTS_MAX: u32 = 400;

static ENDS: Property = Property {
    name: "after all faults are repaired, every transaction ends",
    source: "any client can resolve a lock, and no wake-up is lost",
};

static COLLECTED: Property = Property {
    name: "after all faults are repaired, all garbage is removed",
    source: "a collector skips only regions without garbage",
};

type Verdict<T = ()> = Result<T, Violation>;

/// The result of a successful run.
pub type Run = outcome::Run<Counts>;

/// Runs a seed with the default faults. A failure contains the last `lines` events.
pub fn run(seed: u64, lines: usize) -> Result<Run, Box<Failure>> {
    run_in(Kind::default(), seed, lines)
}

/// Runs a seed in this variant of the simulation. Random operators change the regions.
pub fn run_in(kind: Kind, seed: u64, lines: usize) -> Result<Run, Box<Failure>> {
    let kind = Kind { has_real_scheduler: false, ..kind };
    outcome::run_traced(lines, |lines| play(kind, seed, lines))
}

fn play(kind: Kind, seed: u64, lines: usize) -> Result<Run, Box<Failure>> {
    let failure = |violation, after, events| {
        let replay = format!("make simulate-bank {}SEED={seed}", kind.settings());
        Box::new(Failure { seed, violation, after, events, replay })
    };
    let begun = Bank::new(kind, seed, lines);
    let mut bank = begun.map_err(|violation| failure(violation, "nothing".into(), Vec::new()))?;
    let judged = outcome::catch_panic(&STORES, || bank.run());
    bank.environment.end();
    let world = bank.simulation.world;
    match judged {
        Ok(counts) => Ok(Run { counts, trace: world.trace.hash() }),
        Err(violation) => {
            let after = format!("{:?}", world.now());
            Err(failure(violation, after, world.into_events()))
        }
    }
}

/// The simulated stores of a seed, and their clients.
struct Bank {
    simulation: Simulation,
    environment: Rc<Environment>,
    archive: Archive,
    rng: Rng,
    accounts: Vec<Bytes>,
    /// The maximum number of clients that run at the same time.
    clients_max: usize,
}

impl Bank {
    fn new(kind: Kind, seed: u64, lines: usize) -> Verdict<Self> {
        let mut rng = Rng::new(seed).fork("bank");
        let mut simulation = Simulation::new(kind, seed, lines)?;
        // The clients of the store simulation do not run, because their keys are not in the format
        // of transactions.
        simulation.is_quiet = true;
        let keys = simulation.params.rates.keys.min(ACCOUNTS_MAX);
        let clients_max = usize::try_from(rng.range(3..12)).expect("few clients");
        Ok(Bank {
            environment: Environment::new(&simulation.world, rng.fork("city")),
            simulation,
            archive: Archive::default(),
            rng,
            accounts: (0..keys).map(name).collect(),
            clients_max,
        })
    }

    fn run(&mut self) -> Verdict<Counts> {
        if self.rng.chance(3, 4) {
            self.environment.begin_request(Rc::clone(&self.environment).remove_repeatedly());
        }
        while self.simulation.world.now() < self.simulation.params.length {
            self.start_clients();
            self.step()?;
        }
        // Meanwhile the clients do nothing, as if all of them were slow.
        self.simulation.recover()?;
        self.environment.is_healed.set(true);
        self.wait_for("some transactions have not ended")?;
        self.environment.begin(Rc::clone(&self.environment).resolve_all_locks(), None);
        self.wait_for("some locks are not resolved")?;
        self.audit()?;
        self.remove_all_garbage()?;
        self.audit()?;
        self.verify()
    }

    /// Reads all accounts, and checks the records on the disks.
    fn audit(&mut self) -> Verdict {
        let auditor = self.client(self.environment.next_ts());
        self.environment.begin(run_audit(auditor), None);
        self.wait_for("the final audit has not ended")?;
        self.records()?.verify(&self.archive, &self.environment.garbage.borrow())
    }

    fn remove_all_garbage(&mut self) -> Verdict {
        self.environment.begin(Rc::clone(&self.environment).remove_all(), None);
        self.wait_for("the receipts are not deleted")?;
        let end = self.simulation.world.now() + self.environment.election * TIMEOUTS_MAX;
        while let Some(record) = self.records()?.garbage() {
            COLLECTED.require(self.simulation.world.now() < end, || record)?;
            (0..100).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    fn records(&self) -> Verdict<Records> {
        Records::read(&self.simulation.world, self.simulation.newest()?.values())
    }

    /// Performs one event, and polls the clients.
    fn step(&mut self) -> Verdict {
        self.simulation.step()?;
        // The archive sees each record before a collector can.
        for store in std::mem::take(&mut self.simulation.changed) {
            let kv = self.simulation.world.engines(store).kv;
            self.archive.observe(&*kv, &self.environment.garbage.borrow())?;
        }
        self.environment.poll_tasks(&mut self.simulation.world);
        let violation = self.environment.history.borrow_mut().violation.take();
        violation.map_or(Ok(()), Err)
    }

    /// Starts new clients in the place of those that have finished.
    fn start_clients(&mut self) {
        let is_full = |environment: &Environment| {
            environment.history.borrow().transactions.len() >= TRANSACTIONS_MAX
        };
        while self.environment.clients() < self.clients_max && !is_full(&self.environment) {
            let dies = self.rng.chance(1, 5);
            let polls = dies.then(|| self.rng.below(60));
            if self.rng.chance(1, 4) {
                let auditor = self.auditor();
                self.environment.begin(run_audit(auditor), polls);
            } else {
                let client = self.client(self.environment.next_ts());
                self.environment.begin(client.transfer(), polls);
            }
        }
    }

    /// Returns a reader of the present, which may hold the safe point, or a reader of the past.
    fn auditor(&mut self) -> Client {
        let (now, safe_point) =
            (self.environment.next_ts(), self.environment.garbage.borrow().safe_point);
        let start_ts = match self.rng.below(8) {
            0 if safe_point > 0 => safe_point,
            1..4 if safe_point > 0 => self.rng.range(safe_point / 2..now),
            4 => {
                self.environment.hold(now);
                now
            }
            _ => now,
        };
        self.client(start_ts)
    }

    fn client(&mut self, start_ts: u64) -> Client {
        let environment = Rc::clone(&self.environment);
        let mut history = environment.history.borrow_mut();
        let id = history.transactions.len();
        history.transactions.push(Transaction { start_ts, ..Transaction::default() });
        drop(history);
        let rng = self.rng.fork(&format!("teller {id}"));
        Client { environment, rng, accounts: self.accounts.clone(), id, start_ts }
    }

    /// Lets time pass until no client and no request is running.
    fn wait_for(&mut self, what: &str) -> Verdict {
        let limit = self.environment.election * TIMEOUTS_MAX;
        let end = self.simulation.world.now() + limit;
        loop {
            self.step()?;
            if self.environment.is_idle() {
                return Ok(());
            }
            ENDS.require(self.simulation.world.now() < end, || {
                let clients = self.environment.clients();
                format!("{what} after {limit:?}: {clients} clients are still waiting")
            })?;
        }
    }

    fn verify(&mut self) -> Verdict<Counts> {
        let history: History = self.environment.history.take();
        let (committed, rolled_back) = std::mem::take(&mut self.archive).verify(&history)?;
        let merges = self.simulation.world.counts.merges;
        Ok(Counts { seeds: 1, committed, rolled_back, merges, ..history.counts })
    }
}

/// Runs an audit, and ignores its result, which is in the history.
async fn run_audit(auditor: Client) {
    let _: bool = auditor.audit().await;
}
