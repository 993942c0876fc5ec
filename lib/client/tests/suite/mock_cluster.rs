//! A mock cluster in the process of the test, with real sockets. All stores share the [`Data`].
//!
//! The stores check requests as real ones do: the leader, the epoch, and the range of the keys. A test
//! transfers leaders, splits regions, and chooses how the next requests fail.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use proto::kvrpcpb::{Context, LockInfo};
use proto::metapb::{Peer, Region, RegionEpoch, Store};
use proto::tikvpb::ScanLockRequest;
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::tikv_server::TikvServer;
use proto::{Timestamp, errorpb};
use rpc::keys::encode;
use rpc::{Rpc, SchedulerClient};
use storage::{Kv, Limits, Standalone};
use tinykv_client::{Client, Config};
use tokio::net::TcpListener;
use tokio::sync::{broadcast, watch};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Status};
use util::Rng;
use util::clock::SystemClock;

use crate::data::{Data, Handlers, now_ms};
use crate::streams::Ending;

/// How a request fails.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// The response has this region error.
    Reject(Box<errorpb::Error>),
    /// The request ends with this status, and is not executed.
    Fail(Code),
    /// The request is executed, and its response is lost.
    LoseResponse,
    /// The request is not executed, and gets no response.
    NoResponse,
    /// The request waits for [`MockCluster::release`].
    Hold,
}

/// A region and the store of its leader.
#[derive(Clone, Debug)]
pub(crate) struct RegionWithLeader {
    pub(crate) region: Region,
    pub(crate) leader: u64,
}

/// The state of the cluster.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) regions: Vec<RegionWithLeader>,
    /// The regions that the scheduler returns; `None` for the current ones.
    pub(crate) stale_regions: Option<Vec<RegionWithLeader>>,
    pub(crate) stores: Vec<Store>,
    /// Each region as it was when a request was admitted, by id and version.
    admitted: BTreeMap<(u64, u64), Region>,
    /// Whether the stores commit only in two phases.
    pub(crate) declines_one_phase: bool,
    /// Whether writes are executed, and then fail with an unknown outcome.
    pub(crate) fails_after_writes: bool,
    /// The last request of each name.
    pub(crate) last: BTreeMap<&'static str, AnyRequest>,
    /// The failures of the next requests, by the name of the request.
    pub(crate) faults: BTreeMap<&'static str, VecDeque<Fault>>,
    /// All requests, by name and store.
    pub(crate) calls: Vec<(&'static str, u64)>,
    /// One in this many requests fails at random; zero disables that.
    pub(crate) chaos: u64,
    /// Whether the stores do not support batch streams.
    pub(crate) has_no_streams: bool,
    rng: Option<Rng>,
    /// The newest timestamp.
    latest: Timestamp,
    next_id: u64,
}

/// The cluster.
#[derive(Clone)]
pub(crate) struct MockCluster {
    state: Arc<Mutex<State>>,
    data: Arc<Data>,
    handlers: Arc<Mutex<Handlers>>,
    address: String,
    released: watch::Sender<bool>,
    endings: broadcast::Sender<Ending>,
}

impl MockCluster {
    /// Starts a cluster with one region, which has a peer on every store. The first store leads it.
    pub(crate) async fn start(stores: u64) -> Self {
        let scheduler = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = scheduler.local_addr().expect("it is bound").to_string();
        let released = watch::Sender::new(false);
        let endings = broadcast::Sender::new(4);
        let state = Arc::default();
        let data = Arc::new(Data { all: Standalone::in_memory(), state: Arc::clone(&state) });
        let handlers = Arc::new(Mutex::new(Handlers::start(&data, Limits::default())));
        let cluster = MockCluster { state, data, handlers, address, released, endings };
        for id in 1..=stores {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
            let address = listener.local_addr().expect("it is bound").to_string();
            cluster.state().stores.push(Store { id, address, ..Store::default() });
            let service = crate::services::StoreService { cluster: cluster.clone(), id };
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            let server = Server::builder().add_service(TikvServer::new(service));
            tokio::spawn(server.serve_with_incoming(incoming));
        }
        let service = crate::services::SchedulerService { cluster: cluster.clone() };
        let incoming = TcpIncoming::from(scheduler).with_nodelay(Some(true));
        let server = Server::builder().add_service(service.into_server());
        tokio::spawn(server.serve_with_incoming(incoming));
        let peers = (1..=stores).map(|store_id| Peer { id: 100 + store_id, store_id }).collect();
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
        let region = Region { id: 1, region_epoch, peers, ..Region::default() };
        {
            let mut state = cluster.state();
            state.regions.push(RegionWithLeader { region, leader: 1 });
            state.next_id = 2;
            state.rng = Some(Rng::new(1));
        }
        cluster
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_with(crate::config()).await
    }

    pub(crate) async fn client_with(&self, config: Config) -> Client {
        let rng = Rng::new(7);
        let address = [self.address()];
        let connected = SchedulerClient::connect(&address, config.clone(), rng.fork("a"));
        let scheduler = connected.await.expect("the scheduler is running");
        Client::new(scheduler, config, Arc::new(SystemClock), rng)
    }

    /// Adds a failure for a later request of this name.
    pub(crate) fn fault(&self, call: &'static str, fault: Fault) {
        self.state().faults.entry(call).or_default().push_back(fault);
    }

    /// Returns the number of requests of this name.
    pub(crate) fn count(&self, call: &str) -> usize {
        self.state().calls.iter().filter(|(name, _)| *name == call).count()
    }

    /// Returns the stores that received this RPC, in order.
    pub(crate) fn asked(&self, call: &str) -> Vec<u64> {
        let state = self.state();
        state.calls.iter().filter(|(name, _)| *name == call).map(|(_, store)| *store).collect()
    }

    /// Splits a region at an encoded key.
    pub(crate) fn split(&self, key: Bytes) {
        self.state().split(key);
    }

    /// Transfers the leader of a region to another store.
    pub(crate) fn lead(&self, key: &[u8], store: u64) {
        self.state().region_mut(key).leader = store;
    }

    /// Freezes the scheduler's region metadata, so that it becomes stale after later changes.
    pub(crate) fn freeze_scheduler_regions(&self) {
        let mut state = self.state();
        state.stale_regions = Some(state.regions.clone());
    }

    /// Lets all waiting requests continue.
    pub(crate) fn release(&self) {
        self.released.send_replace(true);
    }

    /// Ends all open streams.
    pub(crate) fn end_streams(&self, ending: Ending) {
        self.endings.send(ending).expect("a stream is open");
    }

    /// Returns a receiver for the ends of streams.
    pub(crate) fn endings(&self) -> broadcast::Receiver<Ending> {
        self.endings.subscribe()
    }

    /// Returns the layer below the handlers.
    pub(crate) fn kv(&self) -> Arc<Kv> {
        Arc::clone(&self.handlers.lock().kv)
    }

    /// Restarts the handlers with this limit on the size of a response.
    pub(crate) fn limit_responses(&self, response_bytes: usize) {
        let limits = Limits { response_bytes, ..Limits::default() };
        *self.handlers.lock() = Handlers::start(&self.data, limits);
    }

    /// Executes a request of the test itself, which may have keys of all regions.
    pub(crate) async fn execute<R: Rpc>(&self, request: R) -> R::Response {
        let request = request.into_batch().expect("it can be batched");
        R::from_batch(self.respond(request).await).expect("the request is valid")
    }

    /// Executes the last request of this name once more, as if it had arrived late.
    pub(crate) async fn replay(&self, call: &str) -> AnyResponse {
        let request = self.state().last[call].clone();
        self.respond(request).await
    }

    /// Returns all locks, including the pessimistic ones.
    pub(crate) async fn locks(&self) -> Vec<LockInfo> {
        let all = ScanLockRequest {
            max_version: u64::MAX,
            with_pessimistic_locks: true,
            ..ScanLockRequest::default()
        };
        self.execute(all).await.locks
    }

    async fn respond(&self, mut request: AnyRequest) -> AnyResponse {
        if let AnyRequest::Prewrite(prewrite) = &mut request {
            prewrite.try_one_pc &= !self.state().declines_one_phase;
            // Its recovery would add requests to those that the tests count. The simulated bank covers it.
            prewrite.use_async_commit = false;
            prewrite.secondaries.clear();
        }
        let service = Arc::clone(&self.handlers.lock().service);
        Box::pin(service.respond(request)).await
    }

    /// Serves a request of the client, unless it fails or its region rejects it.
    pub(crate) async fn serve<R: Rpc>(
        &self,
        call: &'static str,
        store: u64,
        context: &Context,
        request: R,
    ) -> Result<Result<R::Response, Box<errorpb::Error>>, Status> {
        let request = request.into_batch().expect("it can be batched");
        let fault = {
            let mut state = self.state();
            state.calls.push((call, store));
            state.last.insert(call, request.clone());
            match state.faults.get_mut(call).and_then(VecDeque::pop_front) {
                Some(fault) => Some(fault),
                None => state.chaos(),
            }
        };
        let loses_response = match fault {
            Some(Fault::Reject(error)) => return Ok(Err(error)),
            Some(Fault::Fail(code)) => return Err(Status::new(code, "injected failure")),
            Some(Fault::NoResponse) => std::future::pending().await,
            Some(Fault::Hold) => {
                let mut released = self.released.subscribe();
                released.wait_for(|released| *released).await.expect("the cluster is running");
                false
            }
            Some(Fault::LoseResponse) => true,
            None => false,
        };
        if let Err(error) = self.state().admit(store, context) {
            return Ok(Err(error));
        }
        let response = self.respond(request).await;
        if loses_response {
            return Err(Status::unavailable("the response was lost"));
        }
        if let AnyResponse::Failure(failure) = response {
            return Err(Status::new(Code::from(failure.code.cast_signed()), failure.message));
        }
        Ok(Ok(R::from_batch(response).expect("a response has the type of its request")))
    }
}

impl State {
    /// Issues increasing timestamps that are close to the current time, and returns the last.
    pub(crate) fn timestamps(&mut self, count: u32) -> Timestamp {
        let before = self.latest.max(Timestamp::from_physical_ms(now_ms()));
        self.latest = Timestamp::new(before.get() + u64::from(count));
        self.latest
    }

    /// Returns the region of an admitted request. A request without a region has all keys.
    pub(crate) fn admitted(&self, context: &Context) -> Region {
        let version = context.region_epoch.unwrap_or_default().version;
        self.admitted.get(&(context.region_id, version)).cloned().unwrap_or_default()
    }

    fn region_mut(&mut self, key: &[u8]) -> &mut RegionWithLeader {
        let has = |found: &&mut RegionWithLeader| found.region.contains(key);
        self.regions.iter_mut().find(has).expect("regions cover everything")
    }

    pub(crate) fn split(&mut self, key: Bytes) {
        let id = self.next_id;
        self.next_id += 1;
        let left = self.region_mut(&key);
        if left.region.start_key == key {
            return;
        }
        let mut right = left.clone();
        right.region.id = id;
        right.region.start_key = key.clone();
        for peer in &mut right.region.peers {
            peer.id = id * 100 + peer.store_id;
        }
        left.region.end_key = key;
        for region in [&mut left.region, &mut right.region] {
            region.region_epoch.as_mut().expect("every region has an epoch").version += 1;
        }
        self.regions.push(right);
    }

    /// Returns a random failure, or changes the cluster at random.
    fn chaos(&mut self) -> Option<Fault> {
        let chaos = self.chaos;
        let rng = self.rng.as_mut()?;
        if chaos == 0 || !rng.chance(1, chaos) {
            return None;
        }
        let kind = rng.below(6);
        let leader = 1 + rng.below(self.stores.len() as u64);
        let key = encode(format!("a{:02}", rng.below(20)).as_bytes());
        match kind {
            0 | 1 => return Some(Fault::LoseResponse),
            2 => return Some(Fault::Fail(Code::Unavailable)),
            3 => {
                let stale = Some(errorpb::StaleCommand {});
                let error = errorpb::Error { stale_command: stale, ..errorpb::Error::default() };
                return Some(Fault::Reject(error.into()));
            }
            4 => self.split(key),
            _ => self.region_mut(&key).leader = leader,
        }
        None
    }

    /// Checks the leader and the epoch of a request, as a store does.
    fn admit(&mut self, store: u64, context: &Context) -> Result<(), Box<errorpb::Error>> {
        let empty = errorpb::Error::default();
        let Some(found) = self.regions.iter().find(|found| found.region.id == context.region_id)
        else {
            let missing = errorpb::RegionNotFound { region_id: context.region_id };
            return Err(errorpb::Error { region_not_found: Some(missing), ..empty }.into());
        };
        if found.leader != store {
            let leader =
                found.region.peers.iter().find(|peer| peer.store_id == found.leader).copied();
            let not_leader = errorpb::NotLeader { region_id: found.region.id, leader };
            return Err(errorpb::Error { not_leader: Some(not_leader), ..empty }.into());
        }
        if found.region.region_epoch != context.region_epoch {
            let current_regions = self.regions.iter().map(|found| found.region.clone()).collect();
            let epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
            return Err(errorpb::Error { epoch_not_match, ..empty }.into());
        }
        let region = found.region.clone();
        self.admitted.insert((region.id, region.epoch().version), region);
        Ok(())
    }

    /// Returns the region that the scheduler knows for a key.
    pub(crate) fn scheduler_region(&self, key: &[u8]) -> Option<RegionWithLeader> {
        let believed = self.stale_regions.as_ref().unwrap_or(&self.regions);
        believed.iter().find(|found| found.region.contains(key)).cloned()
    }
}

/// Returns short timeouts, for tests that wait for them.
pub(crate) fn short_timeouts() -> Config {
    Config {
        store_timeout: Duration::from_secs(1),
        operation_total: Duration::from_secs(3),
        commit_total: Duration::from_secs(3),
        ..crate::config()
    }
}

/// Returns a low limit on attempts, for tests that must not time out during an attempt.
pub(crate) fn few_attempts() -> Config {
    Config { attempts_max: 12, ..crate::config() }
}
