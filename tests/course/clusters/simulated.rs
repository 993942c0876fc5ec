//! The simulated backend: a [`SimulatedCluster`] with short random delays and no other faults of its own.
//!
//! A stop is a power failure: each of the store's two disks loses a random suffix of its unsynced writes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engine::Engines;
use proto::StoreId;
use raftstore::{Command, CommandResult, Config, Header, LocalRead};
use test_support::executor::Executor;
use test_support::property::{Verdict, enforce};
use test_support::stores::scheduler::Scripted;
use test_support::stores::settings::{Settings, micros};
use test_support::stores::{EventOutcome, Network, SimulatedCluster};
use test_support::trace::{Recording, setting};
use util::log::Level;
use util::reply::Reply;

use crate::backend::Backend;
use crate::observer::Observer;

/// Stores without threads.
pub(crate) struct Simulated {
    stores: SimulatedCluster,
    observer: Observer,
    /// Whether tasks use the routers directly, so that the simulation does not see their commands.
    has_lent_routers: bool,
}

impl Simulated {
    /// Creates stores that do not run yet.
    pub(crate) fn new(
        stores: u64,
        config: Config,
        seed: u64,
        recording: Option<Recording>,
    ) -> Self {
        let settings = Settings {
            log_level: setting("LOG_LEVEL", Level::Info),
            // As in production.
            queues: (4096, 4096),
            latency: micros(500..2_000),
            reports_losses: true,
            raft: micros(300..1_200),
            tick_delay: Duration::ZERO..config.tick.get() / 2,
            apply: micros(100..600),
            region: micros(500..3_000),
            ..Settings::calm(config)
        };
        let mut cluster = SimulatedCluster::new(seed, settings, usize::from(recording.is_some()));
        if let Some((own, of_test)) = cluster.trace.recording_mut().zip(recording) {
            *own = of_test;
        }
        cluster.sent = Some(Vec::new());
        cluster.bootstrap(stores, stores).expect("the disks are empty");
        Simulated { stores: cluster, observer: Observer::default(), has_lent_routers: false }
    }

    /// Performs the next event, and checks its effects.
    fn step(&mut self) -> Verdict {
        if let EventOutcome::Peers(store) = self.stores.step()? {
            self.observer.check_peers(&self.stores, store)?;
        }
        let sent = self.stores.sent.replace(Vec::new()).unwrap_or_default();
        sent.iter().try_for_each(|message| self.observer.check_sent(&self.stores, message))
    }
}

impl Backend for Simulated {
    fn now(&self) -> Duration {
        self.stores.now()
    }

    fn run_until(&mut self, deadline: Duration, executor: &Executor) {
        if self.has_lent_routers {
            self.stores.stores().into_iter().for_each(|store| self.stores.schedule_work(store));
        }
        while !executor.has_woken() && !self.stores.skip_to(deadline) {
            enforce(self.step());
        }
        if self.has_lent_routers {
            // Whether a lease is valid depends on the clock of its store.
            self.stores.sync_clocks();
        }
    }

    fn start(&mut self, store: StoreId) {
        if let Err(error) = self.stores.start(store.get()) {
            panic!("A store starts while its disks work, but store {store} fails: {error}");
        }
    }

    fn stop(&mut self, store: StoreId) {
        self.stores.peers(store.get()).expect("the store runs").check_invariants();
        self.stores.crash(store.get());
        self.observer.crashed(store.get());
    }

    fn command(
        &mut self,
        store: StoreId,
        header: Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        assert!(self.stores.is_up(store.get()), "store {store} does not run");
        self.stores.command(store.get(), header, command, reply);
    }

    fn read(&mut self, store: StoreId, header: &Header) -> LocalRead {
        self.stores.read(store.get(), header).expect("the store runs")
    }

    fn router(&mut self, store: StoreId) -> raftstore::Router {
        self.has_lent_routers = true;
        self.stores.router(store.get()).expect("the store runs").clone()
    }

    fn engines(&self, store: StoreId) -> Engines {
        self.stores.engines(store.get())
    }

    fn home(&self, store: StoreId) -> PathBuf {
        self.stores.directory(store.get()).to_owned()
    }

    fn scheduler(&self) -> Arc<Scripted> {
        Arc::clone(self.stores.scheduler())
    }

    fn change_network(&mut self, change: &dyn Fn(&mut Network)) {
        change(self.stores.network());
    }

    fn recording(&mut self) -> Option<&mut Recording> {
        self.stores.trace.recording_mut()
    }
}
