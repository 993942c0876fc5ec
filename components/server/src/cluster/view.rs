//! What a store learns from the scheduler: the GC safe point, the other servers, the tokens, and the ranges whose
//! replicas differ.
//!
//! One loop asks for all of it. Raft must work without a scheduler, so the last response stands in for a missing one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use proto::metapb::{Cluster, Region, Store, StoreState};
use proto::schedulerpb::Member;
use proto::tinykvext::{Comparison, GcStats, StoreStatus};
use proto::{StoreId, Timestamp};
use rpc::SchedulerClient;
use security::Security;
use server_common::Failure;
use slog::{Logger, debug};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use util::clock::{Clock as _, SystemClock};

use super::ClusterClient;
use crate::error::NodeError;
use crate::transport::{AddressFuture, CutOff, Resolver, TransportError};

/// How often the store reports the progress of its GC, and learns the safe point.
const GC_PERIOD: Duration = Duration::from_secs(1);

/// How often it asks for the rest, whose size grows with the cluster.
const LISTS_PERIOD: Duration = Duration::from_secs(3);

/// After this time without a response of the scheduler, the transport uses the last known address of a store.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(300);

/// The same for the ranges that differ. It is longer, because only a snapshot waits for it.
const DIFFERENCES_TIMEOUT: Duration = Duration::from_secs(3);

/// The scheduler's last responses.
#[derive(Default)]
pub(crate) struct Known {
    /// `None` before the first response.
    pub(crate) cluster: Option<Cluster>,
    /// All stores, including removed ones.
    pub(crate) stores: Vec<StoreStatus>,
    /// The schedulers that run.
    pub(crate) schedulers: Vec<Member>,
    differences: Vec<Comparison>,
}

pub(crate) struct ClusterView {
    scheduler: SchedulerClient,
    runtime: Handle,
    security: Security,
    cut_off: CutOff,
    /// The id of this store, once it has joined.
    own: OnceLock<StoreId>,
    known: Mutex<Known>,
    gc_stats: watch::Sender<Option<GcStats>>,
    safe_point: watch::Sender<Timestamp>,
}

impl ClusterView {
    /// Starts the loop, which runs as long as the client exists. It stops the process if the store is removed.
    pub(crate) fn follow(
        client: &ClusterClient,
        failure: &Arc<Failure>,
        log: &Logger,
    ) -> Arc<Self> {
        let view = Arc::new(ClusterView {
            scheduler: client.scheduler.clone(),
            runtime: client.runtime().clone(),
            security: client.security().clone(),
            cut_off: client.cut_off.clone(),
            own: OnceLock::new(),
            known: Mutex::default(),
            gc_stats: watch::Sender::new(None),
            safe_point: watch::Sender::new(Timestamp::ZERO),
        });
        client.runtime().spawn(Arc::clone(&view).run(Arc::clone(failure), log.clone()));
        view
    }

    async fn run(self: Arc<Self>, failure: Arc<Failure>, log: Logger) {
        let mut gc_stats = self.gc_stats.subscribe();
        let mut lists_due = SystemClock.now();
        loop {
            if !self.cut_off.is_on() {
                let mut result = self.update_safe_point().await;
                if SystemClock.now() >= lists_due {
                    lists_due = SystemClock.now() + LISTS_PERIOD;
                    result = result.and(self.update_lists().await);
                }
                // The heartbeats of the store already warn of a scheduler that does not respond.
                if let Err(error) = result {
                    debug!(log, "the view of the cluster is not updated"; "error" => %error);
                }
            }
            if self.own_record().is_some_and(|own| own.state() == StoreState::Tombstone) {
                // The store has no region any more, or its regions work without it.
                failure.dismiss(&NodeError::Removed.to_string());
            }
            // The progress of GC is reported immediately, because `tinykv-ctl gc` waits for it.
            let _ = timeout(GC_PERIOD, gc_stats.changed()).await;
        }
    }

    async fn update_safe_point(&self) -> rpc::Result<()> {
        let Some(stats) = *self.gc_stats.borrow() else { return Ok(()) };
        self.safe_point.send_replace(self.scheduler.gc_heartbeat(stats).await?);
        Ok(())
    }

    async fn update_lists(&self) -> rpc::Result<()> {
        if self.security.is_on() {
            self.scheduler.learn_tokens(&self.security).await?;
        }
        let Some(&own) = self.own.get() else { return Ok(()) };
        let (cluster, stores, (schedulers, _), differences) = tokio::try_join!(
            self.scheduler.cluster_config(),
            self.scheduler.store_statuses(),
            self.scheduler.members(),
            self.scheduler.differences(own),
        )?;
        *self.known() = Known { cluster: Some(cluster), stores, schedulers, differences };
        Ok(())
    }

    /// Fills the view of a store that has just registered. If that fails, the loop catches up later.
    pub(crate) async fn join(&self, own: StoreId) {
        self.own.get_or_init(|| own);
        let _ = self.update_lists().await;
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Returns the scheduler's record of this store.
    pub(crate) fn own_record(&self) -> Option<Store> {
        self.record_of(*self.own.get()?)
    }

    fn record_of(&self, id: StoreId) -> Option<Store> {
        let known = self.known();
        known.stores.iter().flat_map(|it| &it.store).find(|it| it.store_id() == id).cloned()
    }

    pub(crate) fn safe_point(&self) -> watch::Receiver<Timestamp> {
        self.safe_point.subscribe()
    }

    /// Sets the progress of GC, which goes to the scheduler with each request for the safe point.
    pub(crate) fn set_gc_stats(&self, stats: GcStats) {
        self.gc_stats.send_if_modified(|known| known.replace(stats) != Some(stats));
    }

    /// Returns whether the replicas of a region are known to differ. The caller is about to overwrite a replica, so this
    /// does not wait for the loop to learn of a new difference.
    pub(crate) async fn differs(self: &Arc<Self>, region: &Region) -> bool {
        let view = Arc::clone(self);
        let update = async move { timeout(DIFFERENCES_TIMEOUT, view.update_lists()).await };
        let _ = self.runtime.spawn(update).await;
        region.overlaps_any(&self.known().differences)
    }
}

impl Resolver for ClusterView {
    /// A connection has broken or is new, and the store may have moved since the loop has asked.
    fn resolve(&self, store: StoreId) -> AddressFuture<'_> {
        let scheduler = self.scheduler.clone();
        let known = self.record_of(store);
        let found = self.runtime.spawn(async move {
            if known.is_none() {
                return scheduler.store(store).await;
            }
            let response = timeout(RESOLVE_TIMEOUT, scheduler.store(store)).await;
            Ok(response.ok().and_then(Result::ok).unwrap_or(known))
        });
        Box::pin(async move {
            let found = found.await?.map_err(|error| TransportError::Scheduler(Box::new(error)))?;
            let record = found.ok_or(TransportError::UnknownStore)?;
            let address = record.address.clone();
            // The scheduler may fail before the loop has learned of a new store.
            if self.record_of(store).is_none() {
                self.known().stores.push(StoreStatus { store: Some(record), ..Default::default() });
            }
            Ok(address)
        })
    }
}
