//! A cluster under test. A test starts and stops stores, advances the time, and inspects the engines.

use std::cell::RefCell;
use std::future::poll_fn;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use engine::{Cf, Engines};
use proto::{RegionId, StoreId};
use raftstore::{Config, state};
use test_support::stores::scheduler::Scripted;
use test_support::trace::Kind;
use util::Rng;
use util::units::Period;

use crate::backend::{Backend, Disks, Environment};
use crate::network::Network;
use crate::tasks::{Notifier, Spawned, Tasks};

/// The settings of the course's tests.
pub(crate) fn settings() -> Config {
    Config {
        tick: Period::millis(50),
        heartbeat_ticks: 2,
        election_ticks: 10,
        log_gc_period: Period::millis(50),
        log_gc_count: 128_000,
        split_check_period: Period::millis(100),
        region_heartbeat_period: Period::millis(100),
        store_heartbeat_period: Period::millis(500),
        ..Config::default()
    }
}

pub(crate) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A test that takes longer is stuck. The course uses the same limit.
const LIMIT: Duration = Duration::from_mins(10);

/// Time limit for a write or a delete to reach the disk of a replica.
const DISK_LIMIT: Duration = Duration::from_secs(6);

/// The stores and their clients.
pub(crate) struct Cluster {
    backend: Box<dyn Backend>,
    env: Rc<Environment>,
    tasks: Tasks,
    pub(super) notifier: Arc<Notifier>,
    rng: RefCell<Rng>,
}

impl Cluster {
    /// A cluster on `env` whose stores all run. The backend must use the same notifier.
    pub(crate) fn start_all(
        env: Rc<Environment>,
        backend: Box<dyn Backend>,
        notifier: Arc<Notifier>,
    ) -> Rc<Self> {
        let rng = RefCell::new(env.rng.fork("test"));
        let cluster = Cluster { backend, env, tasks: Tasks::default(), notifier, rng };
        for store in cluster.stores() {
            cluster.start(store);
        }
        Rc::new(cluster)
    }

    /// Runs a test to its end, and whatever it has started beside it.
    pub(crate) fn run(&self, test: impl Future<Output = ()>) {
        self.tasks.run(test, |until| {
            self.backend.pass(until);
            test_support::watchdog::feed();
            assert!(self.now() < LIMIT, "A test ends within {LIMIT:?}, but this one still waits.");
        });
        let violations = self.scheduler().violations();
        assert!(violations.is_empty(), "Reports contradict each other: {}.", violations[0]);
    }

    /// Ends what still runs beside the test, which otherwise would keep the cluster for ever.
    pub(crate) fn abandon_tasks(&self) {
        self.tasks.clear();
    }

    /// The scheduler of all stores.
    pub(crate) fn scheduler(&self) -> &Scripted {
        &self.env.scheduler
    }

    /// The network between them.
    pub(crate) fn network(&self) -> &Network {
        &self.env.network
    }

    pub(super) fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    /// All stores, those that are down included.
    pub(crate) fn stores(&self) -> Vec<StoreId> {
        self.env.disks.iter().map(|disks| disks.store).collect()
    }

    /// Where a store keeps its files.
    pub(crate) fn home(&self, store: u64) -> &Path {
        self.env.home(store.into())
    }

    pub(crate) fn start(&self, store: StoreId) {
        self.env.recorder.text(Kind::Fault, || format!("store {store} starts"));
        self.backend.start(store);
    }

    pub(crate) fn stop(&self, store: StoreId) {
        self.env.recorder.text(Kind::Fault, || format!("store {store} loses its power"));
        self.env.recorder.record(|recording| recording.stop_peers(store.get()));
        self.backend.stop(store);
    }

    /// Lets the page of a failure open at an earlier time.
    pub(super) fn went_wrong_at(&self, time: Duration) {
        self.env.recorder.record(|recording| recording.open_at(time));
    }

    /// Records what a client does.
    pub(super) fn note(&self, tell: impl FnOnce() -> String) {
        self.env.recorder.text(Kind::Note, tell);
    }

    /// The test's random number generator. Do not hold it across an await.
    pub(crate) fn chance<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut self.rng.borrow_mut())
    }

    pub(crate) fn now(&self) -> Duration {
        self.backend.now()
    }

    /// Starts a task beside the test.
    pub(crate) fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> Spawned<T> {
        self.tasks.spawn(task)
    }

    /// Lets time pass.
    pub(crate) async fn sleep(&self, time: Duration) {
        let until = self.now() + time;
        self.wait_until(until, || None::<()>).await;
    }

    /// Waits for something that a response may bring, or until a time has come.
    pub(super) async fn wait_until<T>(
        &self,
        until: Duration,
        mut look: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        poll_fn(|_| {
            if let Some(found) = look() {
                return Poll::Ready(Some(found));
            }
            if self.now() >= until {
                return Poll::Ready(None);
            }
            self.tasks.note_deadline(until);
            Poll::Pending
        })
        .await
    }

    /// Polls every `pause` until there is a result or the time limit is reached.
    pub(crate) async fn poll_within<T>(
        &self,
        limit: Duration,
        pause: Duration,
        mut look: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let until = self.now() + limit;
        loop {
            if let Some(found) = look() {
                return Some(found);
            }
            if self.now() >= until {
                return None;
            }
            self.sleep(pause).await;
        }
    }

    /// The engines of a store, running or not.
    pub(crate) fn engines(&self, store: StoreId) -> Engines {
        self.env.disks(store).engines()
    }

    fn value(&self, store: u64, cf: Cf, key: &str) -> Option<String> {
        let kv = self.engines(store.into()).kv;
        let value = kv.get(cf, key.as_bytes()).expect("the disk works")?;
        Some(String::from_utf8_lossy(&value).into_owned())
    }

    /// The value arrives on the disk of a store.
    pub(crate) async fn must_hold(&self, store: u64, cf: Cf, key: &str, value: &str) {
        let found = || (self.value(store, cf, key).as_deref() == Some(value)).then_some(());
        if self.poll_within(DISK_LIMIT, millis(20), found).await.is_none() {
            let found = self.value(store, cf, key);
            panic!(
                "Every replica applies the committed writes, but after {DISK_LIMIT:?} store {store} \
                 has {found:?} for the key {key:?}, and not {value:?}."
            );
        }
    }

    /// The key is not, or no longer, on the disk of a store.
    pub(crate) async fn must_lack(&self, store: u64, cf: Cf, key: &str) {
        let gone = || self.value(store, cf, key).is_none().then_some(());
        if self.poll_within(DISK_LIMIT, millis(20), gone).await.is_none() {
            let found = self.value(store, cf, key);
            panic!(
                "A store has only the keys that its replicas have applied and not deleted, but \
                 store {store} has {found:?} for the key {key:?}."
            );
        }
    }

    /// For each store that has the region: the index that is applied, and that up to which the log is
    /// cut, with its term.
    pub(crate) fn apply_states(&self, region: RegionId) -> Vec<(StoreId, u64, (u64, u64))> {
        let known = |disks: &Disks| {
            let state =
                state::apply_state(&*disks.engines().kv, region).expect("the disk works")?;
            let cut = state.truncated_state.unwrap_or_default();
            Some((disks.store, state.applied_index, (cut.index, cut.term)))
        };
        self.env.disks.iter().filter_map(known).collect()
    }

    /// No replica of the region holds more than `most` applied entries.
    pub(crate) fn check_logs(&self, region: RegionId, most: u64) {
        for (store, applied, (cut, _)) in self.apply_states(region) {
            assert!(
                applied - cut <= most,
                "A compacted log has at most {most} applied entries, but store {store} has \
                 the log of region {region} from {cut} to {applied}."
            );
        }
    }
}
