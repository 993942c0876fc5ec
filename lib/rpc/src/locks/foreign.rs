//! What Percolator does with the lock of another transaction.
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

use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::{LockInfo, ResolveLockRequest};
use proto::tikvpb::CheckTxnStatusRequest;

use super::outcomes::TxnOutcome;
use super::resolve::{Primary, keys_to_resolve, status_request, time_left};
use crate::backoff::Reason;
use crate::environment::Environment;
use crate::error::Cause;
use crate::failure::check_key_error;
use crate::keys::encode;
use crate::request::{Operation, Requests};

/// The status of the transaction that holds a lock.
#[derive(Clone, Copy, Debug)]
pub(super) enum TxnStatus {
    /// It may still commit. It may be rolled back after this time, unless its client extends the time.
    Alive(Duration),
    Ended(TxnOutcome),
}

impl<E: Environment> Requests<E> {
    /// Commits or rolls back a lock if its transaction has ended, together with the other [`keys_to_resolve`]. Leaves the lock of
    /// a live transaction alone. Returns the status.
    pub(super) async fn resolve_lock(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
    ) -> Result<TxnStatus, Cause> {
        let status = self.txn_status(operation, lock).await?;
        if let TxnStatus::Ended(outcome) = status {
            self.resolve_keys(operation, lock, outcome, keys_to_resolve(lock)).await?;
        }
        Ok(status)
    }

    /// Returns the status of the transaction that holds a lock, which [`ask_primary`](Self::ask_primary) finds out. This ends a
    /// transaction whose primary lock has expired. If the primary key was never locked, it ends the transaction only once `lock`
    /// has expired.
    async fn txn_status(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
    ) -> Result<TxnStatus, Cause> {
        let start_ts = Timestamp::new(lock.lock_version);
        if let Some(outcome) = self.txn_outcomes.get(start_ts) {
            return Ok(TxnStatus::Ended(outcome));
        }
        let now = self.current_ts().await?;
        let left = |ttl_ms| time_left(start_ts, ttl_ms, now.physical_ms());
        let request = CheckTxnStatusRequest {
            // TiKV's clients prewrite all regions concurrently, so the primary's prewrite may still be in flight.
            rollback_if_not_exist: left(lock.lock_ttl).is_zero(),
            ..status_request(lock.primary_lock.clone(), start_ts, now)
        };
        Ok(match self.ask_primary(operation, request).await? {
            Primary::Locked { ttl_ms } => TxnStatus::Alive(left(ttl_ms)),
            // The lock that was found says how long to wait for the prewrite of the primary key.
            Primary::Missing => TxnStatus::Alive(left(lock.lock_ttl)),
            Primary::Ended(outcome) => TxnStatus::Ended(outcome),
        })
    }

    /// Commits or rolls back these keys in the region of `lock`. Without keys, all locks of its transaction there. Fails if the
    /// response has an error.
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

    /// Waits before the caller tries again, if there are locks of live transactions. Each comes with the time that it has left.
    /// The wait is the operation's [next pause](Operation::next_pause), but ends when the first of these locks expires.
    pub(super) async fn wait_for_locks(
        &self,
        operation: &mut Operation,
        alive: &[(LockInfo, Duration)],
    ) -> Result<(), Cause> {
        let Some(first_expiry) = alive.iter().map(|(_, left)| *left).min() else { return Ok(()) };
        let pause = operation.next_pause(Reason::Lock)?.min(first_expiry);
        self.environment.sleep(pause).await;
        Ok(())
    }
}
