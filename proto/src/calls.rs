//! The table of the RPCs that read and write data. The server and the client generate their code for these
//! RPCs from it.
//!
//! A new RPC needs three things:
//!
//! 1. its method, and its request and response in the batches, in `tikvpb.proto`;
//! 2. a row in the table below;
//! 3. an `impl Handler` for its request, in `server::service`. The compiler then names the lists that it is missing from.

use std::time::Duration;

/// Maximum duration of an RPC with [`Effect::Wait`].
pub const WAIT_MAX: Duration = Duration::from_mins(1);

/// What an RPC does to the data, and so whether a client may retry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The RPC changes nothing.
    Read,
    /// The RPC changes nothing, and waits for an event for up to [`WAIT_MAX`].
    Wait,
    /// A retried RPC changes nothing more.
    Idempotent,
    /// A retried RPC changes nothing more. The outcome of the RPC is the outcome of the transaction.
    Commit,
    /// A retried RPC could overwrite a newer write.
    NonIdempotent,
}

impl Effect {
    /// Returns whether the outcome of an operation is unknown if the outcome of this RPC is unknown.
    pub fn decides_outcome(self) -> bool {
        match self {
            Effect::Read | Effect::Wait | Effect::Idempotent => false,
            Effect::Commit | Effect::NonIdempotent => true,
        }
    }
}

/// Passes the table to a macro. A row contains the method, the name in a batch, the effect, the request and the
/// response. These are the RPCs of `tikvpb.Tikv` that a batch can contain.
#[macro_export]
macro_rules! for_each_rpc {
    ($macro:ident) => {
        $macro! {
            kv_get as Get, Read:
                $crate::kvrpcpb::GetRequest => $crate::kvrpcpb::GetResponse;
            kv_scan as Scan, Read:
                $crate::kvrpcpb::ScanRequest => $crate::kvrpcpb::ScanResponse;
            kv_prewrite as Prewrite, Idempotent:
                $crate::tikvpb::PrewriteRequest => $crate::tikvpb::PrewriteResponse;
            kv_commit as Commit, Commit:
                $crate::tikvpb::CommitRequest => $crate::kvrpcpb::CommitResponse;
            kv_cleanup as Cleanup, Idempotent:
                $crate::tikvpb::CleanupRequest => $crate::tikvpb::CleanupResponse;
            kv_batch_get as BatchGet, Read:
                $crate::tikvpb::BatchGetRequest => $crate::tikvpb::BatchGetResponse;
            kv_batch_rollback as BatchRollback, Idempotent:
                $crate::kvrpcpb::BatchRollbackRequest => $crate::kvrpcpb::BatchRollbackResponse;
            kv_scan_lock as ScanLock, Read:
                $crate::tikvpb::ScanLockRequest => $crate::tikvpb::ScanLockResponse;
            kv_resolve_lock as ResolveLock, Idempotent:
                $crate::kvrpcpb::ResolveLockRequest => $crate::kvrpcpb::ResolveLockResponse;
            kv_delete_range as DeleteRange, Idempotent:
                $crate::tikvpb::DeleteRangeRequest => $crate::tikvpb::DeleteRangeResponse;
            raw_get as RawGet, Read:
                $crate::kvrpcpb::RawGetRequest => $crate::kvrpcpb::RawGetResponse;
            raw_batch_get as RawBatchGet, Read:
                $crate::tikvpb::RawBatchGetRequest => $crate::tikvpb::RawBatchGetResponse;
            raw_put as RawPut, NonIdempotent:
                $crate::kvrpcpb::RawPutRequest => $crate::kvrpcpb::RawPutResponse;
            raw_batch_put as RawBatchPut, NonIdempotent:
                $crate::tikvpb::RawBatchPutRequest => $crate::tikvpb::RawBatchPutResponse;
            raw_delete as RawDelete, NonIdempotent:
                $crate::kvrpcpb::RawDeleteRequest => $crate::kvrpcpb::RawDeleteResponse;
            raw_batch_delete as RawBatchDelete, NonIdempotent:
                $crate::tikvpb::RawBatchDeleteRequest => $crate::tikvpb::RawBatchDeleteResponse;
            raw_scan as RawScan, Read:
                $crate::tikvpb::RawScanRequest => $crate::tikvpb::RawScanResponse;
            raw_delete_range as RawDeleteRange, NonIdempotent:
                $crate::tikvpb::RawDeleteRangeRequest => $crate::tikvpb::RawDeleteRangeResponse;
            raw_batch_scan as RawBatchScan, Read:
                $crate::tikvpb::RawBatchScanRequest => $crate::tikvpb::RawBatchScanResponse;
            coprocessor as Coprocessor, Read:
                $crate::coprocessor::Request => $crate::coprocessor::Response;
            kv_pessimistic_lock as PessimisticLock, Idempotent:
                $crate::tikvpb::PessimisticLockRequest => $crate::tikvpb::PessimisticLockResponse;
            kv_pessimistic_rollback as PessimisticRollback, Idempotent:
                $crate::tikvpb::PessimisticRollbackRequest => $crate::tikvpb::PessimisticRollbackResponse;
            kv_check_txn_status as CheckTxnStatus, Idempotent:
                $crate::tikvpb::CheckTxnStatusRequest => $crate::tikvpb::CheckTxnStatusResponse;
            kv_txn_heart_beat as TxnHeartBeat, Idempotent:
                $crate::tikvpb::TxnHeartBeatRequest => $crate::tikvpb::TxnHeartBeatResponse;
            kv_check_secondary_locks as CheckSecondaryLocks, Idempotent:
                $crate::tikvpb::CheckSecondaryLocksRequest => $crate::tikvpb::CheckSecondaryLocksResponse;
            kv_flush as Flush, Idempotent:
                $crate::tikvpb::FlushRequest => $crate::tikvpb::FlushResponse;
            kv_buffer_batch_get as BufferBatchGet, Read:
                $crate::tikvpb::BufferBatchGetRequest => $crate::tikvpb::BufferBatchGetResponse;
            raw_compare_and_swap as RawCompareAndSwap, NonIdempotent:
                $crate::tikvpb::RawCasRequest => $crate::tikvpb::RawCasResponse;
            kv_scan_changes as ScanChanges, Read:
                $crate::tinykvext::ScanChangesRequest => $crate::tinykvext::ScanChangesResponse;
            kv_await_changes as AwaitChanges, Wait:
                $crate::tinykvext::AwaitChangesRequest => $crate::tinykvext::AwaitChangesResponse;
            kv_read_values as ReadValues, Read:
                $crate::tinykvext::ReadValuesRequest => $crate::tinykvext::ReadValuesResponse;
            kv_atomic as Atomic, NonIdempotent:
                $crate::tinykvext::AtomicRequest => $crate::tinykvext::AtomicResponse;
            kv_validate as Validate, Read:
                $crate::tinykvext::ValidateRequest => $crate::tinykvext::ValidateResponse;
            kv_count as Count, Read:
                $crate::tinykvext::CountRequest => $crate::tinykvext::CountResponse;
        }
    };
}
