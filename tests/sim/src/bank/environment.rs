//! The environment of the clients: access to every store, the regions that the scheduler knows,
//! timestamps, and an executor for tasks.
//!
//! Each request is a task of its own, so it may arrive late, and it continues after its client has
//! given up or crashed. It ends when its store stops. The executor polls a task only after
//! something has woken it. So a lost wake-up makes a client wait forever, and the simulation finds
//! it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context as TaskContext, Wake, Waker};
use std::time::Duration;

use proto::metapb::{Peer, Region};
use storage::mvcc::LOGICAL_BITS;
use storage::{Kv, Limits, Replicated};
use util::Rng;

use super::garbage::Garbage;
use super::history::{Counts, History};
use super::slow::SlowStorage;
use super::time::Time;
use crate::store::World;
use crate::store::scheduler::Scripted;
use crate::store::settings::draw;

/// What a task does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Client,
    Request,
    Collector,
}

/// A future that the executor polls.
struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    flag: Arc<Flag>,
    /// The number of polls after which the task is dropped, to simulate a crash of the client.
    polls: Option<u64>,
    role: Role,
}

/// Whether the task was woken.
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The state of a store since its last start, as the clients know it.
#[derive(Default)]
struct StoreLife {
    life: u64,
    kv: Option<Rc<Kv>>,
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
    lives: RefCell<BTreeMap<u64, StoreLife>>,
    tasks: RefCell<BTreeMap<u64, Task>>,
    next_task: Cell<u64>,
    rng: RefCell<Rng>,
    last_ts: Cell<u64>,
    /// The leaders of regions, as stores have reported them to clients.
    pub(super) hints: RefCell<BTreeMap<u64, Peer>>,
    pub(super) remembered: RefCell<Vec<Region>>,
    is_recorded: bool,
    events: RefCell<Vec<(u64, String)>>,
}

impl Environment {
    pub(super) fn new(world: &World, rng: Rng) -> Rc<Self> {
        let config = &world.settings().config;
        Rc::new(Environment {
            time: Arc::default(),
            history: RefCell::default(),
            garbage: RefCell::default(),
            election: config.tick.get() * config.election_ticks,
            is_healed: Cell::new(false),
            scheduler: Arc::clone(world.scheduler()),
            lives: RefCell::default(),
            tasks: RefCell::default(),
            next_task: Cell::new(0),
            rng: RefCell::new(rng),
            last_ts: Cell::new(0),
            hints: RefCell::default(),
            remembered: RefCell::default(),
            is_recorded: world.trace.is_read(),
            events: RefCell::default(),
        })
    }

    /// Returns a unique timestamp, based on the simulated time.
    pub(super) fn next_ts(&self) -> u64 {
        let millis = u64::try_from(self.time.now().as_millis()).expect("no world is that old");
        self.last_ts.set((millis << LOGICAL_BITS).max(self.last_ts.get() + 1));
        self.last_ts.get()
    }

    /// Records an event. The hash of the run contains `word`.
    pub(super) fn record(&self, word: u64, tell: impl FnOnce() -> String) {
        let text = if self.is_recorded { tell() } else { String::new() };
        self.events.borrow_mut().push((word, text));
    }

    /// Starts a client, which crashes after `polls` polls.
    pub(super) fn begin(&self, client: impl Future<Output = ()> + 'static, polls: Option<u64>) {
        self.spawn(Box::pin(client), polls, Role::Client);
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()>>>, polls: Option<u64>, role: Role) {
        let flag = Arc::new(Flag(AtomicBool::new(true)));
        let number = self.next_task.replace(self.next_task.get() + 1);
        self.tasks.borrow_mut().insert(number, Task { future, flag, polls, role });
    }

    /// Returns the number of running clients.
    pub(super) fn clients(&self) -> usize {
        self.tasks.borrow().values().filter(|task| task.role == Role::Client).count()
    }

    /// Returns whether no client and no request is running.
    pub(super) fn is_idle(&self) -> bool {
        self.tasks.borrow().values().all(|task| task.role == Role::Collector)
    }

    /// Drops all tasks, which would keep the environment alive.
    pub(super) fn end(&self) {
        drop(self.tasks.take());
    }

    /// Polls all tasks that were woken by the last event of the simulation.
    pub(super) fn poll_tasks(self: &Rc<Self>, world: &mut World) {
        self.time.pass_to(world.now());
        self.update_stores(world);
        let mut has_run = false;
        loop {
            let is_woken = |task: &Task| task.flag.0.load(Ordering::Relaxed);
            let tasks = self.tasks.borrow();
            let woken: Vec<u64> = tasks
                .iter()
                .filter(|(_, task)| is_woken(task))
                .map(|(number, _)| *number)
                .collect();
            drop(tasks);
            if woken.is_empty() {
                break;
            }
            if !has_run {
                // Whether a lease is valid depends on the clock of its store.
                for store in world.stores() {
                    let _ = world.clock_of(store);
                }
                has_run = true;
            }
            for number in woken {
                self.poll(number);
            }
        }
        for (word, text) in self.events.take() {
            world.trace.event(word, || text);
        }
        if has_run {
            world.stores().into_iter().for_each(|store| world.schedule_work(store));
        }
    }

    fn poll(&self, number: u64) {
        let Some(mut task) = self.tasks.borrow_mut().remove(&number) else { return };
        task.flag.0.store(false, Ordering::Relaxed);
        if task.polls == Some(0) && !self.is_healed.get() {
            self.history.borrow_mut().counts.deaths += 1;
            self.record(number, || "a client crashes".to_owned());
            return;
        }
        task.polls = task.polls.map(|polls| polls.saturating_sub(1));
        let waker = Waker::from(Arc::clone(&task.flag));
        if task.future.as_mut().poll(&mut TaskContext::from_waker(&waker)).is_pending() {
            self.tasks.borrow_mut().insert(number, task);
        }
    }

    /// Records which stores have started or stopped, and wakes all tasks, because their store may
    /// have stopped.
    fn update_stores(self: &Rc<Self>, world: &World) {
        let mut lives = self.lives.borrow_mut();
        for (store, machine) in &world.machines {
            let known = lives.entry(*store).or_default();
            known.paused_until = machine.paused_until;
            let life = if machine.running.is_some() { machine.life } else { 0 };
            if known.life == life {
                continue;
            }
            known.life = life;
            known.kv = machine.running.as_ref().map(|running| {
                let collector = Rc::clone(self).collect(running.router.clone());
                let collector = Rc::clone(self).on_store(*store, life, collector);
                self.spawn(Box::pin(async { drop(collector.await) }), None, Role::Collector);
                let inner = Replicated::new(running.router.clone());
                let rng = self.rng.borrow().fork(&format!("life {life} of store {store}"));
                let (time, rng) = (Arc::clone(&self.time), Mutex::new(rng));
                let slow = SlowStorage { inner, time, rng, most: self.election * 4 };
                Rc::new(Kv::new(Arc::new(slow), Limits::default()))
            });
            for task in self.tasks.borrow().values() {
                task.flag.0.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns a random duration of up to so many thousandths of an election.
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

    /// Returns the number of the store's current start, or zero if the store is down, and the time
    /// until which it is paused.
    pub(super) fn state_of(&self, store: u64) -> (u64, Duration) {
        let lives = self.lives.borrow();
        lives.get(&store).map_or((0, Duration::ZERO), |of| (of.life, of.paused_until))
    }

    /// Returns the access to a store, and the number of its current start.
    pub(super) fn kv_of(&self, store: u64) -> (Option<Rc<Kv>>, u64) {
        let lives = self.lives.borrow();
        lives.get(&store).map_or((None, 0), |of| (of.kv.clone(), of.life))
    }

    /// Starts a request, which continues even if its client crashes.
    pub(super) fn begin_request(&self, request: impl Future<Output = ()> + 'static) {
        self.spawn(Box::pin(request), None, Role::Request);
    }
}
