//! Resolves the locks of other transactions.
//!
//! A lock shows that a transaction has started to write the key, and names the transaction's primary key. Only the
//! state of the primary key decides about the transaction, so a client that finds a lock checks it:
//!
//! ```text
//!   found          lock y = (start 10, primary x)
//!   check x        locked, and the lock has not expired   alive: wait, at most until the lock expires
//!                  locked, and the lock has expired       roll the transaction back at x
//!                  committed at 12                        committed
//!                  neither                                roll it back at x, so that a late prewrite fails
//!   resolve        commit or roll back its locks in the region of y
//! ```
//!
//! The age of a lock is the difference between two timestamps of the scheduler; the clock of this machine does not
//! matter. An outcome never changes, so the client caches it. It does not cache that a transaction is alive.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::kvrpcpb::{CheckTxnStatusRequest, LockInfo, ResolveLockRequest};

use super::encode;
use super::outcomes::TxnOutcome;
use crate::backoff::Reason;
use crate::error::Cause;
use crate::failure::KeyFailure;
use crate::request::{Operation, Requests};
use crate::timestamp::Timestamp;

/// The status of a transaction.
enum TxnStatus {
    /// Its primary lock expires after this time.
    Alive(Duration),
    Ended(TxnOutcome),
}

impl Requests {
    /// Resolves the locks of transactions that have ended, and waits a little if some have not.
    pub(crate) async fn resolve(
        &self,
        operation: &mut Operation,
        locks: Vec<LockInfo>,
    ) -> Result<(), Cause> {
        let mut alive: Option<Duration> = None;
        // One request resolves all locks of a transaction in a region.
        let mut resolved = BTreeSet::new();
        let mut waiting = BTreeSet::new();
        for lock in locks {
            if waiting.contains(&lock.lock_version) {
                continue;
            }
            match self.txn_status(operation, &lock).await? {
                TxnStatus::Alive(left) => {
                    waiting.insert(lock.lock_version);
                    let transaction = format!("the transaction of {}", lock.lock_version);
                    operation.record_failure(transaction, &"the key is locked");
                    alive = Some(alive.map_or(left, |shortest| shortest.min(left)));
                }
                TxnStatus::Ended(outcome) => {
                    let region = self.locate(operation, &encode(&lock.key)).await?.region.id;
                    if resolved.insert((lock.lock_version, region)) {
                        self.resolve_region(operation, &lock, outcome).await?;
                    }
                }
            }
        }
        match alive {
            None => Ok(()),
            Some(left) => operation.pause_at_most(Reason::Lock, left).await,
        }
    }

    /// Returns the status of the transaction that holds a lock.
    async fn txn_status(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
    ) -> Result<TxnStatus, Cause> {
        if let Some(outcome) = self.txn_outcomes.get(lock.lock_version) {
            return Ok(TxnStatus::Ended(outcome));
        }
        let now = self.scheduler.timestamp().await.map_err(|error| error.cause().clone())?;
        let request = CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            current_ts: now.get(),
            ..CheckTxnStatusRequest::default()
        };
        let primary = encode(&lock.primary_lock);
        let (response, _) = self.send(operation, &primary, &request).await?;
        if response.lock_ttl > 0 {
            let start = Timestamp::new(lock.lock_version).physical_ms();
            let expires = start.saturating_add(response.lock_ttl);
            let left = expires.saturating_sub(now.physical_ms());
            return Ok(TxnStatus::Alive(Duration::from_millis(left)));
        }
        let outcome = match response.commit_version {
            0 => TxnOutcome::RolledBack,
            at => TxnOutcome::CommittedAt(Timestamp::new(at)),
        };
        self.txn_outcomes.insert(lock.lock_version, outcome);
        Ok(TxnStatus::Ended(outcome))
    }

    /// Commits or rolls back all locks of a transaction in the region of this lock.
    async fn resolve_region(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
        outcome: TxnOutcome,
    ) -> Result<(), Cause> {
        let commit_version = match outcome {
            TxnOutcome::CommittedAt(at) => at.get(),
            TxnOutcome::RolledBack => 0,
        };
        let request = ResolveLockRequest {
            start_version: lock.lock_version,
            commit_version,
            ..ResolveLockRequest::default()
        };
        let (response, _) = self.send(operation, &encode(&lock.key), &request).await?;
        match response.error.map(|error| KeyFailure::from_key_error(*error)) {
            None => Ok(()),
            Some(KeyFailure::Locked(lock)) => {
                let text = format!("the transaction of {} could not be ended", lock.lock_version);
                Err(Cause::Malformed(text))
            }
            Some(KeyFailure::Final(cause)) => Err(cause),
        }
    }
}
