//! etcd's keys, watches, leases, locks and elections, on transactional keys.
//!
//! ```text
//!   lock ──► kv ─────► keys: where the layer stores what
//!     └────► watch ──►   │
//!            lease ──►   └─► client ──► scheduler and stores
//! ```
//!
//! A [`Layer`] takes etcd's requests and returns its responses. It has no state of its own, so any number of them can
//! serve one cluster. It has no sockets either: the gateway serves it, and the simulator runs it too.
//! `docs/internals/etcd-layer.md` explains each rule.

mod error;
mod keys;
mod kv;
mod lease;
mod lock;
mod memory;
pub mod restore;
pub mod revision;
mod scope;
mod watch;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join4;
use proto::etcdserverpb::ResponseHeader;
use tinykv_client::{Budget, Client, Environment, KeyRange, Network, Timestamp, Watch};
use tokio::sync::{Mutex, RwLock};

pub use crate::error::{Error, Result};
use crate::kv::{Counts, Intents};
pub use crate::scope::{Access, Scope};

/// Maximum size of a request, as in etcd by default.
pub const REQUEST_BYTES_MAX: usize = 1536 << 10;

/// A watch that makes no progress for this long ends, because its client tries another gateway only after an error. An
/// idle watch makes progress every ten seconds.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The ids in the headers of the responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The id of this process in the member list.
    pub member_id: u64,
}

/// What a layer is doing, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The number of leases in the cluster.
    pub leases: u64,
    /// The number of leases that this layer has expired.
    pub expired: u64,
}

/// A problem of the background work, which no request would show.
#[derive(Debug)]
pub enum Warning {
    /// An attempt of the [repair](Layer::repair) after a recovery has failed.
    RepairFailed(Error),
    /// An attempt to revoke an expired lease has failed.
    RevokeFailed(Error),
}

/// Serves etcd's requests. Leases expire only while some layer executes [`run`](Self::run).
pub struct Layer<E = Network> {
    client: Client<E>,
    scope: Scope,
    member: Member,
    leases: Arc<LeaseCounts>,
    large_revoke: Arc<Mutex<()>>,
    intents: Arc<Intents>,
    counts: Arc<Counts>,
    /// The task of each candidate for a lock shares this until it has won or withdrawn.
    candidates: Arc<RwLock<()>>,
}

#[derive(Default)]
struct LeaseCounts {
    known: AtomicU64,
    expired: AtomicU64,
}

impl<E> Clone for Layer<E> {
    fn clone(&self) -> Self {
        Layer {
            client: self.client.clone(),
            scope: self.scope.clone(),
            member: self.member,
            leases: Arc::clone(&self.leases),
            large_revoke: Arc::clone(&self.large_revoke),
            intents: Arc::clone(&self.intents),
            counts: Arc::clone(&self.counts),
            candidates: Arc::clone(&self.candidates),
        }
    }
}

impl<E: Environment> Layer<E> {
    /// Returns a layer on the cluster of a client. It writes nothing before the first request that does.
    pub fn new(client: Client<E>, member: Member) -> Self {
        Layer {
            client: client.with_reserved_keys(),
            scope: Scope::default(),
            member,
            leases: Arc::default(),
            large_revoke: Arc::default(),
            intents: Arc::default(),
            counts: Arc::default(),
            candidates: Arc::default(),
        }
    }

    /// Returns this layer for the requests of one application, which go through a client with its limits.
    #[must_use]
    pub fn for_application(&self, client: Client<E>, scope: Scope) -> Self {
        Layer { client: client.with_reserved_keys(), scope, ..self.clone() }
    }

    /// Returns this layer for one request, which fails with [`Error::Busy`] if its data exceeds a budget. A candidate for a
    /// lock keeps the budget until it has withdrawn.
    #[must_use]
    pub fn with_budget(self, budget: Budget) -> Self {
        Layer { client: self.client.with_budget(budget), ..self }
    }

    /// Does the background work, until the future is dropped.
    pub async fn run(&self, warn: impl Fn(Warning)) -> Infallible {
        let repair = self.repair_recoveries(|error| warn(Warning::RepairFailed(error)));
        join4(self.expire_leases(&warn), repair, self.follow_intents(), self.client.fail_fast())
            .await
            .0
    }

    /// Returns a header with the current revision. It fails unless the keys of the layer can be read.
    pub async fn status(&self) -> Result<ResponseHeader> {
        let now = self.client.timestamp().await?;
        self.floor().await?;
        self.header(now)
    }

    /// Returns a watch for a client, which must not be silently stale.
    fn changes(&self, range: KeyRange, since: Timestamp) -> Watch<E> {
        self.client.watch(range, since).with_stall_timeout(STALL_TIMEOUT)
    }

    /// Cancels some work after a timeout.
    async fn within<T>(&self, timeout: Duration, work: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = self.client.sleep(timeout) => Err(Error::Stalled(timeout).with_unknown_outcome()),
        }
    }

    /// Returns the header of a response at a timestamp.
    fn header(&self, at: Timestamp) -> Result<ResponseHeader> {
        Ok(self.header_of(revision::exact(at)?))
    }

    /// Returns the header of a response at a revision.
    pub fn header_of(&self, revision: i64) -> ResponseHeader {
        let Member { cluster_id, member_id } = self.member;
        // Each region has its own term. Clients only check that this one does not decrease.
        ResponseHeader { cluster_id, member_id, revision, raft_term: 1 }
    }

    /// Returns the current figures.
    pub fn stats(&self) -> Stats {
        Stats {
            leases: self.leases.known.load(Ordering::Relaxed),
            expired: self.leases.expired.load(Ordering::Relaxed),
        }
    }
}
