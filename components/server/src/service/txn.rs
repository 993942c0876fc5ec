//! The handlers of the transactional RPCs that the course defines. [`tikv`](super::tikv) has TiKV's variants of prewrite,
//! commit and status check, which our client uses.

use std::num::NonZeroU32;

use prost::Message as _;
use proto::Timestamp;
use proto::kvrpcpb;
use proto::kvrpcpb::{
    Action, BatchRollbackRequest, BatchRollbackResponse, CheckTxnStatusResponse, CommitResponse,
    GetRequest, GetResponse, KvPair, Op, PrewriteResponse, ResolveLockRequest, ResolveLockResponse,
    ScanRequest, ScanResponse,
};
use server_common::limiter::Permit;
use storage::mvcc::{Direction, Row};
use storage::pipeline::Query;
use storage::txn::{
    CheckStatus, Commit, Get, GetVersioned, Locking, Mutation, Prewrite, PrewriteOptions,
    ReadOptions, ResolveLock, Rollback, Scan, StatusOptions, TxnStatus, WithCommitTs,
};
use storage::{Error, KeyError, RequestContext, Retryable};

use super::read_pool::ResponseMemory;
use super::unsupported::READ_COMMITTED;
use super::{Handler, Service, check_pairs, context};
use crate::respond::Protocol;
use crate::respond::{RequestError, key_error, locked_pair};

impl Handler for GetRequest {
    async fn handle(self, service: &Service, _: &Permit) -> Result<GetResponse, RequestError> {
        let mut context = context(self.context);
        let get = Get {
            key: self.key,
            version: self.version.into(),
            options: read_options(&mut context, self.need_commit_ts),
        };
        let found = if self.need_commit_ts {
            service.kv.read(&context, GetVersioned(get)).await?
        } else {
            service.kv.read(&context, get).await?.map(|value| (value, Timestamp::ZERO))
        };
        Ok(match found {
            Some((value, ts)) => GetResponse { value, commit_ts: ts.get(), ..Default::default() },
            None => GetResponse { not_found: true, ..GetResponse::default() },
        })
    }
}

impl Handler for ScanRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        (self.sample_step != 0).then_some("sampling is not supported; scan without a sample step")
    }

    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<ScanResponse, RequestError> {
        let mut context = context(self.context);
        let scan = Scan {
            start: self.start_key,
            limit: self.limit,
            page_bytes: NonZeroU32::new(self.page_bytes),
            version: self.version.into(),
            direction: if self.reverse { Direction::Reverse } else { Direction::Forward },
            end: self.end_key,
            keys_only: self.key_only,
            options: read_options(&mut context, self.need_commit_ts),
        };
        let budget = ResponseMemory::new(permit);
        let _scans = permit.begin_scan().await;
        let context = RequestContext::new(&context, &budget);
        let pairs = service.read_pairs(context, permit, scan, self.need_commit_ts).await?;
        Ok(ScanResponse { region_error: None, pairs })
    }
}

impl Service {
    /// Executes a scan or a batch get.
    pub(super) async fn read_pairs(
        &self,
        context: RequestContext<'_>,
        permit: &Permit,
        query: impl Query<Output = Vec<Row>>,
        need_commit_ts: bool,
    ) -> Result<Vec<KvPair>, RequestError> {
        if !need_commit_ts {
            let rows = self.kv.read(context, query).await?;
            check_pairs(permit, rows.len())?;
            return Ok(rows.into_iter().map(pair).collect());
        }
        let rows = Box::pin(self.kv.read(context, WithCommitTs(query))).await?;
        check_pairs(permit, rows.len())?;
        let versioned = |(row, ts): (Row, Timestamp)| KvPair { commit_ts: ts.get(), ..pair(row) };
        Ok(rows.into_iter().map(versioned).collect())
    }
}

impl Handler for kvrpcpb::PrewriteRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<PrewriteResponse, RequestError> {
        let bytes = self.encoded_len();
        let context = context(self.context);
        let mutations =
            mutations(self.mutations).map_err(|error| RequestError::Rejected(error.to_string()))?;
        let has_data = mutations.iter().any(|mutation| matches!(mutation, Mutation::Put(..)));
        let _admitted = if has_data { Some(service.admit_data(&context, bytes)?) } else { None };
        let prewrite = Prewrite {
            mutations,
            primary: self.primary_lock,
            start_ts: self.start_version.into(),
            ttl: self.lock_ttl,
            options: PrewriteOptions { locking: Locking::Unaware, ..PrewriteOptions::default() },
        };
        // The conflicts that the response reports can be larger than the request.
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&context, &budget);
        let errors = service.kv.run(context, prewrite).await?.into_errors();
        Ok(PrewriteResponse { region_error: None, errors: errors.iter().map(key_error).collect() })
    }
}

impl Handler for kvrpcpb::CommitRequest {
    async fn handle(self, service: &Service, _: &Permit) -> Result<CommitResponse, RequestError> {
        let context = context(self.context);
        let commit = Commit {
            keys: self.keys,
            start_ts: self.start_version.into(),
            commit_ts: self.commit_version.into(),
        };
        let is_single = commit.keys.len() == 1;
        match service.kv.run(&context, commit).await {
            // Go TinyKV succeeds for a key that was never prewritten, and the course's tests require it. With more
            // keys, a success would claim that the others are committed.
            Err(Error::Key(error))
                if is_single
                    && matches!(*error, KeyError::Retryable(Retryable::LockNotFound { .. })) => {}
            result => result?,
        }
        Ok(CommitResponse::default())
    }
}

impl Handler for kvrpcpb::CheckTxnStatusRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<CheckTxnStatusResponse, RequestError> {
        let context = context(self.context);
        let mut response = CheckTxnStatusResponse::default();
        let check = CheckStatus {
            primary: self.primary_key,
            lock_ts: self.lock_ts.into(),
            current_ts: self.current_ts.into(),
            options: StatusOptions::default(),
        };
        match service.kv.check_status(&context, check).await? {
            TxnStatus::Alive(lock) => response.lock_ttl = lock.ttl(),
            TxnStatus::Committed { commit_ts } => response.commit_version = commit_ts.get(),
            TxnStatus::RolledBack => response.set_action(Action::NoAction),
            TxnStatus::Expired => response.set_action(Action::TtlExpireRollback),
            TxnStatus::NeverSeen => response.set_action(Action::LockNotExistRollback),
            TxnStatus::Abandoned { .. } => unreachable!("the course resolves no pessimistic locks"),
        }
        Ok(response)
    }
}

impl Handler for BatchRollbackRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<BatchRollbackResponse, RequestError> {
        let context = context(self.context);
        let rollback = Rollback { keys: self.keys, start_ts: self.start_version.into() };
        service.kv.rollback(&context, rollback).await?;
        Ok(BatchRollbackResponse::default())
    }
}

impl Handler for ResolveLockRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<ResolveLockResponse, RequestError> {
        let context = context(self.context);
        // Zero means that the transaction was rolled back.
        let outcome = Timestamp::non_zero;
        let resolve = if self.txn_infos.is_empty() {
            ResolveLock::new(self.start_version.into(), outcome(self.commit_version))
                .of_keys(self.keys)
        } else {
            ResolveLock::of_txns(
                self.txn_infos.iter().map(|info| (info.txn.into(), outcome(info.status))),
            )
        };
        service.kv.resolve_lock(&context, resolve).await?;
        Ok(ResolveLockResponse::default())
    }
}

/// Takes the transactions whose outcome the client knows out of a context.
pub(super) fn read_options(context: &mut kvrpcpb::Context, need_commit_ts: bool) -> ReadOptions {
    if need_commit_ts {
        // The value in a lock has no commit timestamp.
        context.committed_locks.clear();
    }
    ReadOptions {
        resolved: context.resolved_locks.drain(..).map(Timestamp::new).collect(),
        committed: context.committed_locks.drain(..).map(Timestamp::new).collect(),
        read_committed: context.isolation_level == READ_COMMITTED,
    }
}

fn pair(row: Row) -> KvPair {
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
