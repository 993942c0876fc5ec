//! Administration of regions and stores.
//!
//! A region change is an admin command to its leader, like the scheduler's own commands. If the scheduler changes
//! the region at the same time, the command fails, and the client sends it again with the new epoch. The
//! scheduler may later undo a change: it removes surplus peers, and transfers leaders to balance the stores.
//!
//! The functions find a region by its start key, which never changes: after a split or a merge, the left region
//! keeps the id.

mod delete_range;
mod locks;
mod progress;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::eraftpb::ConfChangeType;
use proto::metapb::{Peer, Region, StoreState};
use proto::tikvpb::SplitRegionRequest;
use proto::tinykvext::{
    ChangePeerRequest, Comparison, ComputeHashRequest, CountRangeDeletesRequest, RaftStateRequest,
    RaftStateResponse, RegionStateRequest, RegionStateResponse, StoreLoadRequest,
    StoreLoadResponse, TransferLeaderRequest,
};
use proto::{RegionId, ReplicaHash, StoreId};
use util_core::Rng;
use util_core::clock::Clock;

pub use self::delete_range::Unlocked;
pub use self::locks::LockState;
use crate::SchedulerClient;
use crate::backoff::Reason;
use crate::config::Config;
use crate::environment::Network;
use crate::error::{Attempts, Cause, Error, Result};
use crate::exchange::ChangePeer;
use crate::failure::{Failure, check_region_error};
use crate::request::{Operation, Requests, check_error};

/// Counters of the events that remove keys without leaving a tombstone for each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Raised by each `tinykv-ctl recover`; zero if there was none.
    pub recovery: u64,
    /// Raised by each range delete of transactional keys. Only a recovery can lower it.
    pub range_deletes: u64,
    /// The timestamp of the last of these range deletes, or zero. Older snapshots may lack keys.
    pub range_deleted_at: u64,
}

/// Administration of a cluster.
#[derive(Clone)]
pub struct Admin {
    requests: Arc<Requests>,
}

/// Gives servers and tools the internal RPCs behind an application's client.
pub trait Cluster: AsRef<Arc<Requests>> {
    /// Returns the client of the scheduler.
    fn scheduler(&self) -> &SchedulerClient {
        &self.as_ref().environment.scheduler
    }

    /// Returns the interface for administration, which shares the client's connections and caches.
    fn admin(&self) -> Admin {
        Admin { requests: Arc::clone(self.as_ref()) }
    }
}

impl Admin {
    /// Returns the administration of the cluster of this scheduler, with caches of its own.
    pub fn new(
        scheduler: SchedulerClient,
        config: Config,
        clock: Arc<dyn Clock>,
        rng: Rng,
    ) -> Self {
        let network = Network::new(scheduler, &config);
        Admin { requests: Arc::new(Requests::new(network, config, clock, rng)) }
    }

    /// Returns the client of the scheduler.
    pub fn scheduler(&self) -> &SchedulerClient {
        &self.network().scheduler
    }

    fn network(&self) -> &Network {
        &self.requests.environment
    }

    /// Splits a region at a key, given in region key encoding. Returns the left and the right region. A region with
    /// transactional data is split at the nearest encoded key.
    pub async fn split(&self, key: impl Into<Bytes>) -> Result<Vec<Region>> {
        let key = key.into();
        let split = async |operation: &mut Operation| {
            let route = self.requests.locate(operation, &key).await?;
            if route.region.start_key == key {
                let id = route.region.id;
                return Err(Cause::Invalid(format!("region {id} begins at this key already")));
            }
            let request = SplitRegionRequest {
                split_keys: vec![key.clone()],
                is_raw_kv: true,
                ..SplitRegionRequest::default()
            };
            let (response, _) = self.requests.send(operation, &key, &request).await?;
            if response.regions.len() < 2 {
                return Err(Cause::Invalid("a region begins at this key already".to_owned()));
            }
            Ok(response.regions)
        };
        self.requests.run("split", split).await
    }

    /// Transfers the leadership of a region to a peer, and waits until the peer is the leader.
    pub async fn transfer_leader(&self, region: &Region, to: Peer) -> Result<()> {
        let transfer = async |operation: &mut Operation| {
            loop {
                let request = TransferLeaderRequest { context: None, peer: Some(to) };
                let start = &region.start_key;
                let (response, _) = self.requests.send(operation, start, &request).await?;
                check_error(response.error)?;
                // The transfer has started, and may still fail. So the client sends the command again from
                // time to time.
                for _ in 0..CHECKS {
                    self.requests.pause(operation, Reason::Region).await?;
                    match self.try_region_state(to.on_store(), RegionId::new(region.id)).await {
                        Ok(state) if state.leader == Some(to) => return Ok(()),
                        Ok(_) => {
                            operation.record_failure(at(to.on_store()), &"it does not lead yet");
                        }
                        Err(failure) => operation.record_failure(at(to.on_store()), &failure),
                    }
                }
            }
        };
        self.requests.run("move the leader", transfer).await
    }

    /// Adds a peer, which needs a new id, to a region. Returns the changed region. The store must be up. The peer is a
    /// learner until it has the data.
    pub async fn add_peer(&self, region: &Region, peer: Peer) -> Result<Region> {
        let id = peer.store_id;
        let store = self.network().scheduler.store(StoreId::new(id)).await?;
        let blocker = match store.map(|store| store.state()) {
            None => Some("does not exist"),
            Some(StoreState::Tombstone) => Some("has been removed"),
            Some(StoreState::Offline) => Some("is being removed"),
            Some(StoreState::Up) => {
                (!self.responds(StoreId::new(id)).await).then_some("does not respond")
            }
        };
        if let Some(blocker) = blocker {
            let why = format!("store {id} {blocker}; choose a store that is up");
            return Err(Error::without_attempts("add the peer", Cause::Invalid(why)));
        }
        self.change_peer("add the peer", ConfChangeType::AddLearnerNode, region, peer).await
    }

    /// Removes a peer from a region. A leader transfers its leadership first. Returns the changed region.
    pub async fn remove_peer(&self, region: &Region, peer: Peer) -> Result<Region> {
        self.change_peer("remove the peer", ConfChangeType::RemoveNode, region, peer).await
    }

    async fn change_peer(
        &self,
        name: &'static str,
        change: ConfChangeType,
        region: &Region,
        peer: Peer,
    ) -> Result<Region> {
        let attempt = async |operation: &mut Operation| {
            let request = ChangePeerRequest { context: None, peer: Some(peer) };
            let request = ChangePeer { change, request };
            let start = &region.start_key;
            let (response, _) = self.requests.send(operation, start, &request).await?;
            check_error(response.error)?;
            let nothing = || Cause::Malformed("the region after the change is missing".to_owned());
            response.region.ok_or_else(nothing)
        };
        self.requests.run(name, attempt).await
    }

    /// Collects the [`Losses`] from every region's leader, because the scheduler learns of a recovery only later.
    pub async fn losses(&self) -> Result<Losses> {
        self.losses_between(Bytes::new(), b"").await
    }

    /// Like [`losses`](Self::losses), for the regions that overlap a range. Its bounds are encoded as those of regions are.
    pub async fn losses_between(&self, mut start: Bytes, end: &[u8]) -> Result<Losses> {
        let mut losses = Losses::default();
        // For each region counted so far, the sum before it was added.
        let mut sums = BTreeMap::new();
        loop {
            let count = async |operation: &mut Operation| {
                let request = CountRangeDeletesRequest::default();
                let (response, region) = self.requests.send(operation, &start, &request).await?;
                check_error(response.error)?;
                Ok((response.range_deletes, response.range_deleted_at, region))
            };
            let (count, deleted_at, region) =
                self.requests.run("look for lost keys", count).await?;
            // After a merge, a region is visited twice, and its second count includes the first.
            let before = *sums.entry(region.id).or_insert(losses.range_deletes);
            losses.range_deletes = before + count;
            losses.range_deleted_at = losses.range_deleted_at.max(deleted_at);
            losses.recovery = region.epoch().generation().max(losses.recovery);
            if proto::region::ends_within(end, &region.end_key) {
                return Ok(losses);
            }
            start = region.end_key.clone();
        }
    }

    /// Makes every replica of a region compute a hash of its data at the same log entry, and returns the hashes.
    /// Replicas with equal hashes have equal data. `start` is the region's start key, as regions encode it. This
    /// function skips the stores in `unresponsive`, and adds the stores that do not respond.
    pub async fn hash_replicas(
        &self,
        start: &[u8],
        unresponsive: &mut BTreeSet<StoreId>,
    ) -> Result<Hashed> {
        let propose = async |operation: &mut Operation| {
            let request = ComputeHashRequest { context: None };
            let (response, region) = self.requests.send(operation, start, &request).await?;
            check_error(response.error)?;
            let region = Region::clone(&region);
            let replicas = region.peers.iter().map(|peer| (*peer, None)).collect();
            Ok(Hashed { region, index: response.index, replicas })
        };
        let mut hashed = self.requests.run("compare the replicas", propose).await?;
        self.collect_hashes(&mut hashed, unresponsive).await;
        Ok(hashed)
    }

    /// Waits for the hashes as long as one of them makes progress, because a large region on a slow disk may take minutes.
    /// Some hashes never come: a replica that is created from a snapshot now does not apply the log entry.
    async fn collect_hashes(&self, hashed: &mut Hashed, unresponsive: &mut BTreeSet<StoreId>) {
        let clock = &self.requests.clock;
        let patience = self.requests.config.operation_total / 2;
        let mut deadline = clock.now() + patience;
        let mut pause = HASH_PAUSE_MIN;
        let mut progress = BTreeMap::new();
        // These stores respond, but have no replica of this region yet, or their replica has changed since.
        let mut lacking = BTreeSet::new();
        loop {
            for peer in hashed.missing().collect::<Vec<_>>() {
                let store = peer.on_store();
                if unresponsive.contains(&store) || lacking.contains(&store) {
                    continue;
                }
                match self.try_region_state(store, hashed.region.region_id()).await {
                    Ok(state) if hashed.record(peer, &state) => {
                        let before = progress.insert(store, state.hash_progress);
                        if state.hash_progress > before.unwrap_or(0) {
                            deadline = clock.now() + patience;
                        }
                    }
                    Ok(_) | Err(Failure::RegionNotFound) => drop(lacking.insert(store)),
                    Err(Failure::Busy(_)) => {}
                    Err(_) => drop(unresponsive.insert(store)),
                }
            }
            let skipped = &*unresponsive | &lacking;
            let is_complete = hashed.missing().all(|peer| skipped.contains(&peer.on_store()));
            if is_complete || clock.now() > deadline {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(HASH_PAUSE_MAX);
        }
    }

    /// Like [`hash_replicas`](Self::hash_replicas), but tries a second time unless the replicas are equal. The region may
    /// change meanwhile, and a store that replays its log after a power cut may differ for a moment.
    pub async fn compare_replicas(
        &self,
        start: &[u8],
        unresponsive: &mut BTreeSet<StoreId>,
    ) -> Result<Hashed> {
        let hashed = self.hash_replicas(start, unresponsive).await?;
        let has_skipped = hashed.missing().any(|peer| !unresponsive.contains(&peer.on_store()));
        if has_skipped || hashed.differs() {
            return self.hash_replicas(start, unresponsive).await;
        }
        Ok(hashed)
    }

    /// Returns the state of a region on one store. Does not retry, because callers also use it to detect an
    /// unresponsive store.
    pub async fn region_state(
        &self,
        store: StoreId,
        region: RegionId,
    ) -> Result<RegionStateResponse> {
        let state = self.try_region_state(store, region).await;
        state.map_err(|failure| error("get the region state", at(store), &failure))
    }

    /// Returns whether a store responds, even with an error. The client tries only once.
    pub async fn responds(&self, store: StoreId) -> bool {
        match self.try_region_state(store, RegionId::INVALID).await {
            Err(Failure::Unreachable(_) | Failure::NoResponse(_) | Failure::NotLocated(_)) => false,
            Ok(_) | Err(_) => true,
        }
    }

    /// Returns the Raft state of a region on one store. The client tries only once.
    pub async fn raft_state(&self, store: StoreId, region: RegionId) -> Result<RaftStateResponse> {
        let request = RaftStateRequest { region_id: region.get(), ..Default::default() };
        self.ask_raft_state(store, request).await
    }

    /// Like [`raft_state`](Self::raft_state), and also returns the sent Raft messages with sequence numbers above
    /// `after`. The store starts recording messages at the first such request.
    pub async fn raft_messages(
        &self,
        store: StoreId,
        region: RegionId,
        after: u64,
    ) -> Result<RaftStateResponse> {
        let request = RaftStateRequest {
            region_id: region.get(),
            with_messages: true,
            messages_after: after,
        };
        self.ask_raft_state(store, request).await
    }

    async fn ask_raft_state(
        &self,
        store: StoreId,
        request: RaftStateRequest,
    ) -> Result<RaftStateResponse> {
        let ask = self
            .network()
            .call_store(store, |mut stub| async move { stub.ext.raft_state(request).await });
        let state = ask
            .await
            .and_then(|mut state| check_region_error(state.region_error.take()).map(|()| state));
        state.map_err(|failure| error("get the Raft state", at(store), &failure))
    }

    /// Returns how many reads and writes a store has executed since it started. The client tries only once.
    pub async fn store_load(&self, store: StoreId) -> Result<StoreLoadResponse> {
        let ask = self.network().call_store(store, |mut stub| async move {
            stub.ext.store_load(StoreLoadRequest {}).await
        });
        ask.await.map_err(|failure| error("get the store load", at(store), &failure))
    }

    async fn try_region_state(
        &self,
        store: StoreId,
        region: RegionId,
    ) -> Result<RegionStateResponse, Failure> {
        let request = RegionStateRequest { region_id: region.get() };
        let ask = self
            .network()
            .call_store(store, |mut stub| async move { stub.ext.region_state(request).await });
        let mut state = ask.await?;
        check_region_error(state.region_error.take())?;
        Ok(state)
    }
}

/// The hashes of the replicas of a region.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hashed {
    /// The region.
    pub region: Region,
    /// The index of the log entry.
    pub index: u64,
    /// The hash of each peer, or `None` if the peer did not report it in time.
    pub replicas: Vec<(Peer, Option<ReplicaHash>)>,
}

impl Hashed {
    /// Records the hash that a peer reports. Returns `false` if the hash belongs to a later epoch of the region.
    ///
    /// A store keeps only the last hash of a region. So if somebody else has requested a later one, the comparison moves to
    /// that entry, which all replicas hash as well.
    fn record(&mut self, peer: Peer, state: &RegionStateResponse) -> bool {
        if state.hash_index > self.index {
            if state.region.as_ref().map(Region::epoch) != Some(self.region.epoch()) {
                return false;
            }
            self.index = state.hash_index;
            self.replicas.iter_mut().for_each(|(_, hash)| *hash = None);
        }
        if let Some((_, hash)) = self.replicas.iter_mut().find(|(it, _)| *it == peer) {
            *hash = state.replica_hash(self.index);
        }
        true
    }

    /// Returns the peers that have read all their data, with their hashes.
    pub fn readable(&self) -> impl Iterator<Item = (Peer, u64)> {
        self.replicas.iter().filter_map(|(peer, hash)| match (*hash)? {
            ReplicaHash::Computed(hash) => Some((*peer, hash)),
            ReplicaHash::Corrupt | ReplicaHash::ReadError => None,
        })
    }

    /// Returns whether two readable replicas have different data.
    pub fn differs(&self) -> bool {
        self.readable().map(|(_, hash)| hash).collect::<BTreeSet<_>>().len() > 1
    }

    /// Returns the peers whose hash has not arrived.
    pub fn missing(&self) -> impl Iterator<Item = Peer> {
        self.peers_with(None)
    }

    /// Says what each replica of a region that differs has.
    pub fn describe(&self) -> String {
        let replica = |(peer, hash): &(Peer, Option<ReplicaHash>)| match hash {
            Some(ReplicaHash::Corrupt | ReplicaHash::ReadError) => {
                format!("store {} cannot read its data", peer.store_id)
            }
            Some(ReplicaHash::Computed(hash)) => {
                let records = hash & u64::from(u32::MAX);
                format!(
                    "store {} has {records} records (checksum {:08x})",
                    peer.store_id,
                    hash >> 32
                )
            }
            None => format!("store {} has not responded", peer.store_id),
        };
        let replicas: Vec<_> = self.replicas.iter().map(replica).collect();
        format!(
            "region {} differs at entry {}: {}",
            self.region.id,
            self.index,
            replicas.join(", ")
        )
    }

    /// Returns the result for the scheduler, unless a missing or unreadable replica may hide a difference.
    pub fn comparison(&self) -> Option<Comparison> {
        let is_complete = self.readable().count() == self.replicas.len();
        (is_complete || self.differs()).then(|| Comparison {
            start_key: self.region.start_key.clone(),
            end_key: self.region.end_key.clone(),
            difference: if self.differs() { self.describe() } else { String::new() },
        })
    }

    /// Returns the peers that have failed to read their data.
    pub fn unreadable(&self) -> impl Iterator<Item = Peer> {
        self.corrupt().chain(self.peers_with(Some(ReplicaHash::ReadError)))
    }

    /// Returns the peers that will never be able to read their data.
    pub fn corrupt(&self) -> impl Iterator<Item = Peer> {
        self.peers_with(Some(ReplicaHash::Corrupt))
    }

    fn peers_with(&self, wanted: Option<ReplicaHash>) -> impl Iterator<Item = Peer> {
        self.replicas.iter().filter(move |(_, hash)| *hash == wanted).map(|(peer, _)| *peer)
    }
}

/// How many times the client checks for the new leader before it sends the command again.
const CHECKS: u32 = 8;

/// The shortest and the longest pause before the client asks again for the missing hashes.
const HASH_PAUSE_MIN: Duration = Duration::from_millis(2);
const HASH_PAUSE_MAX: Duration = Duration::from_millis(250);

fn at(store: StoreId) -> String {
    format!("store {store}")
}

/// Returns the error for a single failed attempt.
fn error(operation: &'static str, target: impl Into<String>, failure: &Failure) -> Error {
    let mut attempts = Attempts::default();
    attempts.add(target, failure.to_string());
    let cause = match failure {
        Failure::RegionNotFound => Cause::NotFound(failure.to_string()),
        Failure::Corrupt(_) => Cause::Corrupt,
        Failure::Rejected(text) => Cause::Rejected(text.clone()),
        Failure::NotLeader { .. }
        | Failure::KeyNotInRegion
        | Failure::EpochNotMatch { .. }
        | Failure::StaleCommand
        | Failure::StoreNotMatch
        | Failure::Overloaded
        | Failure::Busy(_)
        | Failure::Unreachable(_)
        | Failure::NoResponse(_)
        | Failure::CorruptBlock(_)
        | Failure::NotLocated(_) => Cause::Exhausted,
    };
    Error::new(operation, cause, attempts)
}
