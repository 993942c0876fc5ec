//! The backend of a cluster: real threads and disks, or simulated time. The tests know only [`Backend`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engine::Engines;
use proto::StoreId;
use raftstore::{Command, CommandResult, Header, LocalRead};
use test_support::executor::Executor;
use test_support::stores::Network;
use test_support::stores::scheduler::Scripted;
use test_support::trace::Recording;
use util::reply::Reply;

/// Bootstrapped stores that share one region, with their network, scheduler and clock.
pub(crate) trait Backend {
    /// Returns the time since the test began.
    fn now(&self) -> Duration;

    /// Runs the stores until a task of the executor is woken, or until this time.
    fn run_until(&mut self, deadline: Duration, executor: &Executor);

    /// Starts a store on its disks.
    fn start(&mut self, store: StoreId);

    /// Stops a store. Its disks remain.
    fn stop(&mut self, store: StoreId);

    /// Sends a command to a running store.
    fn command(
        &mut self,
        store: StoreId,
        header: Header,
        command: Command,
        reply: Reply<CommandResult>,
    );

    /// Tries a lease read on a running store.
    fn read(&mut self, store: StoreId, header: &Header) -> LocalRead;

    /// Returns the router of a running store.
    fn router(&mut self, store: StoreId) -> raftstore::Router;

    /// Returns the engines of a store, running or not.
    fn engines(&self, store: StoreId) -> Engines;

    /// Returns the directory of a store.
    fn home(&self, store: StoreId) -> PathBuf;

    /// Returns the scheduler of all stores.
    fn scheduler(&self) -> Arc<Scripted>;

    /// Injects or repairs faults of the network between the stores.
    fn change_network(&mut self, change: &dyn Fn(&mut Network));

    /// Returns the recording of this run, if there is one.
    fn recording(&mut self) -> Option<&mut Recording>;
}
