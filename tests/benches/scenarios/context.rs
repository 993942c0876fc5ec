//! Shared by all scenarios: their settings, their errors, and the start of clusters and loads.

use std::sync::Arc;
use std::time::Duration;

use bench::bench::BenchError;
use bench::cluster::{ClusterError, Settings, Wrapper};
use bench::drive::{self, DriveError, Shape};
use bench::fill::FillError;
use bench::keys::Values;
use bench::process::{StartError, Started};
use bench::record::Measurement;
use bench::system::{ConnectError, Failure, Perform, Session, System};
use bench::wait::{INTERVAL, Timeout, wait_for};
use bench::workload::{Generator, Workload};
use util::clock::Clock;

use super::arguments::Arguments;
use super::cluster::Cluster;

/// The size of the values that the loads write, in bytes.
pub(super) const VALUE_BYTES: usize = 100;

/// The number of stores in a cluster.
const STORES: usize = 3;

/// Why a scenario failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScenarioError {
    /// An expected state was not reached in time.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// TinyKV's cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// Another system could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// There is no connection to a system.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The keys could not be written.
    #[error(transparent)]
    Fill(#[from] FillError),
    /// A load failed.
    #[error(transparent)]
    Drive(#[from] DriveError),
    /// The comparison of systems failed.
    #[error(transparent)]
    Bench(#[from] BenchError),
    /// A store does not report a figure: the store's id, and the name of the figure.
    #[error("store {0} does not report {1}")]
    Unreported(u64, &'static str),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] tinykv_client::Error),
    /// An operation failed, or its response was wrong.
    #[error(transparent)]
    Operation(#[from] Failure),
    /// The operating system reported an error.
    #[error(transparent)]
    System(#[from] std::io::Error),
    /// Some of the scenarios failed.
    #[error("failed scenarios: {0}")]
    Failed(usize),
}

pub(super) type Result<T, E = ScenarioError> = std::result::Result<T, E>;

/// The settings and the clock of all scenarios.
pub(super) struct Context<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) clock: Arc<dyn Clock>,
}

impl Context<'_> {
    /// Starts a cluster of three stores.
    pub(super) async fn start_cluster<'a>(&self, settings: Settings<'a>) -> Result<Cluster<'a>> {
        self.start_wrapped(vec![Wrapper::new(); STORES], settings).await
    }

    /// Starts a cluster with one store for each wrapper.
    pub(super) async fn start_wrapped<'a>(
        &self,
        wrappers: Vec<Wrapper>,
        settings: Settings<'a>,
    ) -> Result<Cluster<'a>> {
        Ok(Cluster(bench::cluster::Cluster::start_wrapped(&self.clock, wrappers, settings).await?))
    }

    /// Starts etcd, and waits until it has a leader.
    pub(super) async fn start_etcd(&self) -> Result<Started> {
        self.start_etcd_wrapped(&[]).await
    }

    /// Like [`start_etcd`](Self::start_etcd), with a wrapper around each member.
    pub(super) async fn start_etcd_wrapped(&self, wrapper: &[String]) -> Result<Started> {
        let etcd = Started::etcd(&self.arguments.debian, wrapper)?;
        let values = Arc::new(Values::new(VALUE_BYTES));
        let connect =
            async || System::connect(&etcd.address, &etcd.security, &values, false).await.ok();
        self.wait_for(INTERVAL, "etcd to elect a leader", connect).await?;
        Ok(etcd)
    }

    /// Creates the clients of a load. They do not batch their requests.
    pub(super) async fn clients(&self, cluster: &Cluster<'_>) -> Result<Vec<Session>> {
        let system = cluster.system(VALUE_BYTES, false).await?;
        let mut sessions = Vec::new();
        for _ in 0..self.arguments.clients {
            sessions.push(system.session().await?);
        }
        Ok(sessions)
    }

    /// Runs puts of random keys for some time, in a closed loop. `title` is shown with the progress.
    pub(super) async fn put<S: Perform>(
        &self,
        clients: Vec<S>,
        keys: u64,
        length: Duration,
        title: &str,
    ) -> Result<Measurement> {
        let generator = Arc::new(Generator::new(Workload::Put, None, keys, 1));
        let shape = Shape { rate: None, warm_up: Duration::ZERO, length, seed: 1 };
        Ok(drive::run(clients, generator, &shape, Arc::clone(&self.clock), title).await?)
    }

    /// Calls `check` repeatedly until it returns a value.
    pub(super) async fn wait_for<T>(
        &self,
        interval: Duration,
        what: &str,
        check: impl AsyncFnMut() -> Option<T>,
    ) -> Result<T> {
        Ok(wait_for(self.clock.as_ref(), interval, what, check).await?)
    }
}
