//! The gRPC services of the simulated cluster.

use proto::schedulerpb::scheduler_server::{Scheduler, SchedulerServer};
use proto::schedulerpb::{self as pd, Member, ResponseHeader};
use proto::tikvpb;
use proto::tikvpb::tikv_server::Tikv;
use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::mock_cluster::MockCluster;
use crate::streams::{self, Messages};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct StoreService {
    pub(crate) cluster: MockCluster,
    pub(crate) id: u64,
}

macro_rules! store_service {
    ($($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+) => {
        #[tonic::async_trait]
        impl Tikv for StoreService {
            type BatchCommandsStream = Messages;

            async fn batch_commands(
                &self,
                request: Request<Streaming<tikvpb::BatchCommandsRequest>>,
            ) -> RpcResult<Messages> {
                streams::open(self, request.into_inner()).map(Response::new).ok_or_else(absent)
            }

            $(async fn $method(&self, request: Request<$request>) -> RpcResult<$response> {
                let request = request.into_inner();
                let context = request.context.clone().expect("the client names the region");
                let served = self.cluster.serve(stringify!($method), self.id, &context, request);
                Ok(Response::new(served.await?.unwrap_or_else(|error| {
                    let mut response = <$response>::default();
                    response.region_error = Some(error);
                    response
                })))
            })+

            async fn unsafe_destroy_range(
                &self,
                _: Request<tikvpb::UnsafeDestroyRangeRequest>,
            ) -> RpcResult<tikvpb::UnsafeDestroyRangeResponse> {
                Err(absent())
            }

            async fn split_region(
                &self,
                _: Request<tikvpb::SplitRegionRequest>,
            ) -> RpcResult<tikvpb::SplitRegionResponse> {
                Err(absent())
            }

            async fn raw_get_key_ttl(
                &self,
                _: Request<tikvpb::RawGetKeyTtlRequest>,
            ) -> RpcResult<tikvpb::RawGetKeyTtlResponse> {
                Err(absent())
            }
        }
    };
}

proto::for_each_rpc!(store_service);

fn absent() -> Status {
    Status::unimplemented("not supported by the mock")
}

pub(crate) struct SchedulerService {
    pub(crate) cluster: MockCluster,
}

impl SchedulerService {
    pub(crate) fn into_server(self) -> SchedulerServer<Self> {
        SchedulerServer::new(self)
    }
}

const HEADER: Option<ResponseHeader> = Some(ResponseHeader { cluster_id: 42, error: None });

/// Stubs out the RPCs that the tests do not use.
macro_rules! absent {
    ($($name:ident($request:ident) -> $response:ident;)+) => {
        #[tonic::async_trait]
        impl Scheduler for SchedulerService {
            type TsoStream = ReceiverStream<Result<pd::TsoResponse, Status>>;
            type RegionHeartbeatStream =
                ReceiverStream<Result<pd::RegionHeartbeatResponse, Status>>;

            async fn get_members(
                &self,
                _: Request<pd::GetMembersRequest>,
            ) -> RpcResult<pd::GetMembersResponse> {
                let url = format!("http://{}", self.cluster.address());
                let me = Member { client_urls: vec![url], ..Member::default() };
                Ok(Response::new(pd::GetMembersResponse {
                    header: HEADER,
                    members: vec![me.clone()],
                    leader: Some(me),
                    etcd_leader: None,
                }))
            }

            async fn tso(
                &self,
                request: Request<Streaming<pd::TsoRequest>>,
            ) -> RpcResult<Self::TsoStream> {
                let mut requests = request.into_inner();
                let cluster = self.cluster.clone();
                let (sender, receiver) = mpsc::channel(1);
                tokio::spawn(async move {
                    while let Ok(Some(request)) = requests.message().await {
                        let count = request.count;
                        let last = cluster.state().timestamps(count);
                        let part = |part: u64| i64::try_from(part).expect("each part fits an i64");
                        let physical = part(last.physical_ms());
                        let timestamp = Some(pd::Timestamp { physical, logical: part(last.logical()) });
                        let response = pd::TsoResponse { header: HEADER, count, timestamp, expiry_time: None };
                        if sender.send(Ok(response)).await.is_err() {
                            return;
                        }
                    }
                });
                Ok(Response::new(ReceiverStream::new(receiver)))
            }

            async fn get_region(
                &self,
                request: Request<pd::GetRegionRequest>,
            ) -> RpcResult<pd::GetRegionResponse> {
                let mut state = self.cluster.state();
                state.calls.push(("get_region", 0));
                let found = state.scheduler_region(&request.get_ref().region_key);
                let leader = found.as_ref().and_then(|found| {
                    found.region.peers.iter().find(|peer| peer.store_id == found.leader).copied()
                });
                let region = found.map(|found| found.region);
                Ok(Response::new(pd::GetRegionResponse {
                    header: HEADER,
                    region,
                    leader,
                    slaves: Vec::new(),
                }))
            }

            async fn get_store(
                &self,
                request: Request<pd::GetStoreRequest>,
            ) -> RpcResult<pd::GetStoreResponse> {
                let id = request.get_ref().store_id;
                let mut state = self.cluster.state();
                state.calls.push(("get_store", id));
                let store = state.stores.iter().find(|store| store.id == id).cloned();
                Ok(Response::new(pd::GetStoreResponse { header: HEADER, store, stats: None }))
            }

            async fn region_heartbeat(
                &self,
                _: Request<Streaming<pd::RegionHeartbeatRequest>>,
            ) -> RpcResult<Self::RegionHeartbeatStream> {
                Err(absent())
            }

            $(async fn $name(&self, _: Request<pd::$request>) -> RpcResult<pd::$response> {
                Err(absent())
            })+
        }
    };
}

absent! {
    bootstrap(BootstrapRequest) -> BootstrapResponse;
    is_bootstrapped(IsBootstrappedRequest) -> IsBootstrappedResponse;
    alloc_id(AllocIdRequest) -> AllocIdResponse;
    put_store(PutStoreRequest) -> PutStoreResponse;
    get_all_stores(GetAllStoresRequest) -> GetAllStoresResponse;
    store_heartbeat(StoreHeartbeatRequest) -> StoreHeartbeatResponse;
    get_prev_region(GetRegionRequest) -> GetRegionResponse;
    get_region_by_id(GetRegionByIdRequest) -> GetRegionResponse;
    scan_regions(ScanRegionsRequest) -> ScanRegionsResponse;
    ask_split(AskSplitRequest) -> AskSplitResponse;
    get_cluster_config(GetClusterConfigRequest) -> GetClusterConfigResponse;
    put_cluster_config(PutClusterConfigRequest) -> PutClusterConfigResponse;
    scatter_region(ScatterRegionRequest) -> ScatterRegionResponse;
    get_gc_safe_point(GetGcSafePointRequest) -> GetGcSafePointResponse;
    update_gc_safe_point(UpdateGcSafePointRequest) -> UpdateGcSafePointResponse;
    get_operator(GetOperatorRequest) -> GetOperatorResponse;
}
