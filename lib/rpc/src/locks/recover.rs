//! Recovers transactions whose primary key alone cannot decide them. A store calls this during a status check or a
//! rollback, so that no other client has to; see `storage::recovery`.

use bytes::Bytes;
use parking_lot::Mutex;
use proto::kvrpcpb::{KeyError, LockInfo};
use proto::tikvpb::{
    CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse,
};

use super::outcomes::TxnOutcome;
use super::phase::{self, PhaseRequest};
use super::resolve::{is_pessimistic, status_request};
use crate::environment::Environment;
use crate::error::{Cause, Result};
use crate::failure::check_key_error;
use crate::keys::encode;
use crate::request::{Operation, Requests};
use proto::Timestamp;

const NAME: &str = "recover a transaction";

/// Resolves locks that have expired at a timestamp.
pub struct Recoverer<'a, E> {
    /// The access to all regions.
    pub requests: &'a Requests<E>,
    /// The timestamp.
    pub current_ts: Timestamp,
}

impl<E: Environment> Recoverer<'_, E> {
    /// Commits or rolls back the primary lock of an async commit, as its secondary keys say.
    pub async fn async_primary(&self, lock: LockInfo) -> Result<()> {
        let recover = async |operation: &mut Operation| {
            let verdict = Mutex::new(Verdict::Locked { commit_ts: lock.min_commit_ts.into() });
            let check = CheckSecondaries { start_ts: lock.lock_version.into(), verdict };
            let mut keys = lock.secondaries.clone();
            keys.sort();
            phase::run(self.requests, operation, &check, keys).await?;
            let outcome = match check.verdict.into_inner() {
                // An async commit is committed as soon as all its keys are locked, even if its client never learned it.
                Verdict::Locked { commit_ts } | Verdict::Committed { commit_ts } => {
                    TxnOutcome::CommittedAt(commit_ts)
                }
                Verdict::RolledBack => TxnOutcome::RolledBack,
                Verdict::TwoPhase => {
                    // The primary key alone decides after all, so the store treats its lock like an ordinary one.
                    let request = CheckTxnStatusRequest {
                        force_sync_commit: true,
                        ..self.status_request(&lock)
                    };
                    return check_key_error(self.send(operation, &request).await?.error);
                }
            };
            self.requests.resolve_keys(operation, &lock, outcome, vec![lock.key.clone()]).await
        };
        Box::pin(self.requests.run(NAME, recover)).await
    }

    /// Resolves a lock on a key that another lock names as its primary key, although this lock names a third one.
    pub async fn not_primary(&self, lock: LockInfo) -> Result<()> {
        let recover = async |operation: &mut Operation| {
            // With this option, the other store does not start a recovery that leads back here.
            let probe = CheckTxnStatusRequest {
                resolving_pessimistic_lock: true,
                ..self.status_request(&lock)
            };
            let error = self.send(operation, &probe).await?.error;
            let other = error.and_then(|error| error.primary_mismatch?.lock_info);
            // All prewrites of a correct client name the same primary key. So nothing can ever commit this lock.
            if other.is_some_and(|other| !is_pessimistic(&other)) {
                let keys = vec![lock.key.clone()];
                return self
                    .requests
                    .resolve_keys(operation, &lock, TxnOutcome::RolledBack, keys)
                    .await;
            }
            self.follow_primary(operation, &lock, &self.status_request(&lock)).await
        };
        Box::pin(self.requests.run(NAME, recover)).await
    }

    /// Rolls back the primary key of an async commit unless it is committed, and resolves the locks in the region of
    /// this secondary lock.
    pub async fn abort(&self, lock: LockInfo) -> Result<()> {
        let request =
            CheckTxnStatusRequest { force_sync_commit: true, ..self.status_request(&lock) };
        let abort =
            async |operation: &mut Operation| self.follow_primary(operation, &lock, &request).await;
        Box::pin(self.requests.run(NAME, abort)).await
    }

    /// Checks the status, and resolves the locks in the region of `lock` if the transaction has ended.
    async fn follow_primary(
        &self,
        operation: &mut Operation,
        lock: &LockInfo,
        request: &CheckTxnStatusRequest,
    ) -> Result<(), Cause> {
        let status = self.send(operation, request).await?;
        check_key_error(status.error)?;
        if status.lock_ttl > 0 {
            return Ok(());
        }
        let outcome = TxnOutcome::of_commit_version(status.commit_version);
        self.requests.resolve_keys(operation, lock, outcome, Vec::new()).await
    }

    fn status_request(&self, lock: &LockInfo) -> CheckTxnStatusRequest {
        status_request(lock.primary_lock.clone(), lock.lock_version.into(), self.current_ts)
    }

    async fn send(
        &self,
        operation: &mut Operation,
        request: &CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, Cause> {
        Ok(self.requests.send(operation, &encode(&request.primary_key), request).await?.0)
    }
}

/// What some keys of an async commit say about it. Of two verdicts, the greater one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// All keys have async locks, and this is their largest `min_commit_ts`.
    Locked {
        commit_ts: Timestamp,
    },
    /// A store has declined, so only the client commits the transaction.
    TwoPhase,
    RolledBack,
    Committed {
        commit_ts: Timestamp,
    },
}

/// Checks the secondary keys of an async commit.
struct CheckSecondaries {
    start_ts: Timestamp,
    verdict: Mutex<Verdict>,
}

impl PhaseRequest for CheckSecondaries {
    type Item = Bytes;
    type Request = CheckSecondaryLocksRequest;

    fn request(&self, items: &[Bytes]) -> CheckSecondaryLocksRequest {
        CheckSecondaryLocksRequest {
            context: None,
            keys: items.to_vec(),
            start_version: self.start_ts.get(),
        }
    }

    fn on_response(&self, response: CheckSecondaryLocksResponse) -> Vec<KeyError> {
        if let Some(error) = response.error {
            return vec![*error];
        }
        let of_lock = |lock: &LockInfo| {
            if lock.use_async_commit {
                Verdict::Locked { commit_ts: lock.min_commit_ts.into() }
            } else {
                Verdict::TwoPhase
            }
        };
        let found = if response.commit_ts != 0 {
            Verdict::Committed { commit_ts: response.commit_ts.into() }
        } else if let Some(of_all_locks) = response.locks.iter().map(of_lock).max() {
            of_all_locks
        } else {
            // The store returns locks only if all keys have one. Otherwise it has rolled back a key without a lock.
            Verdict::RolledBack
        };
        let mut verdict = self.verdict.lock();
        *verdict = found.max(*verdict);
        Vec::new()
    }
}
