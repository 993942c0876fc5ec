//! A client that uses a cluster as TinySQL does: its requests, its cache of regions, and its reaction to errors.
//!
//! | error of a region | change of the cache | next step |
//! |---|---|---|
//! | not the leader, and the leader is known | use this leader; remove the region if it has no such peer | retry |
//! | not the leader | use the next peer | retry |
//! | wrong store, or stale command | none | retry immediately |
//! | epoch not match, with the current regions | add them, with the responding store as leader | group the keys again |
//! | any other error | remove the region | ask the scheduler |
//! | a failed request | remove all regions that this store leads | ask the scheduler |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{
    BatchRollbackRequest, CheckTxnStatusRequest, CommitRequest, Context, GetRequest, KeyError,
    LockInfo, Mutation, Op, PrewriteRequest, ResolveLockRequest, ScanRequest,
};
use proto::metapb::{Peer, Region};
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{
    GetMembersRequest, GetRegionRequest, GetStoreRequest, RequestHeader, TsoRequest, TsoResponse,
};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use proto::{coprocessor, errorpb};
use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status, Streaming};

pub(crate) type Stub = TinyKvClient<Channel>;

/// The maximum number of attempts. TinySQL limits the total time instead.
const ATTEMPTS_MAX: u32 = 300;

/// The number of bits for the logical part of a timestamp.
const LOGICAL_BITS: u32 = 18;

/// A request to a region.
pub(crate) trait RegionRequest: Clone {
    type Response;
    fn address(&mut self, context: Context);
    async fn send(self, stub: Stub) -> Result<Response<Self::Response>, Status>;
    fn region_error(response: &Self::Response) -> Option<&errorpb::Error>;
}

macro_rules! calls {
    ($($request:ty => $response:ty: $stub:ident;)+) => {
        $(impl RegionRequest for $request {
            type Response = $response;

            fn address(&mut self, context: Context) {
                self.context = Some(context);
            }

            async fn send(self, mut stub: Stub) -> Result<Response<Self::Response>, Status> {
                stub.$stub(self).await
            }

            fn region_error(response: &Self::Response) -> Option<&errorpb::Error> {
                response.region_error.as_deref()
            }
        })+
    };
}

calls! {
    GetRequest => proto::kvrpcpb::GetResponse: kv_get;
    ScanRequest => proto::kvrpcpb::ScanResponse: kv_scan;
    PrewriteRequest => proto::kvrpcpb::PrewriteResponse: kv_prewrite;
    CommitRequest => proto::kvrpcpb::CommitResponse: kv_commit;
    BatchRollbackRequest => proto::kvrpcpb::BatchRollbackResponse: kv_batch_rollback;
    CheckTxnStatusRequest => proto::kvrpcpb::CheckTxnStatusResponse: kv_check_txn_status;
    ResolveLockRequest => proto::kvrpcpb::ResolveLockResponse: kv_resolve_lock;
    coprocessor::Request => coprocessor::Response: coprocessor;
}

/// A region in TinySQL's cache. `start` and `end` are user keys.
#[derive(Clone, Debug)]
pub(crate) struct CachedRegion {
    pub(crate) region: Region,
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    /// The index of the peer that gets the requests.
    peer: usize,
}

impl CachedRegion {
    /// Panics if a boundary is not a complete key, because TinySQL rejects such a region.
    fn new(region: Region, leader_store: Option<u64>) -> Self {
        assert!(!region.peers.is_empty(), "TinySQL fails without peers: {region:?}");
        let start = decoded(&region.start_key);
        let end = decoded(&region.end_key);
        let is_leader = |peer: &Peer| Some(peer.store_id) == leader_store;
        let peer = region.peers.iter().position(is_leader).unwrap_or(0);
        CachedRegion { region, start, end, peer }
    }

    pub(crate) fn peer(&self) -> Peer {
        self.region.peers[self.peer]
    }

    pub(crate) fn context(&self) -> Context {
        Context {
            region_id: self.region.id,
            region_epoch: self.region.region_epoch,
            peer: Some(self.peer()),
            ..Context::default()
        }
    }

    fn has(&self, key: &[u8]) -> bool {
        *key >= self.start[..] && (self.end.is_empty() || *key < self.end[..])
    }
}

/// A TinySQL server.
pub(crate) struct TinySql {
    pub(crate) channel: Channel,
    pub(crate) header: Option<RequestHeader>,
    timestamps: (mpsc::Sender<TsoRequest>, Streaming<TsoResponse>),
    stubs: BTreeMap<u64, Stub>,
    /// The cached regions by their start keys.
    regions: BTreeMap<Bytes, CachedRegion>,
}

impl TinySql {
    /// Connects in the same steps as TinySQL, up to the first timestamp.
    pub(crate) async fn connect(address: &str) -> Self {
        let channel = dial(address).await.expect("the scheduler listens");
        let mut members = SchedulerClient::new(channel.clone());
        // TinySQL sends this request twice. It has no header, because TinySQL does not know the cluster yet.
        let first = members.get_members(GetMembersRequest::default()).await.expect("members");
        let cluster_id = first.into_inner().header.expect("a header").cluster_id;
        let second = members.get_members(GetMembersRequest::default()).await.expect("members");
        let second = second.into_inner();
        let leader =
            second.leader.as_ref().expect("TinySQL would repeat the request without a leader");
        let url = leader.client_urls.first().expect("an address").clone();
        let host = url.strip_prefix("http://").expect("without a scheme the host is not found");
        assert!(second.members.iter().all(|member| !member.client_urls.is_empty()), "{second:?}");
        let channel = dial(host).await.expect("the leader listens on its client URL");
        let timestamps = open(&channel).await;
        let header = Some(RequestHeader { cluster_id });
        let stubs = BTreeMap::new();
        let regions = BTreeMap::new();
        let mut sql = TinySql { channel, header, timestamps, stubs, regions };
        sql.timestamp().await;
        sql
    }

    pub(crate) fn scheduler(&self) -> SchedulerClient<Channel> {
        SchedulerClient::new(self.channel.clone())
    }

    /// Requests timestamps, and returns the largest. Opens a new stream if the old one breaks.
    pub(crate) async fn timestamps(&mut self, count: u32) -> u64 {
        for _ in 0..ATTEMPTS_MAX {
            if let Some(response) = self.batch(count).await {
                assert_eq!(response.count, count, "all waiting statements would fail");
                let last = response.timestamp.expect("a timestamp");
                assert!(last.logical + 1 >= i64::from(count) && last.logical < 1 << LOGICAL_BITS);
                let physical = last.physical.unsigned_abs();
                let logical = last.logical.unsigned_abs();
                return (physical << LOGICAL_BITS) + logical;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
            if let Ok(Ok(timestamps)) =
                tokio::time::timeout(Duration::from_secs(1), try_open(&self.channel)).await
            {
                self.timestamps = timestamps;
            }
        }
        panic!("there are no timestamps");
    }

    async fn batch(&mut self, count: u32) -> Option<TsoResponse> {
        let (sender, responses) = &mut self.timestamps;
        sender.send(TsoRequest { header: self.header, count }).await.ok()?;
        let response = tokio::time::timeout(Duration::from_secs(3), responses.message()).await;
        response.ok()?.ok()?
    }

    pub(crate) async fn timestamp(&mut self) -> u64 {
        self.timestamps(1).await
    }

    /// Returns the region of a key, from the cache or from the scheduler.
    pub(crate) async fn locate(&mut self, key: &[u8]) -> CachedRegion {
        let before = self.regions.range(..=Bytes::copy_from_slice(key)).next_back();
        if let Some((_, known)) = before.filter(|(_, known)| known.has(key)) {
            return known.clone();
        }
        for _ in 0..ATTEMPTS_MAX {
            let request = GetRegionRequest { header: self.header, region_key: encoded(key) };
            let response = self.scheduler().get_region(request).await;
            if let Ok(response) = response.map(Response::into_inner)
                && let Some(region) = response.region
            {
                let known = CachedRegion::new(region, response.leader.map(|peer| peer.store_id));
                assert!(known.has(key), "the request would go to the wrong region: {known:?}");
                self.remember(known.clone());
                return known;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        panic!("the scheduler does not know the region of the key");
    }

    fn remember(&mut self, known: CachedRegion) {
        self.regions.retain(|_, other| {
            let is_before = !other.end.is_empty() && other.end <= known.start;
            let is_after = !known.end.is_empty() && known.end <= other.start;
            is_before || is_after
        });
        self.regions.insert(known.start.clone(), known);
    }

    /// Clears the cache, as TinySQL does after ten minutes without a request.
    pub(crate) fn forget_regions(&mut self) {
        self.regions.clear();
    }

    /// Returns a connection to a store. The scheduler provides the address.
    pub(crate) async fn stub(&mut self, store_id: u64) -> Option<Stub> {
        if let Some(stub) = self.stubs.get(&store_id) {
            return Some(stub.clone());
        }
        let request = GetStoreRequest { header: self.header, store_id };
        let store = self.scheduler().get_store(request).await.ok()?.into_inner().store?;
        let stub = TinyKvClient::new(dial(&store.address).await?);
        // TinySQL accepts responses of any size.
        let stub = stub.max_decoding_message_size(usize::MAX);
        self.stubs.insert(store_id, stub.clone());
        Some(stub)
    }

    /// Sends a request to the region of a key until it succeeds. Returns the response and the region.
    pub(crate) async fn ask<C: RegionRequest>(
        &mut self,
        key: &[u8],
        call: C,
    ) -> (C::Response, CachedRegion) {
        let mut reasons = Vec::new();
        for attempt in 0..ATTEMPTS_MAX {
            let known = self.locate(key).await;
            let store = known.peer().store_id;
            let mut call = call.clone();
            call.address(known.context());
            let response = match self.stub(store).await {
                Some(stub) => call.send(stub).await.map_err(|status| status.to_string()),
                None => Err("the store does not listen".to_owned()),
            };
            match response {
                Ok(response) => match C::region_error(response.get_ref()) {
                    None => return (response.into_inner(), known),
                    Some(error) => {
                        reasons.push(format!("store {store}: {error:?}"));
                        self.handle_error(&known, error);
                    }
                },
                Err(status) => {
                    reasons.push(format!("store {store}: {status}"));
                    self.stubs.remove(&store);
                    self.regions.retain(|_, known| known.peer().store_id != store);
                }
            }
            let pause = Duration::from_millis(2 << attempt.min(6));
            tokio::time::sleep(pause).await;
        }
        panic!(
            "no region serves: {}",
            reasons.split_off(reasons.len().saturating_sub(9)).join("\n")
        );
    }

    /// Updates the cache after an error of a region.
    pub(crate) fn handle_error(&mut self, asked: &CachedRegion, error: &errorpb::Error) {
        if error.store_not_match.is_some() || error.stale_command.is_some() {
            return;
        }
        if let Some(not_leader) = &error.not_leader {
            let Some(known) = self.regions.get_mut(&asked.start) else { return };
            let Some(leader) = not_leader.leader else {
                known.peer = (known.peer + 1) % known.region.peers.len();
                return;
            };
            let is_leader = |peer: &Peer| peer.store_id == leader.store_id;
            match known.region.peers.iter().position(is_leader) {
                Some(peer) => known.peer = peer,
                None => drop(self.regions.remove(&asked.start)),
            }
            return;
        }
        self.regions.remove(&asked.start);
        if let Some(changed) = &error.epoch_not_match {
            let store = Some(asked.peer().store_id);
            for region in &changed.current_regions {
                self.remember(CachedRegion::new(region.clone(), store));
            }
        }
    }
}

impl TinySql {
    /// Reads a key, and resolves the locks that it finds.
    pub(crate) async fn get(&mut self, key: &[u8], version: u64) -> Bytes {
        for _ in 0..ATTEMPTS_MAX {
            let request =
                GetRequest { key: Bytes::copy_from_slice(key), version, ..GetRequest::default() };
            let (response, _) = self.ask(key, request).await;
            let Some(error) = response.error else { return response.value };
            let lock = error.locked.expect("any other error ends the statement");
            self.resolve_lock(&lock).await;
        }
        panic!("the lock is never resolved");
    }

    /// Checks the primary key of a lock's transaction, and resolves the lock if the transaction has ended.
    pub(crate) async fn resolve_lock(&mut self, lock: &LockInfo) {
        let request = CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            current_ts: self.timestamp().await,
            ..CheckTxnStatusRequest::default()
        };
        let (status, _) = self.ask(&lock.primary_lock, request).await;
        if status.lock_ttl > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            return;
        }
        let resolve = ResolveLockRequest {
            start_version: lock.lock_version,
            commit_version: status.commit_version,
            ..ResolveLockRequest::default()
        };
        let (resolved, _) = self.ask(&lock.key, resolve).await;
        assert_eq!(resolved.error, None, "this ends the statement");
    }

    /// Groups mutations by the regions of their keys, with at most about 16 KiB in each group.
    async fn grouped(&mut self, mutations: &[Mutation]) -> Vec<Vec<Mutation>> {
        let mut groups: Vec<(u64, usize, Vec<Mutation>)> = Vec::new();
        for mutation in mutations {
            let region = self.locate(&mutation.key).await.region.id;
            let size = mutation.key.len() + mutation.value.len();
            match groups.iter_mut().find(|group| group.0 == region && group.1 < 16 << 10) {
                Some(group) => {
                    group.1 += size;
                    group.2.push(mutation.clone());
                }
                None => groups.push((region, size, vec![mutation.clone()])),
            }
        }
        groups.into_iter().map(|(_, _, mutations)| mutations).collect()
    }

    /// Writes all mutations in a transaction. Returns the commit timestamp, or the first error.
    pub(crate) async fn commit(&mut self, mutations: &[Mutation]) -> Result<u64, KeyError> {
        let start_version = self.timestamp().await;
        self.commit_since(start_version, mutations).await
    }

    /// Writes mutations in a transaction that began earlier.
    pub(crate) async fn commit_since(
        &mut self,
        start_version: u64,
        mutations: &[Mutation],
    ) -> Result<u64, KeyError> {
        let primary =
            mutations.iter().map(|mutation| &mutation.key).min().expect("at least one mutation");
        let mut waiting = vec![mutations.to_vec()];
        while let Some(group) = waiting.pop() {
            let parts = self.grouped(&group).await;
            if parts.len() > 1 {
                waiting.extend(parts);
                continue;
            }
            let request = PrewriteRequest {
                mutations: group.clone(),
                primary_lock: primary.clone(),
                start_version,
                lock_ttl: 3000,
                ..PrewriteRequest::default()
            };
            let (response, _) = self.ask(&group[0].key, request).await;
            if !response.errors.is_empty() {
                waiting.push(group);
            }
            for error in response.errors {
                match &error.locked {
                    Some(lock) => self.resolve_lock(lock).await,
                    None => return Err(error),
                }
            }
        }
        let commit_version = self.timestamp().await;
        assert!(commit_version > start_version, "TinySQL would stop here");
        let mut groups = self.grouped(mutations).await;
        groups.sort_by_key(|group| !group.iter().any(|mutation| mutation.key == primary));
        for group in groups {
            let keys: Vec<Bytes> = group.iter().map(|mutation| mutation.key.clone()).collect();
            let first = keys[0].clone();
            let request =
                CommitRequest { start_version, keys, commit_version, ..CommitRequest::default() };
            let (response, _) = self.ask(&first, request).await;
            if let Some(error) = response.error {
                return Err(*error);
            }
        }
        Ok(commit_version)
    }

    /// Returns all rows from a key on. TinySQL reads them in pages, which end at the end of a region.
    pub(crate) async fn scan(&mut self, start: &[u8], version: u64) -> Vec<(Bytes, Bytes)> {
        const PAGE: u32 = 256;
        let mut found = Vec::new();
        let mut next = Bytes::copy_from_slice(start);
        loop {
            let request =
                ScanRequest { start_key: next.clone(), limit: PAGE, version, ..Default::default() };
            let (response, known) = self.ask(&next, request).await;
            let is_full = response.pairs.len() == PAGE as usize;
            for pair in response.pairs {
                let key = pair.error.as_ref().map_or(pair.key, |error| {
                    error.locked.as_ref().expect("any other error ends the scan").key.clone()
                });
                let value = match pair.error {
                    None => pair.value,
                    Some(_) => Box::pin(self.get(&key, version)).await,
                };
                next = [&key[..], &[0]].concat().into();
                if !value.is_empty() {
                    found.push((key, value));
                }
            }
            if is_full {
                continue;
            }
            if known.end.is_empty() {
                return found;
            }
            next = known.end;
        }
    }
}

/// Connects to an address without a scheme, as TinySQL gets it.
pub(crate) async fn dial(address: &str) -> Option<Channel> {
    assert!(!address.contains('/'), "TinySQL uses the address as it is: {address}");
    let endpoint = Endpoint::try_from(format!("http://{address}")).expect("an address");
    endpoint.connect_timeout(Duration::from_secs(3)).connect().await.ok()
}

type Timestamps = (mpsc::Sender<TsoRequest>, Streaming<TsoResponse>);

async fn open(channel: &Channel) -> Timestamps {
    try_open(channel).await.expect("a stream of timestamps is accepted at once")
}

async fn try_open(channel: &Channel) -> Result<Timestamps, Status> {
    let (sender, receiver) = mpsc::channel(1);
    let mut stub = SchedulerClient::new(channel.clone());
    Ok((sender, stub.tso(ReceiverStream::new(receiver)).await?.into_inner()))
}

/// Encodes a user key as the boundaries of regions are encoded.
pub(crate) fn encoded(key: &[u8]) -> Bytes {
    let mut out = Vec::new();
    if !key.is_empty() {
        codec::bytes::encode(&mut out, key);
    }
    out.into()
}

fn decoded(boundary: &[u8]) -> Bytes {
    if boundary.is_empty() {
        return Bytes::new();
    }
    let mut rest = boundary;
    let key = codec::bytes::decode(&mut rest).expect("a boundary is a whole key");
    assert!(rest.is_empty(), "a boundary is a key without a timestamp");
    key.into()
}

/// Returns a mutation that writes a value.
pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Mutation {
    Mutation { op: Op::Put.into(), key: key.into(), value: value.into() }
}
