//! The gRPC services of a store. Each RPC has a handler, which translates between the wire and the types of
//! `storage`.
//!
//! | module | RPCs |
//! |---|---|
//! | `raw`, `txn`, `tikv`, `coprocessor` | reads and writes: the RPC table in [`proto::calls`] |
//! | `watch` | the changes of a region, and whole watches for clients without our library |
//! | `unsupported` | the requests of TiKV's clients that no handler gets |
//! | `dialect` | the differences between client libraries |
//! | `batch` | the same RPCs, many in each message of one stream |
//! | `read_pool` | the threads for reads that miss the block cache |
//! | `store` | Raft messages and snapshots from other stores |
//! | `admin` | administration |
//!
//! A handler checks only what concerns the node: free space and unsupported features. `storage` checks the
//! rest of the request, and [`respond`](crate::respond) translates the error.

mod admin;
mod batch;
mod coprocessor;
mod delete_range;
mod dialect;
mod limiter;
mod raw;
mod read_pool;
mod split;
mod store;
mod tikv;
mod txn;
mod unsupported;
mod watch;

use std::sync::Arc;

use prost::Message;
use proto::RegionId;
use proto::calls::Effect;
use proto::kvrpcpb::{self, Context, KvPair};
use proto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use proto::tikvpb;
use proto::tikvpb::tikv_server::{Tikv, TikvServer};
use proto::tinykvpb::tiny_kv_server::{TinyKv, TinyKvServer};
use server_common::Failure;
use server_common::limiter::{Bounded, Limiter, Permit};
use slog::{Logger, error, warn};
use storage::RegionError;
use tonic::{Request, Response, Status, Streaming};
use util::clock::{Clock, SystemClock};
use util::metrics::{Labelled, Latency, Registry};

use crate::config::MESSAGE_BYTES_MAX;
use crate::disk::{Disk, NoSpace};
use crate::respond::{ErrorResponse, Protocol, RequestError, busy, standalone};

use self::batch::Responses;
use self::coprocessor::Slots;
use self::delete_range::LastLockScan;
pub use self::dialect::Dialect;
pub use self::limiter::bounded;
pub(crate) use self::read_pool::BlockingPool;
pub use self::store::StoreHandle;
use self::unsupported::Features;
use self::watch::Watches;

/// The state that all handlers share.
#[derive(Clone)]
pub struct Service {
    kv: Arc<storage::Kv>,
    failure: Arc<Failure>,
    plan_slots: Slots,
    /// The store of a cluster; `None` on a standalone node.
    store: Option<StoreHandle>,
    /// Also `None` on a standalone node.
    watches: Option<Watches>,
    disk: Arc<Disk>,
    metrics: RequestMetrics,
    limiter: Arc<Limiter>,
    last_lock_scan: LastLockScan,
    /// That of the caller, after [`Service::for_caller`].
    dialect: Dialect,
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
        let help = "Latency of requests, without rejected ones";
        let metrics = RequestMetrics::new(&registry.latency_by("call", help, "call"));
        let disk = Arc::default();
        let plan_slots = Slots::new();
        let watches = store.as_ref().map(|store| Watches::new(&store.client, &limiter));
        let last_lock_scan = LastLockScan::default();
        Service {
            kv,
            failure,
            plan_slots,
            store,
            watches,
            disk,
            metrics,
            limiter,
            last_lock_scan,
            dialect: Dialect::Generic,
            log,
        }
    }

    /// Returns a service without a node, for simulations and tests. They use [`respond`](Self::respond).
    #[cfg(any(test, feature = "testing"))]
    pub fn detached(kv: Arc<storage::Kv>) -> Self {
        let failure = Arc::new(Failure::new(util::shutdown::Stop::new().trigger()));
        let limiter = Limiter::new(1 << 20, 1 << 30);
        let log = Logger::root(slog::Discard, slog::o!());
        Service::new(kv, failure, None, limiter, &Registry::new("tinykv"), log)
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
    fn for_caller<T>(&self, request: &Request<T>) -> Arc<Self> {
        let user_agent = request.metadata().get("user-agent").and_then(|it| it.to_str().ok());
        let mut service = self.with_dialect(Dialect::of(user_agent.unwrap_or_default()));
        if let Some(peer) = request.extensions().get::<security::Peer>() {
            let address = peer.address().to_string();
            let name = peer.identity().map(|identity| identity.name().to_owned());
            service.log = self.log.new(slog::o!("caller" => address, "identity" => name));
        }
        Arc::new(service)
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
    /// node. A failed read does not: the node can serve the other data, and a store [repairs](crate::repair)
    /// itself.
    fn log_error(&self, error: &storage::Error) {
        match error {
            storage::Error::Corrupt { .. } => {
                error!(self.log, "a record is corrupt"; "error" => %error);
            }
            storage::Error::Engine(engine) => {
                error!(self.log, "a request failed on a disk error"; "error" => %engine);
                if engine.is_poisoned() {
                    self.failure.report(&engine.to_string());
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
    async fn handle<C: RpcRequest>(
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
    async fn execute<C: RpcRequest>(
        &self,
        protocol: Protocol,
        call: C,
        permit: &Permit,
    ) -> Result<C::Response, Status> {
        const TOO_MANY_BYTES: &str = "too many bytes of responses wait for clients";
        if C::EFFECT == Effect::Read && !permit.has_room() {
            return Ok(C::busy(TOO_MANY_BYTES));
        }
        let start = SystemClock.now();
        let response = self.handle(protocol, call, permit).await?;
        C::latency(&self.metrics).observe(SystemClock.now().since(start));
        // A write is done already, so its response must not say that the region is busy.
        if C::EFFECT != Effect::Read || permit.acquire_bytes(response.encoded_len()) {
            return Ok(response);
        }
        Ok(C::busy(TOO_MANY_BYTES))
    }

    /// Executes a unary request if the limit allows it.
    async fn unary<C: RpcRequest>(
        &self,
        protocol: Protocol,
        mut request: Request<C>,
    ) -> RpcResult<C::Response> {
        let permit = request.extensions_mut().remove::<Arc<Permit>>();
        let Some(permit) = permit.filter(|permit| permit.acquire_slot()) else {
            return Ok(Response::new(C::busy(TOO_MANY_REQUESTS)));
        };
        let named = C::NEEDS_CALLER.then(|| self.for_caller(&request));
        let service = named.as_deref().unwrap_or(self);
        service.execute(protocol, request.into_inner(), &permit).await.map(Response::new)
    }
}

/// The reason for rejecting a request that got no slot.
const TOO_MANY_REQUESTS: &str = "too many requests are in progress";

/// A request of the RPC table. Unary and batched requests share the handler.
trait RpcRequest: Features + Send + 'static {
    type Response: Message + ErrorResponse + 'static;
    const EFFECT: Effect;

    /// Returns the metric for the latency of this RPC.
    fn latency(metrics: &RequestMetrics) -> &Latency;

    /// Returns a response with the region error *busy*.
    fn busy(reason: &'static str) -> Self::Response {
        Self::Response::with_region_error(busy(reason))
    }

    fn context(&self) -> Option<&Context>;

    /// Runs the handler.
    fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> impl Future<Output = Result<Self::Response, RequestError>> + Send;
}

/// Implements [`RpcRequest`] for a request, with its handler and the name of its metric.
macro_rules! call {
    ($handler:ident as $metric:ident, $effect:ident: $request:path => $response:path) => {
        impl RpcRequest for $request {
            type Response = $response;
            const EFFECT: Effect = Effect::$effect;

            fn latency(metrics: &RequestMetrics) -> &Latency {
                &metrics.$metric
            }

            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }

            fn handle(
                self,
                service: &Service,
                permit: &Permit,
            ) -> impl Future<Output = Result<$response, RequestError>> + Send {
                Service::$handler(service, self, permit)
            }
        }
    };
}

macro_rules! calls {
    ($($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+) => {
        /// The latency of each RPC.
        #[derive(Clone)]
        struct RequestMetrics {
            $($method: Latency,)+
            split_region: Latency,
        }

        impl RequestMetrics {
            fn new(latencies: &Labelled<Latency>) -> Self {
                let split_region = latencies.of("split_region");
                RequestMetrics { $($method: latencies.of(stringify!($method)),)+ split_region }
            }

            /// Returns the effect and the latency of each RPC, except for lock scans, which GC sends even in an idle
            /// cluster.
            fn all(&self) -> impl Iterator<Item = (Effect, &Latency)> {
                let all = [$((Effect::$effect, &self.$method),)+].into_iter();
                all.filter(|(_, latency)| !std::ptr::eq(*latency, &raw const self.kv_scan_lock))
            }
        }

        $(call!($method as $method, $effect: $request => $response);)+
    };
}

proto::for_each_rpc!(calls);

// The course has its own variants of four RPCs of the table.
call!(course_prewrite as kv_prewrite, Idempotent:
    kvrpcpb::PrewriteRequest => kvrpcpb::PrewriteResponse);
call!(course_commit as kv_commit, Commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse);
call!(course_check_txn_status as kv_check_txn_status, Idempotent:
    kvrpcpb::CheckTxnStatusRequest => kvrpcpb::CheckTxnStatusResponse);
call!(course_raw_scan as raw_scan, Read: kvrpcpb::RawScanRequest => kvrpcpb::RawScanResponse);

// A batch cannot contain these RPCs.
call!(split_region as split_region, Idempotent:
    tikvpb::SplitRegionRequest => tikvpb::SplitRegionResponse);
call!(raw_get_key_ttl as raw_get, Read:
    tikvpb::RawGetKeyTtlRequest => tikvpb::RawGetKeyTtlResponse);
call!(unsafe_destroy_range as kv_delete_range, Idempotent:
    tikvpb::UnsafeDestroyRangeRequest => tikvpb::UnsafeDestroyRangeResponse);

macro_rules! serve_tikv {
    ($($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+) => {
        #[tonic::async_trait]
        impl Tikv for Service {
            type BatchCommandsStream = Responses;

            $(async fn $method(&self, request: Request<$request>) -> RpcResult<$response> {
                self.unary(Protocol::Tikv, request).await
            })+

            async fn batch_commands(
                &self,
                request: Request<Streaming<tikvpb::BatchCommandsRequest>>,
            ) -> RpcResult<Responses> {
                self.responses(request).map(Response::new)
            }

            async fn split_region(
                &self,
                request: Request<tikvpb::SplitRegionRequest>,
            ) -> RpcResult<tikvpb::SplitRegionResponse> {
                self.unary(Protocol::Tikv, request).await
            }

            async fn unsafe_destroy_range(
                &self,
                request: Request<tikvpb::UnsafeDestroyRangeRequest>,
            ) -> RpcResult<tikvpb::UnsafeDestroyRangeResponse> {
                self.unary(Protocol::Tikv, request).await
            }

            async fn raw_get_key_ttl(
                &self,
                request: Request<tikvpb::RawGetKeyTtlRequest>,
            ) -> RpcResult<tikvpb::RawGetKeyTtlResponse> {
                self.unary(Protocol::Tikv, request).await
            }
        }
    };
}

proto::for_each_rpc!(serve_tikv);

macro_rules! serve_course {
    ($($method:ident: $request:path => $response:path;)+) => {
        #[tonic::async_trait]
        impl TinyKv for Service {
            $(async fn $method(&self, request: Request<$request>) -> RpcResult<$response> {
                self.unary(Protocol::Course, request).await
            })+

            async fn raft(&self, request: Request<Streaming<RaftMessage>>) -> RpcResult<Done> {
                self.store()?.raft(request, std::iter::once, &self.disk).await.map(Response::new)
            }

            async fn snapshot(
                &self,
                request: Request<Streaming<SnapshotChunk>>,
            ) -> RpcResult<Done> {
                self.store()?.snapshot(request, &self.disk).await.map(Response::new)
            }
        }
    };
}

proto::for_each_course_rpc!(serve_course);

/// Returns an error if there is no memory for the messages of so many pairs, in addition to the keys and values.
fn check_pairs(permit: &Permit, pairs: usize) -> storage::Result<()> {
    if permit.acquire_bytes(pairs * size_of::<KvPair>()) {
        return Ok(());
    }
    Err(RegionError::Busy("responses take too much memory").into())
}

/// Returns the context of a request. A standalone node needs none, so it may be missing.
fn context(context: Option<Context>) -> Context {
    context.unwrap_or_default()
}
