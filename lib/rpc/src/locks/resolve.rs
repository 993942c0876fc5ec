//! Resolves all the locks that block a request. [`foreign`](super::foreign) has Percolator's rules for one lock, and this module
//! adds what TiKV's protocol has beyond them.
//!
//! A reader does not wait long. Its status check then *pushes* the transaction, which must commit after the reader's
//! timestamp, and the reader ignores its locks. A push is a write, so the reader first gives the transaction time to end.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{Action, LockInfo, LockType};
use proto::tikvpb::{CheckTxnStatusRequest, CheckTxnStatusResponse};

use super::foreign::TxnStatus;
use super::outcomes::TxnOutcome;
use crate::environment::Environment;
use crate::error::Cause;
use crate::failure::check_key_error;
use crate::keys::encode;
use crate::request::{Operation, Requests};
use proto::Timestamp;

/// A reader pushes a transaction after this many failed attempts, which take about 10 ms.
const PUSH_AFTER_ATTEMPTS: u32 = 2;

/// The locks of a transaction with at most this many keys are resolved one by one, which saves a scan of the region.
const SMALL_TXN_KEYS: u64 = 16;

/// The state of a transaction's primary key after a status check.
#[derive(Clone, Copy, Debug)]
pub(super) enum Primary {
    /// Its lock has not expired. The time to live counts from the start of the transaction.
    Locked { ttl_ms: u64 },
    /// It has neither a lock nor a record of the transaction, and the check was not allowed to roll it back.
    Missing,
    /// It is committed, or it was rolled back, perhaps by this check.
    Ended(TxnOutcome),
}

/// Returns whether a lock is pessimistic, and not that of a prewrite.
pub fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == LockType::Pessimistic
}

/// Returns the time until a lock expires.
pub fn time_left(start_ts: Timestamp, ttl_ms: u64, now_ms: u64) -> Duration {
    let expires = start_ts.physical_ms().saturating_add(ttl_ms);
    Duration::from_millis(expires.saturating_sub(now_ms))
}

/// Returns a status check that rolls a transaction back if its primary lock is missing, or has expired at `current_ts`.
pub fn status_request(
    primary_key: Bytes,
    lock_ts: Timestamp,
    current_ts: Timestamp,
) -> CheckTxnStatusRequest {
    CheckTxnStatusRequest {
        primary_key,
        lock_ts: lock_ts.get(),
        current_ts: current_ts.get(),
        rollback_if_not_exist: true,
        ..CheckTxnStatusRequest::default()
    }
}

/// Returns the error of a commit that does not wait for this lock.
pub fn locked(lock: &LockInfo) -> Cause {
    Cause::Locked { holder: Timestamp::new(lock.lock_version), key: lock.key.clone() }
}

/// Returns the keys that one request resolves because of this lock. An empty list stands for all keys of its transaction in its region.
pub(super) fn keys_to_resolve(lock: &LockInfo) -> Vec<Bytes> {
    if is_of_small_txn(lock) { vec![lock.key.clone()] } else { Vec::new() }
}

fn is_of_small_txn(lock: &LockInfo) -> bool {
    // A size of zero means that the lock's client has not sent one.
    (1..=SMALL_TXN_KEYS).contains(&lock.txn_size)
}

impl<E: Environment> Requests<E> {
    /// Resolves the locks of transactions that have ended, and backs off if some have not. Fails at a live
    /// pessimistic lock, because its transaction may wait for the caller.
    pub async fn resolve(
        &self,
        operation: &mut Operation,
        locks: Vec<LockInfo>,
    ) -> Result<(), Cause> {
        let alive = self.resolve_ended(operation, locks).await?;
        if let Some((lock, _)) = alive.iter().find(|(lock, _)| is_pessimistic(lock)) {
            return Err(locked(lock));
        }
        self.wait_for_locks(operation, &alive).await
    }

    /// Like [`resolve`](Self::resolve), for a read at `version`. It pushes a live transaction instead of waiting long.
    pub async fn resolve_for_read(
        &self,
        operation: &mut Operation,
        locks: Vec<LockInfo>,
        version: Timestamp,
    ) -> Result<(), Cause> {
        // No commit can be pushed beyond the maximum timestamp.
        operation.read_version = if version == Timestamp::MAX { None } else { Some(version) };
        self.resolve(operation, locks).await
    }

    /// Resolves the locks of finished transactions. Returns one lock of each live transaction, with its TTL.
    pub async fn resolve_ended(
        &self,
        operation: &mut Operation,
        locks: Vec<LockInfo>,
    ) -> Result<Vec<(LockInfo, Duration)>, Cause> {
        let mut alive = Vec::new();
        // One request resolves all locks of a large transaction in a region, so its other locks there are skipped.
        let mut resolved = BTreeSet::new();
        // The transactions that are still running. One status check is enough for all their locks.
        let mut waiting = BTreeSet::new();
        for lock in locks {
            let region = self.locate(operation, &encode(&lock.key)).await?.region.id;
            let is_new = is_of_small_txn(&lock) || resolved.insert((lock.lock_version, region));
            if waiting.contains(&lock.lock_version) || !is_new {
                continue;
            }
            let left = if is_pessimistic(&lock) {
                self.resolve_pessimistic(operation, &lock).await?
            } else {
                match self.resolve_lock(operation, &lock).await? {
                    TxnStatus::Alive(left) => Some(left),
                    TxnStatus::Ended(_) => None,
                }
            };
            let Some(left) = left else { continue };
            waiting.insert(lock.lock_version);
            if !operation.pushed.contains(&lock.lock_version) {
                let transaction = format!("the transaction of {}", lock.lock_version);
                let failure = format!("the key \"{}\" is locked", lock.key.escape_ascii());
                operation.record_failure(transaction, &failure);
                alive.push((lock, left));
            }
        }
        Ok(alive)
    }

    /// Records that a transaction of this client has committed, so that its remaining locks need no status check.
    pub fn note_commit(&self, start_ts: Timestamp, at: Timestamp) {
        self.txn_outcomes.insert(start_ts, TxnOutcome::CommittedAt(at));
    }

    /// Returns a new timestamp of the scheduler, by which locks expire.
    pub(super) async fn current_ts(&self) -> Result<Timestamp, Cause> {
        self.timestamp().await.map_err(|error| error.cause().clone())
    }

    /// Sends a status check to the region of its primary key until there is a response, and caches an outcome.
    pub(super) async fn ask_primary(
        &self,
        operation: &mut Operation,
        request: CheckTxnStatusRequest,
    ) -> Result<Primary, Cause> {
        let start_ts = Timestamp::new(request.lock_ts);
        let response = self.check_and_push(operation, request).await?;
        if response.lock_ttl > 0 {
            return Ok(Primary::Locked { ttl_ms: response.lock_ttl });
        }
        match response.error {
            Some(error) if error.txn_not_found.is_some() => return Ok(Primary::Missing),
            // The store removes such a malformed lock when it has expired.
            Some(error) if error.primary_mismatch.is_some() => {
                return Ok(Primary::Locked { ttl_ms: u64::MAX });
            }
            error => check_key_error(error)?,
        }
        let outcome = TxnOutcome::of_commit_version(response.commit_version);
        self.txn_outcomes.insert(start_ts, outcome);
        Ok(Primary::Ended(outcome))
    }

    /// Sends a status check. That of a reader who has waited also pushes the transaction.
    pub(super) async fn check_and_push(
        &self,
        operation: &mut Operation,
        mut request: CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, Cause> {
        // A push is a write, so a reader asks for one only after it has given the transaction time to end.
        if let Some(version) = operation.read_version
            && operation.failed_attempts() >= PUSH_AFTER_ATTEMPTS
        {
            request.caller_start_ts = version.get();
        }
        let (response, _) = self.send(operation, &encode(&request.primary_key), &request).await?;
        if response.action() == Action::MinCommitTsPushed {
            operation.pushed.push(request.lock_ts);
        }
        Ok(response)
    }
}
