//! The handlers of the course's transactional calls.

use proto::kvrpcpb;
use proto::kvrpcpb::{
    Action, BatchRollbackRequest, BatchRollbackResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CommitRequest, CommitResponse, GetRequest, GetResponse, KvPair, Op,
    PrewriteRequest, PrewriteResponse, ResolveLockRequest, ResolveLockResponse, ScanRequest,
    ScanResponse,
};
use server_common::limiter::Permit;
use storage::RequestContext;
use storage::mvcc::{Direction, Row};
use storage::txn::{
    CheckStatus, Commit, Get, Mutation, Prewrite, ResolveLock, Rollback, Scan, TxnStatus,
};
use tonic::Status;

use super::{Service, check_pairs, context};
use crate::respond::{abort, key_error, locked_pair, region_error_only};

impl Service {
    pub(super) async fn kv_get(
        &self,
        request: GetRequest,
        _: &Permit,
    ) -> Result<GetResponse, Status> {
        let context = context(request.context);
        let mut response = GetResponse::default();
        let get = Get { key: request.key, version: request.version };
        match self.kv.read(&context, get).await {
            Ok(Some(value)) => response.value = value,
            Ok(None) => response.not_found = true,
            Err(error) => {
                let errors = self.error_fields(&error)?;
                (response.region_error, response.error) = (errors.region, errors.key);
            }
        }
        Ok(response)
    }

    pub(super) async fn kv_scan(
        &self,
        request: ScanRequest,
        permit: &Permit,
    ) -> Result<ScanResponse, Status> {
        let context = context(request.context);
        let mut response = ScanResponse::default();
        let scan = Scan {
            start: request.start_key,
            limit: request.limit,
            version: request.version,
            direction: Direction::Forward,
        };
        let budget = |bytes| permit.acquire_bytes(bytes);
        let _scans = permit.begin_scan().await;
        let rows = self.kv.read(RequestContext::new(&context, &budget), scan).await;
        match rows.and_then(|rows| check_pairs(permit, rows.len()).map(|()| rows)) {
            Ok(rows) => response.pairs = rows.into_iter().map(pair).collect(),
            Err(error) => {
                // The response has no error field. Only its pairs have one.
                let errors = self.error_fields(&error)?;
                response.region_error = errors.region;
                let failed = |error| KvPair { error: Some(error), ..KvPair::default() };
                response.pairs = errors.key.map(failed).into_iter().collect();
            }
        }
        Ok(response)
    }

    pub(super) async fn course_prewrite(
        &self,
        request: PrewriteRequest,
        permit: &Permit,
    ) -> Result<PrewriteResponse, Status> {
        let context = context(request.context);
        let mut response = PrewriteResponse::default();
        let mutations = match mutations(request.mutations) {
            Ok(mutations) => mutations,
            Err(error) => {
                response.errors = vec![abort(&error.to_string())];
                return Ok(response);
            }
        };
        if mutations.iter().any(|mutation| matches!(mutation, Mutation::Put(..)))
            && let Err(error) = self.check_space(&context)
        {
            response.errors = vec![abort(&error.to_string())];
            return Ok(response);
        }
        let prewrite = Prewrite {
            mutations,
            primary: request.primary_lock,
            start_ts: request.start_version,
            ttl: request.lock_ttl,
        };
        // The conflicts that the response reports can be larger than the request.
        let budget = |bytes| permit.acquire_bytes(bytes);
        match self.kv.run(RequestContext::new(&context, &budget), prewrite).await {
            Ok(errors) => response.errors = errors.iter().map(key_error).collect(),
            Err(error) => {
                let errors = self.error_fields(&error)?;
                response.region_error = errors.region;
                response.errors = errors.key.map(|error| *error).into_iter().collect();
            }
        }
        Ok(response)
    }

    pub(super) async fn course_commit(
        &self,
        request: CommitRequest,
        _: &Permit,
    ) -> Result<CommitResponse, Status> {
        let context = context(request.context);
        let mut response = CommitResponse::default();
        let commit = Commit {
            keys: request.keys,
            start_ts: request.start_version,
            commit_ts: request.commit_version,
        };
        if let Err(error) = self.kv.run(&context, commit).await {
            let errors = self.error_fields(&error)?;
            (response.region_error, response.error) = (errors.region, errors.key);
        }
        Ok(response)
    }

    pub(super) async fn course_check_txn_status(
        &self,
        request: CheckTxnStatusRequest,
        _: &Permit,
    ) -> Result<CheckTxnStatusResponse, Status> {
        let context = context(request.context);
        let mut response = CheckTxnStatusResponse::default();
        let check = CheckStatus {
            primary: request.primary_key,
            lock_ts: request.lock_ts,
            current_ts: request.current_ts,
        };
        match self.kv.run(&context, check).await {
            Ok(TxnStatus::Alive { ttl }) => response.lock_ttl = ttl,
            Ok(TxnStatus::Committed { commit_ts }) => response.commit_version = commit_ts,
            Ok(TxnStatus::RolledBack) => response.set_action(Action::NoAction),
            Ok(TxnStatus::Expired) => response.set_action(Action::TtlExpireRollback),
            Ok(TxnStatus::NeverSeen) => response.set_action(Action::LockNotExistRollback),
            Err(error) => {
                self.log_error(&error);
                response.region_error = Some(region_error_only(&error)?);
            }
        }
        Ok(response)
    }

    pub(super) async fn kv_batch_rollback(
        &self,
        request: BatchRollbackRequest,
        _: &Permit,
    ) -> Result<BatchRollbackResponse, Status> {
        let context = context(request.context);
        let mut response = BatchRollbackResponse::default();
        let rollback = Rollback { keys: request.keys, start_ts: request.start_version };
        if let Err(error) = self.kv.rollback(&context, rollback).await {
            let errors = self.error_fields(&error)?;
            (response.region_error, response.error) = (errors.region, errors.key);
        }
        Ok(response)
    }

    pub(super) async fn kv_resolve_lock(
        &self,
        request: ResolveLockRequest,
        _: &Permit,
    ) -> Result<ResolveLockResponse, Status> {
        let context = context(request.context);
        let mut response = ResolveLockResponse::default();
        // Zero means that the transaction was rolled back.
        let outcome = |start, commit: u64| ResolveLock::new(start, (commit > 0).then_some(commit));
        let transactions = if request.txn_infos.is_empty() {
            vec![outcome(request.start_version, request.commit_version).of_keys(request.keys)]
        } else {
            request.txn_infos.iter().map(|info| outcome(info.txn, info.status)).collect()
        };
        for (index, resolve) in transactions.into_iter().enumerate() {
            // A long list must not keep the thread from other requests.
            if index > 0 {
                tokio::task::yield_now().await;
            }
            if let Err(error) = self.kv.resolve_lock(&context, resolve).await {
                let errors = self.error_fields(&error)?;
                (response.region_error, response.error) = (errors.region, errors.key);
                break;
            }
        }
        Ok(response)
    }
}

fn pair(row: Row) -> KvPair {
    match row {
        Row::Value { key, value } => KvPair { error: None, key, value },
        Row::Locked(locked) => locked_pair(&locked),
    }
}

#[derive(Debug, thiserror::Error)]
enum InvalidOp {
    #[error("a prewrite cannot roll back")]
    Rollback,
    #[error("there is no operation {0}")]
    Unknown(i32),
}

/// Translates the mutations of a prewrite. An invalid operation is an error.
fn mutations(mutations: Vec<kvrpcpb::Mutation>) -> Result<Vec<Mutation>, InvalidOp> {
    mutations
        .into_iter()
        .map(|mutation| match Op::try_from(mutation.op) {
            Ok(Op::Put) => Ok(Mutation::Put(mutation.key, mutation.value)),
            Ok(Op::Del) => Ok(Mutation::Delete(mutation.key)),
            Ok(Op::Lock) => Ok(Mutation::Lock(mutation.key)),
            Ok(Op::Rollback) => Err(InvalidOp::Rollback),
            Err(_) => Err(InvalidOp::Unknown(mutation.op)),
        })
        .collect()
}
