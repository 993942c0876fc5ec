//! Samples a cluster: asks the scheduler which stores and regions exist, and the stores how they are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use proto::metapb;
use proto::schedulerpb::StoreStats;
use proto::tinykvext::StoreStatus;
use proto::{RegionId, StoreId};
use rpc::error::Cause;
use rpc::scheduler::RegionAndLeader;
use rpc::{Admin, Result};
use tokio::time::{sleep, timeout};
use util::clock::{Clock as _, Instant, SystemClock};

use crate::assess::{Assessment, assess};
use crate::cluster::{Cluster, Region, Store, StoreState};
use crate::garbage::{describe_garbage, describe_long_hold};
use crate::progress;
use crate::servers::Servers;

/// Timeout of a request to the scheduler.
pub const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of a request to a store. A store that misses it, and then also fails its probe, is unresponsive.
pub const STORE_TIMEOUT: Duration = Duration::from_millis(700);

/// The number of regions in one response of the scheduler.
const PAGE: u32 = 1024;

/// Maximum number of regions in a sample.
const REGIONS_MAX: usize = 200_000;

/// After a full region scan, the next one waits this many times its duration. So the regions of a large cluster
/// are some seconds stale, and cost the scheduler little.
const SCAN_PAUSES: u32 = 9;

/// How many times `status` retries a sample that may have caught a transient state, and the delay between them.
const REPEATS_MAX: u32 = 2;
const REPEAT_PAUSE: Duration = Duration::from_millis(200);

/// Samples a cluster. Each sample builds on the one before.
pub struct Monitor {
    admin: Admin,
    /// The states of the stores into which a playground has injected a fault.
    pub injected: BTreeMap<StoreId, StoreState>,
    last: Option<Cluster>,
    /// The last scan of the regions.
    scan: Option<Scan>,
    /// The stores that timed out at the last sample.
    late: BTreeSet<StoreId>,
    servers: Servers,
    /// A viewer may not, and each attempt would be logged.
    may_take_timestamps: bool,
}

/// The regions, as the scheduler knows them.
struct Scan {
    regions: Arc<Vec<Region>>,
    /// Whether these are all regions.
    is_complete: bool,
    /// The number of consecutive scans that found a gap in the key space. One is normal after a split.
    gaps: u32,
    /// Whether the leaders have confirmed the ranges.
    is_current: bool,
    ended: Instant,
    took: Duration,
}

impl Monitor {
    /// Creates a monitor that has no sample yet.
    pub fn new(admin: Admin) -> Self {
        Monitor {
            admin,
            injected: BTreeMap::new(),
            last: None,
            scan: None,
            late: BTreeSet::new(),
            servers: Servers::default(),
            may_take_timestamps: true,
        }
    }

    /// Drops the earlier samples, before a pause.
    pub fn forget(&mut self) {
        self.last = None;
        self.scan = None;
        self.late.clear();
    }

    /// Assesses the cluster. Retries, because a single sample may catch a leader transfer or a split in progress.
    pub async fn assess(&mut self) -> Assessment {
        let mut cluster = self.sample().await;
        for _ in 0..REPEATS_MAX {
            let is_calm = |region: &Region| {
                region.leader.is_some() && region.lagging_voters().next().is_none()
            };
            let is_settled = cluster.is_verified() && cluster.regions.iter().all(is_calm);
            if is_settled || !cluster.has_scheduler || !cluster.absent().is_empty() {
                break;
            }
            sleep(REPEAT_PAUSE).await;
            cluster = self.sample().await;
        }
        assess(&cluster)
    }

    /// Samples the cluster. If the scheduler does not respond, its data is taken from the last sample.
    pub fn sample(&mut self) -> BoxFuture<'_, Cluster> {
        // Boxed, so that it is compiled only in this crate.
        Box::pin(self.take_sample())
    }

    async fn take_sample(&mut self) -> Cluster {
        let mut cluster = self.describe().await.unwrap_or_else(|| Cluster {
            has_scheduler: false,
            ..self.last.clone().unwrap_or_default()
        });
        cluster.garbage.take_if(|_| !cluster.has_scheduler);
        self.check_stores(&mut cluster).await;
        self.servers.ask(&mut cluster, self.admin.security()).await;
        let has_regions = cluster.has_scheduler && !cluster.stores.is_empty();
        if has_regions && self.add_regions(&mut cluster).await.is_none() {
            cluster.has_scheduler = false;
            cluster.regions = self.last.as_ref().map_or_default(|last| Arc::clone(&last.regions));
        }
        cluster.update_leaders();
        self.last = Some(cluster.clone());
        cluster
    }

    /// Asks the scheduler for everything but the regions.
    async fn describe(&mut self) -> Option<Cluster> {
        let scheduler = self.admin.scheduler();
        let mut cluster = Cluster { has_scheduler: true, is_complete: true, ..Cluster::default() };
        let listed = with_timeout(scheduler.members_and_gateways()).await?;
        cluster.members = listed.members;
        cluster.gateways = listed.gateways.into_iter().map(Into::into).collect();
        if self.may_take_timestamps {
            match timeout(SCHEDULER_TIMEOUT, scheduler.timestamp()).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) if matches!(error.cause(), Cause::Rejected(_)) => {
                    self.may_take_timestamps = false;
                }
                Ok(Err(_)) | Err(_) => cluster.lacks_timestamps = true,
            }
        }
        if !with_timeout(scheduler.is_bootstrapped()).await? {
            // No store has joined yet.
            return Some(cluster);
        }
        let (statuses, scheduling) = with_timeout(scheduler.stores_and_scheduling()).await?;
        cluster.scheduling = scheduling;
        cluster.stores = statuses.into_iter().filter_map(store).collect();
        cluster.stores.sort_by_key(|store| store.id);
        let replicas = with_timeout(scheduler.cluster_config()).await?.max_peer_count;
        cluster.replicas = usize::try_from(replicas).unwrap_or_default();
        let gc = with_timeout(scheduler.gc_status()).await?;
        cluster.garbage = Some(describe_garbage(&gc));
        cluster.gc_hold = describe_long_hold(&gc);
        cluster.gc_stall = gc.stuck;
        Some(cluster)
    }

    /// Adds the regions of the last scan, after a new scan if that is due.
    async fn add_regions(&mut self, cluster: &mut Cluster) -> Option<()> {
        let is_old = |last: &Scan| {
            let is_small = last.regions.len() < PAGE as usize;
            is_small || SystemClock.now().since(last.ended) >= SCAN_PAUSES * last.took
        };
        if self.scan.as_ref().is_none_or(is_old) {
            let before = self.scan.as_ref().map_or(0, |last| last.gaps);
            let found = scan_regions(&self.admin, cluster).await?;
            self.scan = Some(Scan { gaps: if found.gaps > 0 { before + 1 } else { 0 }, ..found });
        }
        let scan = self.scan.as_ref()?;
        cluster.regions = Arc::clone(&scan.regions);
        cluster.is_complete = scan.is_complete;
        cluster.has_gaps = scan.gaps > 1;
        cluster.is_changing = scan.gaps == 1 || !scan.is_current;
        Some(())
    }

    /// Finds out which stores respond, and which of these make progress.
    async fn check_stores(&mut self, cluster: &mut Cluster) {
        let admin = &self.admin;
        let responses =
            cluster.stores.iter().map(|store| timeout(STORE_TIMEOUT, admin.responds(store.id)));
        let responses = join_all(responses).await;
        let mut late = BTreeSet::new();
        for (store, response) in cluster.stores.iter_mut().zip(responses) {
            match response {
                Ok(false) => store.state = StoreState::Stopped,
                Err(_)
                    if self.late.contains(&store.id) || store.state == StoreState::Disconnected =>
                {
                    store.state = StoreState::Unresponsive;
                }
                Ok(true) | Err(_) if store.state.is_absent() => store.state = StoreState::Up,
                Ok(true) | Err(_) => {}
            }
            if response.is_err() {
                late.insert(store.id);
            }
        }
        let responding = cluster.stores.iter_mut().filter(|store| !store.state.is_unresponsive());
        let probes = responding.map(|store| {
            let is_late = late.contains(&store.id);
            progress::probe(admin, store, is_late)
        });
        join_all(probes).await;
        self.late = late;
        for store in cluster.stores.iter_mut().filter(|store| !store.state.is_unresponsive()) {
            store.state = self.injected.get(&store.id).copied().unwrap_or(store.state);
        }
    }

    /// Looks up a region that the last sample does not have. It may be new.
    pub async fn region(&self, id: RegionId) -> Option<Region> {
        with_timeout(self.admin.scheduler().region_by_id(id)).await.flatten().map(region)
    }
}

/// Returns the response of the scheduler, if it comes in time.
async fn with_timeout<T>(response: impl Future<Output = Result<T>>) -> Option<T> {
    timeout(SCHEDULER_TIMEOUT, response).await.ok()?.ok()
}

/// Returns a store as the scheduler describes it, unless it has been removed.
fn store(status: StoreStatus) -> Option<Store> {
    let store = status.store?;
    let StoreStats { capacity, available, .. } = status.stats.unwrap_or_default();
    let state = match store.state() {
        // This state is kept only if the monitor can reach the store.
        metapb::StoreState::Up if status.silent_seconds > 0 => StoreState::Disconnected,
        metapb::StoreState::Up => StoreState::Up,
        metapb::StoreState::Offline => StoreState::Leaving,
        metapb::StoreState::Tombstone => return None,
    };
    // Rounded, because the free space changes all the time and every change is sent to the pages.
    let available = available - available % (capacity / 1000).max(1);
    let metapb::Store { id, address, zone, is_drained, .. } = store;
    Some(Store {
        id: StoreId::new(id),
        address,
        zone,
        state,
        failure: status.failure,
        obstacle: status.obstacle,
        is_drained,
        capacity,
        available,
        ..Store::default()
    })
}

/// Asks the scheduler for all regions, and the stores for the progress of their replicas.
async fn scan_regions(admin: &Admin, cluster: &Cluster) -> Option<Scan> {
    let began = SystemClock.now();
    let mut regions: Vec<Region> = Vec::new();
    let mut start = Vec::new();
    let mut is_complete = false;
    let mut gaps = 0;
    while regions.len() < REGIONS_MAX && !is_complete {
        let page = with_timeout(admin.scheduler().scan_regions(&start, b"", PAGE)).await?;
        let ends = page.iter().map(|found| found.region.end_key.as_ref());
        let ends = std::iter::once(start.as_slice()).chain(ends);
        gaps += page.iter().zip(ends).filter(|(found, end)| found.region.start_key != *end).count();
        // No known region reaches the end of the keys.
        gaps += usize::from(page.is_empty() && !start.is_empty());
        start = page.last().map_or_default(|last| last.region.end_key.to_vec());
        is_complete = start.is_empty();
        // A merge may have replaced the last regions of the page before.
        let first = page.first().map(|found| found.region.region_id());
        if let Some(merged) = regions.iter().position(|region| Some(region.id) == first) {
            regions.truncate(merged);
        }
        regions.extend(page.into_iter().map(region));
    }
    let present = cluster.stores_that(|store| !store.state.is_absent());
    let is_current = cluster.stores.iter().any(|store| store.is_unverified)
        || progress::confirm(admin, &present, &mut regions).await;
    let ended = SystemClock.now();
    let took = ended.since(began);
    let gaps = u32::try_from(gaps).unwrap_or(u32::MAX);
    Some(Scan { regions: Arc::new(regions), is_complete, gaps, is_current, ended, took })
}

fn region(found: RegionAndLeader) -> Region {
    let RegionAndLeader { region: known, leader } = found;
    let mut region = Region {
        id: RegionId::new(known.id),
        start: boundary(&known.start_key),
        end: boundary(&known.end_key),
        version: known.epoch().version,
        leader: leader.map(|leader| leader.on_store()),
        ..Region::default()
    };
    region.set_members(&known);
    region
}

fn boundary(key: &[u8]) -> String {
    user_key(key).escape_ascii().to_string()
}

/// Returns a boundary as the user's key. Regions hold transactional keys in an encoded form, and raw keys as they are.
pub fn user_key(boundary: &[u8]) -> Vec<u8> {
    codec::boundary::user_key(boundary).unwrap_or_else(|| boundary.to_vec())
}
