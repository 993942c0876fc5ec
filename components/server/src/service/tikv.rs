//! The handlers of the RPCs that `tikvpb.Tikv` adds to the course, or gives another meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::Timestamp;
use proto::calls::Effect;
use proto::kvrpcpb::{Action, CommitResponse, LockInfo};
use proto::tikvpb::{
    self, Assertion, BatchGetRequest, BatchGetResponse, CheckSecondaryLocksRequest,
    CheckSecondaryLocksResponse, CheckTxnStatusResponse, CleanupRequest, CleanupResponse,
    LockResult, Op, PessimisticAction, PessimisticLockKeyResult, PessimisticLockRequest,
    PessimisticLockResponse, PessimisticRollbackRequest, PessimisticRollbackResponse,
    PrewriteRequest, PrewriteResponse, ScanLockRequest, ScanLockResponse, TxnHeartBeatRequest,
    TxnHeartBeatResponse, WakeUpMode,
};
use server_common::limiter::Permit;
use storage::txn::{
    AcquireLocks, Acquired, AsyncCommit, BatchGet, CheckSecondaries, CheckStatus, Commit,
    Heartbeat, Locking, Mutation, Prewrite, PrewriteOptions, Prewritten, PrimaryLock, ReleaseLocks,
    ScanLocks, SecondaryStatus, StatusOptions, TxnStatus,
};
use storage::{Abort, Error, KeyError, RequestContext};

use super::read_pool::ResponseMemory;
use super::txn::read_options;
use super::{Dialect, Handler, Service, context, unsupported};
use crate::respond::{
    Protocol, RequestError, for_tikv, key_error, lock_info, pessimistic_lock_info,
};

/// How long a request without a `wait_timeout` waits for a lock.
const DEFAULT_WAIT: Duration = Duration::from_secs(1);

/// The `assertion_level` at which a prewrite checks assertions.
const STRICT_ASSERTIONS: i32 = 2;

impl Handler for tikvpb::PrewriteRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        unsupported::in_mutations(&self.mutations)
    }

    async fn handle(
        mut self,
        service: &Service,
        permit: &Permit,
    ) -> Result<PrewriteResponse, RequestError> {
        let bytes = self.encoded_len();
        let context = context(self.context.take());
        let try_one_pc = self.try_one_pc;
        let is_async = self.use_async_commit;
        let has_data = self.mutations.iter().any(|it| matches!(it.op(), Op::Put | Op::Insert));
        let _admitted = if !has_data {
            None
        } else if self.for_update_ts == 0 {
            Some(service.admit_data(&context, bytes)?)
        } else {
            // A pessimistic transaction has its locks already, and the writes in the queue may be waiting for them.
            service.check_space(&context)?;
            None
        };
        let budget = ResponseMemory::new(permit);
        let prewrite = prewrite(self)?;
        let mut response = PrewriteResponse::default();
        match service.kv.run(RequestContext::new(&context, &budget), prewrite).await {
            Ok(Prewritten::Committed { commit_ts }) if try_one_pc => {
                response.one_pc_commit_ts = commit_ts.get();
            }
            Ok(Prewritten::AsyncLocked { min_commit_ts }) => {
                response.min_commit_ts = min_commit_ts.get();
            }
            Ok(Prewritten::Committed { commit_ts }) if is_async => {
                response.min_commit_ts = commit_ts.get();
            }
            // TiKV's Go client fails on a commit timestamp that it has not asked for.
            Ok(Prewritten::Locked | Prewritten::Committed { .. }) => {}
            Ok(Prewritten::Rejected(errors)) => {
                response.errors = errors.iter().map(key_error).map(for_tikv).collect();
            }
            Err(error) if try_one_pc || is_async => return Err(RequestError::of_commit(error)),
            Err(error) => return Err(error.into()),
        }
        Ok(response)
    }
}

impl Handler for tikvpb::CommitRequest {
    async fn handle(self, service: &Service, _: &Permit) -> Result<CommitResponse, RequestError> {
        let context = context(self.context);
        let commit = Commit {
            keys: self.keys,
            start_ts: self.start_version.into(),
            commit_ts: self.commit_version.into(),
        };
        match service.kv.commit(&context, commit).await {
            // A client may have missed the response to its one-phase commit, and gone on in two phases.
            Err(Error::Key(error))
                if matches!(*error, KeyError::Abort(Abort::Committed { .. })) => {}
            result => result.map_err(RequestError::of_commit)?,
        }
        Ok(CommitResponse::default())
    }
}

impl Handler for tikvpb::CheckTxnStatusRequest {
    const NEEDS_CALLER: bool = true;

    async fn handle(
        mut self,
        service: &Service,
        permit: &Permit,
    ) -> Result<CheckTxnStatusResponse, RequestError> {
        let context = context(self.context.take());
        let mut response = CheckTxnStatusResponse::default();
        let options = StatusOptions {
            awaits_prewrite: !self.rollback_if_not_exist,
            resolving_pessimistic_lock: self.resolving_pessimistic_lock,
            force_sync_commit: self.force_sync_commit,
            caller_start_ts: self.caller_start_ts.into(),
            ..StatusOptions::default()
        };
        let check = CheckStatus {
            primary: self.primary_key,
            lock_ts: self.lock_ts.into(),
            current_ts: self.current_ts.into(),
            options,
        };
        // A check that leads a group also pays for what the other members read.
        let budget = ResponseMemory::new(permit);
        let in_group = RequestContext::new(&context, &budget);
        let arrivals = service.arrivals.as_deref();
        let mut status =
            service.kv.check_status_in_group(in_group, check.clone(), arrivals).await?;
        if matches!(status, TxnStatus::Abandoned { .. })
            && !service.dialect.accepts_undecided_status()
        {
            let roll_back = CheckStatus { options: StatusOptions::default(), ..check };
            let decided = service.kv.check_status(&context, roll_back).await?;
            if decided != TxnStatus::NeverSeen {
                status = decided;
            }
        }
        match status {
            TxnStatus::Alive(lock) => {
                response.lock_ttl = lock.ttl();
                response.lock_info = Some(match *lock {
                    PrimaryLock::Prewritten { locked, secondaries, is_pushed } => {
                        if is_pushed {
                            response.action = Action::MinCommitTsPushed.into();
                        }
                        LockInfo { secondaries, ..lock_info(&locked) }
                    }
                    PrimaryLock::Pessimistic(locked) => pessimistic_lock_info(&locked),
                });
            }
            TxnStatus::Committed { commit_ts } => response.commit_version = commit_ts.get(),
            // A pessimistic lock may name an outdated primary key, so the Go client must not cache this rollback.
            TxnStatus::RolledBack if options.resolving_pessimistic_lock => {
                response.set_action(Action::LockNotExistDoNothing);
            }
            TxnStatus::RolledBack => {}
            TxnStatus::Expired => response.set_action(Action::TtlExpireRollback),
            TxnStatus::NeverSeen => response.set_action(Action::LockNotExistRollback),
            TxnStatus::Abandoned { was_locked: true } => {
                response.set_action(Action::TtlExpirePessimisticRollback);
            }
            TxnStatus::Abandoned { .. } => response.set_action(Action::LockNotExistDoNothing),
        }
        Ok(response)
    }
}

impl Handler for CheckSecondaryLocksRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<CheckSecondaryLocksResponse, RequestError> {
        let context = context(self.context);
        let check = CheckSecondaries { keys: self.keys, start_ts: self.start_version.into() };
        let budget = ResponseMemory::new(permit);
        let mut response = CheckSecondaryLocksResponse::default();
        match service.kv.run(RequestContext::new(&context, &budget), check).await? {
            SecondaryStatus::Locked(locks) => {
                response.locks = locks.iter().map(lock_info).collect();
            }
            SecondaryStatus::Committed { commit_ts } => response.commit_ts = commit_ts.get(),
            SecondaryStatus::RolledBack => {}
        }
        Ok(response)
    }
}

impl Handler for PessimisticLockRequest {
    const NEEDS_CALLER: bool = true;

    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        unsupported::in_mutations(&self.mutations)
    }

    async fn handle(
        mut self,
        service: &Service,
        permit: &Permit,
    ) -> Result<PessimisticLockResponse, RequestError> {
        let context = context(self.context.take());
        let mut response = PessimisticLockResponse::default();
        let is_forced = self.wake_up_mode() == WakeUpMode::ForceLock;
        let wait = match self.wait_timeout {
            0 => DEFAULT_WAIT,
            ms => Duration::from_millis(u64::try_from(ms).unwrap_or(0)),
        };
        let budget = ResponseMemory::new(permit);
        let result = match acquire_locks(&self, service.dialect) {
            Ok(locks) => {
                service.kv.locker().lock(RequestContext::new(&context, &budget), locks, wait).await
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(keys) if is_forced => response.results = keys.into_iter().map(key_result).collect(),
            Ok(keys) => {
                if self.return_values || self.check_existence {
                    response.not_founds = keys.iter().map(|key| key.value.is_none()).collect();
                }
                if self.return_values {
                    let values = keys.into_iter().map(|key| key.value.unwrap_or_default());
                    response.values = values.collect();
                }
            }
            // A disk error is no key error, so it fails the whole request.
            Err(error @ storage::Error::Engine(_)) => return Err(error.into()),
            Err(error) => {
                response = service.report(Protocol::Tikv, Effect::Idempotent, error.into())?;
            }
        }
        if is_forced && !response.errors.is_empty() {
            let r#type = LockResult::Failed.into();
            response.results = vec![PessimisticLockKeyResult { r#type, ..Default::default() }];
        }
        Ok(response)
    }
}

impl Handler for PessimisticRollbackRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<PessimisticRollbackResponse, RequestError> {
        let context = context(self.context);
        let release = ReleaseLocks {
            keys: self.keys,
            start_ts: self.start_version.into(),
            for_update_ts: self.for_update_ts.into(),
        };
        service.kv.locker().release(&context, release).await?;
        Ok(PessimisticRollbackResponse::default())
    }
}

impl Handler for TxnHeartBeatRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<TxnHeartBeatResponse, RequestError> {
        let context = context(self.context);
        let heartbeat = Heartbeat {
            primary: self.primary_lock,
            start_ts: self.start_version.into(),
            ttl: self.advise_lock_ttl,
        };
        let lock_ttl = service.kv.run(&context, heartbeat).await?;
        Ok(TxnHeartBeatResponse { lock_ttl, ..TxnHeartBeatResponse::default() })
    }
}

impl Handler for BatchGetRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<BatchGetResponse, RequestError> {
        let mut context = context(self.context);
        let options = read_options(&mut context, self.need_commit_ts);
        let get = BatchGet {
            keys: self.keys,
            version: self.version.into(),
            page_bytes: NonZeroU32::new(self.page_bytes),
            keys_only: self.key_only,
            options,
        };
        let budget = ResponseMemory::new(permit);
        let _scans = permit.begin_scan().await;
        let context = RequestContext::new(&context, &budget);
        let pairs = service.read_pairs(context, permit, get, self.need_commit_ts).await?;
        Ok(BatchGetResponse { region_error: None, pairs })
    }
}

impl Handler for CleanupRequest {
    async fn handle(self, service: &Service, _: &Permit) -> Result<CleanupResponse, RequestError> {
        let check = CheckStatus {
            primary: self.key,
            lock_ts: self.start_version.into(),
            // Without a current timestamp, a cleanup also rolls back a live transaction.
            current_ts: if self.current_ts == 0 { Timestamp::MAX } else { self.current_ts.into() },
            options: StatusOptions::default(),
        };
        let commit_version = match service.kv.check_status(&context(self.context), check).await? {
            TxnStatus::Alive(lock) => {
                let locked = match *lock {
                    PrimaryLock::Prewritten { locked, .. } => KeyError::Locked(locked),
                    PrimaryLock::Pessimistic(locked) => KeyError::PessimisticallyLocked(locked),
                };
                return Err(Error::from(locked).into());
            }
            TxnStatus::Committed { commit_ts } => commit_ts,
            TxnStatus::RolledBack
            | TxnStatus::Expired
            | TxnStatus::NeverSeen
            | TxnStatus::Abandoned { .. } => Timestamp::ZERO,
        };
        Ok(CleanupResponse { commit_version: commit_version.get(), ..CleanupResponse::default() })
    }
}

impl Handler for ScanLockRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<ScanLockResponse, RequestError> {
        let context = context(self.context);
        let scan = ScanLocks {
            start: self.start_key,
            end: self.end_key,
            max_ts: self.max_version.into(),
            limit: self.limit as usize,
        };
        let budget = ResponseMemory::new(permit);
        let _scans = permit.begin_scan().await;
        let limit = if scan.limit == 0 { usize::MAX } else { scan.limit };
        // Pessimistic locks come first, so that a lock is not missed while a prewrite converts it.
        let mut by_key = BTreeMap::new();
        if self.with_pessimistic_locks {
            let locks = service.kv.locker().scan(&context, &scan).await?;
            by_key.extend(locks.iter().map(|it| (it.key.clone(), pessimistic_lock_info(it))));
        }
        let found = service.kv.read(RequestContext::new(&context, &budget), scan).await?;
        by_key.extend(found.locks.iter().map(|it| (it.key.clone(), lock_info(it))));
        let locks = by_key.into_values().take(limit).collect();
        Ok(ScanLockResponse { locks, ..ScanLockResponse::default() })
    }
}

fn invalid<T>(reason: impl Into<String>) -> storage::Result<T> {
    Err(Error::Invalid(reason.into()))
}

fn prewrite(mut request: PrewriteRequest) -> storage::Result<Prewrite> {
    let async_commit = AsyncCommit { secondaries: std::mem::take(&mut request.secondaries) };
    let options = PrewriteOptions {
        try_one_pc: request.try_one_pc,
        async_commit: request.use_async_commit.then_some(async_commit),
        txn_size: request.txn_size,
        min_commit_ts: request.min_commit_ts.into(),
        max_commit_ts: request.max_commit_ts.into(),
        for_update_ts: request.for_update_ts.into(),
        locking: locking(&request)?,
        unchecked: unchecked(&request),
        assertions: assertions(&request),
    };
    Ok(Prewrite {
        mutations: request.mutations.into_iter().map(mutation).collect::<Result<_, _>>()?,
        primary: request.primary_lock,
        start_ts: request.start_version.into(),
        ttl: request.lock_ttl,
        options,
    })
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
        Ok(Op::Rollback | Op::PessimisticLock | Op::SharedLock | Op::SharedPessimisticLock)
        | Err(_) => invalid(format!("a prewrite does not support the operation {op}")),
    }
}

/// Returns the pessimistic locks that a prewrite relies on.
fn locking(request: &PrewriteRequest) -> storage::Result<Locking> {
    let mutations = &request.mutations;
    let actions = &request.pessimistic_actions;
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
    let locks = locked.map(|index| (mutations[index].key.clone(), expected[index].into()));
    Ok(Locking::Pessimistic(locks.collect()))
}

/// Returns the keys for which a pessimistic transaction skips the check for write conflicts.
fn unchecked(request: &PrewriteRequest) -> BTreeSet<Bytes> {
    if request.for_update_ts == 0 {
        return BTreeSet::new();
    }
    let skip = i32::from(PessimisticAction::SkipPessimisticCheck);
    let actions = request.mutations.iter().zip(&request.pessimistic_actions);
    actions.filter(|(_, action)| **action == skip).map(|(it, _)| it.key.clone()).collect()
}

/// Returns the keys with an assertion, each with whether it must have a value.
fn assertions(request: &PrewriteRequest) -> BTreeMap<Bytes, bool> {
    // At the level "fast", TiKV checks only what it has read anyway, so no client relies on it.
    let is_checked = |it: &&tikvpb::Mutation| {
        request.assertion_level == STRICT_ASSERTIONS && it.assertion() != Assertion::None
    };
    let checked = request.mutations.iter().filter(is_checked);
    checked.map(|it| (it.key.clone(), it.assertion() == Assertion::Exist)).collect()
}

fn acquire_locks(
    request: &PessimisticLockRequest,
    dialect: Dialect,
) -> storage::Result<AcquireLocks> {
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
        start_ts: request.start_version.into(),
        for_update_ts: request.for_update_ts.into(),
        ttl: request.lock_ttl,
        read: request.return_values || request.check_existence,
        only_if_exists: request.lock_only_if_exists,
        force,
        may_be_relock: dialect.may_lock_again(request),
        is_for_read: dialect.locks_again_at_write(request),
    })
}

fn key_result(Acquired { value, conflict_ts }: Acquired) -> PessimisticLockKeyResult {
    let result = conflict_ts.map_or(LockResult::Normal, |_| LockResult::LockedWithConflict);
    PessimisticLockKeyResult {
        r#type: result.into(),
        existence: value.is_some(),
        value: value.unwrap_or_default(),
        locked_with_conflict_ts: conflict_ts.unwrap_or_default().get(),
    }
}
