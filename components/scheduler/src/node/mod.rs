//! Starts, runs and stops a scheduler. Its submodules are the steps of the start, and the drivers of the background work.

mod backend;
mod comparer;
mod gc;
mod monitor;
pub mod rebuild;
pub mod tick_worker;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::schedulerpb::Member;
use proto::tinykvext::ServerInfoResponse;
use security::{Guard, Security};
use server_common::ExpiryGauge;
use server_common::incoming::Incoming;
use server_common::limiter::{LimitMetrics, Limiter, peer_layer};
use server_common::pages::Pages;
use server_common::{Diagnostics, LiveSettings, Starting, Transport, listen, listen_address};
use slog::{Logger, info};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use util::Rng;
use util::metrics::Registry;
use util::shutdown::Stopping;
use util::worker::{Alarm, Tasks, Worker};

use crate::config::Config;
use crate::environment::Environment;
use crate::error::NodeError;
use crate::metadata::key_space::KeySpace;
use crate::metadata::replicated::bootstrap::Bootstrap;
use crate::metadata::replicated::supervisor::Supervisor;
use crate::metadata::replicated::{Candidate, EtcdMetadataStore, GrpcEtcd};
use crate::metadata::writer::{MetadataWriter, Task};
use crate::metadata::{EngineMetadataStore, MetadataStore};
use crate::node::backend::Metadata;
use crate::node::comparer::Comparer;
use crate::node::gc::Driver;
use crate::node::tick_worker::{NoTask, TickWorker};
use crate::schedule::core::Core;
use crate::service::Service;
use crate::service::keys::{Etcd, KeyStore, Local};
use crate::service::limits::{self, LIMITS};
use crate::service::status::SchedulerStatus;
use crate::state::State;
use crate::state::member::{Lease, Membership, advertised_url, own_member};
use crate::state::metrics::SchedulerMetrics;
use crate::time::tso::Tso;

const TRANSPORT: Transport =
    Transport { streams: 4096, stream_window: 32 << 10, small_frames: 4096 };

/// How long requests in progress may take after the process was asked to stop. Streams do not end by themselves.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of waiting tasks. Further requests are rejected as busy.
const WRITER_QUEUE: usize = 4096;

/// Intervals between two ticks of the workers.
const WRITER_TICK: Duration = Duration::from_millis(50);
const CORE_TICK: Duration = Duration::from_millis(10);

/// Runs a scheduler until the process is asked to stop.
#[cfg(feature = "rocksdb")]
pub fn run(
    config: &Config,
    about: &server_common::About,
    logger: &Logger,
    console: crate::service::console::Console,
) -> Result<(), NodeError> {
    use engine::{Layout, OpenMode, Recovery, Rocks};
    use server_common::{Failure, async_runtime, listen_to_signals, stop_on_panic};
    use util::clock::SystemClock;
    use util::shutdown::Stop;

    server_common::check_directory(&config.data_dir())?;
    let path = config.data_dir().join("meta");
    let mode = OpenMode::CreateIfMissing;
    let recovery = Recovery::Strict;
    let cores = server_common::cores(config.cores);
    let engine = config.engine.clone().for_cores(cores);
    let rocks = Rocks::open(&path, Layout::Raft, &engine, mode, recovery)?;
    let stop = Stop::new();
    listen_to_signals(stop.trigger(), logger.clone())?;
    let failure = Arc::new(Failure::new(stop.trigger()));
    stop_on_panic(Arc::clone(&failure));
    let runtime = async_runtime(cores)?;
    let environment = Environment {
        engine: Arc::new(rocks),
        clock: Arc::new(SystemClock),
        failure: Arc::clone(&failure),
        about: about.clone(),
        logger: logger.clone(),
    };
    if !config.rebuild.is_empty() {
        return runtime.block_on(crate::node::rebuild::run(config, &environment));
    }
    let stopping = stop.stopping();
    // The start may wait for other schedulers without a limit.
    let started = runtime.block_on(async {
        tokio::select! {
            running = Running::start(config, environment) => Some(running),
            () = stopping.asked() => None,
        }
    });
    let Some(mut running) = started.transpose()? else { return stopped(&failure, logger) };
    if config.force_new_cluster {
        // If the scheduler continued, the flag could stay in its settings, and split the cluster at a later start.
        info!(logger, "this scheduler is the only member now; start it without -force-new-cluster");
        return Ok(());
    }
    if let Some(addr) = running.status_addr {
        info!(logger, "status port open"; "addr" => %addr);
    }
    info!(logger, "serving"; "addr" => %running.addr);
    let diagnostics = running.diagnostics.clone();
    runtime.spawn(diagnostics.count_start(&config.data_dir()));
    let supervisor = running.supervisor.take();
    let own = running.service.state.membership.me().client_urls.concat();
    let security = running.security.clone();
    let console = crate::service::console::open(
        config,
        console,
        own,
        security,
        stop.stopping(),
        logger.clone(),
    )?;
    let (served, workers) = runtime.block_on(running.serve(&stopping, logger));
    // The runtime ends first. The queues of the workers then close, and their threads end.
    drop(runtime);
    // etcd may take seconds to stop. Clients must not wait on open connections meanwhile.
    drop(supervisor);
    let ended = workers.into_iter().try_for_each(Worker::join);
    if let Some(console) = console {
        // The panic hook has reported a panic already.
        let _ = console.join();
    }
    if failure.reason().is_none() {
        served?;
        ended?;
        diagnostics.reset_starts();
    }
    stopped(&failure, logger)
}

/// Returns the result of a scheduler that has stopped. A removed one succeeds, so that no supervisor restarts it.
#[cfg(feature = "rocksdb")]
fn stopped(failure: &server_common::Failure, logger: &Logger) -> Result<(), NodeError> {
    match failure.reason() {
        Some(reason) if failure.is_dismissed() => {
            slog::warn!(logger, "stopped"; "reason" => %reason);
        }
        Some(reason) => return Err(NodeError::Failed(reason.clone())),
        None => info!(logger, "stopped"),
    }
    Ok(())
}

/// A scheduler that has started.
pub struct Running {
    /// The gRPC address.
    pub addr: SocketAddr,
    /// The address of the status pages, unless they are disabled.
    pub status_addr: Option<SocketAddr>,
    service: Service,
    listener: TcpListener,
    pages: Option<(TcpListener, Pages)>,
    etcd: Etcd,
    settings: LiveSettings,
    diagnostics: Diagnostics,
    security: Security,
    limiter: Arc<Limiter>,
    candidate: Option<Candidate<GrpcEtcd>>,
    #[cfg_attr(
        not(feature = "rocksdb"),
        expect(dead_code, reason = "etcd stops when it is dropped")
    )]
    supervisor: Option<Supervisor>,
    background: JoinSet<()>,
    ticker: Tasks<NoTask>,
    workers: Vec<Worker>,
}

impl Running {
    /// Starts all parts. When the function returns, the port is open.
    pub async fn start(config: &Config, environment: Environment) -> Result<Self, NodeError> {
        let security = environment.open_security(config)?;
        let (listener, addr) = listen(config.client_addr(), "-client-urls").await?;
        let status = match listen_address(&config.status_addr) {
            Some(addr) => Some(listen(addr, "-status-addr").await?),
            None => None,
        };
        let url = advertised_url(config, addr);
        let registry = Registry::new("tinyscheduler");
        let limiter = limits::limiter(&config.limits);
        let problems = [&monitor::PROBLEMS[..], &fitness::PROBLEMS].concat();
        let diagnostics = Diagnostics::new(Arc::clone(&environment.clock), &problems, &registry);

        let logger = &environment.logger;
        // Opening the metadata may wait for other schedulers. Meanwhile the port already says what this one is waiting for.
        let service = LIMITS.apply(diagnostics.server(), &limiter);
        let starting =
            Starting::serve(TRANSPORT.server(), &listener, service, &security, &limiter, logger)?;
        let (mut metadata, supervisor) =
            open_metadata(config, &environment, &security, &diagnostics, &url).await?;
        starting.finish().await;
        let me = own_member(config, url, metadata.cluster_id);
        let state = new_state(config, &environment, &security, metadata.cluster_id, me, &registry);

        let settings = environment.about.settings.clone();
        follow_settings(&state, config, &settings);

        let failure = Arc::clone(&environment.failure);
        let alarm = Alarm::new(move |error| failure.report(error.clone()));
        let shared = metadata.etcd.as_ref().map(|etcd| {
            let lease = config.lease.get();
            Arc::new(EtcdMetadataStore::new(etcd.own.clone(), Arc::clone(&state), lease))
        });
        let writer = new_writer(config, &environment, &state, shared.clone())?;
        let described = Arc::clone(&state);
        diagnostics.set_source(move || monitor::describe(&described));
        let (writer, writer_thread) =
            Worker::spawn_ticking("metadata", WRITER_QUEUE, WRITER_TICK, &alarm, writer)?;
        let ticker = TickWorker::new(Arc::clone(&state), environment.logger.clone());
        let (ticker, ticker_thread) =
            Worker::spawn_ticking("ticker", 1, CORE_TICK, &alarm, ticker)?;
        let candidate = shared.map(|store| Candidate {
            store,
            state: Arc::clone(&state),
            writer: writer.clone(),
            settings: settings.clone(),
            logger: environment.logger.clone(),
        });
        let etcd = Etcd::new(Arc::clone(&state), key_store(&metadata, &environment)?);
        spawn_checks(config, &state, &writer, &mut metadata, logger);
        let status_addr = status.as_ref().map(|(_, addr)| *addr);
        let pages = status.map(|(listener, _)| {
            let about = environment.about.clone();
            let logger = logger.clone();
            let status = SchedulerStatus {
                state: Arc::clone(&state),
                limiter: Arc::clone(&limiter),
                certificate: ExpiryGauge::new(security.clone(), &registry).and(metadata.to_etcd),
                diagnostics: diagnostics.clone(),
                metrics: LimitMetrics::new(&registry),
            };
            (listener, Pages::new(Arc::new(status), registry, about, security.clone(), logger))
        });
        Ok(Running {
            addr,
            status_addr,
            service: Service { state, writer, members: metadata.members },
            listener,
            pages,
            etcd,
            settings,
            diagnostics,
            security,
            limiter,
            candidate,
            supervisor,
            background: metadata.tasks,
            ticker,
            workers: vec![ticker_thread, writer_thread],
        })
    }

    /// Serves until the process is asked to stop. Returns the result, and the threads that end when their
    /// queues close.
    pub async fn serve(
        self,
        stopping: &Stopping,
        logger: &Logger,
    ) -> (Result<(), NodeError>, Vec<Worker>) {
        let Running { service, listener, pages, etcd, settings, security, limiter, .. } = self;
        // These tasks end when this function returns.
        let mut elections = JoinSet::new();
        let mut background = self.background;
        background.spawn(service.members.clone().watch(Arc::clone(&service.state)));
        background.spawn(monitor::run(
            Arc::clone(&service.state),
            self.candidate.is_some(),
            logger.clone(),
        ));
        if let Some(candidate) = self.candidate {
            elections.spawn(candidate.run(stopping.clone()));
        }
        if let Some((listener, pages)) = pages {
            background.spawn(pages.serve(listener));
        }
        let gc = Driver {
            state: Arc::clone(&service.state),
            writer: service.writer.clone(),
            etcd: etcd.clone(),
            logger: logger.clone(),
        };
        background.spawn(gc.run(stopping.clone()));
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_service_status("", tonic_health::ServingStatus::Serving).await;
        let routes = TRANSPORT
            .server()
            .layer(peer_layer())
            .layer(Guard::new(&security, logger.clone()))
            .add_service(LIMITS.apply(self.diagnostics.server(), &limiter))
            .add_service(LIMITS.apply(service.extension(), &limiter))
            .add_service(LIMITS.apply(settings.into_server(logger.clone()), &limiter))
            .add_service(LIMITS.apply(service.scheduler(), &limiter))
            .add_service(LIMITS.apply(service.pd(), &limiter))
            .add_service(LIMITS.apply(etcd.kv(), &limiter))
            .add_service(LIMITS.apply(etcd.members(), &limiter))
            .add_service(LIMITS.apply(etcd.maintenance(), &limiter))
            .add_service(LIMITS.apply(health_service, &limiter));
        drop(etcd);
        let acceptor = security.acceptor(logger.clone());
        let incoming = Incoming::new(listener, acceptor, &limiter);
        let serving = routes.serve_with_incoming_shutdown(incoming, stopping.asked());
        let mut serving = std::pin::pin!(serving);
        let outcome = tokio::select! {
            ended = &mut serving => ended.map_err(NodeError::from),
            () = stopping.asked() => {
                let drained = tokio::time::timeout(DRAIN_TIMEOUT, &mut serving).await;
                if drained.is_err() {
                    info!(logger, "closing open streams"; "waited" => ?DRAIN_TIMEOUT);
                }
                Ok(())
            }
        };
        drop(self.ticker);
        // A leader steps down, so that the next leader does not have to wait for the end of its lease.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, elections.join_next()).await;
        (outcome, self.workers)
    }
}

/// Starts the probes of this scheduler, and the comparison of replicas.
fn spawn_checks(
    config: &Config,
    state: &Arc<State>,
    writer: &Tasks<Task>,
    metadata: &mut Metadata,
    logger: &Logger,
) {
    let to_etcd = metadata.to_etcd.clone();
    let probes = monitor::probe(Arc::clone(state), config.data_dir(), to_etcd, logger.clone());
    metadata.tasks.spawn(probes);
    let comparer = Comparer {
        state: Arc::clone(state),
        writer: writer.clone(),
        period: config.check_period.get(),
        logger: logger.clone(),
    };
    metadata.tasks.spawn(comparer.run());
}

/// Starts etcd if the scheduler supervises one, and waits for the metadata.
async fn open_metadata(
    config: &Config,
    environment: &Environment,
    security: &Security,
    diagnostics: &Diagnostics,
    url: &str,
) -> Result<(Metadata, Option<Supervisor>), NodeError> {
    diagnostics.watch_certificate(security.clone());
    let bootstrap = Bootstrap::prepare(config, environment, security, diagnostics).await?;
    diagnostics.set_info(ServerInfoResponse {
        activity: "waits for a majority of etcd".to_owned(),
        ..Default::default()
    });
    let supervisor = bootstrap.map(|it| it.start(url, environment)).transpose()?;
    let metadata = Metadata::open(config, environment, security, supervisor.as_ref()).await?;
    diagnostics.watch_certificate(metadata.to_etcd.clone());
    Ok((metadata, supervisor))
}

/// Returns the metadata writer. Without `shared` metadata in etcd, it already leads.
fn new_writer(
    config: &Config,
    environment: &Environment,
    state: &Arc<State>,
    shared: Option<Arc<EtcdMetadataStore<GrpcEtcd>>>,
) -> Result<MetadataWriter, NodeError> {
    let create = |store: Arc<dyn MetadataStore>, regions| {
        let failure = Arc::clone(&environment.failure);
        let replicas = config.replication.max_replicas;
        MetadataWriter::new(
            Arc::clone(state),
            store,
            regions,
            failure,
            replicas,
            environment.logger.clone(),
        )
        .with_settings(environment.about.settings.clone())
    };
    if let Some(shared) = shared {
        state.clocks().set_voters(None);
        return Ok(create(shared, None));
    }
    let local = EngineMetadataStore::new(Arc::clone(&environment.engine));
    monitor::prepare_single(state, &local.load()?.stores);
    let mut writer = create(Arc::new(local.clone()), Some(local));
    writer.become_leader()?;
    state.membership.become_leader(Lease::Unlimited);
    Ok(writer)
}

/// Returns where the keys of etcd's API are.
fn key_store(metadata: &Metadata, environment: &Environment) -> Result<KeyStore, NodeError> {
    if let Some(etcd) = &metadata.etcd {
        return Ok(KeyStore::Forwarded(etcd.forwarder.clone()));
    }
    let space = KeySpace::open(Arc::clone(&environment.engine))?;
    Ok(KeyStore::Local(Local::new(space, Arc::clone(&environment.failure))))
}

/// Applies the settings that can change at runtime.
fn follow_settings(state: &Arc<State>, config: &Config, settings: &LiveSettings) {
    let changed = Arc::clone(state);
    settings.on_change("schedule.", move |config: &Config| {
        changed.core().set_config(config.schedule.clone(), changed.clock.now());
    });
    *state.gc_config() = config.gc;
    let changed = Arc::clone(state);
    settings.on_change("gc.", move |config: &Config| *changed.gc_config() = config.gc);
}

/// Returns the state of a scheduler that is not the leader yet.
fn new_state(
    config: &Config,
    environment: &Environment,
    security: &Security,
    cluster_id: u64,
    me: Member,
    registry: &Registry,
) -> Arc<State> {
    let clock = Arc::clone(&environment.clock);
    let rng = Rng::new(clock.seed()).fork("core");
    let core = Core::new(config.schedule.clone(), rng, clock.now());
    let tso = Tso::new(config.tso_save_interval.get());
    let membership = Membership::new(me);
    let metrics = SchedulerMetrics::new(registry);
    let state = State::new(cluster_id, clock, membership, core, tso, metrics);
    Arc::new(state.with_security(security.clone()))
}
