//! Samples a cluster, and remembers what has changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proto::metapb;
use proto::schedulerpb::StoreStats;
use proto::tinykvext::StoreStatus;
use serde::Serialize;
use tinykv_client::scheduler::RegionAndLeader;
use tinykv_client::{Client, Result};
use tokio::time::timeout;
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
use super::recorder::{Recorder, SharedHeat};
use super::view::ClusterSample;

/// How long the scheduler may take for a request.
pub(super) const SCHEDULER_MAX: Duration = Duration::from_secs(2);

/// How long a store may take. A store that is late twice in a row does not respond.
pub(super) const STORE_MAX: Duration = Duration::from_millis(700);

/// The number of regions in one response of the scheduler.
const PAGE: u32 = 1024;

/// Maximum number of regions that the pages show.
const REGIONS_MAX: usize = 200_000;

/// After the console has asked for all regions, it does not ask again for this many times as long. So the regions of a
/// large cluster are some seconds old, and cost the scheduler little.
const SCAN_PAUSES: u32 = 9;

/// Maximum number of sentences about changes.
const ACTIVITY_MAX: usize = 50;

/// Samples a cluster.
pub(super) struct Observer {
    client: Client,
    /// What the buttons of the pages do. `None` if there are no buttons.
    actions: Option<Arc<dyn Actions>>,
    /// The cluster at the last sample.
    last: Option<Cluster>,
    /// The last scan of the regions.
    scan: Option<Scan>,
    /// Regions that pages show, and that the last scan has not found.
    others: Vec<Region>,
    /// The stores that were late at the last sample.
    late: BTreeSet<u64>,
    activity: VecDeque<Entry>,
    /// The number of the next entry.
    next: u64,
    /// What the last sample has found, without the groups.
    found: Parts,
    groups: Groups,
    /// `None` if no page shows charts.
    recorder: Option<Recorder>,
}

/// The regions, as the scheduler knows them.
struct Scan {
    regions: Arc<Vec<Region>>,
    /// Whether these are all regions.
    is_complete: bool,
    /// The number of scans in a row that have found keys without a region. After a split, one may.
    gaps: u32,
    ended: Instant,
    took: Duration,
}

/// A change of the cluster.
#[derive(Clone, Debug, Serialize)]
struct Entry {
    number: u64,
    /// Milliseconds since the beginning of 1970.
    at: u64,
    text: String,
}

impl Observer {
    pub(super) fn new(client: Client) -> Self {
        Observer {
            client,
            actions: None,
            last: None,
            scan: None,
            others: Vec::new(),
            late: BTreeSet::new(),
            activity: VecDeque::new(),
            next: 1,
            found: Parts::default(),
            groups: Groups::default(),
            recorder: None,
        }
    }

    /// Records the load for the charts and for the heat map, from now on.
    pub(super) fn recording(mut self, heat: &SharedHeat) -> Self {
        self.recorder = Some(Recorder::start(self.client.clone(), Arc::clone(heat)));
        self
    }

    /// Lets the pages show buttons.
    pub(super) fn with_actions(mut self, actions: Arc<dyn Actions>) -> Self {
        self.actions = Some(actions);
        self
    }

    /// Assesses the cluster. A store that is late once may only be busy, and a region may just have split, so there is a
    /// second sample.
    pub(super) async fn assess(&mut self) -> Assessment {
        let mut cluster = self.cluster().await;
        let has_gaps = self.scan.as_ref().is_some_and(|scan| scan.gaps > 0);
        if !self.late.is_empty() || has_gaps {
            cluster = self.cluster().await;
        }
        assess(&cluster)
    }

    async fn observe(&mut self, watched: &[u64]) -> ClusterSample {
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
        if cluster.has_scheduler
            && let Some(gc) = soon(self.client.scheduler().gc_status()).await
        {
            parts.put("garbage", &describe_garbage(&gc));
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
        (self.found, self.last) = (parts, Some(cluster));
        self.with_groups(watched).await
    }

    /// Samples the peers of some regions, and returns everything that is known.
    async fn with_groups(&mut self, watched: &[u64]) -> ClusterSample {
        let mut parts = self.found.clone();
        let Some(cluster) = &self.last else { return ClusterSample::default() };
        let silent = cluster.silent();
        let known = cluster.regions.iter().chain(&self.others);
        let watched = known.filter(|region| watched.contains(&region.id));
        let samples = watched.map(async |region| {
            let last_seen = self.groups.last_seen(region.id);
            (region, peers(&self.client, region, &silent, &last_seen).await)
        });
        for (region, sample) in join_all(samples).await {
            self.groups.add(SystemClock.now(), SystemClock.wall(), region, sample);
        }
        self.groups.forget_old(SystemClock.now());
        self.groups.put(&mut parts);
        ClusterSample::new(parts, cluster, &self.others)
    }

    /// Returns the cluster now. If the scheduler does not respond, its part is that of the last sample.
    async fn cluster(&mut self) -> Cluster {
        let described = describe(&self.client, &mut self.scan).await;
        let mut cluster = described.unwrap_or_else(|| Cluster {
            has_scheduler: false,
            ..self.last.clone().unwrap_or_default()
        });
        let admin = self.client.admin();
        let answers =
            cluster.stores.iter().map(|store| timeout(STORE_MAX, admin.responds(store.id)));
        let answers = join_all(answers).await;
        let mut late = BTreeSet::new();
        for (store, answer) in cluster.stores.iter_mut().zip(answers) {
            match answer {
                Ok(false) => store.state = StoreState::Stopped,
                Err(_) if self.late.contains(&store.id) || store.state == StoreState::Unheard => {
                    store.state = StoreState::Silent;
                }
                Ok(true) | Err(_) if store.state.is_silent() => store.state = StoreState::Up,
                Ok(true) | Err(_) => {}
            }
            if answer.is_err() {
                late.insert(store.id);
            }
        }
        self.late = late;
        let faults = self.actions.as_ref().map(|actions| actions.faults()).unwrap_or_default();
        for store in cluster.stores.iter_mut().filter(|store| !store.state.is_silent()) {
            store.state = match faults.get(&store.id) {
                Some(Fault::Slow) => StoreState::Slow,
                Some(Fault::CutOff) => StoreState::CutOff,
                None => store.state,
            };
        }
        cluster.update_leaders();
        cluster
    }
}

impl Sampler for Observer {
    fn sample<'a>(&'a mut self, watched: &'a [u64]) -> SampleFuture<'a> {
        Box::pin(self.observe(watched))
    }

    fn sample_peers<'a>(&'a mut self, watched: &'a [u64]) -> SampleFuture<'a> {
        Box::pin(self.with_groups(watched))
    }

    fn forget(&mut self) {
        (self.last, self.scan) = (None, None);
        (self.late, self.groups) = (BTreeSet::new(), Groups::default());
    }
}

/// Returns the answer of the scheduler, if it comes in time.
async fn soon<T>(answer: impl Future<Output = Result<T>>) -> Option<T> {
    timeout(SCHEDULER_MAX, answer).await.ok()?.ok()
}

/// Asks the scheduler.
async fn describe(client: &Client, scan: &mut Option<Scan>) -> Option<Cluster> {
    let scheduler = client.scheduler();
    if !soon(scheduler.is_bootstrapped()).await? {
        // No store has joined yet.
        return Some(Cluster { has_scheduler: true, is_complete: true, ..Cluster::default() });
    }
    let (removed, stores): (Vec<StoreStatus>, Vec<StoreStatus>) =
        soon(scheduler.store_statuses()).await?.into_iter().partition(is_removed);
    let removed: BTreeSet<u64> = removed.iter().map(id_of).collect();
    let unusable = |status: &StoreStatus| {
        let store = id_of(status);
        status.unusable.iter().map(|region| (*region, store)).collect::<Vec<_>>()
    };
    let unusable: BTreeSet<(u64, u64)> = stores.iter().flat_map(unusable).collect();
    let stores = stores.into_iter().map(|StoreStatus { store, stats, silent_seconds, .. }| {
        let store = store.unwrap_or_default();
        let StoreStats { capacity, available, .. } = stats.unwrap_or_default();
        let state = match store.state() {
            // This remains so only if the console reaches the store.
            metapb::StoreState::Up if silent_seconds > 0 => StoreState::Unheard,
            metapb::StoreState::Up => StoreState::Up,
            metapb::StoreState::Offline | metapb::StoreState::Tombstone => StoreState::Leaving,
        };
        // The free space changes all the time, and a page needs no more digits than this.
        let available = available - available % (capacity / 1000).max(1);
        let metapb::Store { id, address, zone, is_drained, .. } = store;
        Store { id, address, zone, state, is_drained, capacity, available, ..Store::default() }
    });
    let by_id: BTreeMap<u64, Store> = stores.map(|store| (store.id, store)).collect();
    let is_useless = |region: &Region, store: &u64| {
        removed.contains(store) || unusable.contains(&(region.id, *store))
    };
    let now = SystemClock.now();
    let is_old = |last: &Scan| {
        let is_small = last.regions.len() < PAGE as usize;
        is_small || now.since(last.ended) >= SCAN_PAUSES * last.took
    };
    if scan.as_ref().is_none_or(is_old) {
        let before = scan.as_ref().map_or(0, |last| last.gaps);
        let found = scan_regions(client, now, is_useless).await?;
        *scan = Some(Scan { gaps: if found.gaps > 0 { before + 1 } else { 0 }, ..found });
    }
    let Scan { regions, is_complete, gaps, .. } = scan.as_ref()?;
    let replicas = usize::try_from(soon(scheduler.cluster_config()).await?.max_peer_count);
    Some(Cluster {
        has_scheduler: true,
        replicas: replicas.unwrap_or_default(),
        stores: by_id.into_values().collect(),
        regions: Arc::clone(regions),
        is_complete: *is_complete,
        has_gaps: *gaps > 1,
    })
}

/// Returns those of the `watched` regions that are not in the last scan. They may be new.
async fn others(client: &Client, cluster: &Cluster, watched: &[u64]) -> Vec<Region> {
    let mut others = Vec::new();
    for id in watched.iter().filter(|id| cluster.regions.iter().all(|region| region.id != **id)) {
        others.extend(soon(client.scheduler().region_by_id(*id)).await.flatten().map(region));
    }
    others
}

/// Asks the scheduler for all regions. `is_useless` tells whether a replica is of no use.
async fn scan_regions(
    client: &Client,
    began: Instant,
    is_useless: impl Fn(&Region, &u64) -> bool,
) -> Option<Scan> {
    let mut regions: Vec<Region> = Vec::new();
    let mut start = Vec::new();
    let (mut is_complete, mut gaps) = (false, 0);
    while regions.len() < REGIONS_MAX && !is_complete {
        let page = soon(client.scheduler().scan_regions(&start, b"", PAGE)).await?;
        let ends = page.iter().map(|found| found.region.end_key.as_ref());
        let ends = std::iter::once(start.as_slice()).chain(ends);
        gaps += page.iter().zip(ends).filter(|(found, end)| found.region.start_key != *end).count();
        // No known region reaches the end of the keys.
        gaps += usize::from(page.is_empty() && !start.is_empty());
        start = page.last().map(|last| last.region.end_key.to_vec()).unwrap_or_default();
        is_complete = start.is_empty();
        // A merge may have replaced the last regions of the page before.
        let first = page.first().map(|found| found.region.id);
        if let Some(merged) = regions.iter().position(|region| Some(region.id) == first) {
            regions.truncate(merged);
        }
        regions.extend(page.into_iter().map(|found| {
            let region = region(found);
            let stores = region.stores.iter().copied();
            let useless = stores.filter(|store| is_useless(&region, store)).collect();
            Region { useless, ..region }
        }));
    }
    let ended = SystemClock.now();
    let took = ended.since(began);
    let gaps = u32::try_from(gaps).unwrap_or(u32::MAX);
    Some(Scan { regions: Arc::new(regions), is_complete, gaps, ended, took })
}

fn id_of(status: &StoreStatus) -> u64 {
    status.store.as_ref().map_or(0, |store| store.id)
}

fn is_removed(status: &StoreStatus) -> bool {
    status.store.as_ref().is_some_and(|store| store.state() == metapb::StoreState::Tombstone)
}

fn region(found: RegionAndLeader) -> Region {
    let RegionAndLeader { region, leader } = found;
    let learners = region.peers.iter().filter(|peer| region.is_learner(peer.id));
    Region {
        id: region.id,
        start: boundary(&region.start_key),
        end: boundary(&region.end_key),
        stores: region.peers.iter().map(|peer| peer.store_id).collect(),
        peers: region.peers.iter().map(|peer| peer.id).collect(),
        leader: leader.map(|leader| leader.store_id),
        is_electing: false,
        learners: learners.map(|peer| peer.store_id).collect(),
        useless: Vec::new(),
    }
}

fn boundary(key: &[u8]) -> String {
    user_key(key).escape_ascii().to_string()
}

/// Returns a boundary as the user's key. Regions hold transactional keys in an encoded form, and raw keys as they are.
pub(super) fn user_key(boundary: &[u8]) -> Vec<u8> {
    codec::border::user_key(boundary).unwrap_or_else(|| boundary.to_vec())
}

fn parts(cluster: &Cluster) -> Parts {
    let mut parts = Parts::default();
    parts.put("assessment", &assess(cluster));
    parts.put("replicas", &cluster.replicas);
    parts.put("complete", &cluster.is_complete);
    let replicas = cluster.regions.iter().map(|region| region.voters().count());
    let (fewest, most) = (replicas.clone().min(), replicas.max());
    parts.put("regions", &(cluster.regions.len(), fewest, most));
    for store in &cluster.stores {
        parts.put(format!("store/{}", store.id), store);
    }
    parts
}
