//! The table of the calls that read and write data. The server and the client generate their code for these
//! calls from it.
//!
//! A new call needs three things:
//!
//! 1. its method in `tikvpb.proto`, and its request and response in the batches of `tinykvext.proto`;
//! 2. a row in the table below;
//! 3. a handler: a method of `server::service::Service` that has the name of the call.

/// What a call does to the data, and so whether a client may repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The call changes nothing.
    Read,
    /// A repeated call changes nothing more.
    Idempotent,
    /// A repeated call changes nothing more. The outcome of the call is the outcome of the transaction.
    Commit,
    /// A repeated call could overwrite a newer write.
    NonIdempotent,
}

impl Effect {
    /// Returns whether the outcome of an operation is unknown if the outcome of this call is unknown.
    pub fn decides_outcome(self) -> bool {
        match self {
            Effect::Read | Effect::Idempotent => false,
            Effect::Commit | Effect::NonIdempotent => true,
        }
    }
}

/// Passes the table to a macro. A row contains the method, the name in a batch, the effect, the request and the
/// response. The rows are grouped by the service at which our client calls them: `kv` is `tinykvpb.TinyKv`, and
/// `tikv` is `tikvpb.Tikv`.
#[macro_export]
macro_rules! for_each_call {
    ($macro:ident) => {
        $macro! {
            kv {
                kv_get as Get, Read:
                    $crate::kvrpcpb::GetRequest => $crate::kvrpcpb::GetResponse;
                kv_scan as Scan, Read:
                    $crate::kvrpcpb::ScanRequest => $crate::kvrpcpb::ScanResponse;
                raw_get as RawGet, Read:
                    $crate::kvrpcpb::RawGetRequest => $crate::kvrpcpb::RawGetResponse;
                raw_put as RawPut, NonIdempotent:
                    $crate::kvrpcpb::RawPutRequest => $crate::kvrpcpb::RawPutResponse;
                raw_delete as RawDelete, NonIdempotent:
                    $crate::kvrpcpb::RawDeleteRequest => $crate::kvrpcpb::RawDeleteResponse;
                raw_scan as RawScan, Read:
                    $crate::kvrpcpb::RawScanRequest => $crate::kvrpcpb::RawScanResponse;
                coprocessor as Coprocessor, Read:
                    $crate::coprocessor::Request => $crate::coprocessor::Response;
            }
            tikv {
                kv_prewrite as Prewrite, Idempotent:
                    $crate::tikvpb::PrewriteRequest => $crate::tikvpb::PrewriteResponse;
                kv_commit as Commit, Commit:
                    $crate::tikvpb::CommitRequest => $crate::kvrpcpb::CommitResponse;
                kv_check_txn_status as CheckTxnStatus, Idempotent:
                    $crate::tikvpb::CheckTxnStatusRequest => $crate::tikvpb::CheckTxnStatusResponse;
                kv_batch_rollback as BatchRollback, Idempotent:
                    $crate::kvrpcpb::BatchRollbackRequest => $crate::kvrpcpb::BatchRollbackResponse;
                kv_resolve_lock as ResolveLock, Idempotent:
                    $crate::kvrpcpb::ResolveLockRequest => $crate::kvrpcpb::ResolveLockResponse;
                kv_pessimistic_lock as PessimisticLock, Idempotent:
                    $crate::tikvpb::PessimisticLockRequest => $crate::tikvpb::PessimisticLockResponse;
                kv_pessimistic_rollback as PessimisticRollback, Idempotent:
                    $crate::tikvpb::PessimisticRollbackRequest => $crate::tikvpb::PessimisticRollbackResponse;
                kv_txn_heart_beat as TxnHeartBeat, Idempotent:
                    $crate::tikvpb::TxnHeartBeatRequest => $crate::tikvpb::TxnHeartBeatResponse;
            }
        }
    };
}

/// Passes the unary calls of `tinykvpb.TinyKv` to a macro. A row contains the method, the request and the response.
#[macro_export]
macro_rules! for_each_course_call {
    ($macro:ident) => {
        $macro! {
            kv_get: $crate::kvrpcpb::GetRequest => $crate::kvrpcpb::GetResponse;
            kv_scan: $crate::kvrpcpb::ScanRequest => $crate::kvrpcpb::ScanResponse;
            kv_prewrite: $crate::kvrpcpb::PrewriteRequest => $crate::kvrpcpb::PrewriteResponse;
            kv_commit: $crate::kvrpcpb::CommitRequest => $crate::kvrpcpb::CommitResponse;
            kv_check_txn_status:
                $crate::kvrpcpb::CheckTxnStatusRequest => $crate::kvrpcpb::CheckTxnStatusResponse;
            kv_batch_rollback:
                $crate::kvrpcpb::BatchRollbackRequest => $crate::kvrpcpb::BatchRollbackResponse;
            kv_resolve_lock:
                $crate::kvrpcpb::ResolveLockRequest => $crate::kvrpcpb::ResolveLockResponse;
            raw_get: $crate::kvrpcpb::RawGetRequest => $crate::kvrpcpb::RawGetResponse;
            raw_put: $crate::kvrpcpb::RawPutRequest => $crate::kvrpcpb::RawPutResponse;
            raw_delete: $crate::kvrpcpb::RawDeleteRequest => $crate::kvrpcpb::RawDeleteResponse;
            raw_scan: $crate::kvrpcpb::RawScanRequest => $crate::kvrpcpb::RawScanResponse;
            coprocessor: $crate::coprocessor::Request => $crate::coprocessor::Response;
        }
    };
}
