//! The client's external dependencies: timers, tasks, the scheduler and the stores.
//!
//! Transactions have no other side effects. So the simulation runs the same code as applications do, with a simulated
//! clock and network.
//!
//! ```text
//!   transact, commit, resolve, retries, region cache
//!                  Environment
//!             /                  \
//!   Network: tokio and gRPC      the simulation
//! ```

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use proto::StoreId;
use proto::calls::{Effect, WAIT_MAX};
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region};
use proto::tinykvext::{ReadValuesRequest, ScanChangesRequest};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::{Response, Status};

use crate::config::Config;
use crate::error::Result;
use crate::exchange::{Rpc, exchange, unary};
use crate::failure::Failure;
use crate::scheduler::SchedulerClient;
use crate::stores::{Stores, Stub};
use proto::Timestamp;

/// A connection carries at most 1,024 RPCs, and further ones would queue behind idle waits.
const WAITS_PER_CONNECTION: usize = 1000;

/// Maximum number of connections to a store for waits.
const WAIT_CONNECTIONS: usize = 32;

/// Maximum number of concurrent reads at a store, for all watches that are catching up.
const BULK_READS_MAX: usize = 2;

/// The side effects of a client. Applications use [`Network`], which is the default.
pub trait Environment: Send + Sync + 'static {
    /// Waits for this long.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Runs a task in the background. Destructors call this, too.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Returns a new timestamp of the scheduler.
    fn timestamp(&self) -> impl Future<Output = Result<Timestamp>> + Send;

    /// Asks the scheduler for the region of an encoded key, and for its leader.
    fn region(
        &self,
        key: &[u8],
    ) -> impl Future<Output = Result<Option<(Region, Option<Peer>)>>> + Send;

    /// See [`SchedulerClient::set_service_safe_point`].
    fn set_service_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> impl Future<Output = Result<Timestamp>> + Send;

    /// Sends a request once, to the peer of the context. Times out if no response arrives.
    fn call<R: Rpc>(
        &self,
        request: &R,
        context: Context,
    ) -> impl Future<Output = Result<R::Response, Failure>> + Send;

    /// Drops the cached connection to a store that has moved or does not respond.
    fn forget_store(&self, store: StoreId);
}

/// The connections to a real cluster.
pub struct Network {
    pub(crate) scheduler: SchedulerClient,
    stores: Stores,
    /// Waits have connections of their own, because a connection carries a limited number of requests.
    waits: Vec<Stores>,
    /// So have long reads of watches, whose responses would delay all others.
    bulk: Stores,
    store_timeout: Duration,
}

impl Network {
    /// Returns connections to the cluster of this scheduler. They open at their first request.
    pub fn new(scheduler: SchedulerClient, config: &Config) -> Self {
        let stores = Stores::new(scheduler.clone(), config.clone());
        let waits = || Stores::for_watches(&scheduler, config, WAITS_PER_CONNECTION);
        let waits = std::iter::repeat_with(waits).take(WAIT_CONNECTIONS).collect();
        let bulk = Stores::for_watches(&scheduler, config, BULK_READS_MAX);
        Network { scheduler, stores, waits, bulk, store_timeout: config.store_timeout }
    }

    /// Returns a connection for a wait or a bulk read, with a slot on it. Only a bulk read queues for its slot.
    async fn watch_connection(
        &self,
        store: StoreId,
        effect: Effect,
    ) -> Result<(Arc<Stub>, Option<OwnedSemaphorePermit>), Failure> {
        if effect != Effect::Wait {
            let stub = self.bulk.get(store).await?;
            let slot = Arc::clone(&stub.slots).acquire_owned().await;
            let slot = slot.map_err(|_| Failure::Busy("the connection has failed".to_owned()))?;
            return Ok((stub, Some(slot)));
        }
        for connections in &self.waits {
            let stub = connections.get(store).await?;
            if let Ok(slot) = Arc::clone(&stub.slots).try_acquire_owned() {
                return Ok((stub, Some(slot)));
            }
        }
        Err(Failure::Busy("too many watches wait for changes".to_owned()))
    }

    /// Returns the stubs of a store, for a request with a timeout of its own.
    pub(crate) async fn stub(&self, store: StoreId) -> Result<Arc<Stub>, Failure> {
        self.stores.get(store).await.inspect_err(|_| self.stores.forget(store))
    }

    /// Sends a store-level request (one without a region) once.
    pub(crate) async fn call_store<T, F>(
        &self,
        store: StoreId,
        call: impl FnOnce(Stub) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let stub = self.stub(store).await?;
        let response = unary(self.store_timeout, call(Stub::clone(&stub))).await;
        response.inspect_err(|_| self.stores.forget(store))
    }
}

impl Environment for Network {
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // If an application drops a transaction outside its runtime, the locks expire.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(task);
        }
    }

    fn timestamp(&self) -> impl Future<Output = Result<Timestamp>> + Send {
        self.scheduler.timestamp()
    }

    async fn region(&self, key: &[u8]) -> Result<Option<(Region, Option<Peer>)>> {
        let found = self.scheduler.region(key).await?;
        if let Some(found) = &found {
            self.stores.addresses.prefetch(&found.region);
        }
        Ok(found.map(|found| (found.region, found.leader)))
    }

    async fn set_service_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> Result<Timestamp> {
        self.scheduler.set_service_safe_point(name, at, period).await
    }

    async fn call<R: Rpc>(
        &self,
        request: &R,
        mut context: Context,
    ) -> Result<R::Response, Failure> {
        let is_wait = R::EFFECT == Effect::Wait;
        let limit = if is_wait {
            self.store_timeout + WAIT_MAX
        } else {
            request.timeout(self.store_timeout)
        };
        context.max_execution_duration_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let store = context.peer.unwrap_or_default().on_store();
        let (stub, _slot) = if is_wait || is_bulk(request) {
            Box::pin(self.watch_connection(store, R::EFFECT)).await?
        } else {
            (self.stores.get(store).await?, None)
        };
        let exchanged = timeout(limit, exchange(&stub, request, &context)).await;
        exchanged.unwrap_or_else(|_| Err(Failure::from_timeout(limit)))
    }

    fn forget_store(&self, store: StoreId) {
        for connections in self.waits.iter().chain([&self.stores, &self.bulk]) {
            connections.forget(store);
        }
    }
}

fn is_bulk(request: &dyn Any) -> bool {
    let scan = request.downcast_ref::<ScanChangesRequest>();
    request.is::<ReadValuesRequest>() || scan.is_some_and(|scan| scan.is_catching_up)
}
