//! Starts and stops a node.

use std::cell::{OnceCell, RefCell};
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;
use std::time::Duration;

use proto::StoreId;
use security::{Guard, Security};
use server_common::incoming::Incoming;
use server_common::limiter::{Limiter, peer_layer};
use server_common::pages::{self, OpenError, Pages};
use server_common::{
    About, Diagnostics, Failure, LiveSettings, Transport, async_runtime, listen, listen_address,
    listen_to_signals, stop_on_panic,
};
use slog::{Logger, info, warn};
use storage::{Kv, Replicated, Standalone};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tonic_reflection::server::v1::{ServerReflection, ServerReflectionServer};
use util::clock::{Clock as _, Instant, SystemClock};
use util::metrics::Registry;
use util::shutdown::{Stop, Stopping};
use util::worker::{Alarm, Worker};

use crate::background::waits;
use crate::cluster::{ClusterClient, ClusterView};
use crate::config::Config;
use crate::config::address;
use crate::config::machine::Machine;
use crate::damage::{StoreDamage, Verdict};
use crate::disk::Disk;
use crate::disk::reserve::Reserve;
use crate::disk::watchdog::Watchdog;
use crate::error::NodeError;
use crate::member::Description;
use crate::member::{ClusterContext, Member};
use crate::service::{BlockingPool, Service, StoreHandle, bounded};
use crate::standalone;
use crate::status::{self, NodeStatus};

/// The HTTP/2 settings of a node.
pub const TRANSPORT: Transport =
    Transport { streams: 1024, stream_window: 512 << 10, small_frames: 1024 };

/// How long the requests in progress may take after a signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a store that cannot start tries to tell the scheduler why.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A store that retries a failed read starts at most once in this time.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// Runs a node until a signal or an error stops it.
pub fn run(config: &Config, about: &About, logger: &Logger) -> Result<(), NodeError> {
    let config = &Machine::measure().fit(config);
    let addr = listen_address(&config.addr).expect("the settings were validated");
    for address in std::iter::once(addr).chain(listen_address(&config.status_addr)) {
        config.security.check_exposure(address).map_err(NodeError::Exposed)?;
        if !config.security.is_on() && !address.ip().is_loopback() {
            warn!(logger, "every process that reaches this port has full access"; "addr" => %address);
        }
    }
    server_common::check_directory(&config.path)?;
    let _lock = lock_directory(config)?;
    // Opening the engines checks this too, but by then the reserve may have changed.
    engine::check_last_release(&config.path)?;
    let security = Security::of_server(&config.security, Arc::new(SystemClock), logger.clone())?;
    info!(logger, "memory divided"; "memory" => %config.memory,
        "block_cache" => %config.engine.block_cache, "open_files" => config.engine.kv.open_files);
    let stop = Stop::new();
    listen_to_signals(stop.trigger(), logger.clone())?;
    let failure = Arc::new(Failure::new(stop.trigger()));
    stop_on_panic(Arc::clone(&failure));
    let restart = Restart::new(config);
    let process =
        Process { config, about, security: &security, failure: &failure, restart: &restart };
    let outcome = run_until(&stop.stopping(), &process, logger);
    if failure.is_dismissed() || matches!(outcome, Err(NodeError::Removed)) {
        // Exit with success, so that the supervisor does not restart the process.
        warn!(logger, "the store was removed from the cluster; delete its data to add it again";
            "path" => %config.path.display());
        return Ok(());
    }
    if let Err(error) = outcome {
        let arguments = restart.after(error, logger)?;
        // A signal may have arrived in the meantime, and the next process would not know of it.
        let is_signalled = failure.reason().is_none() && stop.stopping().is_asked();
        if !is_signalled {
            about.restart.get_or_init(|| arguments);
        }
    }
    Ok(())
}

/// Keeps a second process out of the data directory until the file is closed. RocksDB's own locks come too late for that:
/// to a second process, the changing files of a running store look corrupt.
fn lock_directory(config: &Config) -> Result<Option<File>, NodeError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&config.path);
    // The engines explain what is wrong with the path.
    let Ok(directory) = created.and_then(|()| File::open(&config.path)) else { return Ok(None) };
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(engine::Error::Locked { path: config.path.clone() }.into())
        }
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(directory)),
    }
}

/// What a store needs after it has failed, in order to start again or to say why it does not.
struct Restart {
    damage: Arc<StoreDamage>,
    started: Instant,
    /// The connection to the scheduler, and the address of this store. A standalone node has none.
    scheduler: OnceCell<(Arc<ClusterClient>, String)>,
    arguments: RefCell<Vec<String>>,
}

impl Restart {
    fn new(config: &Config) -> Self {
        Restart {
            damage: StoreDamage::load(config),
            started: SystemClock.now(),
            scheduler: OnceCell::new(),
            arguments: RefCell::default(),
        }
    }

    /// Returns the further arguments of the next process, or the error with which this one exits.
    fn after(self, error: NodeError, log: &Logger) -> Result<Vec<String>, NodeError> {
        let Some((client, address)) = self.scheduler.get() else { return Err(error) };
        // Without the reason, `status` would only advise starting the store again.
        let report = |error: &NodeError| {
            let reason = error.to_string();
            let request = client.scheduler.report_failure(address, &reason);
            drop(client.run_briefly(REPORT_TIMEOUT, request));
        };
        match self.damage.verdict(error.fault()) {
            Verdict::Exit => {
                // A store that has run before it failed will probably start again.
                if !matches!(error, NodeError::Failed(_)) {
                    report(&error);
                }
                return Err(error);
            }
            Verdict::TooCorrupt => {
                let error = NodeError::TooCorrupt(Box::new(error));
                report(&error);
                return Err(error);
            }
            Verdict::Restart => {
                warn!(log, "restarting, because the damage has changed"; "reason" => %error);
            }
            Verdict::Retry => {
                warn!(log, "restarting after a failed read"; "reason" => %error);
                report(&NodeError::Retrying(Box::new(error)));
                let pause = RETRY_PERIOD.saturating_sub(SystemClock.now().since(self.started));
                client.run_briefly(pause, std::future::pending::<()>());
            }
        }
        Ok(self.arguments.into_inner())
    }

    /// Makes the next process listen on the ports that the system has chosen for this one.
    fn keep_ports(&self, config: &Config, addr: SocketAddr, status_addr: Option<SocketAddr>) {
        for (name, configured, bound) in
            [("addr", &config.addr, Some(addr)), ("status-addr", &config.status_addr, status_addr)]
        {
            let chosen = bound.filter(|_| configured.ends_with(":0"));
            self.arguments.borrow_mut().extend(chosen.map(|bound| format!("--set={name}={bound}")));
        }
    }
}

/// What is set up before a node runs, and is still there after it has stopped.
struct Process<'a> {
    config: &'a Config,
    about: &'a About,
    security: &'a Security,
    failure: &'a Arc<Failure>,
    restart: &'a Restart,
}

/// Runs a node until it is asked to stop.
fn run_until(stopping: &Stopping, process: &Process<'_>, logger: &Logger) -> Result<(), NodeError> {
    let Process { config, about, security, failure, restart } = *process;
    let addr = listen_address(&config.addr).expect("the settings were validated");
    let cores = server_common::cores(config.cores);
    let runtime = async_runtime(cores)?;
    // The port opens first, because other processes wait for the address in the log. Clients that connect now
    // wait until the node serves.
    let (listener, bound) = runtime.block_on(listen(addr, "-addr"))?;
    let address = address::registered(config, bound, logger)?;
    let registry = Registry::new("tinykv");
    let limiter = Limiter::new(config.limits.requests as usize, config.limits.bytes.as_usize());
    let status = Arc::new(NodeStatus::new(
        address.clone(),
        stopping.clone(),
        Arc::clone(failure),
        Arc::clone(&limiter),
        security,
        &registry,
    ));
    let source = Arc::clone(&status) as _;
    let log = logger.clone();
    let pages = Pages::new(source, registry.clone(), about.clone(), security.clone(), log);
    let port = open_port(config, pages, logger)?;
    restart.keep_ports(config, bound, port.as_ref().map(|port| port.addr));
    let diagnostics = status.diagnostics.clone();
    let disk = Disk::new(config);
    let environment = Environment {
        status_address: port.as_ref().map(|port| address::of_status_port(port.addr, &address)),
        address,
        security,
        runtime: runtime.handle(),
        stopping,
        registry: &registry,
        disk: &disk,
        diagnostics: &diagnostics,
        restart,
    };
    let reserve = Reserve::open(config, logger);
    let opened = Backend::open(config, failure, &environment, logger)?;
    let Some((backend, backend_status)) = opened else { return Ok(()) };
    runtime.spawn(reserve.renew());
    runtime.spawn(diagnostics.count_start(&config.path));
    watch_disk(config, &disk, &backend_status, runtime.handle(), logger);
    let monitor = backend_status.disk.clone();
    let _watchdog =
        Watchdog::new(monitor, config.watchdog_timeout, Arc::clone(failure), logger.clone())
            .spawn()?;
    status.set_backend(backend_status);
    if let Backend::Member { member, .. } = &backend {
        follow_settings(member, config, about);
    }
    let kv = start_kv(config, &backend, runtime.handle(), logger);
    let service = Service::new(
        kv,
        Arc::clone(failure),
        backend.store(),
        Arc::clone(&limiter),
        &registry,
        logger.clone(),
    );
    let service =
        service.with_disk(disk).with_cores(cores).with_slow_threshold(config.slow_threshold.get());
    service.report_timeouts(&status.diagnostics);
    let reflection = config.reflection;
    let security = security.clone();
    let settings = about.settings.clone();
    let frontend = Frontend { listener, security, settings, service, limiter, status, reflection };
    let served = runtime.block_on(serve(frontend, &backend, stopping, logger));
    // The order matters. After the runtime is dropped, no task uses the storage. Closing the backend then
    // writes everything that was accepted.
    drop(runtime);
    let closed = backend.close();
    // If closing hangs, `/livez` still says why.
    if let Some(port) = port {
        port.close();
    }
    if failure.reason().is_none() {
        diagnostics.reset_starts();
    }
    if let Some(reason) = failure.reason() {
        return Err(NodeError::Failed(reason.clone()));
    }
    served?;
    closed?;
    info!(logger, "stopped");
    Ok(())
}

/// Returns the limits of the storage layer, which must fit into those of the server.
fn storage_limits(config: &Config) -> storage::Limits {
    let usual = storage::Limits::default();
    storage::Limits {
        // Waiters must leave request slots for the commits that they wait for.
        lock_waiters: usual.lock_waiters.min(config.limits.requests.div_ceil(4) as usize),
        // A response must reach this limit before the two thirds of the memory that its connection
        // gets. Otherwise it would be rejected as busy for ever.
        response_bytes: usual.response_bytes.min(config.limits.bytes.as_usize() / 2),
        ..usual
    }
}

/// Returns the storage layer, and starts its tasks.
fn start_kv(config: &Config, backend: &Backend, runtime: &Handle, log: &Logger) -> Arc<Kv> {
    let pool = BlockingPool::new(server_common::cores(config.cores));
    let kv = Arc::new(backend.kv(storage_limits(config), runtime).with_read_pool(Arc::new(pool)));
    runtime.spawn(waits::run(Arc::clone(&kv), backend.in_cluster()));
    if let Some(store) = backend.store() {
        let period = config.reclaim_period.get();
        runtime.spawn(crate::background::expiry::run(
            Arc::clone(&kv),
            store.router,
            period,
            log.clone(),
        ));
    }
    kv
}

/// Starts the tasks that check the free space, and that reclaim the space of deleted keys.
fn watch_disk(
    config: &Config,
    disk: &Arc<Disk>,
    backend: &status::BackendStatus,
    runtime: &Handle,
    log: &Logger,
) {
    runtime.spawn(Arc::clone(disk).watch(log.clone()));
    let period = config.reclaim_period.get();
    for (_, engine) in &backend.engines {
        runtime.spawn(Arc::clone(disk).reclaim(Arc::clone(engine), period, log.clone()));
    }
}

/// Passes the settings that can change at runtime to a store.
fn follow_settings(member: &Member, config: &Config, about: &About) {
    let rate = member.snapshot_rate();
    let apply = move |config: &Config| rate.set_rate(config.limits.snapshot_bytes);
    about.settings.on_change("limits.snapshot-bytes", apply);
    let cut_off = member.cut_off();
    cut_off.set(config.cut_off);
    about.settings.on_change("cut-off", move |config: &Config| cut_off.set(config.cut_off));
}

/// Opens the status port, if the settings contain one. A node runs without status pages if another store on
/// this machine uses the default port.
fn open_port(
    config: &Config,
    pages: Pages,
    logger: &Logger,
) -> Result<Option<pages::Port>, NodeError> {
    let Some(addr) = listen_address(&config.status_addr) else { return Ok(None) };
    match pages.open(addr, "-status-addr") {
        Ok(port) => {
            info!(logger, "status port open"; "addr" => %port.addr);
            Ok(Some(port))
        }
        Err(OpenError::Listen(error)) if config.status_addr == Config::default().status_addr => {
            warn!(logger, "running without status pages"; "error" => %error);
            Ok(None)
        }
        Err(OpenError::Listen(error)) => Err(error.into()),
        Err(OpenError::System(error)) => Err(error.into()),
    }
}

/// The dependencies of a backend.
struct Environment<'a> {
    /// The address of the status pages.
    status_address: Option<String>,
    /// The address for other stores and clients.
    address: String,
    /// The certificates for connections to the scheduler and to other stores.
    security: &'a Security,
    /// The runtime for connections to other stores.
    runtime: &'a Handle,
    /// Whether a signal has arrived during the startup.
    stopping: &'a Stopping,
    registry: &'a Registry,
    disk: &'a Arc<Disk>,
    diagnostics: &'a Diagnostics,
    restart: &'a Restart,
}

impl Environment<'_> {
    /// Starts a store of a cluster.
    fn join(
        &self,
        config: &Config,
        client: &Arc<ClusterClient>,
        failure: &Arc<Failure>,
        alarm: &Alarm,
        log: &Logger,
    ) -> Result<(Member, Replicated), NodeError> {
        self.restart.scheduler.get_or_init(|| (Arc::clone(client), self.address.clone()));
        let damage = &self.restart.damage;
        let view = ClusterView::follow(client, failure, log);
        let engines = damage.open_engines(config)?;
        let status_address = self.status_address.clone().unwrap_or_default();
        let disk = Arc::clone(self.disk);
        let context = ClusterContext {
            address: &self.address,
            client,
            view,
            description: Description::new(config, status_address, disk, Arc::clone(damage))?,
            disk: self.disk,
            damage,
            diagnostics: self.diagnostics,
            failure,
            stopping: self.stopping,
            runtime: self.runtime,
        };
        Member::open(config, engines, alarm, &context, self.registry, log)
    }
}

/// The storage of a node: a single engine, or the regions of a store.
enum Backend {
    Standalone { storage: Arc<Standalone>, writer: Option<Worker> },
    Member { storage: Arc<Replicated>, member: Box<Member> },
}

impl Backend {
    /// Opens the backend that the settings choose. Returns `None` if a signal arrived during the startup.
    fn open(
        config: &Config,
        failure: &Arc<Failure>,
        environment: &Environment<'_>,
        logger: &Logger,
    ) -> Result<Option<(Backend, status::BackendStatus)>, NodeError> {
        let alarmed = Arc::clone(failure);
        let alarm = Alarm::new(move |error| alarmed.report(error.clone()));
        if !config.raft {
            let (storage, writer, status) = standalone::open(config, &alarm, environment.registry)?;
            return Ok(Some((Backend::Standalone { storage: Arc::new(storage), writer }, status)));
        }
        let Environment { security, stopping, .. } = environment;
        let Some(client) = ClusterClient::connect(&config.scheduler, security, stopping, logger)?
        else {
            return Ok(None);
        };
        let (member, storage) = environment.join(config, &client, failure, &alarm, logger)?;
        let status = member.status();
        let backend = Backend::Member { storage: Arc::new(storage), member: Box::new(member) };
        Ok(Some((backend, status)))
    }

    fn kv(&self, limits: storage::Limits, runtime: &Handle) -> Kv {
        match self {
            Backend::Standalone { storage, .. } => Kv::new(Arc::clone(storage) as _, limits),
            Backend::Member { storage, member } => Kv::new(Arc::clone(storage) as _, limits)
                .with_timestamps(Arc::new(member.timestamps(runtime)))
                .with_recovery(Arc::new(member.recovery())),
        }
    }

    fn store(&self) -> Option<StoreHandle> {
        match self {
            Backend::Standalone { .. } => None,
            Backend::Member { member, .. } => Some(member.handle()),
        }
    }

    fn in_cluster(&self) -> Option<(StoreId, Arc<ClusterClient>)> {
        match self {
            Backend::Standalone { .. } => None,
            Backend::Member { member, .. } => Some(member.in_cluster()),
        }
    }

    /// Prepares to stop while the port is still open.
    async fn prepare_to_stop(&self) {
        match self {
            Backend::Standalone { .. } => {}
            Backend::Member { member, .. } => member.prepare_to_stop().await,
        }
    }

    fn close(self) -> Result<(), NodeError> {
        match self {
            Backend::Standalone { storage, writer } => {
                drop(storage);
                Ok(writer.map_or(Ok(()), Worker::join)?)
            }
            Backend::Member { storage, member } => {
                drop(storage);
                member.stop()
            }
        }
    }
}

/// The parts of the gRPC server.
struct Frontend {
    listener: TcpListener,
    security: Security,
    settings: LiveSettings,
    service: Service,
    limiter: Arc<Limiter>,
    status: Arc<NodeStatus>,
    reflection: bool,
}

async fn serve(
    frontend: Frontend,
    backend: &Backend,
    stopping: &Stopping,
    logger: &Logger,
) -> Result<(), NodeError> {
    let Frontend { listener, security, settings, service, limiter, status, reflection } = frontend;
    let bound = listener.local_addr()?;
    let (reporter, health) = tonic_health::server::health_reporter();
    // The task is aborted when this function returns.
    let mut background = JoinSet::new();
    let diagnostics = status.diagnostics.server();
    background.spawn(status.report(reporter));
    let reflection = if reflection { Some(reflection_service()?) } else { None };
    let server = TRANSPORT
        .server()
        .layer(peer_layer())
        .layer(Guard::new(&security, logger.clone()))
        .add_service(service.clone().into_server())
        .add_service(service.clone().into_tikv_server())
        .add_service(service.into_ext_server())
        .add_service(bounded(settings.into_server(logger.clone()), Arc::clone(&limiter)))
        .add_service(bounded(diagnostics, Arc::clone(&limiter)))
        .add_service(bounded(health, Arc::clone(&limiter)))
        .add_optional_service(reflection);
    info!(logger, "serving"; "addr" => %bound);
    let incoming = Incoming::new(listener, security.acceptor(logger.clone()), &limiter);
    let shutdown = async {
        stopping.asked().await;
        backend.prepare_to_stop().await;
        limiter.close();
    };
    let serving = server.serve_with_incoming_shutdown(incoming, shutdown);
    let mut serving = std::pin::pin!(serving);
    tokio::select! {
        outcome = &mut serving => return Ok(outcome?),
        () = stopping.asked() => {}
    }
    tokio::select! {
        outcome = &mut serving => outcome?,
        () = tokio::time::sleep(DRAIN_TIMEOUT) => {
            warn!(logger, "some requests did not finish in time"; "waited" => ?DRAIN_TIMEOUT);
        }
    }
    Ok(())
}

/// Returns the gRPC reflection service, with which tools list the RPCs.
fn reflection_service() -> Result<ServerReflectionServer<impl ServerReflection>, NodeError> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| NodeError::System(io::Error::other(error)))
}
