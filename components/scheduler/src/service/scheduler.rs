//! The handlers of `schedulerpb.Scheduler`, one per RPC.

use std::sync::Arc;

use proto::schedulerpb::scheduler_server::Scheduler;
use proto::schedulerpb::{
    AllocIdRequest, AllocIdResponse, AskSplitRequest, AskSplitResponse, BootstrapRequest,
    BootstrapResponse, ErrorType, GetAllStoresRequest, GetAllStoresResponse,
    GetClusterConfigRequest, GetClusterConfigResponse, GetGcSafePointRequest,
    GetGcSafePointResponse, GetMembersRequest, GetMembersResponse, GetOperatorRequest,
    GetOperatorResponse, GetRegionByIdRequest, GetRegionRequest, GetRegionResponse,
    GetStoreRequest, GetStoreResponse, IsBootstrappedRequest, IsBootstrappedResponse,
    PutClusterConfigRequest, PutClusterConfigResponse, PutStoreRequest, PutStoreResponse,
    RegionHeartbeatRequest, RegionHeartbeatResponse, ResponseHeader, ScanRegionsRequest,
    ScanRegionsResponse, ScatterRegionRequest, ScatterRegionResponse, StoreHeartbeatRequest,
    StoreHeartbeatResponse, TsoRequest, TsoResponse, UpdateGcSafePointRequest,
    UpdateGcSafePointResponse,
};
use proto::{RegionId, StoreId};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use super::respond::{self, RpcResult};
use super::{RESPONSE_QUEUE, ResponseStream, STREAM_QUEUE, Service, heartbeats};
use crate::cluster::region::RegionInfo;
use crate::cluster::regions::Regions;
use crate::cluster::stores::Store;
use crate::error::{Error, Result};
use crate::metadata::writer::Task;

/// Maximum number of regions in one response. The client continues at the end of the last region.
const SCAN_MAX: usize = 10_000;

/// Maximum number of peers in a request for a split, which limits the number of ids.
const PEERS_MAX: usize = 64;

impl Service {
    /// Returns a response's header and value, or a header with one of the errors that stores look for there.
    fn header<T: Default>(
        &self,
        outcome: Result<T>,
    ) -> std::result::Result<(Option<ResponseHeader>, T), Status> {
        match outcome {
            Ok(value) => Ok((self.state.header(), value)),
            Err(error) => Ok((respond::rejected(&self.state, error)?, T::default())),
        }
    }

    /// Takes this number of ids. If too few are reserved, the metadata writer first reserves more.
    async fn ids(
        &self,
        take: impl Fn() -> Result<Option<Vec<u64>>>,
        count: u64,
    ) -> Result<Vec<u64>> {
        // Concurrent requests can take the reserved ids first, so retry a few times.
        for _ in 0..10 {
            if let Some(ids) = take()? {
                return Ok(ids);
            }
            self.record(|reply| Task::ReserveIds(count, reply)).await?;
        }
        Err(Error::no_ids())
    }

    /// Handles a request that looks for a region.
    pub(super) fn find_region(
        &self,
        find: impl FnOnce(&Regions) -> Option<&Arc<RegionInfo>>,
    ) -> RpcResult<GetRegionResponse> {
        let found = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            Ok(find(&core.cluster.regions).cloned())
        });
        let (header, found) = self.header(found)?;
        let leader = found.as_ref().and_then(|region| region.leader);
        let region = found.map(|region| region.meta.clone());
        Ok(Response::new(GetRegionResponse { header, region, leader, slaves: Vec::new() }))
    }

    async fn serve_timestamps(
        self,
        mut requests: Streaming<TsoRequest>,
        responses: mpsc::Sender<std::result::Result<TsoResponse, Status>>,
    ) {
        while let Ok(Some(request)) = requests.message().await {
            let response = self.timestamps(&request);
            let is_last = response.is_err();
            if responses.send(response).await.is_err() || is_last {
                return;
            }
        }
    }

    fn timestamps(&self, request: &TsoRequest) -> std::result::Result<TsoResponse, Status> {
        self.check(request.header.as_ref())?;
        let (timestamp, expiry_time) = self.state.take_timestamps_and_time(request.count)?;
        self.state.metrics.timestamps.inc_by(u64::from(request.count));
        let header = self.state.header();
        Ok(TsoResponse { header, count: request.count, timestamp: Some(timestamp), expiry_time })
    }
}

fn missing<T>(what: Option<T>, name: &str) -> std::result::Result<T, Status> {
    what.ok_or_else(|| Status::invalid_argument(format!("the request has no {name}")))
}

#[tonic::async_trait]
impl Scheduler for Service {
    type TsoStream = ResponseStream<TsoResponse>;
    type RegionHeartbeatStream = ResponseStream<RegionHeartbeatResponse>;

    /// Accepts any cluster id, because clients learn the cluster id and the leader from this RPC.
    async fn get_members(&self, _: Request<GetMembersRequest>) -> RpcResult<GetMembersResponse> {
        let membership = &self.state.membership;
        let leader = membership.leader(self.state.clock.now());
        let etcd_leader = leader.clone();
        let header = self.state.header();
        let members = membership.members();
        Ok(Response::new(GetMembersResponse { header, members, leader, etcd_leader }))
    }

    async fn tso(&self, request: Request<Streaming<TsoRequest>>) -> RpcResult<Self::TsoStream> {
        let (sender, receiver) = mpsc::channel(RESPONSE_QUEUE);
        tokio::spawn(self.clone().serve_timestamps(request.into_inner(), sender));
        Ok(Response::new(ResponseStream::new(receiver)))
    }

    async fn bootstrap(&self, request: Request<BootstrapRequest>) -> RpcResult<BootstrapResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let store = missing(request.store, "store")?;
        let done = self.record(|reply| Task::Bootstrap(store, reply)).await;
        let (header, ()) = self.header(done)?;
        Ok(Response::new(BootstrapResponse { header }))
    }

    async fn is_bootstrapped(
        &self,
        request: Request<IsBootstrappedRequest>,
    ) -> RpcResult<IsBootstrappedResponse> {
        self.check(request.get_ref().header.as_ref())?;
        let bootstrapped = self.state.run_as_leader(|core| Ok(core.cluster.meta.is_some()));
        let (header, bootstrapped) = self.header(bootstrapped)?;
        Ok(Response::new(IsBootstrappedResponse { header, bootstrapped }))
    }

    async fn alloc_id(&self, request: Request<AllocIdRequest>) -> RpcResult<AllocIdResponse> {
        self.check(request.get_ref().header.as_ref())?;
        let take = || self.state.run_as_leader(|core| Ok(core.ids.take_all(1)));
        let ids = self.ids(take, 1).await?;
        Ok(Response::new(AllocIdResponse { header: self.state.header(), id: ids[0] }))
    }

    async fn get_store(&self, request: Request<GetStoreRequest>) -> RpcResult<GetStoreResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let found = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            let store = core.cluster.stores.require(StoreId::new(request.store_id))?;
            Ok(Some((store.meta.clone(), store.stats.clone().unwrap_or_default())))
        });
        let (header, found) = self.header(found)?;
        let (store, stats) = found.unzip();
        Ok(Response::new(GetStoreResponse { header, store, stats }))
    }

    async fn put_store(&self, request: Request<PutStoreRequest>) -> RpcResult<PutStoreResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let store = missing(request.store, "store")?;
        let done = self.record(|reply| Task::PutStore(store, reply)).await;
        let (header, ()) = self.header(done)?;
        Ok(Response::new(PutStoreResponse { header }))
    }

    async fn get_all_stores(
        &self,
        request: Request<GetAllStoresRequest>,
    ) -> RpcResult<GetAllStoresResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let is_wanted =
            |store: &&Store| !(request.exclude_tombstone_stores && store.is_tombstone());
        let found = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            let wanted = core.cluster.stores.iter().filter(is_wanted);
            Ok(wanted.map(|store| store.meta.clone()).collect())
        });
        let (header, stores) = self.header(found)?;
        Ok(Response::new(GetAllStoresResponse { header, stores }))
    }

    async fn store_heartbeat(
        &self,
        request: Request<StoreHeartbeatRequest>,
    ) -> RpcResult<StoreHeartbeatResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let stats = missing(request.stats, "stats")?;
        let now = self.state.clock.now();
        let reported = self.state.run_as_leader(|core| core.store_heartbeat(stats, now));
        let (header, ()) = self.header(reported)?;
        Ok(Response::new(StoreHeartbeatResponse { header }))
    }

    async fn region_heartbeat(
        &self,
        request: Request<Streaming<RegionHeartbeatRequest>>,
    ) -> RpcResult<Self::RegionHeartbeatStream> {
        let (sender, receiver) = mpsc::channel(STREAM_QUEUE);
        let state = Arc::clone(&self.state);
        tokio::spawn(heartbeats::serve(state, request.into_inner(), sender));
        Ok(Response::new(ResponseStream::new(receiver)))
    }

    async fn get_region(&self, request: Request<GetRegionRequest>) -> RpcResult<GetRegionResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        self.find_region(|regions| regions.at(&request.region_key))
    }

    async fn get_prev_region(
        &self,
        request: Request<GetRegionRequest>,
    ) -> RpcResult<GetRegionResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        self.find_region(|regions| regions.before(&request.region_key))
    }

    async fn get_region_by_id(
        &self,
        request: Request<GetRegionByIdRequest>,
    ) -> RpcResult<GetRegionResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        self.find_region(|regions| regions.get(RegionId::new(request.region_id)))
    }

    async fn scan_regions(
        &self,
        mut request: Request<ScanRegionsRequest>,
    ) -> RpcResult<ScanRegionsResponse> {
        let permit = request.extensions_mut().remove();
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let start = &request.start_key;
        let end = &request.end_key;
        if !end.is_empty() && start > end {
            return Err(Status::invalid_argument("the range ends before it starts"));
        }
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let limit = if limit == 0 { SCAN_MAX } else { limit.min(SCAN_MAX) };
        let found: Result<Vec<Arc<RegionInfo>>> = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            Ok(core.cluster.regions.scan(start, end).take(limit).cloned().collect())
        });
        let (header, found) = self.header(found)?;
        let regions = found.iter().map(|region| region.meta.clone()).collect();
        // `leaders` has as many elements as `regions`. An unknown leader is an empty peer.
        let leaders = found.iter().map(|region| region.leader.unwrap_or_default()).collect();
        respond::counted(permit, ScanRegionsResponse { header, regions, leaders })
    }

    async fn ask_split(&self, request: Request<AskSplitRequest>) -> RpcResult<AskSplitResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let region = missing(request.region, "region")?;
        if region.peers.len() > PEERS_MAX {
            return Err(Status::invalid_argument("the region has too many peers"));
        }
        let take = || self.state.run_as_leader(|core| core.ask_split(&region));
        let asked = self.ids(take, 1 + region.peers.len() as u64).await;
        let (header, ids) = self.header(asked)?;
        let mut ids = ids.into_iter();
        let new_region_id = ids.next().unwrap_or_default();
        let new_peer_ids = ids.collect();
        Ok(Response::new(AskSplitResponse { header, new_region_id, new_peer_ids }))
    }

    async fn get_cluster_config(
        &self,
        request: Request<GetClusterConfigRequest>,
    ) -> RpcResult<GetClusterConfigResponse> {
        self.check(request.get_ref().header.as_ref())?;
        let found = self.state.run_as_leader(|core| core.cluster.meta().map(|meta| Some(*meta)));
        let (header, cluster) = self.header(found)?;
        Ok(Response::new(GetClusterConfigResponse { header, cluster }))
    }

    async fn put_cluster_config(
        &self,
        request: Request<PutClusterConfigRequest>,
    ) -> RpcResult<PutClusterConfigResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let cluster = missing(request.cluster, "cluster")?;
        let done = self.record(|reply| Task::PutCluster(cluster, reply)).await;
        let (header, ()) = self.header(done)?;
        Ok(Response::new(PutClusterConfigResponse { header }))
    }

    async fn scatter_region(
        &self,
        request: Request<ScatterRegionRequest>,
    ) -> RpcResult<ScatterRegionResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let described = request.region.map(|region| (region, request.leader));
        let now = self.state.clock.now();
        let command = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            core.scatter(RegionId::new(request.region_id), described, now)
        });
        let (header, command) = self.header(command)?;
        self.state.send(command);
        Ok(Response::new(ScatterRegionResponse { header }))
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<GetGcSafePointRequest>,
    ) -> RpcResult<GetGcSafePointResponse> {
        self.check(request.get_ref().header.as_ref())?;
        let found = self
            .state
            .run_as_leader(|core| core.cluster.meta().map(|_| core.cluster.requested_safe_point()));
        let (header, safe_point) = self.header(found)?;
        Ok(Response::new(GetGcSafePointResponse { header, safe_point: safe_point.get() }))
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<UpdateGcSafePointRequest>,
    ) -> RpcResult<UpdateGcSafePointResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let done =
            self.record(|reply| Task::RequestSafePoint(request.safe_point.into(), reply)).await;
        let (header, new_safe_point) = self.header(done)?;
        Ok(Response::new(UpdateGcSafePointResponse {
            header,
            new_safe_point: new_safe_point.get(),
        }))
    }

    async fn get_operator(
        &self,
        request: Request<GetOperatorRequest>,
    ) -> RpcResult<GetOperatorResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let now = self.state.clock.now();
        let found = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            let operator = core.controller.status(RegionId::new(request.region_id), now);
            Ok(operator
                .map(|(operator, status)| (operator.desc, operator.kind.to_string(), status)))
        });
        let (header, found) = self.header(found)?;
        let is_rejected = header.as_ref().is_some_and(|header| header.error.is_some());
        let Some((desc, kind, status)) = found else {
            let absent =
                || respond::header(&self.state, ErrorType::RegionNotFound, "Not Found".to_owned());
            let header = if is_rejected { header } else { absent() };
            return Ok(Response::new(GetOperatorResponse { header, ..Default::default() }));
        };
        Ok(Response::new(GetOperatorResponse {
            header,
            region_id: request.region_id,
            desc: desc.into(),
            status: status.into(),
            kind: kind.into(),
        }))
    }
}
