//! The gRPC services of a store. Each request has a handler, which translates between the wire and the types of
//! `storage`. That of a put is `impl Handler for RawPutRequest`.
//!
//! | module | RPCs |
//! |---|---|
//! | `rpcs` | where unary RPCs arrive |
//! | `raw`, `txn`, `tikv`, `atomic`, `coprocessor` | the handlers of reads and writes |
//! | `delete_range`, `split` | the handlers that take several steps |
//! | `limiter` | the limits on requests in progress |
//! | `write_queue` | the limit on writes that follows the speed of the store |
//! | `slow` | the log of slow requests |
//! | `table` | the response type, the effect and the metric of each request |
//! | `watch` | the changes of a region, for watches and backups |
//! | `unsupported` | the requests of TiKV's clients that no handler gets |
//! | `dialect` | the differences between client libraries |
//! | `batch` | the same RPCs, many in each message of one stream |
//! | `read_pool` | the threads for reads that miss the block cache |
//! | `store` | Raft messages and snapshots from other stores |
//! | `admin` | administration |
//!
//! A handler checks what concerns the node or the wire: free space, unsupported features, fields that contradict each other.
//! `storage` checks the rest of the request, and [`respond`](crate::respond) translates the error.

mod admin;
mod atomic;
mod batch;
mod coprocessor;
mod delete_range;
mod dialect;
mod limiter;
mod raw;
mod read_pool;
mod rpcs;
mod slow;
mod split;
mod store;
mod table;
mod tikv;
mod timeouts;
mod txn;
mod unsupported;
mod watch;
mod write_queue;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use proto::RegionId;
use proto::calls::Effect;
use proto::kvrpcpb::{Context, KvPair};
use proto::tikvpb::tikv_server::TikvServer;
use proto::tinykvpb::tiny_kv_server::TinyKvServer;
use server_common::Failure;
use server_common::limiter::{Bounded, Limiter, Permit};
use slog::{Logger, error, warn};
use storage::RegionError;
use storage::txn::Arrivals;
use tonic::{Extensions, Request, Response, Status};
use util::clock::{Clock as _, SystemClock};
use util::metrics::Registry;

use crate::config::MESSAGE_BYTES_MAX;
use crate::disk::{Disk, NoSpace};
use crate::respond::{ErrorResponse, Protocol, RequestError, standalone};

use self::coprocessor::Slots;
use self::delete_range::LastLockScan;
pub use self::dialect::Dialect;
pub use self::limiter::bounded;
pub(crate) use self::read_pool::BlockingPool;
use self::slow::Timed;
pub use self::store::StoreHandle;
use self::table::{RequestMetrics, RpcRequest};
use self::timeouts::Timeouts;
use self::write_queue::{Admitted, WriteQueue};

/// The state that all handlers share.
#[derive(Clone)]
pub struct Service {
    kv: Arc<storage::Kv>,
    failure: Arc<Failure>,
    plan_slots: Slots,
    /// The store of a cluster; `None` on a standalone node.
    store: Option<StoreHandle>,
    disk: Arc<Disk>,
    metrics: RequestMetrics,
    limiter: Arc<Limiter>,
    write_queue: Arc<WriteQueue>,
    timeouts: Arc<Timeouts>,
    last_lock_scan: LastLockScan,
    /// Zero disables the log of slow requests.
    slow_threshold: Duration,
    /// That of the caller, after [`Service::for_caller`].
    dialect: Dialect,
    /// Only the service of a batch stream has these.
    arrivals: Option<Arc<Arrivals>>,
    log: Logger,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl Service {
    /// Returns the service of `kv`. It reports failed writes to `failure`, and keeps all requests together within
    /// `limiter`.
    pub fn new(
        kv: Arc<storage::Kv>,
        failure: Arc<Failure>,
        store: Option<StoreHandle>,
        limiter: Arc<Limiter>,
        registry: &Registry,
        log: Logger,
    ) -> Self {
        let metrics = RequestMetrics::new(registry);
        let disk = Arc::default();
        kv.register_metrics(registry);
        let plan_slots = Slots::new(server_common::cores(0));
        let last_lock_scan = LastLockScan::default();
        Service {
            kv,
            failure,
            plan_slots,
            store,
            disk,
            metrics,
            limiter,
            write_queue: Arc::default(),
            timeouts: Arc::default(),
            last_lock_scan,
            slow_threshold: Duration::ZERO,
            dialect: Dialect::Generic,
            arrivals: None,
            log,
        }
    }

    /// Returns a service without a node, for simulations and tests. They use [`respond`](Self::respond).
    #[cfg(any(test, feature = "testing"))]
    pub fn detached(kv: Arc<storage::Kv>) -> Self {
        let failure = Arc::new(Failure::new(util::shutdown::Stop::new().trigger()));
        let limiter = Limiter::new(1 << 20, 1 << 30);
        let log = Logger::root(slog::Discard, slog::o!());
        Service::new(kv, failure, None, limiter, &Registry::new("tinykv"), log).for_stream()
    }

    /// Returns the service for one batch stream, whose atomic operations may share their writes.
    fn for_stream(self) -> Self {
        Service { arrivals: Some(Arc::default()), ..self }
    }

    /// Lets as many query plans run at a time as there are cores.
    pub(crate) fn with_cores(self, cores: usize) -> Self {
        Service { plan_slots: Slots::new(cores), ..self }
    }

    /// Lets the service log the requests that take at least this long.
    pub(crate) fn with_slow_threshold(self, slow_threshold: Duration) -> Self {
        Service { slow_threshold, ..self }
    }

    /// Makes the store report a region whose requests keep timing out.
    pub(crate) fn report_timeouts(&self, diagnostics: &server_common::Diagnostics) {
        let timeouts = Arc::clone(&self.timeouts);
        diagnostics.watch(move |now| timeouts.problem(now));
    }

    /// Lets the service reject new data while a disk is almost full.
    pub(crate) fn with_disk(self, disk: Arc<Disk>) -> Self {
        Service { disk, ..self }
    }

    /// Returns a copy of the service for clients with this dialect.
    #[must_use]
    pub fn with_dialect(&self, dialect: Dialect) -> Self {
        Service { dialect, ..self.clone() }
    }

    /// Returns a copy of the service that speaks the dialect of a request's sender, and names the sender in its log.
    fn for_caller<T>(&self, request: &Request<T>) -> Self {
        let user_agent = request.metadata().get("user-agent").and_then(|it| it.to_str().ok());
        let dialect = Dialect::of(user_agent.unwrap_or_default());
        Service { dialect, log: self.log_for(request.extensions()), ..self.clone() }
    }

    /// Returns a log that names the sender of a request, by its token or else by its certificate.
    fn log_for(&self, request: &Extensions) -> Logger {
        let Some(peer) = request.get::<security::Peer>() else { return self.log.clone() };
        let of_token = request.get::<Arc<security::Identity>>().map(Arc::as_ref);
        let name = of_token.or(peer.identity()).map(|identity| identity.name().to_owned());
        self.log.new(slog::o!("caller" => peer.address().to_string(), "identity" => name))
    }

    /// Checks that the cluster has the space for a request with new data, and this store the time.
    fn admit_data(&self, context: &Context, bytes: usize) -> Result<Admitted<'_>, RequestError> {
        self.check_space(context)?;
        let region = RegionId::new(context.region_id);
        let now = SystemClock.now();
        let admitted = self.write_queue.admit(region, bytes, now);
        if admitted.is_none() {
            self.timeouts.record_unserved(context.region_id, now);
        }
        admitted.ok_or(RequestError::Overloaded)
    }

    /// Checks that a majority of a request's region has space for new data.
    fn check_space(&self, context: &Context) -> Result<(), NoSpace> {
        let router = self.store.as_ref().map(|store| &store.router);
        self.disk.admit(router.map(|router| router.store().get()), || {
            let delegate = router?.delegate(RegionId::new(context.region_id))?;
            // A follower must respond with the leader.
            (delegate.leader == Some(delegate.peer)).then_some(delegate.region)
        })
    }

    /// Returns the gRPC service `tinykvpb.TinyKv`.
    pub fn into_server(self) -> Bounded<TinyKvServer<Self>> {
        let limiter = Arc::clone(&self.limiter);
        let server = TinyKvServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX);
        bounded(server, limiter)
    }

    /// Returns the gRPC service `tikvpb.Tikv`.
    pub fn into_tikv_server(self) -> Bounded<TikvServer<Self>> {
        let limiter = Arc::clone(&self.limiter);
        let server = TikvServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX);
        bounded(server, limiter)
    }

    /// Returns the store of a cluster, or an error on a standalone node.
    fn store(&self) -> Result<&StoreHandle, Status> {
        self.store.as_ref().ok_or_else(standalone)
    }

    /// Logs corrupt records and disk errors, because the clients only try another store. A failed write stops the
    /// node. A failed read does not: the node can serve the other data, and a [damaged](crate::damage)
    /// store gives its replicas away.
    fn log_error(&self, error: &storage::Error) {
        match error {
            storage::Error::Corrupt { .. } => {
                error!(self.log, "a record is corrupt"; "error" => %error);
            }
            storage::Error::Engine(engine) => {
                error!(self.log, "a request failed on a disk error"; "error" => %engine);
                if engine.is_poisoned() {
                    self.failure.report(engine);
                }
            }
            storage::Error::Region(_)
            | storage::Error::Key(_)
            | storage::Error::Invalid(_)
            | storage::Error::TooLarge { .. } => {}
        }
    }

    /// Logs an error, and returns the response that reports it.
    fn report<R: ErrorResponse>(
        &self,
        protocol: Protocol,
        effect: Effect,
        mut error: RequestError,
    ) -> Result<R, Status> {
        if let RequestError::Storage(error) = &error {
            self.log_error(error);
        }
        if error.is_failure() {
            self.metrics.failed.inc();
        }
        if protocol == Protocol::Tikv && effect == Effect::NonIdempotent {
            error = error.without_retry();
        }
        error.into_response(protocol)
    }

    /// Rejects a request for a missing feature. Not every client shows the reason, so the log has it as well.
    fn reject<R: ErrorResponse>(&self, why: &'static str) -> Result<R, Status> {
        warn!(self.log, "a client needs a missing feature"; "error" => why);
        RequestError::Rejected(why.to_owned()).into_response(Protocol::Tikv)
    }

    /// Runs the handler of a request that the store supports.
    async fn handle<C: Handler>(
        &self,
        protocol: Protocol,
        call: C,
        permit: &Permit,
    ) -> Result<C::Response, Status> {
        let in_context = call.context().and_then(unsupported::in_context);
        if let Some(why) = call.unsupported(protocol).or(in_context) {
            return self.reject(why);
        }
        let result = call.handle(self, permit).await;
        result.or_else(|error| self.report(protocol, C::EFFECT, error))
    }

    /// Executes a request that has a permit, and measures its latency.
    async fn execute<C: Handler>(
        &self,
        protocol: Protocol,
        call: C,
        permit: &Permit,
        caller: Option<&Extensions>,
    ) -> Result<C::Response, Status> {
        if C::EFFECT == Effect::Read && !permit.has_room() {
            return Ok(C::busy("too many bytes of responses wait for clients"));
        }
        let mut timed = Timed::start(self, &call, caller);
        let response = timed.run(pin!(self.handle(protocol, call, permit))).await?;
        C::latency(&self.metrics).observe(timed.elapsed());
        // A write is done already, so its response must not say that the region is busy.
        if C::EFFECT == Effect::Read
            && let Err(error) = acquire_for_response(permit, response.encoded_len())
        {
            return self.report(protocol, C::EFFECT, error.into());
        }
        Ok(response)
    }

    /// Executes a unary request if the limit allows it.
    async fn unary<C: Handler>(
        &self,
        protocol: Protocol,
        mut request: Request<C>,
    ) -> RpcResult<C::Response> {
        let permit = request.extensions_mut().remove::<Arc<Permit>>();
        let Some(permit) = permit.filter(|permit| permit.acquire_slot()) else {
            return Ok(Response::new(C::busy(TOO_MANY_REQUESTS)));
        };
        let named = C::NEEDS_CALLER.then(|| self.for_caller(&request));
        let service = named.as_ref().unwrap_or(self);
        let (_, extensions, call) = request.into_parts();
        let caller = named.is_none().then_some(&extensions);
        service.execute(protocol, call, &permit, caller).await.map(Response::new)
    }
}

/// The reason for rejecting a request that got no slot.
const TOO_MANY_REQUESTS: &str = "too many requests are in progress";

/// The handler of a request. Unary and batched requests share it.
trait Handler: RpcRequest {
    /// Whether the handler depends on the dialect of the caller, or logs its name.
    const NEEDS_CALLER: bool = false;

    /// Returns why the request is rejected, if it asks for a [missing feature](unsupported).
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        None
    }

    fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> impl Future<Output = Result<Self::Response, RequestError>> + Send;
}

/// Acquires more memory for the response to a read, or returns the error that takes its place.
fn acquire_for_response(permit: &Permit, bytes: usize) -> storage::Result<()> {
    if permit.acquire_bytes(bytes) {
        return Ok(());
    }
    if permit.bytes() + bytes > permit.bytes_max() {
        // The client would repeat a busy request in vain, so it must learn to ask for less. A
        // response counts twice until it is encoded.
        return Err(storage::Error::TooLarge { limit: permit.bytes_max() / 2 });
    }
    Err(RegionError::Busy("responses take too much memory").into())
}

/// Returns an error if there is no memory for the messages of so many pairs, in addition to the keys and values.
fn check_pairs(permit: &Permit, pairs: usize) -> storage::Result<()> {
    acquire_for_response(permit, pairs * size_of::<KvPair>())
}

/// Returns the context of a request. A standalone node needs none, so it may be missing.
fn context(context: Option<Context>) -> Context {
    context.unwrap_or_default()
}
