//! Starts and stops a store of a cluster.
//!
//! The store opens its engines, asks the scheduler for its id, and starts its regions. The node opens the
//! port after that, so the store can serve the first request. Before it stops, it transfers its leaders to other
//! stores, so that no region has to wait for an election.

use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, Engines, Instrumented, OpenMode};
use proto::metapb::Peer;
use proto::{RegionId, StoreId};
use raftstore::snapshot::SnapManager;
use raftstore::{
    Admin, Command, CommandResult, Header, Node, ReadDelegate, Router, SchedulerClient, Setup,
};
use security::Security;
use slog::{Logger, info, warn};
use storage::{GcWorker, Replicated};
use tokio::runtime::Handle;
use tokio::sync::watch;
use util::Rng;
use util::clock::{Clock, SystemClock};
use util::metrics::Registry;
use util::reply::Reply;
use util::worker::{Alarm, Thread};

use crate::config::Config;
use crate::error::NodeError;
use crate::fitness::Probes;
use crate::hot::Watcher;
use crate::identity::{self, Renewer};
use crate::metadata_copy::Copier;
use crate::metrics::StreamMetrics;
use crate::recovery::ClusterRecovery;
use crate::repair::{Confirmation, Healer, Scrubber, SnapshotCheck};
use crate::scheduler_adapter::SchedulerAdapter;
use crate::service::StoreHandle;
use crate::status;
use crate::timestamps::CommitTimestamps;
use crate::transport::{self, CutOff, GrpcTransport, RateLimiter, Resolver};

/// How long the transfer of all leaders may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the store checks whether the transfer is complete.
const TRANSFER_CHECK_PERIOD: Duration = Duration::from_millis(50);

/// The shortest pause between two copies of the scheduler's metadata, and between two renewals of the epoch.
const RENEWAL_PERIOD_MIN: Duration = Duration::from_secs(1);

/// The dependencies of a store that joins its cluster.
pub(crate) struct ClusterContext<'a> {
    /// The address for other stores and clients.
    pub(crate) address: &'a str,
    pub(crate) security: &'a Security,
    pub(crate) scheduler: Arc<SchedulerAdapter>,
    /// The runtime for connections to other stores.
    pub(crate) runtime: &'a Handle,
}

/// A running store of a cluster.
pub(crate) struct Member {
    node: Node,
    /// The background threads, which end when `scheduler` is closed.
    threads: Vec<Thread>,
    scrubber: Arc<Scrubber>,
    engines: Engines,
    transport: Arc<GrpcTransport>,
    snapshots: Arc<SnapManager>,
    cluster: u64,
    closing: watch::Sender<bool>,
    scheduler: Arc<SchedulerAdapter>,
    metrics: StreamMetrics,
    log: Logger,
}

impl Member {
    /// Opens the engines, registers the store with the scheduler, and starts the regions.
    pub(crate) fn open(
        config: &Config,
        alarm: &Alarm,
        context: ClusterContext<'_>,
        registry: &Registry,
        log: &Logger,
    ) -> Result<(Member, Replicated), NodeError> {
        let ClusterContext { address, security, scheduler, runtime } = context;
        let engines = open_engines(config, registry)?;
        let scrubber = Scrubber::new(config, &engines.kv, &scheduler.failure);
        let cluster = scheduler.cluster();
        identity::reject_clone(&*engines.kv, address, &scheduler)?;
        let store = raftstore::bootstrap_store(&engines, &*scheduler, cluster, address)?;
        info!(log, "joined the cluster"; "cluster" => cluster, "store" => store.id);
        let copier = Copier::open(config, Arc::clone(&engines.kv), &scheduler)?;
        let renewer = Renewer::open(Arc::clone(&engines.raft), store.clone(), &scheduler)?;
        scheduler.run_until_closed(scheduler.update_differences(store.store_id()));

        let snapshots = open_snapshots(config, log)?;
        let resolver = Arc::clone(&scheduler) as Arc<dyn Resolver>;
        let metrics = StreamMetrics::new(registry);
        let transport = Arc::new(GrpcTransport::new(transport::Setup {
            cluster,
            security: security.clone(),
            resolver,
            snapshots: Arc::clone(&snapshots),
            snapshot_rate: config.limits.snapshot_bytes,
            runtime: runtime.clone(),
            metrics: metrics.clone(),
            cut_off: scheduler.cut_off(),
            disk: Arc::clone(&scheduler.disk),
            log: log.clone(),
        }));
        let clock = SystemClock;
        let setup = Setup {
            config: config.raftstore.clone(),
            engines: engines.clone(),
            store: store.store_id(),
            transport: Arc::clone(&transport) as Arc<dyn raftstore::Transport>,
            scheduler: Arc::clone(&scheduler) as Arc<dyn SchedulerClient>,
            snapshots: Arc::clone(&snapshots),
            clock: Arc::new(clock),
            // The seed is random, so that elections of different stores do not start at the same time.
            rng: Rng::new(clock.seed()),
            log: log.clone(),
        };
        let confirmation = Confirmation::open(config, &engines.kv)?;
        let node = Node::start(setup, alarm, registry)?;
        confirmation.withhold(node.router());
        transport.set_router(node.router().clone());
        scheduler.disk.report_to(node.router().almost_full());
        scheduler.set_router(node.router().clone());
        let (storage, responses) = Replicated::new(node.router().clone()).for_runtime();
        runtime.spawn(responses);
        let watcher = Watcher::new(config, &storage, Arc::clone(&engines.kv), log.clone());
        let gc_worker = GcWorker::new(node.router().clone());
        let tasks = PeriodicTasks { store: store.store_id(), gc_worker, watcher, copier, renewer };
        let gc_worker = tasks.spawn(config, Arc::clone(&scheduler), alarm, log.clone())?;
        let healer = Healer::new(config, &engines.kv, node.router(), &scheduler, log);
        let healer = Thread::spawn("repair", alarm, move || healer.run())?;
        let check = SnapshotCheck {
            kv: Arc::clone(&engines.kv),
            store: store.store_id(),
            scheduler: Arc::clone(&scheduler),
            log: log.clone(),
        };
        let router = node.router().clone();
        let checks = Thread::spawn("replica-checks", alarm, move || {
            let confirmation = confirmation.run(&router, &check.scheduler, &check.log);
            check.scheduler.run_until_closed(async { tokio::join!(check.run(), confirmation) });
        })?;
        let probes = Probes::new(config, address, node.router(), &scheduler, security, log);
        let probes = Thread::spawn("probes", alarm, move || probes.run())?;
        let (closing, _) = watch::channel(false);
        let log = log.clone();
        let member = Member {
            node,
            threads: vec![healer, checks, gc_worker, probes],
            scrubber,
            engines,
            transport,
            snapshots,
            cluster,
            closing,
            scheduler,
            metrics,
            log,
        };
        Ok((member, storage))
    }

    /// Returns the engines and the membership for the status page.
    pub(crate) fn status(&self) -> status::BackendStatus {
        let Engines { kv, raft } = self.engines.clone();
        let membership =
            status::Membership { cluster: self.cluster, router: self.node.router().clone() };
        status::BackendStatus {
            engines: vec![("kv", kv), ("raft", raft)],
            membership: Some(membership),
            trackers: self.node.trackers(),
        }
    }

    /// Returns a source of timestamps for the requests on `runtime`.
    pub(crate) fn timestamps(&self, runtime: &Handle) -> CommitTimestamps {
        CommitTimestamps::new(&self.scheduler, runtime, self.log.clone())
    }

    /// Returns the access to other regions, for the recovery of transactions.
    pub(crate) fn recovery(&self) -> ClusterRecovery<rpc::Network> {
        ClusterRecovery { client: self.scheduler.stores.clone(), log: self.log.clone() }
    }

    /// Returns the id of the store, and its connection to the scheduler.
    pub(crate) fn in_cluster(&self) -> (StoreId, Arc<SchedulerAdapter>) {
        (self.node.router().store(), Arc::clone(&self.scheduler))
    }

    /// Returns the limit on the rate of snapshots.
    pub(crate) fn snapshot_rate(&self) -> Arc<RateLimiter> {
        self.transport.snapshot_rate()
    }

    /// Cuts the store off from the scheduler and from other stores.
    pub(crate) fn cut_off(&self) -> CutOff {
        self.scheduler.cut_off()
    }

    /// Returns the handle for the gRPC handlers.
    pub(crate) fn handle(&self) -> StoreHandle {
        StoreHandle {
            cluster: self.cluster,
            router: self.node.router().clone(),
            snapshots: Arc::clone(&self.snapshots),
            kv: Arc::clone(&self.engines.kv),
            scheduler: Arc::clone(&self.scheduler),
            is_closing: self.closing.subscribe(),
            metrics: self.metrics.clone(),
            record: self.transport.record(),
            cut_off: self.cut_off(),
            scrubber: Arc::clone(&self.scrubber),
        }
    }

    /// Transfers the leaders to other stores, as far as these accept in time, and closes the streams from
    /// other stores.
    pub(crate) async fn prepare_to_stop(&self) {
        self.node.prepare_to_stop();
        self.transfer_leaders().await;
        self.closing.send_replace(true);
    }

    async fn transfer_leaders(&self) {
        let router = self.node.router();
        let led: Vec<ReadDelegate> = led_regions(router).collect();
        if led.is_empty() {
            return;
        }
        info!(self.log, "transferring leaders to other stores"; "regions" => led.len());
        for delegate in &led {
            give_up_leadership(router, delegate.region.region_id());
        }
        let clock = SystemClock;
        let deadline = clock.now() + TRANSFER_TIMEOUT;
        while led_regions(router).next().is_some() && clock.now() < deadline {
            tokio::time::sleep(TRANSFER_CHECK_PERIOD).await;
        }
        let remaining = led_regions(router).count();
        if remaining > 0 {
            warn!(self.log, "some leaders were not transferred in time"; "regions" => remaining);
        }
    }

    /// Stops the regions after they have written everything that was accepted.
    pub(crate) fn stop(self) -> Result<(), NodeError> {
        self.transport.close();
        self.scheduler.close();
        let joined: Vec<_> = self.threads.into_iter().map(Thread::join).collect();
        self.node.stop()?;
        Ok(joined.into_iter().collect::<Result<(), _>>()?)
    }
}

/// Returns the regions that this store leads and that have other peers.
fn led_regions(router: &Router) -> impl Iterator<Item = ReadDelegate> {
    let is_led = |delegate: &ReadDelegate| {
        delegate.leader == Some(delegate.peer) && delegate.region.voters().count() > 1
    };
    router.delegates().into_iter().filter(is_led)
}

/// Begins to transfer the leadership of a region to any other voter, if this store leads it.
pub(crate) fn give_up_leadership(router: &Router, region: RegionId) {
    let Some(led) = router.delegate(region).filter(|it| it.leader == Some(it.peer)) else { return };
    let others = led.region.voters().filter(|peer| **peer != led.peer).copied().collect();
    transfer_leader(router, led, others);
}

/// Transfers the leadership to the last of the peers, or to the one before it if the command fails.
fn transfer_leader(router: &Router, delegate: ReadDelegate, mut others: Vec<Peer>) {
    let Some(to) = others.pop() else { return };
    let header = Header {
        region: RegionId::new(delegate.region.id),
        peer: Some(delegate.peer),
        epoch: delegate.region.epoch(),
        term: 0,
    };
    let command = Command::Admin(Admin::TransferLeader { to });
    let next = router.clone();
    // `transfer_leaders` checks the result in the read delegates.
    let reply = Reply::from_fn(move |response: CommandResult| {
        if response.0.is_err() {
            transfer_leader(&next, delegate, others);
        }
    });
    router.command(header, command, reply);
}

/// The periodic tasks of a store that need the scheduler. They share a thread, which they may block.
struct PeriodicTasks {
    store: StoreId,
    gc_worker: GcWorker,
    watcher: Watcher,
    copier: Copier,
    renewer: Renewer,
}

impl PeriodicTasks {
    /// Runs the tasks until `scheduler` is closed.
    fn spawn(
        mut self,
        config: &Config,
        scheduler: Arc<SchedulerAdapter>,
        alarm: &Alarm,
        log: Logger,
    ) -> std::io::Result<Thread> {
        let period = config.raftstore.store_heartbeat_period.get().max(RENEWAL_PERIOD_MIN);
        Thread::spawn("periodic-tasks", alarm, move || {
            let update_differences = async || {
                scheduler.update_differences(self.store).await;
                Ok(())
            };
            scheduler.run_until_closed(async {
                tokio::join!(
                    crate::gc_worker::run(self.gc_worker, &scheduler, &log),
                    self.watcher.run(&scheduler),
                    repeat(period, &scheduler, async || self.copier.copy(&scheduler).await),
                    repeat(period, &scheduler, async || self.renewer.renew(&scheduler).await),
                    repeat(period, &scheduler, update_differences),
                );
            });
            self.renewer.close(&scheduler);
        })
    }
}

/// Runs a task periodically. Its first error stops the store.
async fn repeat(
    period: Duration,
    scheduler: &SchedulerAdapter,
    mut task: impl AsyncFnMut() -> Result<(), NodeError>,
) {
    loop {
        tokio::time::sleep(period).await;
        if let Err(error) = task().await {
            return scheduler.failure.report(&error.to_string());
        }
    }
}

fn open_engines(config: &Config, registry: &Registry) -> Result<Engines, NodeError> {
    let engines = Engines::open(&config.path, &config.engine, OpenMode::CreateIfMissing);
    let engines = engines.inspect_err(|error| crate::repair::note_open_error(config, error))?;
    let measured = |engine, name: &str| -> Arc<dyn Engine> {
        Arc::new(Instrumented::new(engine, Arc::new(SystemClock), registry, name))
    };
    Ok(Engines::new(measured(engines.kv, "kv"), measured(engines.raft, "raft")))
}

fn open_snapshots(config: &Config, log: &Logger) -> Result<Arc<SnapManager>, NodeError> {
    let limits = config.raftstore.snapshot_limits();
    let manager = SnapManager::open(config.path.join("snap"), limits, log.clone());
    Ok(Arc::new(manager.map_err(raftstore::Error::from)?))
}
