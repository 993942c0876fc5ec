//! The environment of the clients: access to every store, the regions that the scheduler knows,
//! timestamps, and an executor for tasks.
//!
//! The time of clients runs faster than that of the simulated stores, whose elections are much shorter than real ones.
//! Otherwise a run would mostly wait for the locks of crashed clients. All durations here are in the time of clients.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::StoreId;
use proto::metapb::{Peer, Region};
use raftstore::Router;
use scheduler::cluster::waits::WaitForGraph;
use server::ClusterRecovery;
use server::service::Service;
use slog::{Discard, Logger, o};
use storage::{Kv, Limits, Replicated, WAIT_TICK};
use test_support::executor::{Executor, Sleep, Time};
use test_support::stores::SimulatedCluster;
use test_support::stores::scheduler::Scripted;
use test_support::stores::settings::{draw, random_duration, whole_micros};
use tinykv_client::{Client, Config};
use util::Rng;
use util::clock::Instant;

use super::counts::Counts;
use super::garbage::Garbage;
use super::history::{History, Outcome};
use super::link::{Jobs, Link};
use super::slow::SlowStorage;
use super::transfer::Transfer;

/// The faults of clients and their requests are this many times rarer in a calm phase.
const CALM: u64 = 30;

/// The limit on the time to live of a lock. It is short, so that a run need not wait long for hostile locks.
const LOCK_TTL_MS: u64 = 10_000;

/// The owner of a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    /// The process of a client. All its tasks end when it crashes.
    Process(u64),
    /// A request, which continues after its client has given up or crashed.
    Request,
    /// A store, whose tasks never end by themselves.
    Store,
}

/// The state of a store since its last start, as the clients know it.
#[derive(Default)]
struct StoreState {
    incarnation: u64,
    kv: Option<Arc<Kv>>,
    router: Option<Router>,
    service: Option<Rc<Service>>,
    paused_until: Duration,
}

/// The environment; see the [module](self).
pub(super) struct Environment {
    pub(super) time: Arc<Time>,
    pub(super) history: RefCell<History>,
    pub(super) garbage: RefCell<Garbage>,
    /// The approximate time of an election.
    pub(super) election: Duration,
    /// Whether all faults are repaired. Clients then never give up.
    pub(super) is_healed: Cell<bool>,
    pub(super) scheduler: Arc<Scripted>,
    stores: RefCell<BTreeMap<u64, StoreState>>,
    pub(super) executor: Executor<Owner>,
    jobs: Jobs,
    /// The factor by which the time of clients is faster.
    speed: u32,
    is_faulty: Cell<bool>,
    stalls: Arc<AtomicU64>,
    pub(super) is_scheduler_down: Cell<bool>,
    /// The number of responses that arrive before one that a test wants to lose.
    pub(super) responses_until_loss: Cell<Option<u64>>,
    /// The number of requests to stores and to the scheduler.
    pub(super) requests: Cell<u64>,
    /// The stores whose tasks have run since the last event.
    pub(super) active: RefCell<BTreeSet<u64>>,
    waits: RefCell<WaitForGraph>,
    rng: RefCell<Rng>,
    last_ts: Cell<u64>,
    /// The physical part of the timestamps at the start. It is zero where possible, which keeps the traces short.
    pub(super) start_ms: Cell<u64>,
    /// The leaders of regions, as stores have reported them to clients.
    pub(super) hints: RefCell<BTreeMap<u64, Peer>>,
    pub(super) remembered: RefCell<Vec<Region>>,
    pub(super) is_recorded: bool,
    events: RefCell<Vec<(u64, String)>>,
}

impl Environment {
    pub(super) fn new(cluster: &SimulatedCluster, rng: Rng, speed: u32) -> Rc<Self> {
        let config = &cluster.settings().config;
        Rc::new(Environment {
            time: Arc::default(),
            history: RefCell::default(),
            garbage: RefCell::default(),
            election: config.tick.get() * config.election_ticks * speed,
            is_healed: Cell::new(false),
            scheduler: Arc::clone(cluster.scheduler()),
            stores: RefCell::default(),
            executor: Executor::default(),
            jobs: Jobs::default(),
            speed,
            is_faulty: Cell::new(false),
            stalls: Arc::default(),
            is_scheduler_down: Cell::new(false),
            responses_until_loss: Cell::new(None),
            requests: Cell::new(0),
            active: RefCell::default(),
            waits: RefCell::default(),
            rng: RefCell::new(rng),
            last_ts: Cell::new(0),
            start_ms: Cell::new(0),
            hints: RefCell::default(),
            remembered: RefCell::default(),
            is_recorded: cluster.trace.recording().is_some(),
            events: RefCell::default(),
        })
    }

    /// Returns a unique timestamp, based on the simulated time.
    pub(super) fn next_ts(&self) -> u64 {
        let millis =
            u64::try_from(self.time.now().as_millis()).expect("the time fits into 64 bits");
        let millis = self.start_ms.get() + millis;
        self.last_ts.set((millis * proto::Timestamp::PER_MS).max(self.last_ts.get() + 1));
        self.last_ts.get()
    }

    /// Records an event. `word` is mixed into the trace hash.
    pub(super) fn record(&self, word: u64, describe: impl FnOnce() -> String) {
        let text = if self.is_recorded { describe() } else { String::new() };
        self.events.borrow_mut().push((word, text));
    }

    /// Returns the newest timestamp.
    pub(super) fn last_ts(&self) -> u64 {
        self.last_ts.get()
    }

    /// Records that a client has reported a transfer as not committed.
    pub(super) fn report_rollback(&self, start_ts: u64, transfer: &Transfer) {
        let deleted = if transfer.has_receipt { self.garbage.borrow().deleted } else { 0 };
        self.history.borrow_mut().report(start_ts, Outcome::RolledBack { deleted });
    }

    pub(super) fn link(&self, owner: Owner) -> Link {
        Link { owner, time: Arc::clone(&self.time), jobs: Arc::clone(&self.jobs) }
    }

    /// Begins a fault phase or a calm phase.
    pub(super) fn set_faulty(&self, is_faulty: bool) {
        self.is_faulty.set(is_faulty);
        self.stalls.store(if is_faulty { 8 } else { 0 }, Ordering::Relaxed);
        self.is_scheduler_down.set(is_faulty && self.chance(1, 16));
    }

    /// Drops all tasks and jobs, which would keep the environment alive.
    pub(super) fn end(&self) {
        self.executor.clear();
        while !self.jobs.lock().is_empty() {
            let jobs = std::mem::take(&mut *self.jobs.lock());
            drop(jobs);
        }
    }

    /// Returns when the next task runs, in the time of the stores.
    pub(super) fn next_wakeup(&self) -> Option<Duration> {
        if self.executor.has_woken() {
            return Some(Duration::ZERO);
        }
        let micros = whole_micros(self.time.next_timer()?) / u64::from(self.speed);
        Some(Duration::from_micros(micros + 1))
    }

    /// Polls all tasks that were woken by the last event of the simulation. A client may crash after each poll.
    pub(super) fn poll_tasks(self: &Rc<Self>, cluster: &mut SimulatedCluster) {
        self.time.pass_to(cluster.now() * self.speed);
        self.update_stores(cluster);
        if !self.executor.has_woken() {
            return;
        }
        // Whether a lease is valid depends on the clock of its store.
        cluster.sync_clocks();
        while let Some(owner) = self.executor.poll_next() {
            if let Owner::Process(process) = owner
                && self.fault(1, 200)
            {
                self.record(process, || format!("client {process} crashes"));
                self.executor.crash(owner);
            }
            let jobs = std::mem::take(&mut *self.jobs.lock());
            for job in jobs {
                job(self);
            }
        }
        for (word, text) in self.events.take() {
            cluster.trace.event(word, || text);
        }
        for store in self.active.take() {
            cluster.schedule_work(store);
        }
    }

    /// Records which stores have started or stopped, and wakes all tasks, because their store may
    /// have stopped.
    fn update_stores(self: &Rc<Self>, cluster: &SimulatedCluster) {
        let mut stores = self.stores.borrow_mut();
        for store in cluster.stores() {
            let known = stores.entry(store).or_default();
            known.paused_until = cluster.paused_until(store) * self.speed;
            let incarnation = if cluster.is_up(store) { cluster.incarnation(store) } else { 0 };
            if known.incarnation == incarnation {
                continue;
            }
            known.incarnation = incarnation;
            known.router = cluster.router(store).cloned();
            known.kv =
                cluster.router(store).map(|router| self.start_store(store, incarnation, router));
            known.service = known.kv.clone().map(Service::detached).map(Rc::new);
            self.executor.wake_all();
        }
    }

    /// Starts the layers above raftstore: `Kv` and its background tasks.
    fn start_store(self: &Rc<Self>, store: u64, incarnation: u64, router: &Router) -> Arc<Kv> {
        let slow = SlowStorage {
            inner: Replicated::new(router.clone()),
            time: Arc::clone(&self.time),
            rng: Mutex::new(
                self.rng.borrow().fork(&format!("life {incarnation} of store {store}")),
            ),
            stalls: Arc::clone(&self.stalls),
            most: self.election * 8,
        };
        let mut limits =
            Limits { lock_ttl_ms: LOCK_TTL_MS, seeks_per_scan_step: 1, ..Limits::default() };
        if self.chance(1, 4) {
            limits.short_value_bytes = 0;
        }
        let timestamps = Arc::new(self.link(Owner::Store));
        let rng = Rng::new(self.rng.borrow_mut().next_u64());
        let clock = Arc::clone(&self.time);
        let client =
            Client::with_environment(self.link(Owner::Store), Config::default(), clock, rng);
        let recovery = Arc::new(ClusterRecovery { client, log: Logger::root(Discard, o!()) });
        let kv =
            Kv::new(Arc::new(slow), limits).with_timestamps(timestamps).with_recovery(recovery);
        let kv = Arc::new(kv);
        self.spawn_on(store, incarnation, Rc::clone(self).collect(router.clone()));
        self.spawn_on(store, incarnation, Rc::clone(self).tick_waits(store, Arc::clone(&kv)));
        kv
    }

    fn spawn_on(
        self: &Rc<Self>,
        store: u64,
        incarnation: u64,
        work: impl Future<Output = ()> + 'static,
    ) {
        let work = Rc::clone(self).on_store(store, incarnation, work);
        self.executor.spawn(Owner::Store, async { work.await.unwrap_or_default() });
    }

    /// Aborts the lock waiters that have timed out or are deadlocked.
    async fn tick_waits(self: Rc<Self>, store: u64, kv: Arc<Kv>) {
        loop {
            self.time.sleep(WAIT_TICK).await;
            let own = kv.tick();
            let now = Instant::from_start(self.time.now());
            let is_reached = !self.is_scheduler_down.get();
            let others =
                is_reached.then(|| self.waits.borrow_mut().exchange(StoreId::new(store), own, now));
            kv.locker().break_deadlocks(&others.unwrap_or_default());
        }
    }

    /// Returns whether a fault occurs that has this probability in a fault phase.
    pub(super) fn fault(&self, numerator: u64, denominator: u64) -> bool {
        let factor = if self.is_faulty.get() { 1 } else { CALM };
        !self.is_healed.get() && self.chance(numerator, denominator * factor)
    }

    /// Returns the delay of a message.
    pub(super) fn delay(&self) -> Duration {
        let calm = Duration::from_millis(2) * self.speed;
        let most = if self.is_faulty.get() { self.election / 5 } else { calm };
        random_duration(&mut self.rng.borrow_mut(), most)
    }

    /// Returns the delay of a late message.
    pub(super) fn long_delay(&self) -> Duration {
        random_duration(&mut self.rng.borrow_mut(), self.election * 8)
    }

    /// Lets a client pause between two steps.
    pub(super) fn think(&self) -> Sleep {
        self.time.sleep(if self.fault(1, 10) { self.long_delay() } else { self.delay() })
    }

    /// Returns a random duration of up to this many thousandths of an election.
    pub(super) fn some_time(&self, thousandths: u32) -> Duration {
        draw(&mut self.rng.borrow_mut(), &(Duration::ZERO..self.election * thousandths / 1000))
    }

    pub(super) fn chance(&self, numerator: u64, denominator: u64) -> bool {
        self.rng.borrow_mut().chance(numerator, denominator)
    }

    pub(super) fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        self.rng.borrow_mut().pick(items).cloned()
    }

    pub(super) fn update_counts(&self, count: impl FnOnce(&mut Counts)) {
        count(&mut self.history.borrow_mut().counts);
    }

    /// Returns the incarnation of a store, or zero if it is down, and the time until which it is paused.
    pub(super) fn state_of(&self, store: u64) -> (u64, Duration) {
        let stores = self.stores.borrow();
        stores.get(&store).map_or((0, Duration::ZERO), |of| (of.incarnation, of.paused_until))
    }

    /// Returns the `Kv` of a store, and its incarnation.
    pub(super) fn kv_of(&self, store: u64) -> (Option<Arc<Kv>>, u64) {
        let stores = self.stores.borrow();
        stores.get(&store).map_or((None, 0), |of| (of.kv.clone(), of.incarnation))
    }

    /// Returns the `Kv` and the router of each running store.
    pub(super) fn running_stores(&self) -> Vec<(Arc<Kv>, Router)> {
        self.stores
            .borrow()
            .values()
            .filter_map(|of| of.kv.clone().zip(of.router.clone()))
            .collect()
    }

    /// Returns the handlers of a running store, and its incarnation.
    pub(super) fn service_of(&self, store: u64) -> Option<(Rc<Service>, u64)> {
        self.stores.borrow().get(&store).and_then(|of| Some((of.service.clone()?, of.incarnation)))
    }

    /// Starts a request, which continues even if its client crashes.
    pub(super) fn begin_request(&self, request: impl Future<Output = ()> + 'static) {
        self.executor.spawn(Owner::Request, request);
    }
}
