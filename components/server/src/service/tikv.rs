//! The handlers of the calls that `tikvpb.Tikv` adds to the course, or gives another meaning.

use std::time::Duration;

use proto::kvrpcpb::{Action, CommitResponse, KeyError};
use proto::tikvpb::{
    self, Assertion, CheckTxnStatusRequest, CheckTxnStatusResponse, CommitRequest, LockResult, Op,
    PessimisticAction, PessimisticLockKeyResult, PessimisticLockRequest, PessimisticLockResponse,
    PessimisticRollbackRequest, PessimisticRollbackResponse, PrewriteRequest, PrewriteResponse,
    TxnHeartBeatRequest, TxnHeartBeatResponse, WakeUpMode,
};
use server_common::limiter::Permit;
use storage::txn::{
    AcquireLocks, Acquired, CheckStatus, CheckTxnStatus, Commit, FullStatus, Heartbeat, Locking,
    Mutation, Prewrite, PrewriteOptions, Prewritten, ReleaseLocks, StrictCommit, TxnStatus,
};
use storage::{Error, RequestContext};
use tonic::Status;

use super::{Service, context};
use crate::respond::{abort, for_tikv, key_error, lock_info, pessimistic_lock_info};

/// How long a request without a `wait_timeout` waits for a lock.
const DEFAULT_WAIT: Duration = Duration::from_secs(1);

/// The fields `region_error` and `errors` of a response.
type Errors = (Option<Box<proto::errorpb::Error>>, Vec<KeyError>);

impl Service {
    pub(super) async fn kv_prewrite(
        &self,
        request: PrewriteRequest,
        permit: &Permit,
    ) -> Result<PrewriteResponse, Status> {
        let (context, try_one_pc) = (context(request.context), request.try_one_pc);
        let mut response = PrewriteResponse::default();
        if request.mutations.iter().any(|it| matches!(it.op(), Op::Put | Op::Insert))
            && let Err(error) = self.check_space(&context)
        {
            response.errors = vec![abort(&error.to_string())];
            return Ok(response);
        }
        let budget = |bytes| permit.acquire_bytes(bytes);
        let context = RequestContext::new(&context, &budget);
        let result = match prewrite(request) {
            Ok((prewrite, options)) => self.kv.prewrite(context, prewrite, options).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(Prewritten::Committed { commit_ts }) if try_one_pc => {
                response.one_pc_commit_ts = commit_ts;
            }
            // TiKV's Go client fails at a commit timestamp that it has not asked for.
            Ok(Prewritten::Locked | Prewritten::Committed { .. }) => {}
            Ok(Prewritten::Refused(errors)) => {
                response.errors = errors.iter().map(key_error).map(for_tikv).collect();
            }
            Err(error) => (response.region_error, response.errors) = self.errors(&error)?,
        }
        Ok(response)
    }

    pub(super) async fn kv_commit(
        &self,
        request: CommitRequest,
        _: &Permit,
    ) -> Result<CommitResponse, Status> {
        let context = context(request.context);
        let mut response = CommitResponse::default();
        let commit = StrictCommit(Commit {
            keys: request.keys,
            start_ts: request.start_version,
            commit_ts: request.commit_version,
        });
        if let Err(error) = self.kv.run(&context, commit).await {
            let (region, mut keys) = self.errors(&error)?;
            (response.region_error, response.error) = (region, keys.pop().map(Box::new));
        }
        Ok(response)
    }

    pub(super) async fn kv_check_txn_status(
        &self,
        request: CheckTxnStatusRequest,
        _: &Permit,
    ) -> Result<CheckTxnStatusResponse, Status> {
        let context = context(request.context);
        let mut response = CheckTxnStatusResponse::default();
        let check = CheckTxnStatus {
            check: CheckStatus {
                primary: request.primary_key,
                lock_ts: request.lock_ts,
                current_ts: request.current_ts,
            },
            rollback_if_not_exist: request.rollback_if_not_exist,
            resolving_pessimistic_lock: request.resolving_pessimistic_lock,
        };
        match self.kv.run(&context, check).await {
            Ok(FullStatus::Locked(locked)) => response.lock_info = Some(lock_info(&locked)),
            Ok(FullStatus::Held(held)) => response.lock_info = Some(pessimistic_lock_info(&held)),
            Ok(FullStatus::Released) => response.set_action(Action::TtlExpirePessimisticRollback),
            Ok(FullStatus::Missing) => response.set_action(Action::LockNotExistDoNothing),
            Ok(FullStatus::Decided(status)) => match status {
                TxnStatus::Alive { ttl } => response.lock_ttl = ttl,
                TxnStatus::Committed { commit_ts } => response.commit_version = commit_ts,
                TxnStatus::RolledBack => {}
                TxnStatus::Expired => response.set_action(Action::TtlExpireRollback),
                TxnStatus::NeverSeen => response.set_action(Action::LockNotExistRollback),
            },
            Err(error) => {
                let errors = self.error_fields(&error)?;
                (response.region_error, response.error) = (errors.region, errors.key);
            }
        }
        if let Some(lock) = &response.lock_info {
            // Zero would mean that the transaction has ended.
            response.lock_ttl = lock.lock_ttl.max(1);
        }
        Ok(response)
    }

    pub(super) async fn kv_pessimistic_lock(
        &self,
        request: PessimisticLockRequest,
        permit: &Permit,
    ) -> Result<PessimisticLockResponse, Status> {
        let context = context(request.context);
        let mut response = PessimisticLockResponse::default();
        let is_forced = request.wake_up_mode() == WakeUpMode::ForceLock;
        let wait = match request.wait_timeout {
            0 => DEFAULT_WAIT,
            ms => Duration::from_millis(u64::try_from(ms).unwrap_or(0)),
        };
        let budget = |bytes| permit.acquire_bytes(bytes);
        let result = match acquire_locks(&request) {
            Ok(locks) => self.kv.lock(RequestContext::new(&context, &budget), locks, wait).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(keys) if is_forced => response.results = keys.into_iter().map(key_result).collect(),
            Ok(keys) => {
                if request.return_values || request.check_existence {
                    response.not_founds = keys.iter().map(|key| key.value.is_none()).collect();
                }
                if request.return_values {
                    let values = keys.into_iter().map(|key| key.value.unwrap_or_default());
                    response.values = values.collect();
                }
            }
            Err(error) => (response.region_error, response.errors) = self.errors(&error)?,
        }
        if is_forced && !response.errors.is_empty() {
            let r#type = LockResult::Failed.into();
            response.results = vec![PessimisticLockKeyResult { r#type, ..Default::default() }];
        }
        Ok(response)
    }

    pub(super) async fn kv_pessimistic_rollback(
        &self,
        request: PessimisticRollbackRequest,
        _: &Permit,
    ) -> Result<PessimisticRollbackResponse, Status> {
        let context = context(request.context);
        let mut response = PessimisticRollbackResponse::default();
        let release = ReleaseLocks {
            keys: request.keys,
            start_ts: request.start_version,
            for_update_ts: request.for_update_ts,
        };
        if let Err(error) = self.kv.release_locks(&context, release).await {
            (response.region_error, response.errors) = self.errors(&error)?;
        }
        Ok(response)
    }

    pub(super) async fn kv_txn_heart_beat(
        &self,
        request: TxnHeartBeatRequest,
        _: &Permit,
    ) -> Result<TxnHeartBeatResponse, Status> {
        let context = context(request.context);
        let mut response = TxnHeartBeatResponse::default();
        let heartbeat = Heartbeat {
            primary: request.primary_lock,
            start_ts: request.start_version,
            ttl: request.advise_lock_ttl,
        };
        match self.kv.run(&context, heartbeat).await {
            Ok(ttl) => response.lock_ttl = ttl,
            Err(error) => {
                let errors = self.error_fields(&error)?;
                (response.region_error, response.error) = (errors.region, errors.key);
            }
        }
        Ok(response)
    }

    /// Logs an error, and returns it in the form that TiKV's clients expect.
    fn errors(&self, error: &Error) -> Result<Errors, Status> {
        let errors = self.error_fields(error)?;
        Ok((errors.region, errors.key.into_iter().map(|error| for_tikv(*error)).collect()))
    }
}

fn invalid<T>(reason: impl Into<String>) -> storage::Result<T> {
    Err(Error::Invalid(reason.into()))
}

fn prewrite(request: PrewriteRequest) -> storage::Result<(Prewrite, PrewriteOptions)> {
    // A client that sets `max_commit_ts` continues with two phases if the store declines. TiKV's
    // Rust client does not: it would report a commit that has not happened.
    if request.use_async_commit && request.max_commit_ts == 0 && !request.try_one_pc {
        return invalid("async commit is not supported; switch it off in the client");
    }
    if request.assertion_level != 0 {
        return invalid("assertions are not supported; set the assertion level to Off");
    }
    let options = PrewriteOptions {
        try_one_pc: request.try_one_pc,
        min_commit_ts: request.min_commit_ts,
        max_commit_ts: request.max_commit_ts,
        for_update_ts: request.for_update_ts,
        locking: locking(&request)?,
    };
    let prewrite = Prewrite {
        mutations: request.mutations.into_iter().map(mutation).collect::<Result<_, _>>()?,
        primary: request.primary_lock,
        start_ts: request.start_version,
        ttl: request.lock_ttl,
    };
    Ok((prewrite, options))
}

fn mutation(
    tikvpb::Mutation { op, key, value, .. }: tikvpb::Mutation,
) -> storage::Result<Mutation> {
    match Op::try_from(op) {
        Ok(Op::Put) => Ok(Mutation::Put(key, value)),
        Ok(Op::Del) => Ok(Mutation::Delete(key)),
        Ok(Op::Lock) => Ok(Mutation::Lock(key)),
        Ok(Op::Insert) => Ok(Mutation::Insert(key, value)),
        Ok(Op::CheckNotExists) => Ok(Mutation::CheckNotExists(key)),
        Ok(Op::Rollback | Op::PessimisticLock) | Err(_) => {
            invalid(format!("a prewrite does not support the operation {op}"))
        }
    }
}

/// Returns the pessimistic locks that a prewrite relies on.
fn locking(request: &PrewriteRequest) -> storage::Result<Locking> {
    let (mutations, actions) = (&request.mutations, &request.pessimistic_actions);
    if request.for_update_ts == 0 {
        return Ok(Locking::Optimistic);
    }
    // TiKV's Rust client sends the actions of the whole transaction to each region.
    if actions.len() < mutations.len() {
        return invalid("a prewrite with a for_update_ts needs a pessimistic action for each key");
    }
    let mut expected = vec![u64::MAX; mutations.len()];
    for constraint in &request.for_update_ts_constraints {
        let Some(ts) = expected.get_mut(constraint.index as usize) else {
            return invalid(format!(
                "a constraint names the missing mutation {}",
                constraint.index
            ));
        };
        *ts = constraint.expected_for_update_ts;
    }
    let check = i32::from(PessimisticAction::DoPessimisticCheck);
    let locked = (0..mutations.len()).filter(|&index| actions[index] == check);
    let locks = locked.map(|index| (mutations[index].key.clone(), expected[index]));
    Ok(Locking::Pessimistic(locks.collect()))
}

fn acquire_locks(request: &PessimisticLockRequest) -> storage::Result<AcquireLocks> {
    let mutations = &request.mutations;
    if let Some(other) = mutations.iter().find(|it| it.op() != Op::PessimisticLock) {
        return invalid(format!("a pessimistic lock does not support the operation {}", other.op));
    }
    let force = request.wake_up_mode() == WakeUpMode::ForceLock;
    let absent = mutations.iter().filter(|it| it.assertion() == Assertion::NotExist);
    Ok(AcquireLocks {
        keys: mutations.iter().map(|it| it.key.clone()).collect(),
        absent: absent.map(|it| it.key.clone()).collect(),
        primary: request.primary_lock.clone(),
        start_ts: request.start_version,
        for_update_ts: request.for_update_ts,
        ttl: request.lock_ttl,
        read: request.return_values || request.check_existence,
        only_if_exists: request.lock_only_if_exists,
        force,
        // TiKV's Rust client locks a key again when it writes the key, and sets none of these.
        may_be_relock: !request.return_values && !force && request.min_commit_ts == 0,
    })
}

fn key_result(Acquired { value, conflict_ts }: Acquired) -> PessimisticLockKeyResult {
    let result = conflict_ts.map_or(LockResult::Normal, |_| LockResult::LockedWithConflict);
    PessimisticLockKeyResult {
        r#type: result.into(),
        existence: value.is_some(),
        value: value.unwrap_or_default(),
        locked_with_conflict_ts: conflict_ts.unwrap_or(0),
    }
}
