//! Starts and stops a store of a cluster.
//!
//! The store asks the scheduler for its id, and starts its regions. The node opens the
//! port after that, so the store can serve the first request. Before it stops, it transfers its leaders to other
//! stores, so that no region has to wait for an election.

mod adapter;
mod context;
mod cpu;
mod description;
mod fitness;
mod hot;
mod identity;
mod metadata_copy;

use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, Engines, Instrumented};
use proto::metapb::Peer;
use proto::{RegionId, StoreId};
use raftstore::snapshot::SnapManager;
use raftstore::{
    Admin, Command, CommandResult, Header, Node, ReadDelegate, Router, SchedulerClient, Setup,
};
use rpc::Cluster as _;
use slog::{Logger, info, warn};
use storage::{GcWorker, Replicated};
use tokio::runtime::Handle;
use tokio::sync::watch;
use util::Rng;
use util::clock::{Clock, SystemClock};
use util::metrics::Registry;
use util::rate::RateLimiter;
use util::reply::Reply;
use util::worker::{Alarm, Thread};

use self::adapter::SchedulerAdapter;
pub(crate) use self::context::ClusterContext;
pub(crate) use self::description::Description;
use self::fitness::Probes;
use self::hot::HeatWorker;
use self::identity::Renewer;
use self::metadata_copy::Copier;
use crate::cluster::locks::ClusterRecovery;
use crate::cluster::timestamps::CommitTimestamps;
use crate::cluster::{ClusterClient, ClusterView};
use crate::config::Config;
use crate::damage::Inspector;
use crate::error::NodeError;
use crate::metrics::StreamMetrics;
use crate::service::StoreHandle;
use crate::status;
use crate::transport::{self, CutOff, GrpcTransport, Resolver};

/// How long the transfer of all leaders may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the store checks whether the transfer is complete.
const TRANSFER_CHECK_PERIOD: Duration = Duration::from_millis(50);

/// The shortest pause between two copies of the scheduler's metadata, and between two renewals of the epoch.
const RENEWAL_PERIOD_MIN: Duration = Duration::from_secs(1);

/// A running store of a cluster.
pub(crate) struct Member {
    node: Node,
    /// The background threads, which end when `client` is closed.
    threads: Vec<Thread>,
    engines: Engines,
    transport: Arc<GrpcTransport>,
    snapshots: Arc<SnapManager>,
    client: Arc<ClusterClient>,
    view: Arc<ClusterView>,
    closing: watch::Sender<bool>,
    scheduler: Arc<SchedulerAdapter>,
    metrics: StreamMetrics,
    log: Logger,
}

impl Member {
    /// Registers the store with the scheduler, and starts the regions.
    pub(crate) fn open(
        config: &Config,
        engines: Engines,
        alarm: &Alarm,
        context: &ClusterContext<'_>,
        registry: &Registry,
        log: &Logger,
    ) -> Result<(Member, Replicated), NodeError> {
        let ClusterContext { address, client, view, description, runtime, .. } = context;
        let engines = instrumented(engines, registry);
        let cluster = client.scheduler.cluster_id();
        let scheduler = SchedulerAdapter::new(client, description, context.stopping, log);
        client.run_until_closed(identity::check(&*engines.kv, address, client)).transpose()?;
        let store = raftstore::bootstrap_store(&engines, &*scheduler, cluster, address)?;
        info!(log, "joined the cluster"; "cluster" => cluster, "store" => store.id);
        client.run_until_closed(view.join(store.store_id()));
        let copier = Copier::open(config, Arc::clone(&engines.kv), client, view)?;
        let registration = description.registration(&store);
        let renewer = Renewer::open(Arc::clone(&engines.raft), registration, client)?;

        let snapshots = open_snapshots(config, log)?;
        let metrics = StreamMetrics::new(registry);
        let transport = Arc::new(GrpcTransport::new(transport::Setup {
            cluster,
            security: client.security().clone(),
            resolver: Arc::clone(view) as Arc<dyn Resolver>,
            snapshots: Arc::clone(&snapshots),
            snapshot_rate: config.limits.snapshot_bytes,
            runtime: Handle::clone(runtime),
            metrics: metrics.clone(),
            cut_off: client.cut_off.clone(),
            disk: Arc::clone(context.disk),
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
        let node = Node::start(setup, alarm, registry)?;
        transport.set_router(node.router().clone());
        context.disk.report_to(node.router().almost_full(), &snapshots);
        scheduler.set_router(Some(node.router().clone()));
        let (storage, responses) = Replicated::new(node.router().clone()).for_runtime();
        runtime.spawn(responses);

        let heat_worker = HeatWorker::new(&storage, Arc::clone(&engines.kv), log.clone());
        let gc_worker = GcWorker::new(node.router().clone());
        let tasks = PeriodicTasks { gc_worker, heat_worker, copier, renewer };
        let inspector = Inspector {
            damage: Arc::clone(context.damage),
            kv: Arc::clone(&engines.kv),
            router: node.router().clone(),
            client: Arc::clone(client),
            failure: Arc::clone(context.failure),
            scrub_period: config.scrub_period.get(),
            log: log.clone(),
        };
        let probes = Probes::new(config, &node, context, log);
        let threads = vec![
            Thread::spawn("inspector", alarm, move || inspector.run())?,
            tasks.spawn(config, context, alarm, log.clone())?,
            Thread::spawn("probes", alarm, move || probes.run())?,
        ];
        let member = Member {
            node,
            threads,
            engines,
            transport,
            snapshots,
            client: Arc::clone(client),
            view: Arc::clone(view),
            closing: watch::Sender::new(false),
            scheduler,
            metrics,
            log: log.clone(),
        };
        Ok((member, storage))
    }

    /// Returns the engines and the membership for the status page.
    pub(crate) fn status(&self) -> status::BackendStatus {
        let Engines { kv, raft } = self.engines.clone();
        let membership = status::Membership {
            cluster: self.client.scheduler.cluster_id(),
            router: self.node.router().clone(),
        };
        status::BackendStatus {
            engines: vec![("kv", kv), ("raft", raft)],
            membership: Some(membership),
            disk: self.node.disk().clone(),
        }
    }

    /// Returns a source of timestamps for the requests on `runtime`.
    pub(crate) fn timestamps(&self, runtime: &Handle) -> CommitTimestamps {
        CommitTimestamps::new(&self.client, runtime, self.log.clone())
    }

    /// Returns the access to other regions, for the recovery of transactions.
    pub(crate) fn recovery(&self) -> ClusterRecovery<rpc::Network> {
        ClusterRecovery { client: self.client.stores.clone(), log: self.log.clone() }
    }

    /// Returns the id of the store, and its connection to the scheduler.
    pub(crate) fn in_cluster(&self) -> (StoreId, Arc<ClusterClient>) {
        (self.node.router().store(), Arc::clone(&self.client))
    }

    /// Returns the limit on the rate of snapshots.
    pub(crate) fn snapshot_rate(&self) -> Arc<RateLimiter> {
        self.transport.snapshot_rate()
    }

    /// Cuts the store off from the scheduler and from other stores.
    pub(crate) fn cut_off(&self) -> CutOff {
        self.client.cut_off.clone()
    }

    /// Returns the handle for the gRPC handlers.
    pub(crate) fn handle(&self) -> StoreHandle {
        StoreHandle {
            cluster: self.client.scheduler.cluster_id(),
            router: self.node.router().clone(),
            snapshots: Arc::clone(&self.snapshots),
            kv: Arc::clone(&self.engines.kv),
            scheduler: Arc::clone(&self.scheduler) as _,
            view: Arc::clone(&self.view),
            admin: self.client.stores.admin(),
            is_closing: self.closing.subscribe(),
            metrics: self.metrics.clone(),
            record: self.transport.record(),
            cut_off: self.cut_off(),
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
        self.client.close();
        self.scheduler.set_router(None);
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
fn give_up_leadership(router: &Router, region: RegionId) {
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

/// The periodic tasks of a store that use its disk. They share a thread, which they may block.
struct PeriodicTasks {
    gc_worker: GcWorker,
    heat_worker: HeatWorker,
    copier: Copier,
    renewer: Renewer,
}

impl PeriodicTasks {
    /// Runs the tasks until the client is closed.
    fn spawn(
        mut self,
        config: &Config,
        context: &ClusterContext<'_>,
        alarm: &Alarm,
        log: Logger,
    ) -> std::io::Result<Thread> {
        let period = config.raftstore.store_heartbeat_period.get().max(RENEWAL_PERIOD_MIN);
        let client = Arc::clone(context.client);
        let view = Arc::clone(&context.view);
        let description = Arc::clone(&context.description);
        let failure = Arc::clone(context.failure);
        Thread::spawn("periodic-tasks", alarm, move || {
            let renewals = async {
                loop {
                    tokio::time::sleep(period).await;
                    let renewed =
                        tokio::try_join!(self.copier.copy(&client), self.renewer.renew(&client));
                    if let Err(error) = renewed {
                        return failure.report(error);
                    }
                }
            };
            client.run_until_closed(async {
                tokio::join!(
                    crate::background::gc::run(self.gc_worker, &view, &log),
                    self.heat_worker.run(&client.scheduler, &description.heat),
                    renewals,
                );
            });
            // After a failure, it is not certain that the store has stopped acknowledging entries.
            if failure.reason().is_none() {
                self.renewer.close(&client);
            }
        })
    }
}

fn instrumented(engines: Engines, registry: &Registry) -> Engines {
    let measured = |engine, name: &str| -> Arc<dyn Engine> {
        Arc::new(Instrumented::new(engine, Arc::new(SystemClock), registry, name))
    };
    Engines::new(measured(engines.kv, "kv"), measured(engines.raft, "raft"))
}

fn open_snapshots(config: &Config, log: &Logger) -> Result<Arc<SnapManager>, NodeError> {
    let limits = config.raftstore.snapshot_limits();
    let manager = SnapManager::open(config.path.join("snap"), limits, log.clone());
    Ok(Arc::new(manager.map_err(raftstore::Error::from)?))
}
