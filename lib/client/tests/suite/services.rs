//! The gRPC services of the simulated cluster.

use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{self, KvPair};
use proto::schedulerpb::scheduler_server::{Scheduler, SchedulerServer};
use proto::schedulerpb::{self as pd, Member, ResponseHeader};
use proto::tikvpb::tikv_server::Tikv;
use proto::{coprocessor, tikvpb};
use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::mock_cluster::{Arrival, MockCluster};
use crate::streams::{self, Messages};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct StoreService {
    pub(crate) cluster: MockCluster,
    pub(crate) id: u64,
}

/// Returns a transactional key in region key encoding.
pub(crate) fn encode(key: &[u8]) -> Bytes {
    let mut encoded = Vec::new();
    codec::bytes::encode(&mut encoded, key);
    encoded.into()
}

fn encode_all<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<Bytes> {
    keys.into_iter().map(|key| encode(key)).collect()
}

/// A response of the model.
trait Modelled {
    /// Returns the raw pairs. The store reports an error among them as a status.
    fn raw_pairs(&self) -> &[KvPair] {
        &[]
    }

    /// Returns whether the store waits for a lock instead of sending this response.
    fn waits(&self) -> bool {
        false
    }
}

/// Implements the RPCs. Each row has the keys of the request that must be in the region.
macro_rules! arms {
    ($service:ident { $($name:ident($request:ty) -> $response:ty: |$it:ident| $keys:expr;)+ }
        $($absent:ident($input:ty) -> $output:ty;)*) => {
        #[tonic::async_trait]
        impl $service for StoreService {
            type BatchCommandsStream = Messages;

            async fn batch_commands(
                &self,
                request: Request<Streaming<tikvpb::BatchCommandsRequest>>,
            ) -> RpcResult<Messages> {
                let opened = streams::open(self, request.into_inner());
                opened.map(Response::new).ok_or_else(|| Status::unimplemented("not supported by the mock"))
            }

            $(async fn $name(&self, request: Request<$request>) -> RpcResult<$response> {
                let $it = request.into_inner();
                let keys: Vec<Bytes> = $keys;
                let arrived =
                    self.cluster.arrive(stringify!($name), self.id, $it.context.as_ref(), &keys);
                let mut response = <$response>::default();
                match arrived.await? {
                    Arrival::Rejected(error) => response.region_error = Some(error),
                    Arrival::Serve { region, loses_response } => {
                        for _ in 0..100 {
                            response = {
                                let mut state = self.cluster.state();
                                state.latest += 1;
                                state.model.now = state.latest;
                                state.model.region = region.clone();
                                state.model.$name(&$it)
                            };
                            if !response.waits() {
                                break;
                            }
                            tokio::time::sleep(Duration::from_millis(2)).await;
                        }
                        if response.raw_pairs().iter().any(|pair| pair.error.is_some()) {
                            return Err(Status::invalid_argument("too large"));
                        }
                        if loses_response {
                            return Err(Status::unavailable("the response was lost"));
                        }
                    }
                }
                Ok(Response::new(response))
            })+

            $(async fn $absent(&self, _: Request<$input>) -> RpcResult<$output> {
                Err(Status::unimplemented("not supported by the mock"))
            })*
        }
    };
}

arms! {
    Tikv {
        kv_get(kvrpcpb::GetRequest) -> kvrpcpb::GetResponse: |it| vec![encode(&it.key)];
        kv_scan(kvrpcpb::ScanRequest) -> kvrpcpb::ScanResponse:
            |it| if it.reverse { Vec::new() } else { vec![encode(&it.start_key)] };
        kv_batch_get(tikvpb::BatchGetRequest) -> tikvpb::BatchGetResponse: |it| encode_all(&it.keys);
        raw_get(kvrpcpb::RawGetRequest) -> kvrpcpb::RawGetResponse: |it| vec![it.key.clone()];
        raw_put(kvrpcpb::RawPutRequest) -> kvrpcpb::RawPutResponse: |it| vec![it.key.clone()];
        raw_delete(kvrpcpb::RawDeleteRequest) -> kvrpcpb::RawDeleteResponse:
            |it| vec![it.key.clone()];
        raw_scan(tikvpb::RawScanRequest) -> tikvpb::RawScanResponse:
            |it| if it.reverse { Vec::new() } else { vec![it.start_key.clone()] };
        raw_batch_get(tikvpb::RawBatchGetRequest) -> tikvpb::RawBatchGetResponse: |it| it.keys.clone();
        raw_compare_and_swap(tikvpb::RawCasRequest) -> tikvpb::RawCasResponse:
            |it| vec![it.key.clone()];
        kv_prewrite(tikvpb::PrewriteRequest) -> tikvpb::PrewriteResponse:
            |it| encode_all(it.mutations.iter().map(|mutation| &mutation.key));
        kv_commit(tikvpb::CommitRequest) -> kvrpcpb::CommitResponse: |it| encode_all(&it.keys);
        kv_check_txn_status(tikvpb::CheckTxnStatusRequest) -> tikvpb::CheckTxnStatusResponse:
            |it| vec![encode(&it.primary_key)];
        kv_batch_rollback(kvrpcpb::BatchRollbackRequest) -> kvrpcpb::BatchRollbackResponse:
            |it| encode_all(&it.keys);
        kv_resolve_lock(kvrpcpb::ResolveLockRequest) -> kvrpcpb::ResolveLockResponse:
            |it| Vec::new();
        kv_pessimistic_lock(tikvpb::PessimisticLockRequest) -> tikvpb::PessimisticLockResponse:
            |it| vec![encode(&it.mutations[0].key)];
        kv_pessimistic_rollback(tikvpb::PessimisticRollbackRequest)
            -> tikvpb::PessimisticRollbackResponse: |it| encode_all(&it.keys);
        kv_txn_heart_beat(tikvpb::TxnHeartBeatRequest) -> tikvpb::TxnHeartBeatResponse:
            |it| vec![encode(&it.primary_lock)];
    }
    kv_cleanup(tikvpb::CleanupRequest) -> tikvpb::CleanupResponse;
    kv_check_secondary_locks(tikvpb::CheckSecondaryLocksRequest) -> tikvpb::CheckSecondaryLocksResponse;
    kv_flush(tikvpb::FlushRequest) -> tikvpb::FlushResponse;
    kv_buffer_batch_get(tikvpb::BufferBatchGetRequest) -> tikvpb::BufferBatchGetResponse;
    kv_scan_lock(tikvpb::ScanLockRequest) -> tikvpb::ScanLockResponse;
    kv_delete_range(tikvpb::DeleteRangeRequest) -> tikvpb::DeleteRangeResponse;
    raw_batch_put(tikvpb::RawBatchPutRequest) -> tikvpb::RawBatchPutResponse;
    raw_batch_delete(tikvpb::RawBatchDeleteRequest) -> tikvpb::RawBatchDeleteResponse;
    raw_delete_range(tikvpb::RawDeleteRangeRequest) -> tikvpb::RawDeleteRangeResponse;
    raw_batch_scan(tikvpb::RawBatchScanRequest) -> tikvpb::RawBatchScanResponse;
    unsafe_destroy_range(tikvpb::UnsafeDestroyRangeRequest) -> tikvpb::UnsafeDestroyRangeResponse;
    split_region(tikvpb::SplitRegionRequest) -> tikvpb::SplitRegionResponse;
    raw_get_key_ttl(tikvpb::RawGetKeyTtlRequest) -> tikvpb::RawGetKeyTtlResponse;
    kv_scan_changes(proto::tinykvext::ScanChangesRequest) -> proto::tinykvext::ScanChangesResponse;
    kv_await_changes(proto::tinykvext::AwaitChangesRequest) -> proto::tinykvext::AwaitChangesResponse;
    kv_read_values(proto::tinykvext::ReadValuesRequest) -> proto::tinykvext::ReadValuesResponse;
    coprocessor(coprocessor::Request) -> coprocessor::Response;
}

impl Modelled for tikvpb::RawScanResponse {
    fn raw_pairs(&self) -> &[KvPair] {
        &self.kvs
    }
}

impl Modelled for tikvpb::RawBatchGetResponse {
    fn raw_pairs(&self) -> &[KvPair] {
        &self.pairs
    }
}

impl Modelled for tikvpb::PessimisticLockResponse {
    fn waits(&self) -> bool {
        self.errors.iter().any(|error| error.locked.is_some())
    }
}

impl Modelled for tikvpb::PessimisticRollbackResponse {}
impl Modelled for tikvpb::TxnHeartBeatResponse {}
impl Modelled for kvrpcpb::ScanResponse {}
impl Modelled for tikvpb::BatchGetResponse {}
impl Modelled for tikvpb::RawCasResponse {}
impl Modelled for kvrpcpb::GetResponse {}
impl Modelled for tikvpb::PrewriteResponse {}
impl Modelled for kvrpcpb::CommitResponse {}
impl Modelled for tikvpb::CheckTxnStatusResponse {}
impl Modelled for kvrpcpb::BatchRollbackResponse {}
impl Modelled for kvrpcpb::ResolveLockResponse {}
impl Modelled for kvrpcpb::RawGetResponse {}
impl Modelled for kvrpcpb::RawPutResponse {}
impl Modelled for kvrpcpb::RawDeleteResponse {}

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
                        let timestamp = Some(cluster.timestamps(count));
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
                let leader = found.as_ref().and_then(|region_mut| {
                    region_mut.region.peers.iter().find(|peer| peer.store_id == region_mut.leader).copied()
                });
                let region = found.map(|region_mut| region_mut.region);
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
                Err(Status::unimplemented("not supported by the mock"))
            }

            $(async fn $name(&self, _: Request<pd::$request>) -> RpcResult<pd::$response> {
                Err(Status::unimplemented("not supported by the mock"))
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
