//! Samples a cluster, and remembers what has changed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proto::metapb;
use proto::schedulerpb::StoreStats;
use proto::tinykvext::StoreStatus;
use proto::{RegionId, StoreId};
use serde::Serialize;
use tinykv_client::error::Cause;
use tinykv_client::scheduler::RegionAndLeader;
use tinykv_client::{Client, Result};
use tokio::time::{sleep, timeout};
use util::clock::{Clock as _, Instant, SystemClock};

use super::actions::{Actions, Fault};
use super::activity::changes;
use super::assess::{Assessment, assess};
use super::cluster::{Cluster, Region, Store, StoreState};
use super::feed::{SampleFuture, Sampler};
use super::garbage::describe_garbage;
use super::groups::Groups;
use super::parts::Parts;
use super::peers::peers;
use super::progress;
use super::recorder::{Recorder, SharedHeat};
use super::schedulers;
use super::servers::Servers;
use super::view::ClusterSample;

/// Timeout of a request to the scheduler.
pub(super) const SCHEDULER_MAX: Duration = Duration::from_secs(2);

/// Timeout of a request to a store. A store that misses it, and then also fails its probe, is unresponsive.
pub(super) const STORE_MAX: Duration = Duration::from_millis(700);

/// The number of regions in one response of the scheduler.
const PAGE: u32 = 1024;

/// Maximum number of regions that the pages show.
const REGIONS_MAX: usize = 200_000;

/// After a full region scan, the next one waits this many times its duration. So the regions of a large cluster
/// are some seconds stale, and cost the scheduler little.
const SCAN_PAUSES: u32 = 9;

/// How many times `status` retries a sample that may have caught a transient state, and the delay between them.
const REPEATS_MAX: u32 = 2;
const REPEAT_PAUSE: Duration = Duration::from_millis(200);

/// Maximum number of sentences about changes.
const ACTIVITY_MAX: usize = 50;

/// Samples a cluster.
pub(super) struct Observer {
    client: Client,
    /// The actions behind the buttons. `None` if there are no buttons.
    actions: Option<Arc<dyn Actions>>,
    /// The cluster at the last sample.
    last: Option<Cluster>,
    /// The sentences about garbage collection at the last sample.
    garbage: Option<String>,
    /// The last scan of the regions.
    scan: Option<Scan>,
    /// Regions that pages show, and that the last scan has not found.
    others: Vec<Region>,
    /// The stores that timed out at the last sample.
    late: BTreeSet<StoreId>,
    activity: VecDeque<Entry>,
    /// The number of the next entry.
    next: u64,
    /// The parts of the last sample, without the Raft groups.
    found: Parts,
    groups: Groups,
    servers: Servers,
    /// A viewer may not, and each attempt would be logged.
    may_take_timestamps: bool,
    /// `None` if no page shows charts.
    recorder: Option<Recorder>,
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

/// A change of the cluster.
#[derive(Clone, Debug, Serialize)]
struct Entry {
    number: u64,
    /// Milliseconds since the Unix epoch.
    at: u64,
    text: String,
}

impl Observer {
    pub(super) fn new(client: Client) -> Self {
        Observer {
            client,
            actions: None,
            last: None,
            garbage: None,
            scan: None,
            others: Vec::new(),
            late: BTreeSet::new(),
            activity: VecDeque::new(),
            next: 1,
            found: Parts::default(),
            groups: Groups::default(),
            servers: Servers::default(),
            may_take_timestamps: true,
            recorder: None,
        }
    }

    /// Returns an observer for the pages, which starts to record the load for the charts and the heat map. With `actions`,
    /// the pages show buttons.
    pub(super) fn for_pages(
        client: Client,
        heat: SharedHeat,
        actions: Option<Arc<dyn Actions>>,
    ) -> Self {
        let recorder = Some(Recorder::start(client.clone(), heat));
        Observer { actions, recorder, ..Observer::new(client) }
    }

    /// Assesses the cluster. Retries, because a single sample may catch a leader transfer or a split in progress.
    pub(super) async fn assess(&mut self) -> Assessment {
        let mut cluster = self.cluster().await;
        for _ in 0..REPEATS_MAX {
            let is_calm = |region: &Region| {
                region.leader.is_some() && region.lagging_voters().next().is_none()
            };
            let is_settled = cluster.is_verified() && cluster.regions.iter().all(is_calm);
            if is_settled || !cluster.has_scheduler || !cluster.absent().is_empty() {
                break;
            }
            sleep(REPEAT_PAUSE).await;
            cluster = self.cluster().await;
        }
        assess(&cluster)
    }

    async fn observe(&mut self, watched: &[RegionId]) -> ClusterSample {
        let cluster = self.cluster().await;
        if let Some(last) = &self.last {
            for text in changes(last, &cluster) {
                let at = u64::try_from(SystemClock.wall().as_millis()).unwrap_or(u64::MAX);
                self.activity.push_back(Entry { number: self.next, at, text });
                self.next += 1;
            }
        }
        while self.activity.len() > ACTIVITY_MAX {
            self.activity.pop_front();
        }
        let mut parts = parts(&cluster);
        if let Some(garbage) = &self.garbage {
            parts.put("garbage", garbage);
        }
        parts.put("actions", &self.actions.is_some());
        parts.put("has_load", &self.actions.as_ref().is_some_and(|actions| actions.has_load()));
        for entry in &self.activity {
            parts.put(format!("activity/{}", entry.number), entry);
        }
        if let Some(recorder) = &self.recorder {
            recorder.put(&mut parts);
        }
        self.others = others(&self.client, &cluster, watched).await;
        self.found = parts;
        self.last = Some(cluster);
        self.with_groups(watched).await
    }

    /// Samples the peers of some regions, and returns everything that is known.
    async fn with_groups(&mut self, watched: &[RegionId]) -> ClusterSample {
        let mut parts = self.found.clone();
        let Some(cluster) = &self.last else { return ClusterSample::default() };
        let unresponsive = cluster.unresponsive();
        let known = cluster.regions.iter().chain(&self.others);
        let watched = known.filter(|region| watched.contains(&region.id));
        let samples = watched.map(async |region| {
            let last_seen = self.groups.last_seen(region.id);
            (region, peers(&self.client, region, &unresponsive, &last_seen).await)
        });
        for (region, sample) in join_all(samples).await {
            self.groups.add(SystemClock.now(), SystemClock.wall(), region, sample);
        }
        self.groups.forget_old(SystemClock.now());
        self.groups.put(&mut parts);
        let stores = cluster.stores.iter().map(|store| store.id).collect();
        let regions = Arc::clone(&cluster.regions);
        ClusterSample { parts, stores, regions, others: self.others.clone() }
    }

    /// Samples the cluster. If the scheduler does not respond, its data is taken from the last sample.
    pub(super) async fn cluster(&mut self) -> Cluster {
        self.garbage = None;
        let mut cluster = self.describe().await.unwrap_or_else(|| Cluster {
            has_scheduler: false,
            ..self.last.clone().unwrap_or_default()
        });
        self.check_stores(&mut cluster).await;
        self.servers.ask(&mut cluster, self.client.admin().security()).await;
        let has_regions = cluster.has_scheduler && !cluster.stores.is_empty();
        if has_regions && self.add_regions(&mut cluster).await.is_none() {
            cluster.has_scheduler = false;
            cluster.regions =
                self.last.as_ref().map(|last| Arc::clone(&last.regions)).unwrap_or_default();
        }
        cluster.update_leaders();
        cluster
    }

    /// Asks the scheduler for everything but the regions.
    async fn describe(&mut self) -> Option<Cluster> {
        let scheduler = self.client.scheduler();
        let mut cluster = Cluster { has_scheduler: true, is_complete: true, ..Cluster::default() };
        cluster.members = with_timeout(scheduler.member_statuses()).await?;
        if self.may_take_timestamps {
            match timeout(SCHEDULER_MAX, scheduler.timestamp()).await {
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
        let statuses = with_timeout(scheduler.store_statuses()).await?;
        cluster.stores = statuses.into_iter().filter_map(store).collect();
        cluster.stores.sort_by_key(|store| store.id);
        let replicas = with_timeout(scheduler.cluster_config()).await?.max_peer_count;
        cluster.replicas = usize::try_from(replicas).unwrap_or_default();
        let gc = with_timeout(scheduler.gc_status()).await?;
        self.garbage = Some(describe_garbage(&gc));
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
            let found = scan_regions(&self.client, cluster).await?;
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
        let admin = self.client.admin();
        let responses =
            cluster.stores.iter().map(|store| timeout(STORE_MAX, admin.responds(store.id)));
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
            progress::probe(&admin, store, is_late)
        });
        join_all(probes).await;
        self.late = late;
        let faults = self.actions.as_ref().map(|actions| actions.faults()).unwrap_or_default();
        for store in cluster.stores.iter_mut().filter(|store| !store.state.is_unresponsive()) {
            store.state = match faults.get(&store.id) {
                Some(Fault::Slow) => StoreState::Slow,
                Some(Fault::CutOff) => StoreState::CutOff,
                None => store.state,
            };
        }
    }
}

impl Sampler for Observer {
    fn sample<'a>(&'a mut self, watched: &'a [RegionId]) -> SampleFuture<'a> {
        Box::pin(self.observe(watched))
    }

    fn sample_peers<'a>(&'a mut self, watched: &'a [RegionId]) -> SampleFuture<'a> {
        Box::pin(self.with_groups(watched))
    }

    fn forget(&mut self) {
        self.last = None;
        self.scan = None;
        self.late = BTreeSet::new();
        self.groups = Groups::default();
    }
}

/// Returns the response of the scheduler, if it comes in time.
async fn with_timeout<T>(response: impl Future<Output = Result<T>>) -> Option<T> {
    timeout(SCHEDULER_MAX, response).await.ok()?.ok()
}

/// Returns a store as the scheduler describes it, unless it has been removed.
fn store(status: StoreStatus) -> Option<Store> {
    let store = status.store?;
    let StoreStats { capacity, available, .. } = status.stats.unwrap_or_default();
    let state = match store.state() {
        // This state is kept only if the console can reach the store.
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
        is_drained,
        capacity,
        available,
        ..Store::default()
    })
}

/// Returns those of the `watched` regions that are not in the last scan. They may be new.
async fn others(client: &Client, cluster: &Cluster, watched: &[RegionId]) -> Vec<Region> {
    let mut others = Vec::new();
    for id in watched.iter().filter(|id| cluster.regions.iter().all(|region| region.id != **id)) {
        others
            .extend(with_timeout(client.scheduler().region_by_id(*id)).await.flatten().map(region));
    }
    others
}

/// Asks the scheduler for all regions, and the stores for the progress of their replicas.
async fn scan_regions(client: &Client, cluster: &Cluster) -> Option<Scan> {
    let began = SystemClock.now();
    let mut regions: Vec<Region> = Vec::new();
    let mut start = Vec::new();
    let mut is_complete = false;
    let mut gaps = 0;
    while regions.len() < REGIONS_MAX && !is_complete {
        let page = with_timeout(client.scheduler().scan_regions(&start, b"", PAGE)).await?;
        let ends = page.iter().map(|found| found.region.end_key.as_ref());
        let ends = std::iter::once(start.as_slice()).chain(ends);
        gaps += page.iter().zip(ends).filter(|(found, end)| found.region.start_key != *end).count();
        // No known region reaches the end of the keys.
        gaps += usize::from(page.is_empty() && !start.is_empty());
        start = page.last().map(|last| last.region.end_key.to_vec()).unwrap_or_default();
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
        || progress::confirm(&client.admin(), &present, &mut regions).await;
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
pub(super) fn user_key(boundary: &[u8]) -> Vec<u8> {
    codec::boundary::user_key(boundary).unwrap_or_else(|| boundary.to_vec())
}

fn parts(cluster: &Cluster) -> Parts {
    let mut parts = Parts::default();
    parts.put("assessment", &assess(cluster));
    parts.put("schedulers", &schedulers::describe(cluster));
    parts.put("replicas", &cluster.replicas);
    parts.put("complete", &cluster.is_complete);
    let replicas = cluster.regions.iter().map(|region| region.voters().count());
    let fewest = replicas.clone().min();
    let most = replicas.max();
    parts.put("regions", &(cluster.regions.len(), fewest, most));
    for store in &cluster.stores {
        parts.put(format!("store/{}", store.id), store);
    }
    parts
}
