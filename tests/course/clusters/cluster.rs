//! A cluster under test. A test starts and stops stores, advances the time, and inspects the engines.

use std::cell::{RefCell, RefMut};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Engines};
use proto::{RegionId, StoreId};
use raftstore::{Config, state};
use test_support::executor::{Executor, JoinHandle, Time};
use test_support::stores::Network;
use test_support::stores::scheduler::Scripted;
use test_support::trace::{Kind, Recording};
use util::Rng;
use util::units::Period;

use crate::backend::Backend;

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

/// The share of the messages that each call of [`Cluster::add_message_loss`] drops, in thousandths.
const LOSS_PER_MILLE: u64 = 101;

/// The stores and their clients. Network faults affect only the messages between stores.
pub(crate) struct Cluster {
    backend: RefCell<Box<dyn Backend>>,
    stores: u64,
    scheduler: Arc<Scripted>,
    executor: Executor,
    time: Arc<Time>,
    rng: RefCell<Rng>,
}

/// Drops the remaining tasks at the end of a test, also of one that fails. They would keep the cluster alive.
struct Tasks<'a>(&'a Executor);

impl Drop for Tasks<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}

impl Cluster {
    /// Creates a cluster whose stores do not run yet.
    pub(crate) fn new(backend: impl Backend + 'static, stores: u64, seed: u64) -> Rc<Self> {
        Rc::new(Cluster {
            scheduler: backend.scheduler(),
            backend: RefCell::new(Box::new(backend)),
            stores,
            executor: Executor::default(),
            time: Arc::default(),
            rng: RefCell::new(Rng::new(seed).fork("test")),
        })
    }

    /// Starts all stores, and runs a test to completion, together with the tasks that it spawns.
    pub(crate) fn run(&self, test: impl Future<Output = ()>) {
        let _tasks = Tasks(&self.executor);
        self.stores().into_iter().for_each(|store| self.start(store));
        self.time.pass_to(self.backend().now());
        self.executor.block_on(test, || {
            let deadline = self.time.next_timer().expect("every wait has a timeout");
            self.backend().run_until(deadline, &self.executor);
            self.time.pass_to(self.backend().now());
            test_support::watchdog::feed();
            assert!(self.now() < LIMIT, "A test ends within {LIMIT:?}, but this one still waits.");
        });
        let violations = self.scheduler().violations();
        assert!(violations.is_empty(), "Heartbeats contradict each other: {}.", violations[0]);
    }

    /// Returns the scheduler of all stores.
    pub(crate) fn scheduler(&self) -> &Scripted {
        &self.scheduler
    }

    /// Returns the time of the clients.
    #[cfg(feature = "coordinator")]
    pub(crate) fn time(&self) -> &Arc<Time> {
        &self.time
    }

    /// Borrows the backend. Do not hold it across an await.
    pub(super) fn backend(&self) -> RefMut<'_, Box<dyn Backend>> {
        self.backend.borrow_mut()
    }

    /// Returns all stores, running or not.
    pub(crate) fn stores(&self) -> Vec<StoreId> {
        (1..=self.stores).map(StoreId::new).collect()
    }

    /// Returns the directory of a store.
    pub(crate) fn home(&self, store: u64) -> PathBuf {
        self.backend().home(store.into())
    }

    pub(crate) fn start(&self, store: StoreId) {
        self.backend().start(store);
    }

    pub(crate) fn stop(&self, store: StoreId) {
        self.backend().stop(store);
    }

    /// Drops all messages between two sets of stores.
    pub(crate) fn partition(
        &self,
        one: impl IntoIterator<Item = StoreId>,
        other: impl IntoIterator<Item = StoreId>,
    ) {
        let one: Vec<u64> = one.into_iter().map(StoreId::get).collect();
        let other: Vec<u64> = other.into_iter().map(StoreId::get).collect();
        self.record_fault(format!("a partition separates the stores {one:?} from {other:?}"));
        self.backend().change_network(&|network| network.partition(&one, &other));
    }

    /// Drops about a tenth of the messages that would otherwise arrive.
    pub(crate) fn add_message_loss(&self) {
        self.record_fault("the network loses a tenth more of the messages".to_owned());
        self.backend().change_network(&|network| network.add_loss(LOSS_PER_MILLE));
    }

    /// Ends all partitions and the loss of messages.
    pub(crate) fn heal_network(&self) {
        self.record_fault("the network is repaired".to_owned());
        self.backend().change_network(&Network::heal);
    }

    /// Calls `record`, if this run is recorded.
    pub(super) fn record<T>(&self, record: impl FnOnce(&mut Recording) -> T) -> Option<T> {
        self.backend().recording().map(record)
    }

    fn record_fault(&self, text: String) {
        self.record(|recording| recording.text(Kind::Fault, text));
    }

    /// Makes the HTML trace of a failure open at an earlier time.
    pub(super) fn went_wrong_at(&self, time: Duration) {
        self.record(|recording| recording.open_at(time));
    }

    /// Records what a client does.
    pub(super) fn note(&self, text: impl FnOnce() -> String) {
        self.record(|recording| recording.text(Kind::Note, text()));
    }

    /// Draws from the test's random number generator.
    pub(crate) fn chance<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut self.rng.borrow_mut())
    }

    pub(crate) fn now(&self) -> Duration {
        self.time.now()
    }

    /// Spawns a task that runs concurrently with the test.
    pub(crate) fn spawn<T: 'static>(
        &self,
        task: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        self.executor.spawn_with_handle((), task)
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.time.sleep(time).await;
    }

    /// Returns the output of a future, or `None` after the timeout.
    pub(super) async fn timeout<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        self.time.within(limit, future).await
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

    /// Returns the engines of a store, running or not.
    pub(crate) fn engines(&self, store: StoreId) -> Engines {
        self.backend().engines(store)
    }

    fn value(&self, store: u64, cf: Cf, key: &str) -> Option<String> {
        let kv = self.engines(store.into()).kv;
        let value = kv.get(cf, key.as_bytes()).expect("the disk works")?;
        Some(String::from_utf8_lossy(&value).into_owned())
    }

    /// Asserts that the value reaches the disk of a store in time.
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

    /// Asserts that the key is absent from the disk of a store, or is deleted in time.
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

    /// Returns the applied index, and the truncated index and term, for each store that has the region.
    pub(crate) fn apply_states(&self, region: RegionId) -> Vec<(StoreId, u64, (u64, u64))> {
        let known = |store| {
            let state =
                state::apply_state(&*self.engines(store).kv, region).expect("the disk works")?;
            let truncated = state.truncated_state.unwrap_or_default();
            Some((store, state.applied_index, (truncated.index, truncated.term)))
        };
        self.stores().into_iter().filter_map(known).collect()
    }

    /// Asserts that no replica of the region keeps more than `most` applied entries in its log.
    pub(crate) fn check_logs(&self, region: RegionId, most: u64) {
        for (store, applied, (truncated, _)) in self.apply_states(region) {
            assert!(
                applied - truncated <= most,
                "A compacted log has at most {most} applied entries, but store {store} has \
                 the log of region {region} from {truncated} to {applied}."
            );
        }
    }
}
