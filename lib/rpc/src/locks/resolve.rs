//! Resolves the locks of other transactions.
//!
//! A lock shows that a transaction has started to write the key, and names the transaction's primary key. Only the
//! state of the primary key decides the outcome, so a client that finds a lock checks it:
//!
//! ```text
//!   found          lock y = (start 10, primary x)
//!   check x        locked, and the lock has not expired   alive: wait, at most until the lock expires
//!                  locked, and the lock has expired       roll the transaction back at x
//!                  committed at 12                        committed
//!                  neither                                alive until the lock of y expires; then roll it back at x
//!   resolve        commit or roll back its locks in the region of y
//! ```
//!
//! The age of a lock is the difference between two timestamps of the scheduler; the clock of this machine does not
//! matter. An outcome never changes, so the client caches it. It does not cache that a transaction is alive.
//!
//! A reader does not wait long. Its status check then *pushes* the transaction, which must commit after the reader's
//! timestamp, and the reader ignores its locks. A push is a write, so the reader first gives the transaction time to end.
//!
//! The check for a pessimistic lock decides nothing: the client only removes such locks, and their transaction may
//! still commit without them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{Action, LockInfo, LockType, ResolveLockRequest};
use proto::tikvpb::CheckTxnStatusRequest;

use super::outcomes::TxnOutcome;
use super::phase::{PhaseRequest, Release};
use crate::backoff::Reason;
use crate::environment::Environment;
use crate::error::Cause;
use crate::failure::{check_key_error, locks_of};
use crate::keys::encode;
use crate::request::{Operation, Requests};
use proto::Timestamp;

/// A reader pushes a transaction after this many failed attempts, which take about 10 ms.
const PUSH_AFTER_ATTEMPTS: u32 = 2;

/// The locks of a transaction with at most this many keys are resolved one by one, which saves a scan of the region.
const SMALL_TXN_KEYS: u64 = 16;

/// The status of a transaction.
enum TxnStatus {
    /// Its primary lock expires after this time.
    Alive(Duration),
    Ended(TxnOutcome),
    /// It is alive, but commits after the timestamp of the read.
    Pushed,
    /// The lock is pessimistic, and no primary lock keeps it alive.
    Abandoned,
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
        let Some(first_expiry) = alive.iter().map(|(_, left)| *left).min() else { return Ok(()) };
        // An expired lock can be resolved, so there is no point in waiting longer.
        let pause = operation.next_pause(Reason::Lock)?.min(first_expiry);
        self.environment.sleep(pause).await;
        Ok(())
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
            // A size of zero means that the lock's client has not sent one.
            let is_small = (1..=SMALL_TXN_KEYS).contains(&lock.txn_size);
            let is_new = is_small || resolved.insert((lock.lock_version, region));
            if waiting.contains(&lock.lock_version) || !is_new {
                continue;
            }
            match self.txn_status(operation, &lock).await? {
                TxnStatus::Alive(left) => {
                    waiting.insert(lock.lock_version);
                    let transaction = format!("the transaction of {}", lock.lock_version);
                    let failure = format!("the key \"{}\" is locked", lock.key.escape_ascii());
                    operation.record_failure(transaction, &failure);
                    alive.push((lock, left));
                }
                TxnStatus::Pushed => {
                    waiting.insert(lock.lock_version);
                    operation.pushed.push(lock.lock_version);
                }
                TxnStatus::Ended(outcome) => {
                    let keys = if is_small { vec![lock.key.clone()] } else { Vec::new() };
                    self.resolve_keys(operation, &lock, outcome, keys).await?;
                }
                TxnStatus::Abandoned => self.release_region(operation, &lock).await?,
            }
        }
        Ok(alive)
    }

    /// Records that a transaction of this client has committed, so that its remaining locks need no status check.
    pub fn note_commit(&self, start_ts: Timestamp, at: Timestamp) {
        self.txn_outcomes.insert(start_ts, TxnOutcome::CommittedAt(at));
    }

    /// Returns the status of the transaction that holds a lock.
    async fn txn_status(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
    ) -> Result<TxnStatus, Cause> {
        if !is_pessimistic(lock)
            && let Some(outcome) = self.txn_outcomes.get(lock.lock_version.into())
        {
            return Ok(TxnStatus::Ended(outcome));
        }
        let now = self.timestamp().await.map_err(|error| error.cause().clone())?;
        let left = |ttl_ms| time_left(lock.lock_version.into(), ttl_ms, now.physical_ms());
        let has_waited = operation.failed_attempts() >= PUSH_AFTER_ATTEMPTS;
        // A push is a write, so a reader asks for one only after it has given the transaction time to end.
        let caller_start_ts = match operation.read_version {
            Some(version) if has_waited => version.get(),
            Some(_) | None => 0,
        };
        let request = CheckTxnStatusRequest {
            caller_start_ts,
            // TiKV's clients prewrite all regions concurrently, so the primary's prewrite may still be in flight.
            rollback_if_not_exist: left(lock.lock_ttl).is_zero(),
            resolving_pessimistic_lock: is_pessimistic(lock),
            ..status_request(lock.primary_lock.clone(), lock.lock_version.into(), now)
        };
        let primary = encode(&lock.primary_lock);
        let (response, _) = self.send(operation, &primary, &request).await?;
        if response.action() == Action::MinCommitTsPushed {
            return Ok(TxnStatus::Pushed);
        }
        if response.lock_ttl > 0 {
            return Ok(TxnStatus::Alive(left(response.lock_ttl)));
        }
        match response.error {
            // The primary key has no lock yet, so the lock that was found says how long to wait for its prewrite.
            Some(error) if error.txn_not_found.is_some() => {
                return Ok(TxnStatus::Alive(left(lock.lock_ttl)));
            }
            // A pessimistic lock may name an outdated primary key, so this response must not be cached as an outcome.
            _ if is_pessimistic(lock) => return Ok(TxnStatus::Abandoned),
            // The store removes such a malformed lock when it has expired.
            Some(error) if error.primary_mismatch.is_some() => {
                return Ok(TxnStatus::Alive(Duration::MAX));
            }
            error => check_key_error(error)?,
        }
        let outcome = TxnOutcome::of_commit_version(response.commit_version);
        self.txn_outcomes.insert(lock.lock_version.into(), outcome);
        Ok(TxnStatus::Ended(outcome))
    }

    /// Commits or rolls back these keys in the region of `lock`. Without keys, all locks of its transaction there.
    pub(super) async fn resolve_keys(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
        outcome: TxnOutcome,
        keys: Vec<Bytes>,
    ) -> Result<(), Cause> {
        let commit_version = match outcome {
            TxnOutcome::CommittedAt(at) => at.get(),
            TxnOutcome::RolledBack => 0,
        };
        let request = ResolveLockRequest {
            start_version: lock.lock_version,
            commit_version,
            keys,
            ..ResolveLockRequest::default()
        };
        let (response, _) = self.send(operation, &encode(&lock.key), &request).await?;
        check_key_error(response.error)
    }

    /// Removes all pessimistic locks of a transaction in the region of this lock.
    async fn release_region(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
    ) -> Result<(), Cause> {
        let request = Release { start_ts: lock.lock_version.into() }.request(&[]);
        let (response, _) = self.send(operation, &encode(&lock.key), &request).await?;
        locks_of(response.errors).map(drop)
    }
}
