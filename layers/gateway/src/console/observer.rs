//! Samples a cluster, and remembers what has changed.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;
use health::{
    Cluster, Monitor, Region, StoreState, assess, describe_gateways, describe_schedulers,
};
use proto::RegionId;
use rpc::Cluster as _;
use serde::Serialize;
use tinykv_client::Client;
use util::clock::{Clock as _, SystemClock};

use super::actions::{Actions, Fault};
use super::activity::changes;
use super::feed::{SampleFuture, Sampler};
use super::groups::Groups;
use super::parts::Parts;
use super::peers::peers;
use super::recorder::{Recorder, SharedHeat};
use super::view::ClusterSample;

/// Maximum number of sentences about changes.
const ACTIVITY_MAX: usize = 50;

/// Samples a cluster.
pub(super) struct Observer {
    client: Client,
    monitor: Monitor,
    /// The actions behind the buttons. `None` if there are no buttons.
    actions: Option<Arc<dyn Actions>>,
    /// The cluster at the last sample.
    last: Option<Cluster>,
    /// Regions that pages show, and that the last scan has not found.
    others: Vec<Region>,
    activity: VecDeque<Entry>,
    /// The number of the next entry.
    next: u64,
    /// The parts of the last sample, without the Raft groups.
    found: Parts,
    groups: Groups,
    recorder: Recorder,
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
    /// Starts to record the load for the charts and the heat map. With `actions`, the pages show buttons.
    pub(super) fn new(client: Client, heat: SharedHeat, actions: Option<Arc<dyn Actions>>) -> Self {
        Observer {
            monitor: Monitor::new(client.admin()),
            recorder: Recorder::start(client.clone(), heat),
            client,
            actions,
            last: None,
            others: Vec::new(),
            activity: VecDeque::new(),
            next: 1,
            found: Parts::default(),
            groups: Groups::default(),
        }
    }

    async fn observe(&mut self, watched: &[RegionId]) -> ClusterSample {
        let faults = self.actions.iter().flat_map(|actions| actions.faults());
        self.monitor.injected = faults.map(|(store, fault)| (store, state(fault))).collect();
        let cluster = self.monitor.sample().await;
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
        if let Some(garbage) = &cluster.garbage {
            parts.put("garbage", garbage);
        }
        parts.put("actions", &self.actions.is_some());
        parts.put("has_load", &self.actions.as_ref().is_some_and(|actions| actions.has_load()));
        for entry in &self.activity {
            parts.put(format!("activity/{}", entry.number), entry);
        }
        self.recorder.put(&mut parts);
        self.others.clear();
        for id in watched.iter().filter(|id| cluster.regions.iter().all(|it| it.id != **id)) {
            self.others.extend(self.monitor.region(*id).await);
        }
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
        self.monitor.forget();
        self.groups = Groups::default();
    }
}

fn state(fault: Fault) -> StoreState {
    match fault {
        Fault::Slow => StoreState::Slow,
        Fault::CutOff => StoreState::CutOff,
    }
}

fn parts(cluster: &Cluster) -> Parts {
    let mut parts = Parts::default();
    parts.put("assessment", &assess(cluster));
    parts.put("gateways", &describe_gateways(cluster));
    parts.put("schedulers", &describe_schedulers(cluster));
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
