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
use test_support::stores::scheduler::Scripted;
use test_support::stores::settings::{Settings, micros};
use test_support::stores::{Network, SimulatedCluster};
use test_support::trace::Recording;
use util::log::Level;
use util::reply::Reply;

use crate::backend::Backend;

/// Stores without threads.
pub(crate) struct Simulated(SimulatedCluster);

impl Simulated {
    /// Creates stores that do not run yet. With a log level, the run is recorded.
    pub(crate) fn new(stores: u64, config: Config, seed: u64, log_level: Option<Level>) -> Self {
        let settings = Settings {
            log_level: log_level.unwrap_or_default(),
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
        let mut cluster = SimulatedCluster::new(seed, settings, usize::from(log_level.is_some()));
        cluster.bootstrap(stores, stores).expect("the disks are empty");
        Simulated(cluster)
    }
}

impl Backend for Simulated {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn run_until(&mut self, deadline: Duration, executor: &Executor) {
        while !executor.has_woken() && !self.0.skip_to(deadline) {
            if let Err(violation) = self.0.step() {
                panic!("Violated: {}. But {}.", violation.property.name, violation.detail);
            }
        }
    }

    fn start(&mut self, store: StoreId) {
        if let Err(error) = self.0.start(store.get()) {
            panic!("A store starts while its disks work, but store {store} fails: {error}");
        }
    }

    fn stop(&mut self, store: StoreId) {
        self.0.peers(store.get()).expect("the store runs").check_invariants();
        self.0.crash(store.get());
    }

    fn command(
        &mut self,
        store: StoreId,
        header: Header,
        command: Command,
        reply: Reply<CommandResult>,
    ) {
        assert!(self.0.is_up(store.get()), "store {store} does not run");
        self.0.command(store.get(), header, command, reply);
    }

    fn read(&mut self, store: StoreId, header: &Header) -> LocalRead {
        self.0.read(store.get(), header).expect("the store runs")
    }

    fn engines(&self, store: StoreId) -> Engines {
        self.0.engines(store.get())
    }

    fn home(&self, store: StoreId) -> PathBuf {
        self.0.directory(store.get()).to_owned()
    }

    fn scheduler(&self) -> Arc<Scripted> {
        Arc::clone(self.0.scheduler())
    }

    fn change_network(&mut self, change: &dyn Fn(&mut Network)) {
        change(self.0.network());
    }

    fn recording(&mut self) -> Option<&mut Recording> {
        self.0.trace.recording_mut()
    }
}
