//! Sends Raft messages and snapshots to other stores over gRPC.
//!
//! One stream to each store carries the messages of all regions. The raft thread only puts messages into a
//! queue. A task for each store connects, and sends the messages of one raft loop iteration as a batch. Messages are
//! dropped if the queue is full or the store is unreachable: Raft sends them again. So a slow store costs a bounded
//! amount of memory, and delays no other store.
//!
//! ```text
//!   raft thread ── send ──► [ queue to store 2 ] ──► task ──► one stream ──► store 2
//!                     └───► [ queue to store 3 ] ──► task ──► one stream ──► store 3
//!                     └───► a snapshot: its own task and its own stream
//! ```

mod connection;
mod cut_off;
mod queue;
mod record;
mod snapshot;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::StoreId;
use proto::raft_serverpb::RaftMessage;
use raftstore::snapshot::SnapManager;
use raftstore::{Router, Transport, Unsent};
use security::Security;
use slog::Logger;
use tokio::runtime::Handle;
use util::rate::RateLimiter;
use util::units::ByteSize;

use crate::disk::Disk;
use crate::metrics::StreamMetrics;

use connection::Connection;
pub(crate) use cut_off::CutOff;
pub use record::MessageTrace;

/// The key of the cluster id in the metadata of a stream between stores.
pub const CLUSTER_KEY: &str = "tinykv-cluster-id";

/// Why a store was not reached, or a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The store has no address.
    #[error("the scheduler does not know the store")]
    UnknownStore,
    /// The request to the scheduler failed.
    #[error("{0}")]
    Scheduler(Box<tinykv_client::Error>),
    /// There is no connection to this address.
    #[error("{0}: {1}")]
    Connect(String, rpc::dial::DialError),
    /// The files of the snapshot cannot be read.
    #[error(transparent)]
    Snapshot(#[from] raftstore::snapshot::Error),
    /// The stream ended early.
    #[error("{0}")]
    Stream(String),
    /// The snapshot did not arrive in time.
    #[error("it took longer than {0:?}")]
    Timeout(Duration),
    /// A task panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// The future of an address, or of the reason why it is unknown.
pub type AddressFuture<'a> =
    Pin<Box<dyn Future<Output = Result<String, TransportError>> + Send + 'a>>;

/// Finds the addresses of stores.
pub trait Resolver: Send + Sync {
    /// Returns the current address of a store. The transport calls this before each connection, because a
    /// store may have moved.
    fn resolve(&self, store: StoreId) -> AddressFuture<'_>;
}

/// The state that all connections share.
pub(crate) struct Shared {
    pub(crate) cluster: u64,
    pub(crate) security: Security,
    pub(crate) resolver: Arc<dyn Resolver>,
    pub(crate) snapshots: Arc<SnapManager>,
    pub(crate) rate_limiter: Arc<RateLimiter>,
    pub(crate) metrics: StreamMetrics,
    pub(crate) log: Logger,
    /// Receives reports about failures. `None` before the store has started and after it has stopped.
    router: Mutex<Option<Router>>,
}

impl Shared {
    fn router(&self) -> Option<Router> {
        self.router.lock().clone()
    }
}

/// The dependencies of a transport.
pub struct Setup {
    /// The id of the cluster.
    pub cluster: u64,
    /// The certificates.
    pub security: Security,
    /// Finds the addresses of other stores.
    pub resolver: Arc<dyn Resolver>,
    /// The snapshot files.
    pub snapshots: Arc<SnapManager>,
    /// The rate limit for all snapshots together, in bytes per second.
    pub snapshot_rate: ByteSize,
    /// The runtime for the connections.
    pub runtime: Handle,
    /// The metrics.
    pub metrics: StreamMetrics,
    /// Whether the store is cut off from the others.
    pub(crate) cut_off: CutOff,
    /// The disk, whose state the messages report.
    pub(crate) disk: Arc<Disk>,
    /// The log.
    pub log: Logger,
}

/// The transport. It connects to a store when it has the first message for it.
pub struct GrpcTransport {
    shared: Arc<Shared>,
    runtime: Handle,
    connections: Mutex<BTreeMap<StoreId, Connection>>,
    record: Arc<MessageTrace>,
    cut_off: CutOff,
    disk: Arc<Disk>,
}

impl GrpcTransport {
    /// Returns a transport without connections.
    pub fn new(setup: Setup) -> Self {
        let Setup { cluster, security, resolver, snapshots, .. } = setup;
        let Setup { snapshot_rate, runtime, metrics, cut_off, disk, log, .. } = setup;
        let rate_limiter = Arc::new(RateLimiter::new(snapshot_rate));
        let router = Mutex::default();
        let shared =
            Shared { cluster, security, resolver, snapshots, rate_limiter, metrics, log, router };
        let shared = Arc::new(shared);
        let record = Arc::default();
        GrpcTransport { shared, runtime, connections: Mutex::default(), record, cut_off, disk }
    }

    /// Returns the latest messages.
    pub fn record(&self) -> Arc<MessageTrace> {
        Arc::clone(&self.record)
    }

    /// Returns the limit on the rate of all snapshots together.
    pub(crate) fn snapshot_rate(&self) -> Arc<RateLimiter> {
        Arc::clone(&self.shared.rate_limiter)
    }

    /// Sets the router, which receives reports about failures.
    pub fn set_router(&self, router: Router) {
        *self.shared.router.lock() = Some(router);
    }

    /// Closes all connections.
    pub fn close(&self) {
        self.connections.lock().clear();
        *self.shared.router.lock() = None;
    }
}

impl Transport for GrpcTransport {
    fn send(&self, mut message: RaftMessage) -> Result<(), Unsent> {
        let router = self.shared.router().ok_or(Unsent { why: "the store is not running" })?;
        if self.cut_off.is_on() {
            return Err(Unsent { why: "the store is cut off" });
        }
        message.set_disk_usage(self.disk.usage());
        self.record.add(&message);
        let store = StoreId::new(message.to_peer.unwrap_or_default().store_id);
        let has_snapshot = message.message.as_ref().is_some_and(|inner| inner.snapshot.is_some());
        if has_snapshot {
            let shared = Arc::clone(&self.shared);
            self.runtime.spawn(snapshot::send(shared, router, store, message));
            return Ok(());
        }
        let mut connections = self.connections.lock();
        let connection = connections
            .entry(store)
            .or_insert_with(|| Connection::start(&self.runtime, Arc::clone(&self.shared), store));
        let sent = connection.send(message);
        let metrics = &self.shared.metrics;
        if sent.is_ok() { &metrics.messages_sent } else { &metrics.messages_dropped }.inc();
        sent
    }

    fn flush(&self) {
        self.connections.lock().values().for_each(Connection::flush);
    }
}
