//! Implements the scheduler client of `raftstore` with the crate `client`.
//!
//! The functions of `raftstore` block, and those of `client` are async. So this module has its own async
//! runtime with one thread, which the requests of clients cannot delay. The scheduler's response to a region
//! heartbeat contains the next step for the region. The module sends it to the region as a command.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use health::fitness::Prober;
use parking_lot::Mutex;
use proto::eraftpb::ConfChangeType;
use proto::metapb::{Region, Store};
use proto::schedulerpb::{HotRegion, RegionHeartbeatRequest, RegionHeartbeatResponse, StoreStats};
use proto::tinykvext::{Comparison, GcStats, RecordsCopy, ServerProblem, WaitFor};
use proto::{PeerId, RegionId, StoreId, Timestamp};
use raftstore::{
    Admin, Command, CommandResult, Header, RegionHeartbeat, Router, SchedulerClient, SchedulerError,
};
use rpc::scheduler::heartbeats::RegionHeartbeats;
use security::Security;
use server_common::Failure;
use slog::{Logger, debug, info, warn};
use tinykv_client::error::Cause;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use util::Rng;
use util::clock::{Clock, SystemClock};
use util::reply::Reply;
use util::shutdown::Stopping;

use crate::config::Config;
use crate::disk::Disk;
use crate::labels::Labels;
use crate::repair::{Confirmation, Repair};
use crate::transport::{AddressFuture, CutOff, Resolver, TransportError};

/// The pause between two attempts to connect to the scheduler.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct SchedulerAdapter {
    runtime: Runtime,
    pub(crate) client: rpc::SchedulerClient,
    /// A client of the whole cluster. It connects to a store when it needs one.
    pub(crate) stores: tinykv_client::Client,
    client_config: tinykv_client::Config,
    /// The state of the repair of corrupt files.
    pub(crate) repair: Arc<Repair>,
    pub(crate) prober: Prober,
    heartbeats: RegionHeartbeats,
    router: Arc<Mutex<Option<Router>>>,
    /// Stops the process if the store no longer belongs to the cluster.
    pub(crate) failure: Arc<Failure>,
    /// Whether the store is stopping.
    is_closed: watch::Sender<bool>,
    /// The disk whose usage the store reports.
    pub(crate) disk: Arc<Disk>,
    /// When the process started, in seconds since 1970.
    started: u32,
    labels: Labels,
    /// The address of the status pages, if the store has any.
    pub(crate) status_address: OnceLock<String>,
    /// The last known addresses of the stores.
    addresses: Mutex<BTreeMap<StoreId, String>>,
    /// The last known ranges whose replicas differ.
    differences: Mutex<Vec<Comparison>>,
    /// The QPS of the store, and its hot regions.
    heat: Mutex<(u64, Vec<HotRegion>)>,
    cut_off: CutOff,
    stopping: Stopping,
    log: Logger,
}

/// After this time, a report of lock waits and its response are out of date.
const WAITS_TIMEOUT: Duration = Duration::from_millis(500);

/// After this time without a response of the scheduler, the transport uses the last known address of a store.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(300);

/// The same for the ranges that differ. It is longer, because only a snapshot waits for it.
const DIFFERENCES_TIMEOUT: Duration = Duration::from_secs(3);

impl SchedulerAdapter {
    /// Tries to connect until it succeeds. Returns `None` if the store is asked to stop first.
    pub(crate) fn connect(
        settings: &Config,
        security: &Security,
        disk: Arc<Disk>,
        failure: &Arc<Failure>,
        log: &Logger,
        stopping: &Stopping,
    ) -> std::io::Result<Option<Arc<Self>>> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("scheduler")
            .enable_all()
            .build()?;
        let addresses: Vec<&str> = settings.scheduler.split(',').map(str::trim).collect();
        // The certificate of a store does not permit `BatchCommands`, which could read data.
        let config = tinykv_client::Config {
            batched: false,
            security: security.clone(),
            ..Default::default()
        };
        let client = loop {
            if stopping.is_asked() {
                return Ok(None);
            }
            let rng = Rng::new(SystemClock.seed());
            let connected = rpc::SchedulerClient::connect(&addresses, config.clone(), rng);
            match runtime.block_on(connected) {
                Ok(client) => break client,
                Err(error) => {
                    warn!(log, "the scheduler cannot be reached; trying again"; "error" => %error);
                    // `sleep` needs the timer of the runtime.
                    runtime.block_on(async { tokio::time::sleep(RETRY_PAUSE).await });
                }
            }
        };
        info!(log, "connected to the scheduler"; "cluster" => client.cluster_id());
        if security.is_on() {
            let client = client.clone();
            let security = security.clone();
            let log = log.clone();
            runtime.spawn(async move { client.follow_tokens(&security, &log).await });
        }
        let router: Arc<Mutex<Option<Router>>> = Arc::default();
        let heartbeats = {
            let _inside = runtime.enter();
            let router = Arc::clone(&router);
            let log = log.clone();
            client.region_heartbeats(move |response| match response {
                Ok(command) => execute(&router, &command),
                Err(error) => {
                    debug!(log, "region heartbeats do not reach the scheduler"; "error" => %error);
                    resend_heartbeats(&router);
                }
            })
        };
        let rng = Rng::new(SystemClock.seed());
        let stores =
            tinykv_client::Client::new(client.clone(), config.clone(), Arc::new(SystemClock), rng);
        let started = u32::try_from(SystemClock.wall().as_secs()).unwrap_or(u32::MAX);
        let is_closed = watch::Sender::new(false);
        Ok(Some(Arc::new(SchedulerAdapter {
            runtime,
            client,
            stores,
            client_config: config,
            repair: Repair::load(settings),
            prober: Prober::new(Arc::new(SystemClock)),
            status_address: OnceLock::new(),
            heartbeats,
            router,
            failure: Arc::clone(failure),
            is_closed,
            disk,
            started,
            labels: Labels::parse(&settings.labels).map_err(std::io::Error::other)?,
            addresses: Mutex::default(),
            differences: Mutex::default(),
            heat: Mutex::default(),
            cut_off: CutOff::default(),
            stopping: stopping.clone(),
            log: log.clone(),
        })))
    }

    /// Returns the switch that simulates a network partition from the scheduler and from other stores.
    pub(crate) fn cut_off(&self) -> CutOff {
        self.cut_off.clone()
    }

    /// Returns a client without cached regions, whose members could be stale.
    pub(crate) fn new_admin(&self) -> rpc::Admin {
        let rng = Rng::new(SystemClock.seed());
        rpc::Admin::new(self.client.clone(), self.client_config.clone(), Arc::new(SystemClock), rng)
    }

    /// Returns the id of the cluster.
    pub(crate) fn cluster(&self) -> u64 {
        self.client.cluster_id()
    }

    /// Reports the progress of garbage collection, and returns the safe point of the cluster.
    pub(crate) async fn gc_heartbeat(&self, stats: GcStats) -> Result<Timestamp, SchedulerError> {
        if self.cut_off.is_on() {
            return Err(cut_off());
        }
        let safe_point = self.client.gc_heartbeat(stats).await;
        safe_point.map_err(|error| SchedulerError(error.to_string()))
    }

    /// Reads the metadata of the scheduler, and caches the store addresses in it. Returns `None` if the scheduler does
    /// not respond, which the heartbeats already log.
    pub(crate) async fn metadata(&self) -> Option<RecordsCopy> {
        if self.cut_off.is_on() {
            return None;
        }
        let mut timestamp = self.client.timestamp().await;
        if timestamp.is_err() {
            // A client rejects timestamps before its last one, but the caller must see them.
            timestamp = self.client.with_own_connection(RETRY_PAUSE).timestamp().await;
        }
        let timestamp = timestamp.ok()?.get();
        let mut stores = self.client.stores(true).await.ok()?;
        // A rebuilt scheduler must accept the directories from which it was rebuilt, regardless of their age.
        for store in &mut stores {
            store.epoch = None;
        }
        let addresses = stores.iter().map(|store| (store.store_id(), store.address.clone()));
        self.addresses.lock().extend(addresses);
        let cluster = Some(self.client.cluster_config().await.ok()?);
        Some(RecordsCopy { cluster, stores, timestamp, schedulers: Vec::new() })
    }

    /// Runs `work` on the calling thread. Returns `None` if the store stops first.
    pub(crate) fn run_until_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_closed = self.is_closed.subscribe();
        self.runtime.block_on(async {
            tokio::select! {
                result = work => Some(result),
                _ = is_closed.wait_for(|is_closed| *is_closed) => None,
            }
        })
    }

    /// Runs `work` on the calling thread, also while the store stops. Returns `None` after the time limit.
    pub(crate) fn run_briefly<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        self.runtime.block_on(async { tokio::time::timeout(limit, work).await.ok() })
    }

    /// Reports this store's wait-for edges, and returns those of other stores. Returns `None` if the scheduler
    /// does not respond, which the heartbeats already log.
    pub(crate) async fn exchange_waits(
        &self,
        store: StoreId,
        waits: Vec<WaitFor>,
    ) -> Option<Vec<WaitFor>> {
        if self.cut_off.is_on() {
            return None;
        }
        let client = self.client.clone();
        let others = self.runtime.spawn(async move {
            let exchange = client.exchange_waits(store, &waits);
            tokio::time::timeout(WAITS_TIMEOUT, exchange).await.ok()?.ok()
        });
        others.await.ok()?
    }

    /// Asks the scheduler for the ranges whose replicas differ. Raft must work without a scheduler, so the last response
    /// stands in for a missing one.
    pub(crate) async fn update_differences(&self, store: StoreId) {
        if self.cut_off.is_on() {
            return;
        }
        let client = self.client.clone();
        let response = self.runtime.spawn(async move {
            tokio::time::timeout(DIFFERENCES_TIMEOUT, client.differences(store)).await.ok()?.ok()
        });
        if let Ok(Some(ranges)) = response.await {
            *self.differences.lock() = ranges;
        }
    }

    /// Returns whether the replicas of a region are known to differ.
    pub(crate) async fn differs(&self, store: StoreId, region: &Region) -> bool {
        self.update_differences(store).await;
        region.overlaps_any(&self.differences.lock())
    }

    /// Returns a function that lists the problems of this store.
    pub(crate) fn problems(&self) -> impl Fn() -> Vec<ServerProblem> + use<> {
        let repair = Arc::clone(&self.repair);
        let prober = self.prober.clone();
        let router = Arc::clone(&self.router);
        move || {
            let unconfirmed = router.lock().as_ref().and_then(Confirmation::problem);
            repair.problem().into_iter().chain(unconfirmed).chain(prober.problems()).collect()
        }
    }

    /// Sets the QPS and the hot regions for the next heartbeats of the store.
    pub(crate) fn set_heat(&self, calls: u64, regions: Vec<HotRegion>) {
        *self.heat.lock() = (calls, regions);
    }

    /// Adds the labels of this store to its registration.
    pub(crate) fn labelled(&self, store: &Store) -> Store {
        let Labels { zone, host } = self.labels.clone();
        let status_address = self.status_address.get().cloned().unwrap_or_default();
        Store { zone, host, status_address, ..store.clone() }
    }

    /// Sets the router for the commands of the scheduler.
    pub(crate) fn set_router(&self, router: Router) {
        *self.router.lock() = Some(router);
    }

    /// Stops the commands of the scheduler, and cancels the requests in progress. Without this, a scheduler that
    /// is also offline would delay the end of the process by the timeouts of all requests.
    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
        *self.router.lock() = None;
    }

    /// Returns whether the store is stopping.
    pub(crate) fn is_closed(&self) -> bool {
        *self.is_closed.borrow()
    }

    /// A store that is starting has nothing else to do, so it repeats a request until the scheduler responds.
    fn call<T>(
        &self,
        call: impl AsyncFn() -> tinykv_client::Result<T>,
    ) -> Result<T, SchedulerError> {
        if self.cut_off.is_on() {
            return Err(cut_off());
        }
        let is_starting = || self.router.lock().is_none() && !self.stopping.is_asked();
        let response = loop {
            match self.run_until_closed(call()) {
                Some(Err(error)) if matches!(error.cause(), Cause::Exhausted) && is_starting() => {
                    warn!(self.log, "the scheduler does not respond; trying again"; "error" => %error);
                }
                Some(response) => break response,
                None => return Err(SchedulerError("the store stops".to_owned())),
            }
        };
        response.map_err(|error| {
            if matches!(error.cause(), Cause::Tombstone(_)) {
                // The store has no region any more, or its regions work without it.
                self.failure.dismiss("the store was removed from the cluster");
            }
            SchedulerError(error.to_string())
        })
    }
}

fn cut_off() -> SchedulerError {
    SchedulerError("the store is cut off".to_owned())
}

/// Tells the store that region heartbeats were lost.
fn resend_heartbeats(router: &Mutex<Option<Router>>) {
    if let Some(router) = &*router.lock() {
        router.resend_heartbeats();
    }
}

/// Sends the next step of an operator to the region as a command.
fn execute(router: &Mutex<Option<Router>>, command: &RegionHeartbeatResponse) {
    let Some(router) = router.lock().clone() else { return };
    let admin = if let Some(change) = &command.change_peer {
        let (Ok(kind), Some(peer)) = (ConfChangeType::try_from(change.change_type), change.peer)
        else {
            return;
        };
        match change.replaces {
            Some(old) => Admin::ReplacePeer { old, new: peer },
            None => Admin::ChangePeer { change: kind, peer },
        }
    } else if let Some(transfer) = &command.transfer_leader {
        let Some(to) = transfer.peer else { return };
        Admin::TransferLeader { to }
    } else if let Some(merge) = &command.merge {
        let Some(target) = merge.target.clone() else { return };
        Admin::PrepareMerge { target: Box::new(target) }
    } else {
        return;
    };
    let header = Header {
        region: RegionId::new(command.region_id),
        peer: command.target_peer,
        epoch: command.region_epoch.unwrap_or_default(),
        term: 0,
    };
    // The result is not needed. If the step failed, the scheduler repeats it after the next heartbeat.
    router.command(header, Command::Admin(admin), Reply::from_fn(|_response: CommandResult| ()));
}

impl SchedulerClient for SchedulerAdapter {
    fn alloc_id(&self) -> Result<u64, SchedulerError> {
        self.call(async || self.client.alloc_id().await)
    }

    fn is_bootstrapped(&self) -> Result<bool, SchedulerError> {
        self.call(async || self.client.is_bootstrapped().await)
    }

    /// The scheduler learns about the first region from the heartbeat of its leader.
    fn bootstrap(&self, store: &Store, _region: &Region) -> Result<bool, SchedulerError> {
        self.call(async || self.client.bootstrap(&self.labelled(store)).await)
    }

    fn put_store(&self, store: &Store) -> Result<(), SchedulerError> {
        self.call(async || self.client.put_store(&self.labelled(store)).await)
    }

    fn store_heartbeat(&self, stats: &StoreStats) -> Result<(), SchedulerError> {
        let mut stats = stats.clone();
        stats.start_time = self.started;
        // A busy store gets no peers and no leaders.
        stats.is_busy |= self.repair.problem().is_some();
        (stats.calls, stats.hot_regions) = self.heat.lock().clone();
        if let Some((capacity, free)) = self.disk.space() {
            stats.capacity = capacity;
            // The remaining space is not for new data. So the scheduler adds no peers, and `status` shows a warning.
            stats.available = if self.disk.is_almost_full() { 0 } else { free };
        }
        self.call(async || self.client.store_heartbeat(&stats).await)
    }

    fn region_heartbeat(&self, heartbeat: RegionHeartbeat) -> Result<(), SchedulerError> {
        if self.cut_off.is_on() {
            resend_heartbeats(&self.router);
            return Err(cut_off());
        }
        let request = RegionHeartbeatRequest {
            header: None,
            region: Some(heartbeat.region),
            leader: Some(heartbeat.leader),
            down_peers: heartbeat.down_peers,
            pending_peers: heartbeat.pending_peers,
            approximate_size: heartbeat.approximate_size,
            split_size: heartbeat.split_size,
            is_asleep: heartbeat.is_hibernated,
        };
        let queued =
            self.heartbeats.report(request).inspect_err(|_| resend_heartbeats(&self.router));
        queued.map_err(|error| SchedulerError(error.to_string()))
    }

    fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>), SchedulerError> {
        let (region, peers) = self.call(async || self.client.ask_split(region).await)?;
        Ok((region, peers))
    }

    fn region_at(&self, key: &[u8]) -> Result<Option<Region>, SchedulerError> {
        Ok(self.call(async || self.client.region(key).await)?.map(|found| found.region))
    }

    fn region(&self, id: RegionId) -> Result<Option<Region>, SchedulerError> {
        let found = self.call(async || self.client.region_by_id(id).await)?;
        Ok(found.map(|found| found.region))
    }
}

impl Resolver for SchedulerAdapter {
    fn resolve(&self, store: StoreId) -> AddressFuture<'_> {
        let client = self.client.clone();
        let id = store.get();
        let known = self.addresses.lock().get(&StoreId::new(id)).cloned();
        // The connections of the client belong to the runtime of this adapter.
        let found = self.runtime.spawn(async move {
            let asked = async {
                client.store(StoreId::new(id)).await.map(|store| store.map(|it| it.address))
            };
            if known.is_none() {
                return asked.await;
            }
            let response = tokio::time::timeout(RESOLVE_TIMEOUT, asked).await;
            Ok(response.ok().and_then(Result::ok).unwrap_or(known))
        });
        Box::pin(async move {
            let found = found.await?.map_err(|error| TransportError::Scheduler(Box::new(error)))?;
            let address = found.ok_or(TransportError::UnknownStore)?;
            self.addresses.lock().insert(StoreId::new(id), address.clone());
            Ok(address)
        })
    }
}
