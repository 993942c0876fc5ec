//! The client library for raw and transactional access to a cluster.
//!
//! Regions move between the stores of a cluster, stores restart, and leaders change. The client hides this: for an
//! application, the cluster is a map from keys to values.
//!
//! ```no_run
//! # async fn example() -> tinykv_client::Result<()> {
//! use tinykv_client::Client;
//!
//! let client = Client::connect("127.0.0.1:2379").await?;
//! let fruits = client
//!     .transact(async |txn| {
//!         txn.put("fruit/apple", "red")?;
//!         txn.put("fruit/banana", "yellow")?;
//!         txn.scan_prefix("fruit/", 100).await
//!     })
//!     .await?;
//! assert!(fruits.len() >= 2);
//! # Ok(())
//! # }
//! ```
//!
//! This is a transaction, which writes everything or nothing. If another transaction writes the same keys at the same
//! time, the client runs the function again. [`Client::begin`] returns a transaction without this loop.
//!
//! The raw API has no transactions, and costs less:
//!
//! ```no_run
//! # async fn example(client: tinykv_client::Client) -> tinykv_client::Result<()> {
//! let raw = client.raw();
//! raw.put("apple", "red").await?;
//! assert_eq!(raw.get("apple").await?, Some("red".into()));
//! # Ok(())
//! # }
//! ```
//!
//! Raw keys and transactional keys are separate: neither kind sees the other.
//!
//! # Modules
//!
//! ```text
//!            Client
//!          /    |    \
//!        raw   txn   admin        the interfaces
//!          \    |    /
//!           request               sends requests to regions, with retries    [request, rpc, failure, backoff]
//!          /   |    \
//!   regions  stores  scheduler    finds regions and stores                   [region_cache, stores, scheduler]
//!              |  \  /
//!           batch  dial           batch streams; connections
//! ```
//!
//! Transactions reach timers, tasks and the cluster only through an [`Environment`], which the simulation replaces.
//!
//! # Guarantees
//!
//! - An operation ends within the timeouts of its [`Config`], with a result or an [`Error`] that lists the attempts.
//! - An error says whether nothing was written, or the outcome is unknown. See [`error`] for what to do then.
//! - One table defines the reaction to each failure of a store: [`failure`]. It is the same for batches and for unary
//!   RPCs ([`Config::batched`]).
//! - All caches and queues are bounded.
//!
//! # Not supported
//!
//! Follower reads.

mod addresses;
pub mod admin;
mod backoff;
mod batch;
mod batch_get;
mod config;
mod delete_range;
pub mod diagnostics;
pub mod dial;
mod environment;
pub mod error;
pub mod failure;
mod into_bytes;
mod paged_scan;
mod raw;
mod region_cache;
mod request;
mod rpc;
pub mod scheduler;
mod stores;
pub mod timestamp;
pub mod txn;
mod watch;

use std::sync::Arc;

use util::Rng;
use util::clock::{Clock, SystemClock};
pub use util::memory::MemoryQuota;

#[doc(hidden)]
pub use crate::delete_range::Unlocked;
pub use admin::Admin;
pub use config::Config;
pub use environment::{Environment, Network};
pub use error::{Error, Result};
pub use into_bytes::{IntoBytes, prefix_end};
pub use paged_scan::{Direction, Page};
pub use raw::{Raw, Swap};
pub use request::check_pair;
pub use rpc::Rpc;
pub use scheduler::SchedulerClient;
pub use timestamp::Timestamp;
pub use txn::{ChangesPage, Committed, Options, Snapshot, Transaction, batch_len};
pub use watch::{Changes, Event, Watch};

use crate::request::Requests;
use crate::watch::Watches;

/// The client of a cluster. Clones share the connections, the caches and the reads of watches.
pub struct Client<E = Network> {
    requests: Arc<Requests<E>>,
    watches: Arc<Watches>,
}

impl<E> Clone for Client<E> {
    fn clone(&self) -> Self {
        Client { requests: Arc::clone(&self.requests), watches: Arc::clone(&self.watches) }
    }
}

impl Client {
    /// Connects to the cluster of the scheduler at this address, such as `127.0.0.1:2379`. Several addresses are
    /// separated by commas. The caller must be inside an async runtime, because the client spawns tasks.
    pub async fn connect(addresses: &str) -> Result<Self> {
        Client::connect_with(addresses, Config::default()).await
    }

    /// Connects with custom settings.
    pub async fn connect_with(addresses: &str, config: Config) -> Result<Self> {
        let clock = Arc::new(SystemClock);
        let rng = Rng::new(clock.seed());
        let scheduler_rng = rng.fork("scheduler");
        let scheduler =
            SchedulerClient::connect(&[addresses], config.clone(), scheduler_rng).await?;
        Ok(Client::new(scheduler, config, clock, rng))
    }

    /// Returns a client for the cluster of this scheduler, with this clock and random generator.
    pub fn new(
        scheduler: SchedulerClient,
        config: Config,
        clock: Arc<dyn Clock>,
        rng: Rng,
    ) -> Self {
        Client::with_environment(Network::new(scheduler, &config), config, clock, rng)
    }

    /// Returns the client of the scheduler.
    pub fn scheduler(&self) -> &SchedulerClient {
        &self.requests.environment.scheduler
    }

    /// Returns the interface for raw keys.
    pub fn raw(&self) -> Raw {
        Raw::new(Arc::clone(&self.requests))
    }

    /// Returns the interface for administration.
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.requests))
    }
}

impl<E: Environment> Client<E> {
    /// Returns a client for transactions in any environment, such as a simulation.
    pub fn with_environment(
        environment: E,
        config: Config,
        clock: Arc<dyn Clock>,
        rng: Rng,
    ) -> Self {
        let requests = Arc::new(Requests::new(environment, config, clock, rng));
        Client { requests, watches: Watches::new(MemoryQuota::new(usize::MAX, None)) }
    }

    /// Starts a transaction. [`transact`](Client::transact) also runs it again after a conflict.
    pub async fn begin(&self) -> Result<Transaction<E>> {
        self.begin_with(Options::default()).await
    }

    /// Starts a transaction with custom options.
    pub async fn begin_with(&self, options: Options) -> Result<Transaction<E>> {
        let start = self.requests.environment.timestamp().await?;
        Ok(Transaction::new(&self.requests, start, options))
    }

    /// Returns a snapshot at a timestamp of the scheduler, which must not be older than the safe point. Unlike a
    /// transaction, a snapshot registers no [service safe point](SchedulerClient::set_service_safe_point).
    pub fn snapshot(&self, version: Timestamp) -> Snapshot<E> {
        Snapshot::new(Arc::clone(&self.requests), version)
    }
}
