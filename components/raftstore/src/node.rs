//! A store as a whole: its parts, the queues between them, and the threads that run them.
//!
//! [`Setup::into_parts`] creates the parts and the queues. [`Node::start`] runs each part in a thread. The
//! simulation calls the step functions of the same parts.
//!
//! ```text
//!                    inbox                    tasks
//!   Router ──────────────────► RaftWorker ───────────► ApplyWorker
//!   (any thread)               (one thread)  ─────────► RegionWorker
//!                                   ▲        ─────────► SchedulerWorker
//!                                   │        ─────────► LogWriter
//!                                   └───────────────────────┘
//!                                          completions
//! ```
//!
//! A store stops producers before consumers: first the raft thread, then, when their queues are empty, the
//! other workers.

use std::sync::Arc;

use engine::Engines;
use proto::StoreId;
use proto::metapb::Store;
use slog::{Logger, info, o};
use util::Rng;
use util::clock::Clock;
use util::disk::{DiskMonitor, Work};
use util::metrics::Registry;
use util::worker::{self, Alarm, Queue, Tasks, Thread, Worker};

use crate::bootstrap;
use crate::config::Config;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::liveness::Liveness;
use crate::message::{Completion, StoreMsg};
use crate::metrics::{self, RaftMetrics};
use crate::ports::{SchedulerClient, Transport};
use crate::raft_loop;
use crate::router::{Inbound, Router};
use crate::snapshot::SnapManager;
use crate::state;
use crate::worker::apply::ApplyWorker;
use crate::worker::log_write::LogWriter;
use crate::worker::raft::{RaftWorker, Workers};
use crate::worker::region::{Readers, RegionWorker};
use crate::worker::scheduler::SchedulerWorker;

/// Capacity of the completion queue. It is never reached, because the queue of the apply worker bounds its
/// completions, and each region has at most one task of every other kind in flight.
const COMPLETIONS_MAX: usize = 1 << 16;

/// Maximum number of iterations whose entries wait for the apply worker. The raft thread keeps further ones.
const APPLY_QUEUE: usize = 256;

/// Maximum number of tasks that wait for the region worker, and for the scheduler worker. The raft thread
/// keeps further tasks, or requests them again.
const SLOW_QUEUE: usize = 4096;

/// Everything that a store needs.
pub struct Setup {
    /// The settings.
    pub config: Config,
    /// The engines on disk.
    pub engines: Engines,
    /// The id of the store, from [`bootstrap_store`].
    pub store: StoreId,
    /// The connections to other stores.
    pub transport: Arc<dyn Transport>,
    /// The connection to the scheduler.
    pub scheduler: Arc<dyn SchedulerClient>,
    /// The snapshot files.
    pub snapshots: Arc<SnapManager>,
    /// The clock, for leases and for the age of snapshots.
    pub clock: Arc<dyn Clock>,
    /// Random numbers, for election timeouts.
    pub rng: Rng,
    /// The logger.
    pub log: Logger,
}

/// The parts of a store, without threads.
pub struct StoreParts {
    /// Routes commands and messages to the regions of the store.
    pub router: Router,
    /// Applies committed entries.
    pub apply: ApplyWorker,
    /// Does slow work on the data of regions.
    pub region: RegionWorker,
    /// Sends requests to the scheduler.
    pub scheduler: SchedulerWorker,
    /// Builds the [`RaftWorker`], which owns the peers.
    pub raft: RaftWorkerBuilder,
}

/// Creates the [`RaftWorker`], as soon as the queues of the other workers exist.
pub struct RaftWorkerBuilder {
    context: Context,
    inbox: Queue<Inbound>,
    completions: Queue<Completion>,
    metrics: RaftMetrics,
}

impl RaftWorkerBuilder {
    /// Creates the worker, with a peer for each region on disk.
    pub fn build(self, workers: Workers) -> Result<RaftWorker> {
        self.context.router.raise_safe_point(state::safe_point(&*self.context.engines.kv)?);
        RaftWorker::new(self.context, self.inbox, self.completions, workers, self.metrics)
    }
}

impl Setup {
    /// Creates the parts of the store. `is_stepped` means that no threads run them.
    pub fn into_parts(self, is_stepped: bool) -> StoreParts {
        self.parts_with_metrics(is_stepped, &Registry::new("unread"))
    }

    /// Like `into_parts`, with metrics.
    fn parts_with_metrics(self, is_stepped: bool, registry: &Registry) -> StoreParts {
        let Setup { config, engines, store, transport, scheduler, snapshots, clock, rng, log } =
            self;
        let log = log.new(o!("store" => store.get()));
        let (inbox_tasks, inbox) = worker::queue(config.inbox_size as usize, is_stepped);
        let (reports, completions) = worker::queue(COMPLETIONS_MAX, is_stepped);
        let kv = Arc::clone(&engines.kv);
        let (metrics, apply_metrics) = metrics::declare(registry, &clock);
        let router = Router::new(store, Arc::clone(&kv), Arc::clone(&clock), inbox_tasks);
        let region = RegionWorker::new(
            engines.clone(),
            Arc::clone(&snapshots),
            clock,
            &config,
            Tasks::clone(&reports),
            log.clone(),
        );
        let disk = DiskMonitor::default();
        let apply = ApplyWorker::new(
            kv,
            router.clone(),
            Tasks::clone(&reports),
            apply_metrics,
            disk.tracker(Work::Apply).clone(),
            log.clone(),
        )
        .with_ingestion_from(config.ingest_size_min.as_usize());
        let scheduler = SchedulerWorker::new(scheduler, Tasks::clone(&reports), log.clone());
        let ticks = config.ticks();
        let context = Context {
            liveness: Liveness::new(&config),
            disk,
            scan_progress: region.scan_progress.clone(),
            config,
            ticks,
            store,
            engines,
            router: router.clone(),
            completions: reports,
            transport,
            restart_wait_ticks: 0,
            snapshots,
            rng,
            log,
        };
        let raft = RaftWorkerBuilder { context, inbox, completions, metrics };
        StoreParts { router, apply, region, scheduler, raft }
    }
}

/// Returns this store's id and address. A new store gets an id from the scheduler, and the first store of a
/// cluster bootstraps the cluster. A start may repeat every step; see [`bootstrap`].
pub fn bootstrap_store(
    engines: &Engines,
    scheduler: &dyn SchedulerClient,
    cluster: u64,
    address: &str,
) -> Result<Store> {
    let rejected = |error: crate::ports::SchedulerError| Error::Scheduler(error.to_string());
    let id = match state::store_ident(&*engines.kv)? {
        Some(ident) if ident.cluster_id == cluster => StoreId::new(ident.store_id),
        Some(ident) => {
            return Err(Error::ForeignDisk {
                found: ident.store_id,
                found_cluster: ident.cluster_id,
                expected: format!("cluster {cluster}"),
                hint: "keep the directory, which may have the last copy of its data, and start the schedulers of its cluster",
            });
        }
        None => {
            let id = StoreId::new(scheduler.alloc_id().map_err(rejected)?);
            bootstrap::bootstrap_store(engines, cluster, id)?;
            id
        }
    };
    let store = Store {
        id: id.get(),
        address: address.to_owned(),
        format: engine::FORMAT,
        epoch: Some(state::store_epoch(&*engines.raft)?),
        ..Store::default()
    };
    let prepared = match bootstrap::prepared(engines)? {
        None if scheduler.is_bootstrapped().map_err(rejected)? => None,
        None if !state::region_states(&*engines.kv)?.is_empty() => {
            return Err(Error::UnknownCluster { cluster });
        }
        None => {
            let region = scheduler.alloc_id().map_err(rejected)?.into();
            let peer = scheduler.alloc_id().map_err(rejected)?.into();
            Some(bootstrap::prepare_bootstrap(engines, id, region, peer)?)
        }
        prepared => prepared,
    };
    if let Some(region) = prepared {
        // The scheduler gives out an id once, so a region with this id is this region. The scheduler has
        // confirmed it, and the confirmation was lost.
        let agrees = scheduler.bootstrap(&store, &region).map_err(rejected)?
            || scheduler.region(region.region_id()).map_err(rejected)?.is_some();
        if agrees {
            bootstrap::clear_prepare(engines)?;
        } else {
            bootstrap::clear_prepare_bootstrap(engines, region.region_id())?;
        }
    }
    scheduler.put_store(&store).map_err(rejected)?;
    Ok(store)
}

/// A running store.
pub struct Node {
    router: Router,
    stop: Tasks<Inbound>,
    raft: Thread,
    workers: Vec<Worker>,
    disk: DiskMonitor,
    engines: Engines,
    snapshots: Arc<SnapManager>,
    log: Logger,
}

impl Node {
    /// Starts the threads of a store, and declares its metrics in `metrics`.
    pub fn start(setup: Setup, alarm: &Alarm, registry: &Registry) -> Result<Node> {
        let engines = setup.engines.clone();
        let snapshots = Arc::clone(&setup.snapshots);
        let log = setup.log.clone();
        let clock = Arc::clone(&setup.clock);
        let builders = setup.config.snapshot_builders();
        let StoreParts { router, apply, region, scheduler, raft } =
            setup.parts_with_metrics(false, registry);
        let (apply, apply_worker) = Worker::spawn("apply", APPLY_QUEUE, alarm, apply)?;
        let (scans, scan_worker) =
            Worker::spawn("region-scans", SLOW_QUEUE, alarm, region.clone())?;
        let (builds, build_workers) =
            Worker::spawn_pool("snapshot-build", builders, SLOW_QUEUE, alarm, &region)?;
        let region = region.with_readers(Readers { builds, scans });
        let (region, region_worker) = Worker::spawn("region", SLOW_QUEUE, alarm, region)?;
        let (scheduler, scheduler_worker) =
            Worker::spawn("scheduler-calls", SLOW_QUEUE, alarm, scheduler)?;
        let mut worker = raft.build(Workers { apply, region, scheduler })?;
        // The only peer of a region does not wait for the first tick, and the scheduler needs a store heartbeat first.
        worker.send_store_heartbeat();
        worker.campaign_where_alone()?;
        let stop = router.inbox();
        let disk = worker.context.disk.clone();
        // Only one write is in flight at a time.
        let (log_writes, log_worker) = Worker::spawn("raft-log", 1, alarm, LogWriter)?;
        let raft = Thread::spawn_fallible("raft", alarm, move || {
            raft_loop::run(worker, &log_writes, &*clock)
        })?;
        let mut workers =
            vec![log_worker, apply_worker, region_worker, scan_worker, scheduler_worker];
        workers.extend(build_workers);
        Ok(Node { router, stop, raft, workers, disk, engines, snapshots, log })
    }

    /// Returns the router.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the monitor in which the threads mark their work. The caller has to tick it.
    pub fn disk(&self) -> &DiskMonitor {
        &self.disk
    }

    /// Makes the scheduler give no more leaders and peers to this store.
    pub fn prepare_to_stop(&self) {
        drop(self.stop.send(Inbound::Store(StoreMsg::PrepareToStop)));
    }

    /// Stops the store, after it has executed all accepted work and synced both engines.
    pub fn stop(self) -> Result<()> {
        // An error means that the raft thread has failed. Then `join` returns the reason.
        drop(self.stop.send(Inbound::Store(StoreMsg::Stop)));
        self.raft.join()?;
        self.snapshots.close();
        for worker in self.workers {
            worker.join()?;
        }
        self.engines.kv.sync()?;
        self.engines.raft.sync()?;
        info!(self.log, "store stopped");
        Ok(())
    }
}
