//! The methods of the gRPC services. Each passes its request to the [`Handler`](super::Handler) of that type.

use proto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use proto::tikvpb::tikv_server::Tikv;
use proto::tinykvpb::tiny_kv_server::TinyKv;
use proto::{coprocessor, kvrpcpb, tikvpb, tinykvext};
use tonic::{Request, Response, Streaming};

use super::batch::Responses;
use super::{RpcResult, Service};
use crate::respond::Protocol;

#[tonic::async_trait]
impl TinyKv for Service {
    async fn kv_get(
        &self,
        request: Request<kvrpcpb::GetRequest>,
    ) -> RpcResult<kvrpcpb::GetResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn kv_scan(
        &self,
        request: Request<kvrpcpb::ScanRequest>,
    ) -> RpcResult<kvrpcpb::ScanResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn kv_prewrite(
        &self,
        request: Request<kvrpcpb::PrewriteRequest>,
    ) -> RpcResult<kvrpcpb::PrewriteResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn kv_commit(
        &self,
        request: Request<kvrpcpb::CommitRequest>,
    ) -> RpcResult<kvrpcpb::CommitResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn kv_check_txn_status(
        &self,
        request: Request<kvrpcpb::CheckTxnStatusRequest>,
    ) -> RpcResult<kvrpcpb::CheckTxnStatusResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn kv_batch_rollback(
        &self,
        request: Request<kvrpcpb::BatchRollbackRequest>,
    ) -> RpcResult<kvrpcpb::BatchRollbackResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn kv_resolve_lock(
        &self,
        request: Request<kvrpcpb::ResolveLockRequest>,
    ) -> RpcResult<kvrpcpb::ResolveLockResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn raw_get(
        &self,
        request: Request<kvrpcpb::RawGetRequest>,
    ) -> RpcResult<kvrpcpb::RawGetResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn raw_put(
        &self,
        request: Request<kvrpcpb::RawPutRequest>,
    ) -> RpcResult<kvrpcpb::RawPutResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn raw_delete(
        &self,
        request: Request<kvrpcpb::RawDeleteRequest>,
    ) -> RpcResult<kvrpcpb::RawDeleteResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn raw_scan(
        &self,
        request: Request<kvrpcpb::RawScanRequest>,
    ) -> RpcResult<kvrpcpb::RawScanResponse> {
        self.unary(Protocol::Course, request).await
    }

    async fn coprocessor(
        &self,
        request: Request<coprocessor::Request>,
    ) -> RpcResult<coprocessor::Response> {
        self.unary(Protocol::Course, request).await
    }

    async fn raft(&self, request: Request<Streaming<RaftMessage>>) -> RpcResult<Done> {
        self.store()?.raft(request, std::iter::once, &self.disk).await.map(Response::new)
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> RpcResult<Done> {
        self.store()?.snapshot(request, &self.disk).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl Tikv for Service {
    type BatchCommandsStream = Responses;

    async fn batch_commands(
        &self,
        request: Request<Streaming<tikvpb::BatchCommandsRequest>>,
    ) -> RpcResult<Responses> {
        self.responses(request).map(Response::new)
    }

    async fn kv_get(
        &self,
        request: Request<kvrpcpb::GetRequest>,
    ) -> RpcResult<kvrpcpb::GetResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_scan(
        &self,
        request: Request<kvrpcpb::ScanRequest>,
    ) -> RpcResult<kvrpcpb::ScanResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_prewrite(
        &self,
        request: Request<tikvpb::PrewriteRequest>,
    ) -> RpcResult<tikvpb::PrewriteResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_commit(
        &self,
        request: Request<tikvpb::CommitRequest>,
    ) -> RpcResult<kvrpcpb::CommitResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_cleanup(
        &self,
        request: Request<tikvpb::CleanupRequest>,
    ) -> RpcResult<tikvpb::CleanupResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_batch_get(
        &self,
        request: Request<tikvpb::BatchGetRequest>,
    ) -> RpcResult<tikvpb::BatchGetResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_batch_rollback(
        &self,
        request: Request<kvrpcpb::BatchRollbackRequest>,
    ) -> RpcResult<kvrpcpb::BatchRollbackResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_scan_lock(
        &self,
        request: Request<tikvpb::ScanLockRequest>,
    ) -> RpcResult<tikvpb::ScanLockResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_resolve_lock(
        &self,
        request: Request<kvrpcpb::ResolveLockRequest>,
    ) -> RpcResult<kvrpcpb::ResolveLockResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_delete_range(
        &self,
        request: Request<tikvpb::DeleteRangeRequest>,
    ) -> RpcResult<tikvpb::DeleteRangeResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_get(
        &self,
        request: Request<kvrpcpb::RawGetRequest>,
    ) -> RpcResult<kvrpcpb::RawGetResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_batch_get(
        &self,
        request: Request<tikvpb::RawBatchGetRequest>,
    ) -> RpcResult<tikvpb::RawBatchGetResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_put(
        &self,
        request: Request<kvrpcpb::RawPutRequest>,
    ) -> RpcResult<kvrpcpb::RawPutResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_batch_put(
        &self,
        request: Request<tikvpb::RawBatchPutRequest>,
    ) -> RpcResult<tikvpb::RawBatchPutResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_delete(
        &self,
        request: Request<kvrpcpb::RawDeleteRequest>,
    ) -> RpcResult<kvrpcpb::RawDeleteResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_batch_delete(
        &self,
        request: Request<tikvpb::RawBatchDeleteRequest>,
    ) -> RpcResult<tikvpb::RawBatchDeleteResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_scan(
        &self,
        request: Request<tikvpb::RawScanRequest>,
    ) -> RpcResult<tikvpb::RawScanResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_delete_range(
        &self,
        request: Request<tikvpb::RawDeleteRangeRequest>,
    ) -> RpcResult<tikvpb::RawDeleteRangeResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_batch_scan(
        &self,
        request: Request<tikvpb::RawBatchScanRequest>,
    ) -> RpcResult<tikvpb::RawBatchScanResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn coprocessor(
        &self,
        request: Request<coprocessor::Request>,
    ) -> RpcResult<coprocessor::Response> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_pessimistic_lock(
        &self,
        request: Request<tikvpb::PessimisticLockRequest>,
    ) -> RpcResult<tikvpb::PessimisticLockResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_pessimistic_rollback(
        &self,
        request: Request<tikvpb::PessimisticRollbackRequest>,
    ) -> RpcResult<tikvpb::PessimisticRollbackResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_check_txn_status(
        &self,
        request: Request<tikvpb::CheckTxnStatusRequest>,
    ) -> RpcResult<tikvpb::CheckTxnStatusResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_txn_heart_beat(
        &self,
        request: Request<tikvpb::TxnHeartBeatRequest>,
    ) -> RpcResult<tikvpb::TxnHeartBeatResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_check_secondary_locks(
        &self,
        request: Request<tikvpb::CheckSecondaryLocksRequest>,
    ) -> RpcResult<tikvpb::CheckSecondaryLocksResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_flush(
        &self,
        request: Request<tikvpb::FlushRequest>,
    ) -> RpcResult<tikvpb::FlushResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_buffer_batch_get(
        &self,
        request: Request<tikvpb::BufferBatchGetRequest>,
    ) -> RpcResult<tikvpb::BufferBatchGetResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_compare_and_swap(
        &self,
        request: Request<tikvpb::RawCasRequest>,
    ) -> RpcResult<tikvpb::RawCasResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_scan_changes(
        &self,
        request: Request<tinykvext::ScanChangesRequest>,
    ) -> RpcResult<tinykvext::ScanChangesResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_await_changes(
        &self,
        request: Request<tinykvext::AwaitChangesRequest>,
    ) -> RpcResult<tinykvext::AwaitChangesResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_read_values(
        &self,
        request: Request<tinykvext::ReadValuesRequest>,
    ) -> RpcResult<tinykvext::ReadValuesResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_atomic(
        &self,
        request: Request<tinykvext::AtomicRequest>,
    ) -> RpcResult<tinykvext::AtomicResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_validate(
        &self,
        request: Request<tinykvext::ValidateRequest>,
    ) -> RpcResult<tinykvext::ValidateResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn kv_count(
        &self,
        request: Request<tinykvext::CountRequest>,
    ) -> RpcResult<tinykvext::CountResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn split_region(
        &self,
        request: Request<tikvpb::SplitRegionRequest>,
    ) -> RpcResult<tikvpb::SplitRegionResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn raw_get_key_ttl(
        &self,
        request: Request<tikvpb::RawGetKeyTtlRequest>,
    ) -> RpcResult<tikvpb::RawGetKeyTtlResponse> {
        self.unary(Protocol::Tikv, request).await
    }

    async fn unsafe_destroy_range(
        &self,
        request: Request<tikvpb::UnsafeDestroyRangeRequest>,
    ) -> RpcResult<tikvpb::UnsafeDestroyRangeResponse> {
        self.unary(Protocol::Tikv, request).await
    }
}
