//! The client library for raw and transactional access to a cluster.
//!
//! Regions move between the stores of a cluster, stores restart, and leaders change. The client hides this: for an
//! application, the cluster is a map from keys to values.
//!
//! ```
//! # example_cluster::run_at(async |address| {
//! use tinykv_client::{Client, KeyRange};
//!
//! let scheduler = "127.0.0.1:2379";
//! # let scheduler = address;
//! let client = Client::connect(scheduler).await?;
//! let fruits = client
//!     .transact(async |txn| {
//!         txn.put("fruit/apple", "red")?;
//!         txn.put("fruit/banana", "yellow")?;
//!         txn.scan(KeyRange::prefix("fruit/")).await
//!     })
//!     .await?;
//! assert_eq!(fruits.len(), 2);
//! # Ok(())
//! # });
//! ```
//!
//! This is a transaction, which writes everything or nothing. If another transaction writes the same keys at the same
//! time, the client runs the function again. [`Client::begin`] returns a transaction without this loop.
//!
//! Single keys need no transaction. [`Client::get`], [`Client::put`] and [`Client::atomic`] take one request each.
//!
//! The raw API has neither transactions nor versions, and costs even less:
//!
//! ```
//! # example_cluster::run(async |client| {
//! let raw = client.raw();
//! raw.put("apple", "red").await?;
//! assert_eq!(raw.get("apple").await?, Some("red".into()));
//! # Ok(())
//! # });
//! ```
//!
//! Raw keys and transactional keys are separate: neither kind sees the other.
//!
//! # Errors
//!
//! The client retries by itself when a leader changes or a store restarts. If a request still fails, [`Error::cause`]
//! says why. Any request can fail with one of these general causes:
//!
//! | cause | meaning |
//! |---|---|
//! | [`Exhausted`](error::Cause::Exhausted) | the scheduler or a region was unavailable, or a key stayed locked, until the timeout |
//! | [`Invalid`](error::Cause::Invalid) | an argument is invalid, such as an empty key, a key over 8 KiB or a value over 6 MiB |
//! | [`Rejected`](error::Cause::Rejected) | a server has rejected the request, for example a read from before the safe point of GC |
//! | [`DiskFull`](error::Cause::DiskFull) | the disks of the region have no space for new data |
//! | [`Corrupt`](error::Cause::Corrupt) | a store has found a damaged record |
//!
//! Most applications only need to distinguish three cases:
//!
//! ```
//! # example_cluster::run(async |client| {
//! let mut txn = client.begin().await?;
//! txn.put("apple", "red")?;
//! client.put("apple", "green").await?; // Another writer comes first.
//!
//! let outcome = match txn.commit().await {
//!     Ok(_) => "committed",
//!     Err(error) if error.is_retryable() => "nothing was written; run it again",
//!     Err(error) if error.is_undetermined() => "it may have committed; check before you repeat it",
//!     Err(_) => "nothing was written, and it would fail again",
//! };
//! assert_eq!(outcome, "nothing was written; run it again");
//! # Ok(())
//! # });
//! ```
//!
//! # Guarantees
//!
//! - An operation ends within the timeouts of its [`Config`], with a result or an [`Error`] that lists the attempts.
//! - An error says whether nothing was written, or the outcome is unknown. See [`error`] for what to do then.
//! - All caches and queues are bounded.
//!
//! # Not supported
//!
//! Follower reads.

#![warn(clippy::missing_errors_doc)]

mod atomic;
mod batch_get;
mod delete_range;
mod entry;
mod into_bytes;
mod key_range;
mod raw;
mod reserved;
mod scan;
pub mod txn;
mod watch;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub use bytes::Bytes;
pub use proto::Timestamp;
pub use rpc::budget::{Budget, OutOfMemory};
pub use rpc::keys::check_pair;
use rpc::keys::{encode, encode_end};
use rpc::request::Requests;
use rpc::{Cluster, SchedulerClient};
pub use rpc::{Config, Environment, Error, Network, Result, error};
use util_core::Rng;
use util_core::clock::{Clock, Instant, SystemClock};
pub use util_core::memory::MemoryQuota;

use crate::atomic::Ids;
pub use crate::atomic::{Atomic, Executed};
pub use crate::entry::Entry;
pub use crate::into_bytes::IntoBytes;
pub use crate::key_range::KeyRange;
pub use crate::raw::{Raw, Swap};
use crate::reserved::Access;
pub use crate::reserved::RESERVED_PREFIX;
pub use crate::scan::{Direction, Page, Scan};
pub use crate::txn::{ChangesPage, Committed, Options, Snapshot, Transaction, batch_len};
use crate::watch::Watches;
pub use crate::watch::{Changes, Event, ProgressRequests, Watch};

/// The client of a cluster. Clones share the connections, the caches and the reads of watches.
pub struct Client<E = Network> {
    requests: Arc<Requests<E>>,
    watches: Arc<Watches>,
    ids: Arc<Ids>,
    access: Access,
}

impl<E> Clone for Client<E> {
    fn clone(&self) -> Self {
        Client {
            requests: Arc::clone(&self.requests),
            watches: Arc::clone(&self.watches),
            ids: Arc::clone(&self.ids),
            access: self.access,
        }
    }
}

impl Client {
    /// Connects to the cluster of the scheduler at this address, such as `127.0.0.1:2379`. Several addresses are
    /// separated by commas. The caller must be inside an async runtime, because the client spawns tasks.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Exhausted`](crate::error::Cause::Exhausted) if no scheduler responds in time.
    pub async fn connect(addresses: &str) -> Result<Self> {
        Client::connect_with(addresses, Config::default()).await
    }

    /// Connects with custom settings.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Exhausted`](crate::error::Cause::Exhausted) if no scheduler responds in time.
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

    /// Returns a client with the same settings, but with connections and caches of its own.
    #[must_use]
    pub fn fork(&self) -> Self {
        Client::new(
            self.scheduler().clone(),
            self.requests.config.clone(),
            Arc::clone(&self.requests.clock),
            self.requests.new_rng(),
        )
    }

    /// Returns the interface for raw keys.
    pub fn raw(&self) -> Raw {
        Raw::new(Arc::clone(&self.requests))
    }
}

impl<E> AsRef<Arc<Requests<E>>> for Client<E> {
    fn as_ref(&self) -> &Arc<Requests<E>> {
        &self.requests
    }
}

impl Cluster for Client {}

impl<E: Environment> Client<E> {
    /// Returns a client for transactions in any environment, such as a simulation.
    pub fn with_environment(
        environment: E,
        config: Config,
        clock: Arc<dyn Clock>,
        rng: Rng,
    ) -> Self {
        let requests = Arc::new(Requests::new(environment, config, clock, rng));
        let watches = Watches::new(MemoryQuota::new(usize::MAX, None));
        Client { requests, watches, ids: Arc::default(), access: Access::Ordinary }
    }

    /// Returns a client with the same connections, whose operations stay within a budget of memory. This is for a proxy,
    /// which gives each of its requests a budget.
    ///
    /// What a read returns counts until it is dropped, and a write counts until it is committed. An operation that finds no
    /// room fails with [`Cause::Busy`](error::Cause::Busy), and has written nothing. Watches do not count here, but have
    /// [a quota of their own](Self::with_watch_memory).
    #[must_use]
    pub fn with_budget(self, budget: Budget) -> Self {
        Client { requests: Arc::new(self.requests.with_budget(budget)), ..self }
    }

    /// Returns the budget, to which a layer on top of the client can charge data that it has not read.
    pub fn budget(&self) -> &Budget {
        &self.requests.budget
    }

    /// Returns the time on the monotonic clock of the client. With this and the next two methods, a layer on top of the
    /// client runs in a simulation, too.
    pub fn now(&self) -> Instant {
        self.requests.clock.now()
    }

    /// Waits for this long.
    pub async fn sleep(&self, duration: Duration) {
        self.requests.environment.sleep(duration).await;
    }

    /// Runs a task in the background.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.requests.environment.spawn(task);
    }

    /// Returns a timestamp that is greater than that of every commit that has ended.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Exhausted`](crate::error::Cause::Exhausted) if no scheduler responds in time.
    pub async fn timestamp(&self) -> Result<Timestamp> {
        self.requests.timestamp().await
    }

    /// Lets operations fail at once with [`Cause::Unavailable`](error::Cause::Unavailable) if their region or the scheduler
    /// has not responded for some seconds. This is for a proxy, whose clients can try another proxy. The future sends the
    /// probes, so it must run for as long as the client is in use.
    pub async fn fail_fast(&self) -> Infallible {
        self.requests.probe_outages().await
    }

    /// Keeps GC from removing what a [snapshot](Self::snapshot) at `at` reads, for up to a week. A later call with the same
    /// name replaces this one, and a period of zero ends it.
    ///
    /// Returns the safe point of GC. If that is after `at`, the call came too late and has no effect.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn set_service_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> Result<Timestamp> {
        self.requests.environment.set_service_safe_point(name, at, period).await
    }

    /// Returns the highest generation among the regions of a range of transactional keys. It is zero until
    /// `tinykv-ctl recover` may have lost commits there, and rises with each recovery.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Exhausted`](crate::error::Cause::Exhausted) if no scheduler responds in time.
    pub async fn generation(&self, range: &KeyRange) -> Result<u64> {
        let mut key = encode(&range.start);
        let end = encode_end(&range.end);
        let mut highest = 0;
        loop {
            let found = self.requests.environment.region(&key).await?;
            let Some((region, _)) = found.filter(|(region, _)| region.contains(&key)) else {
                return Err(Error::without_attempts("find a region", error::Cause::Exhausted));
            };
            highest = highest.max(region.epoch().generation());
            if proto::region::ends_within(&end, &region.end_key) {
                return Ok(highest);
            }
            key = region.end_key;
        }
    }

    /// Starts a transaction. [`transact`](Client::transact) also runs it again after a conflict.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Exhausted`](crate::error::Cause::Exhausted) if no scheduler responds in time.
    pub async fn begin(&self) -> Result<Transaction<E>> {
        self.begin_with(Options::default()).await
    }

    /// Starts a transaction with custom options.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Exhausted`](crate::error::Cause::Exhausted) if no scheduler responds in time.
    pub async fn begin_with(&self, options: Options) -> Result<Transaction<E>> {
        let start = self.timestamp().await?;
        Ok(Transaction::new(&self.requests, start, options, self.access))
    }

    /// Returns a snapshot at a timestamp of the scheduler, which must not be older than the safe point. Unlike a
    /// transaction, a snapshot registers no [service safe point](Self::set_service_safe_point).
    ///
    /// ```
    /// # example_cluster::run(async |client| {
    /// let version = client.put("apple", "green").await?;
    /// client.put("apple", "red").await?;
    /// assert_eq!(client.snapshot(version).get("apple").await?, Some("green".into()));
    /// # Ok(())
    /// # });
    /// ```
    pub fn snapshot(&self, version: Timestamp) -> Snapshot<E> {
        Snapshot::new(Arc::clone(&self.requests), version)
    }
}
