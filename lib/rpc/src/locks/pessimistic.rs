//! Resolves the pessimistic locks of other transactions.
//!
//! The status check for such a lock decides nothing: the client only removes the locks, and their transaction may still commit
//! without them.

use std::time::Duration;

use proto::Timestamp;
use proto::kvrpcpb::LockInfo;
use proto::tikvpb::CheckTxnStatusRequest;

use super::phase::{PhaseRequest, Release};
use super::resolve::{status_request, time_left};
use crate::environment::Environment;
use crate::error::Cause;
use crate::failure::locks_of;
use crate::keys::encode;
use crate::request::{Operation, Requests};

impl<E: Environment> Requests<E> {
    /// Removes a transaction's pessimistic locks from the region of this one, unless a primary lock keeps them alive. Then
    /// it returns the time until they expire.
    pub(super) async fn resolve_pessimistic(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
    ) -> Result<Option<Duration>, Cause> {
        let start_ts = Timestamp::new(lock.lock_version);
        let now = self.current_ts().await?;
        let left = |ttl_ms| time_left(start_ts, ttl_ms, now.physical_ms());
        let request = CheckTxnStatusRequest {
            rollback_if_not_exist: left(lock.lock_ttl).is_zero(),
            resolving_pessimistic_lock: true,
            ..status_request(lock.primary_lock.clone(), start_ts, now)
        };
        // A pessimistic lock may name an outdated primary key, so this response must not be cached as an outcome.
        let response = self.check_and_push(operation, request).await?;
        if response.lock_ttl > 0 {
            return Ok(Some(left(response.lock_ttl)));
        }
        if response.error.is_some_and(|error| error.txn_not_found.is_some()) {
            return Ok(Some(left(lock.lock_ttl)));
        }
        let release = Release { start_ts }.request(&[]);
        let (response, _) = self.send(operation, &encode(&lock.key), &release).await?;
        locks_of(response.errors)?;
        Ok(None)
    }
}
