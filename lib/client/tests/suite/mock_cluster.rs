//! A mock cluster in the process of the test, with real sockets. All stores share the data in a
//! [`Model`].
//!
//! The stores check requests as real ones do: the leader, the epoch, and the range of the keys. A test
//! transfers leaders, splits regions, and chooses how the next requests fail.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region, RegionEpoch, Store};
use proto::tikvpb::tikv_server::TikvServer;
use proto::{errorpb, schedulerpb};
use rpc::SchedulerClient;
use tinykv_client::{Client, Config};
use tokio::net::TcpListener;
use tokio::sync::{broadcast, watch};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Status};
use util::Rng;
use util::clock::{Clock, SystemClock};

use crate::model::Model;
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
    pub(crate) model: Model,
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
    pub(crate) latest: u64,
    next_id: u64,
}

/// The cluster.
#[derive(Clone)]
pub(crate) struct MockCluster {
    state: Arc<Mutex<State>>,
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
        let cluster = MockCluster { state: Arc::default(), address, released, endings };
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

    /// Handles the arrival of a request. Returns whether to serve it.
    pub(crate) async fn arrive(
        &self,
        call: &'static str,
        store: u64,
        context: Option<&Context>,
        keys: &[Bytes],
    ) -> Result<Arrival, Status> {
        let fault = {
            let mut state = self.state();
            state.calls.push((call, store));
            match state.faults.get_mut(call).and_then(VecDeque::pop_front) {
                Some(fault) => Some(fault),
                None => state.chaos(),
            }
        };
        let loses_response = match fault {
            Some(Fault::Reject(error)) => return Ok(Arrival::Rejected(error)),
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
        match self.state().check(store, context, keys) {
            Ok(region) => Ok(Arrival::Serve { region, loses_response }),
            Err(error) => Ok(Arrival::Rejected(error)),
        }
    }

    /// Returns increasing timestamps that are close to the current time.
    pub(crate) fn timestamps(&self, count: u32) -> schedulerpb::Timestamp {
        let wall = u64::try_from(SystemClock.wall().as_millis()).expect("a millisecond fits");
        let mut state = self.state();
        state.latest = state.latest.max(wall << 18) + u64::from(count);
        let half = |half: u64| i64::try_from(half).expect("each part fits an i64");
        schedulerpb::Timestamp {
            physical: half(state.latest >> 18),
            logical: half(state.latest & ((1 << 18) - 1)),
        }
    }
}

/// How the store handles a request.
pub(crate) enum Arrival {
    Rejected(Box<errorpb::Error>),
    /// Serves the request within this encoded range.
    Serve {
        region: (Bytes, Bytes),
        loses_response: bool,
    },
}

impl State {
    fn region_mut(&mut self, key: &[u8]) -> &mut RegionWithLeader {
        let has = |region_mut: &&mut RegionWithLeader| region_mut.region.contains(key);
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
        let key = format!("a{:02}", rng.below(20));
        match kind {
            0 | 1 => return Some(Fault::LoseResponse),
            2 => return Some(Fault::Fail(Code::Unavailable)),
            3 => {
                let stale = Some(errorpb::StaleCommand {});
                let error = errorpb::Error { stale_command: stale, ..errorpb::Error::default() };
                return Some(Fault::Reject(error.into()));
            }
            4 => {
                let mut at = Vec::new();
                codec::bytes::encode(&mut at, key.as_bytes());
                self.split(at.into());
            }
            _ => {
                let mut at = Vec::new();
                codec::bytes::encode(&mut at, key.as_bytes());
                self.region_mut(&at).leader = leader;
            }
        }
        None
    }

    /// Checks a request as a store does. Returns the range of its region.
    fn check(
        &self,
        store: u64,
        context: Option<&Context>,
        keys: &[Bytes],
    ) -> Result<(Bytes, Bytes), Box<errorpb::Error>> {
        let empty = errorpb::Error::default();
        let context = context.expect("the client names the region");
        let Some(region_mut) =
            self.regions.iter().find(|region_mut| region_mut.region.id == context.region_id)
        else {
            let missing = errorpb::RegionNotFound { region_id: context.region_id };
            return Err(errorpb::Error { region_not_found: Some(missing), ..empty }.into());
        };
        if region_mut.leader != store {
            let leader = region_mut
                .region
                .peers
                .iter()
                .find(|peer| peer.store_id == region_mut.leader)
                .copied();
            let not_leader = errorpb::NotLeader { region_id: region_mut.region.id, leader };
            return Err(errorpb::Error { not_leader: Some(not_leader), ..empty }.into());
        }
        if region_mut.region.region_epoch != context.region_epoch {
            let current_regions =
                self.regions.iter().map(|region_mut| region_mut.region.clone()).collect();
            let epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
            return Err(errorpb::Error { epoch_not_match, ..empty }.into());
        }
        if !keys.iter().all(|key| region_mut.region.contains(key)) {
            let outside =
                errorpb::KeyNotInRegion { region_id: region_mut.region.id, ..Default::default() };
            return Err(errorpb::Error { key_not_in_region: Some(outside), ..empty }.into());
        }
        Ok((region_mut.region.start_key.clone(), region_mut.region.end_key.clone()))
    }

    /// Returns the region that the scheduler knows for a key.
    pub(crate) fn scheduler_region(&self, key: &[u8]) -> Option<RegionWithLeader> {
        let believed = self.stale_regions.as_ref().unwrap_or(&self.regions);
        believed.iter().find(|region_mut| region_mut.region.contains(key)).cloned()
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
