//! The handlers for the requests of a two-phase commit. The server has them too, with all that TiKV's protocol adds, but it
//! needs RocksDB.

use proto::Timestamp;
use proto::kvrpcpb::{
    Action, BatchRollbackResponse, CommitResponse, Context, GetRequest, GetResponse, KeyError,
    ResolveLockResponse,
};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, CommitRequest, Op, PrewriteRequest,
    PrewriteResponse, TxnHeartBeatResponse,
};
use rpc::failure::Failure;
use storage::txn::{
    CheckStatus, Commit, Get, Heartbeat, Mutation, Prewrite, PrewriteOptions, PrimaryLock,
    ResolveLock, Rollback, StatusOptions, TxnStatus,
};
use storage::{Abort, Error, Kv};

use crate::errors::{key_error, region_error};

/// Executes a request in the region of the context.
pub async fn serve(
    kv: &Kv,
    context: &Context,
    request: &AnyRequest,
) -> Result<AnyResponse, Failure> {
    match execute(kv, context, request.clone()).await {
        Ok(response) => Ok(response),
        Err(Error::Region(error)) => Err(Failure::from_region_error(region_error(&error))),
        Err(Error::Key(error)) => Ok(rejection(request, key_error(&error))),
        Err(error) => Ok(abort(request, &error.to_string())),
    }
}

/// Returns the response with which a store aborts a request, which the client must not retry.
pub(crate) fn abort(request: &AnyRequest, reason: &str) -> AnyResponse {
    rejection(request, KeyError { abort: reason.to_owned(), ..KeyError::default() })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a two-phase commit sends only these")]
async fn execute(kv: &Kv, context: &Context, request: AnyRequest) -> storage::Result<AnyResponse> {
    Ok(match request {
        AnyRequest::Get(request) => AnyResponse::Get(get(kv, context, *request).await?),
        AnyRequest::Prewrite(request) => {
            AnyResponse::Prewrite(prewrite(kv, context, *request).await?)
        }
        AnyRequest::Commit(request) => AnyResponse::Commit(commit(kv, context, *request).await?),
        AnyRequest::CheckTxnStatus(request) => {
            AnyResponse::CheckTxnStatus(check_status(kv, context, *request).await?)
        }
        AnyRequest::BatchRollback(request) => {
            let rollback = Rollback { keys: request.keys, start_ts: request.start_version.into() };
            kv.rollback(context, rollback).await?;
            AnyResponse::BatchRollback(BatchRollbackResponse::default())
        }
        AnyRequest::ResolveLock(request) => {
            let commit_ts = Timestamp::non_zero(request.commit_version);
            let resolve = ResolveLock::new(request.start_version.into(), commit_ts);
            kv.resolve_lock(context, resolve.of_keys(request.keys)).await?;
            AnyResponse::ResolveLock(ResolveLockResponse::default())
        }
        AnyRequest::TxnHeartBeat(request) => {
            let heartbeat = Heartbeat {
                primary: request.primary_lock,
                start_ts: request.start_version.into(),
                ttl: request.advise_lock_ttl,
            };
            let lock_ttl = kv.run(context, heartbeat).await?;
            AnyResponse::TxnHeartBeat(TxnHeartBeatResponse { lock_ttl, ..Default::default() })
        }
        other => panic!("A two-phase commit needs no such request: {other:?}"),
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a two-phase commit sends only these")]
fn rejection(request: &AnyRequest, error: KeyError) -> AnyResponse {
    let errors = vec![error.clone()];
    let error = Some(Box::new(error));
    match request {
        AnyRequest::Get(_) => AnyResponse::Get(GetResponse { error, ..Default::default() }),
        AnyRequest::Prewrite(_) => {
            AnyResponse::Prewrite(PrewriteResponse { errors, ..Default::default() })
        }
        AnyRequest::Commit(_) => {
            AnyResponse::Commit(CommitResponse { error, ..Default::default() })
        }
        AnyRequest::CheckTxnStatus(_) => {
            AnyResponse::CheckTxnStatus(CheckTxnStatusResponse { error, ..Default::default() })
        }
        AnyRequest::BatchRollback(_) => {
            AnyResponse::BatchRollback(BatchRollbackResponse { error, ..Default::default() })
        }
        AnyRequest::ResolveLock(_) => {
            AnyResponse::ResolveLock(ResolveLockResponse { error, ..Default::default() })
        }
        AnyRequest::TxnHeartBeat(_) => {
            AnyResponse::TxnHeartBeat(TxnHeartBeatResponse { error, ..Default::default() })
        }
        other => panic!("A two-phase commit needs no such request: {other:?}"),
    }
}

async fn get(kv: &Kv, context: &Context, request: GetRequest) -> storage::Result<GetResponse> {
    let mut get = Get::new(request.key, request.version.into());
    get.options.resolved = context.resolved_locks.iter().copied().map(Timestamp::new).collect();
    let value = kv.read(context, get).await?;
    Ok(GetResponse {
        not_found: value.is_none(),
        value: value.unwrap_or_default(),
        ..Default::default()
    })
}

async fn prewrite(
    kv: &Kv,
    context: &Context,
    request: PrewriteRequest,
) -> storage::Result<PrewriteResponse> {
    let mutations = request.mutations.into_iter().map(|mutation| {
        if mutation.op() == Op::Del {
            Mutation::Delete(mutation.key)
        } else {
            Mutation::Put(mutation.key, mutation.value)
        }
    });
    let prewrite = Prewrite {
        mutations: mutations.collect(),
        primary: request.primary_lock,
        start_ts: request.start_version.into(),
        ttl: request.lock_ttl,
        options: PrewriteOptions {
            txn_size: request.txn_size,
            min_commit_ts: request.min_commit_ts.into(),
            ..PrewriteOptions::default()
        },
    };
    let errors = kv.run(context, prewrite).await?.into_errors();
    Ok(PrewriteResponse { errors: errors.iter().map(key_error).collect(), ..Default::default() })
}

async fn commit(
    kv: &Kv,
    context: &Context,
    request: CommitRequest,
) -> storage::Result<CommitResponse> {
    let commit = Commit {
        keys: request.keys,
        start_ts: request.start_version.into(),
        commit_ts: request.commit_version.into(),
    };
    match kv.commit(context, commit).await {
        // As in the server, a key that is committed at another timestamp counts as a success.
        Err(Error::Key(error))
            if matches!(*error, storage::KeyError::Abort(Abort::Committed { .. })) => {}
        result => result?,
    }
    Ok(CommitResponse::default())
}

async fn check_status(
    kv: &Kv,
    context: &Context,
    request: CheckTxnStatusRequest,
) -> storage::Result<CheckTxnStatusResponse> {
    let check = CheckStatus {
        primary: request.primary_key,
        lock_ts: request.lock_ts.into(),
        current_ts: request.current_ts.into(),
        options: StatusOptions {
            awaits_prewrite: !request.rollback_if_not_exist,
            caller_start_ts: request.caller_start_ts.into(),
            ..StatusOptions::default()
        },
    };
    let mut response = CheckTxnStatusResponse::default();
    match kv.check_status(context, check).await? {
        TxnStatus::Alive(lock) => {
            response.lock_ttl = lock.ttl();
            if matches!(*lock, PrimaryLock::Prewritten { is_pushed: true, .. }) {
                response.set_action(Action::MinCommitTsPushed);
            }
        }
        TxnStatus::Committed { commit_ts } => response.commit_version = commit_ts.get(),
        TxnStatus::Expired => response.set_action(Action::TtlExpireRollback),
        TxnStatus::NeverSeen => response.set_action(Action::LockNotExistRollback),
        TxnStatus::RolledBack | TxnStatus::Abandoned { .. } => {}
    }
    Ok(response)
}
