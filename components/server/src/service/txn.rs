//! The handlers of the course's transactional RPCs.

use std::mem::take;

use proto::kvrpcpb;
use proto::kvrpcpb::{
    Action, BatchRollbackRequest, BatchRollbackResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CommitRequest, CommitResponse, GetRequest, GetResponse, KvPair, Op,
    PrewriteRequest, PrewriteResponse, ResolveLockRequest, ResolveLockResponse, ScanRequest,
    ScanResponse,
};
use server_common::limiter::Permit;
use storage::mvcc::{Direction, Row};
use storage::txn::{
    CheckStatus, Commit, Get, Locking, Mutation, Prewrite, PrewriteOptions, ReadOptions,
    ResolveLock, Rollback, Scan, StatusOptions, TxnStatus,
};
use storage::{Error, KeyError, RequestContext, Retryable};

use super::read_pool::ResponseMemory;
use super::unsupported::READ_COMMITTED;
use super::{Service, check_pairs, context};
use crate::respond::{RequestError, key_error, locked_pair};

impl Service {
    pub(super) async fn kv_get(
        &self,
        request: GetRequest,
        permit: &Permit,
    ) -> Result<GetResponse, RequestError> {
        if request.need_commit_ts {
            return Box::pin(self.get_with_commit_ts(request, permit)).await;
        }
        let mut context = context(request.context);
        let get =
            Get { key: request.key, version: request.version, options: read_options(&mut context) };
        Ok(match self.kv.read(&context, get).await? {
            Some(value) => GetResponse { value, ..GetResponse::default() },
            None => GetResponse { not_found: true, ..GetResponse::default() },
        })
    }

    pub(super) async fn kv_scan(
        &self,
        request: ScanRequest,
        permit: &Permit,
    ) -> Result<ScanResponse, RequestError> {
        let mut context = context(request.context);
        let scan = Scan {
            start: request.start_key,
            limit: request.limit,
            version: request.version,
            direction: if request.reverse { Direction::Reverse } else { Direction::Forward },
            end: request.end_key,
            keys_only: request.key_only,
            options: read_options(&mut context),
        };
        let budget = ResponseMemory::new(permit);
        let _scans = permit.begin_scan().await;
        let rows = self.kv.read(RequestContext::new(&context, &budget), scan).await?;
        check_pairs(permit, rows.len())?;
        Ok(ScanResponse { region_error: None, pairs: rows.into_iter().map(pair).collect() })
    }

    pub(super) async fn course_prewrite(
        &self,
        request: PrewriteRequest,
        permit: &Permit,
    ) -> Result<PrewriteResponse, RequestError> {
        let context = context(request.context);
        let mutations = mutations(request.mutations)
            .map_err(|error| RequestError::Rejected(error.to_string()))?;
        if mutations.iter().any(|mutation| matches!(mutation, Mutation::Put(..))) {
            self.check_space(&context)?;
        }
        let prewrite = Prewrite {
            mutations,
            primary: request.primary_lock,
            start_ts: request.start_version,
            ttl: request.lock_ttl,
            options: PrewriteOptions { locking: Locking::Course, ..PrewriteOptions::default() },
        };
        // The conflicts that the response reports can be larger than the request.
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let errors = self.kv.prewrite(context, prewrite).await?.into_errors();
        Ok(PrewriteResponse { region_error: None, errors: errors.iter().map(key_error).collect() })
    }

    pub(super) async fn course_commit(
        &self,
        request: CommitRequest,
        _: &Permit,
    ) -> Result<CommitResponse, RequestError> {
        let context = context(request.context);
        let commit = Commit {
            keys: request.keys,
            start_ts: request.start_version,
            commit_ts: request.commit_version,
        };
        let is_single = commit.keys.len() == 1;
        match self.kv.run(&context, commit).await {
            // Go TinyKV succeeds for a key that was never prewritten, and the course's tests require it. With more
            // keys, a success would claim that the others are committed.
            Err(Error::Key(error))
                if is_single
                    && matches!(*error, KeyError::Retryable(Retryable::LockNotFound { .. })) => {}
            result => result?,
        }
        Ok(CommitResponse::default())
    }

    pub(super) async fn course_check_txn_status(
        &self,
        request: CheckTxnStatusRequest,
        _: &Permit,
    ) -> Result<CheckTxnStatusResponse, RequestError> {
        let context = context(request.context);
        let mut response = CheckTxnStatusResponse::default();
        let check = CheckStatus {
            primary: request.primary_key,
            lock_ts: request.lock_ts,
            current_ts: request.current_ts,
            options: StatusOptions::default(),
        };
        match self.kv.check_status(&context, check).await? {
            TxnStatus::Alive(lock) => response.lock_ttl = lock.ttl(),
            TxnStatus::Committed { commit_ts } => response.commit_version = commit_ts,
            TxnStatus::RolledBack => response.set_action(Action::NoAction),
            TxnStatus::Expired => response.set_action(Action::TtlExpireRollback),
            TxnStatus::NeverSeen => response.set_action(Action::LockNotExistRollback),
            TxnStatus::Abandoned { .. } => unreachable!("the course resolves no pessimistic locks"),
        }
        Ok(response)
    }

    pub(super) async fn kv_batch_rollback(
        &self,
        request: BatchRollbackRequest,
        _: &Permit,
    ) -> Result<BatchRollbackResponse, RequestError> {
        let context = context(request.context);
        let rollback = Rollback { keys: request.keys, start_ts: request.start_version };
        self.kv.rollback(&context, rollback).await?;
        Ok(BatchRollbackResponse::default())
    }

    pub(super) async fn kv_resolve_lock(
        &self,
        request: ResolveLockRequest,
        _: &Permit,
    ) -> Result<ResolveLockResponse, RequestError> {
        let context = context(request.context);
        // Zero means that the transaction was rolled back.
        let outcome = |commit: u64| (commit > 0).then_some(commit);
        let resolve = if request.txn_infos.is_empty() {
            ResolveLock::new(request.start_version, outcome(request.commit_version))
                .of_keys(request.keys)
        } else {
            ResolveLock::of_txns(
                request.txn_infos.iter().map(|info| (info.txn, outcome(info.status))),
            )
        };
        self.kv.resolve_lock(&context, resolve).await?;
        Ok(ResolveLockResponse::default())
    }
}

/// Takes the transactions whose outcome the client knows out of a context.
pub(super) fn read_options(context: &mut kvrpcpb::Context) -> ReadOptions {
    ReadOptions {
        resolved: take(&mut context.resolved_locks),
        committed: take(&mut context.committed_locks),
        read_committed: context.isolation_level == READ_COMMITTED,
    }
}

pub(super) fn pair(row: Row) -> KvPair {
    match row {
        Row::Value { key, value } => KvPair { error: None, key, value, ..Default::default() },
        Row::Locked(locked) => locked_pair(&locked),
    }
}

#[derive(Debug, thiserror::Error)]
enum InvalidOp {
    #[error("a prewrite cannot contain a rollback mutation")]
    Rollback,
    #[error("unknown mutation operation {0}")]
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
