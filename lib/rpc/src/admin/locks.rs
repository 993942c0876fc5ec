//! The RPCs behind the steps of a [sweep](crate::locks::sweep). All keys are user keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{LockInfo, ResolveLockRequest};
use proto::metapb::Region;
use proto::tikvpb::{CheckTxnStatusResponse, PessimisticRollbackRequest, ScanLockRequest};
use proto::tinykvext::{ListUnlockedRequest, UnlockedReplica};
use proto::{StoreId, Timestamp};
use tokio::time::timeout;

use super::Admin;
use crate::error::{Cause, Error, Result};
use crate::exchange::Rpc;
use crate::failure::check_key_error;
use crate::keys::{after, encode, first_key};
use crate::locks::resolve::{is_pessimistic, status_request};
use crate::request::Operation;

/// Maximum number of locks in a response.
const PAGE: u32 = 256;

/// Timeout for one page of a store's replicas.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The name of these operations in errors.
const OPERATION: &str = "resolve old locks";

/// What has become of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockState {
    /// Its transaction is alive.
    Locked,
    /// Its transaction is committed.
    Committed,
    /// Its transaction is rolled back.
    RolledBack,
    /// It was pessimistic, and is removed.
    Released,
}

impl Admin {
    /// Returns the replicas of a store that have applied their whole log and have no lock, ordered by region id. The
    /// list ends early if the store does not respond.
    pub async fn list_unlocked(&self, store: StoreId) -> Vec<UnlockedReplica> {
        let mut replicas = Vec::new();
        let mut start_id = 0;
        loop {
            let ask = self.network().call_store(store, move |mut stub| async move {
                stub.ext.list_unlocked(ListUnlockedRequest { start_id }).await
            });
            let Ok(Ok(page)) = timeout(LIST_TIMEOUT, ask).await else { return replicas };
            replicas.extend(page.replicas);
            if page.next_id <= start_id {
                return replicas;
            }
            start_id = page.next_id;
        }
    }

    /// Returns a page of the locks of transactions that started at or before `max_version`, and the start of the next
    /// page, which is empty after the last region.
    pub async fn scan_locks(
        &self,
        start: Bytes,
        max_version: Timestamp,
    ) -> Result<(Vec<LockInfo>, Bytes)> {
        let max_version = max_version.get();
        self.lock_page(start, ScanLockRequest { max_version, ..Default::default() }).await
    }

    /// Like [`scan_locks`](Self::scan_locks), for all transactions, and with their pessimistic locks.
    pub async fn scan_all_locks(&self, start: Bytes) -> Result<(Vec<LockInfo>, Bytes)> {
        let all = ScanLockRequest {
            max_version: u64::MAX,
            with_pessimistic_locks: true,
            ..Default::default()
        };
        self.lock_page(start, all).await
    }

    /// Resolves a lock if its transaction has ended, or has expired at `now`. With `force`, it rolls a live one back.
    pub async fn resolve_lock(
        &self,
        lock: &LockInfo,
        now: Timestamp,
        force: bool,
    ) -> Result<LockState> {
        if is_pessimistic(lock) {
            let is_released = self.release_lock(lock, force).await?;
            return Ok(if is_released { LockState::Released } else { LockState::Locked });
        }
        let Some(commit_version) = self.commit_version(lock, now, force).await? else {
            return Ok(LockState::Locked);
        };
        let start_version = lock.lock_version;
        let request =
            ResolveLockRequest { start_version, commit_version, ..ResolveLockRequest::default() };
        if let Some(error) = self.send_to(lock.key.clone(), request).await?.0.error {
            let text =
                format!("the transaction {start_version}: {}{}", error.abort, error.retryable);
            return Err(Error::without_attempts(OPERATION, Cause::Rejected(text)));
        }
        Ok(if commit_version == 0 { LockState::RolledBack } else { LockState::Committed })
    }

    /// Returns the commit timestamp of a transaction, zero for a rollback, and `None` while it is alive.
    async fn commit_version(
        &self,
        lock: &LockInfo,
        now: Timestamp,
        force: bool,
    ) -> Result<Option<u64>> {
        // A store rejects a status check or a commit at a future timestamp. No reader has seen such a commit yet.
        let of_future = force.then_some(0);
        if is_future(lock.lock_version.into(), now) {
            return Ok(of_future);
        }
        let current_ts = if force { Timestamp::MAX } else { now };
        let status = self.check_txn_status(lock, current_ts).await?;
        let commit_ts = Timestamp::new(status.commit_version);
        // The transaction may have committed after `now`.
        if is_future(commit_ts, now) && is_future(commit_ts, self.scheduler().timestamp().await?) {
            return Ok(of_future);
        }
        Ok((status.lock_ttl == 0).then_some(status.commit_version))
    }

    /// Releases a pessimistic lock, and returns whether it has. Without `force`, the lock of a live transaction stays.
    /// This decides nothing about the transaction, because the primary key in such a lock may be outdated.
    async fn release_lock(&self, lock: &LockInfo, force: bool) -> Result<bool> {
        if force {
            let request = PessimisticRollbackRequest {
                context: None,
                start_version: lock.lock_version,
                for_update_ts: u64::MAX,
                keys: vec![lock.key.clone()],
            };
            return Ok(self.send_to(lock.key.clone(), request).await?.0.errors.is_empty());
        }
        let release = async |operation: &mut Operation| {
            Ok(self.requests.resolve_ended(operation, vec![lock.clone()]).await?.is_empty())
        };
        self.requests.run(OPERATION, release).await
    }

    async fn lock_page(
        &self,
        start: Bytes,
        which: ScanLockRequest,
    ) -> Result<(Vec<LockInfo>, Bytes)> {
        let request = ScanLockRequest { start_key: start.clone(), limit: PAGE, ..which };
        let (page, region) = self.send_to(start, request).await?;
        check_key_error(page.error).map_err(|cause| Error::without_attempts(OPERATION, cause))?;
        let last = page.locks.last().filter(|_| page.locks.len() >= PAGE as usize);
        let next = last.map_or_else(|| first_key(&region.end_key), |lock| after(&lock.key));
        Ok((page.locks, next))
    }

    /// Returns the status of a transaction. The store rolls it back if its lock has expired at `current_ts`.
    pub(super) async fn check_txn_status(
        &self,
        lock: &LockInfo,
        current_ts: Timestamp,
    ) -> Result<CheckTxnStatusResponse> {
        let primary = lock.primary_lock.clone();
        let request = status_request(primary.clone(), lock.lock_version.into(), current_ts);
        let (mut status, _) = self.send_to(primary, request).await?;
        // The store removes a malformed lock when it has expired. Until then its transaction counts as alive.
        if status.error.take_if(|error| error.primary_mismatch.is_some()).is_some() {
            status.lock_ttl = 1;
        }
        check_key_error(status.error.take())
            .map_err(|cause| Error::without_attempts(OPERATION, cause))?;
        Ok(status)
    }

    async fn send_to<R: Rpc>(&self, key: Bytes, request: R) -> Result<(R::Response, Arc<Region>)> {
        let key = encode(&key);
        let send =
            async |operation: &mut Operation| self.requests.send(operation, &key, &request).await;
        self.requests.run(OPERATION, send).await
    }
}

fn is_future(ts: Timestamp, now: Timestamp) -> bool {
    ts.physical_ms() > now.physical_ms() + Timestamp::AHEAD_MAX_MS
}
