//! Decides transactions whose primary key alone cannot.
//!
//! | a request finds | what the store does first |
//! |---|---|
//! | status check: an expired primary lock of an [async commit](crate::txn::async_commit) | checks the secondary keys, and commits or rolls back the primary key |
//! | status check: an expired lock that names another primary key | resolves that lock, or rolls it back if the other key is no primary key either |
//! | rollback: a secondary lock of an async commit | rolls back the primary key, which a recovery could otherwise commit |
//!
//! In TiKV, clients do this. But TinySQL and most of TiKV's clients cannot, and would wait for ever. The other keys are in
//! other regions, so the store acts as a client of its cluster. It holds no latches meanwhile, and then runs the
//! command again: the primary key still decides the outcome.

use bytes::Bytes;
use proto::kvrpcpb::Context;

use crate::error::{KeyError, Locked, RegionError, Result};
use crate::kv::Kv;
use crate::storage::Pending;
use crate::txn::{CheckStatus, PrimaryLock, Rollback, TxnStatus};

/// A lock that needs other regions to be resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Undecided {
    /// An expired primary lock of an async commit, with its secondary keys.
    AsyncPrimary(Locked, Vec<Bytes>),
    /// An expired lock on a key that a client takes for the primary key.
    NotPrimary(Locked),
    /// A secondary lock of an async commit that its client rolls back.
    Aborted(Locked),
}

/// The access to all regions of the cluster.
pub trait Recovery: Send + Sync {
    /// Resolves a lock, unless its transaction turns out to be alive at `current_ts`.
    fn recover(&self, lock: Undecided, current_ts: u64) -> Pending<'_, ()>;
}

impl Kv {
    /// Returns the status of a transaction, and recovers it if necessary.
    pub async fn check_status(
        &self,
        context: &Context,
        mut check: CheckStatus,
    ) -> Result<TxnStatus> {
        check.options.is_committing = self.rejected_commits.contains(check.lock_ts);
        let first = self.run(context, check.clone()).await;
        let Some((lock, recovery)) = undecided(&check, &first).zip(self.recovery.as_ref()) else {
            return first;
        };
        recovery.recover(lock, check.current_ts).await?;
        let second = self.run(context, check.clone()).await;
        if let Some(Undecided::AsyncPrimary(..)) = undecided(&check, &second) {
            // A client that sees an expired lock would decide by itself, and TiKV's Rust client does that wrongly.
            return Err(RegionError::Busy("the transaction is being recovered").into());
        }
        second
    }

    /// Rolls back keys in one write.
    pub(crate) async fn rollback_page(&self, context: &Context, page: Rollback) -> Result<()> {
        let first = self.perform(context.into(), page.clone()).await;
        let (Some(KeyError::Locked(locked)), Some(recovery)) = (key_error(&first), &self.recovery)
        else {
            return first;
        };
        recovery.recover(Undecided::Aborted(locked.clone()), u64::MAX).await?;
        let second = self.perform(context.into(), page).await;
        if let Some(KeyError::Locked(_)) = key_error(&second) {
            // A late prewrite has written another lock.
            return Err(RegionError::Busy("the transaction is being rolled back").into());
        }
        second
    }
}

fn key_error<T>(result: &Result<T>) -> Option<&KeyError> {
    result.as_ref().err()?.as_key_error()
}

/// Returns the lock that a status check has left although it has expired.
fn undecided(check: &CheckStatus, result: &Result<TxnStatus>) -> Option<Undecided> {
    let is_expired = |locked: &Locked| locked.lock.is_expired_at(check.current_ts);
    if let Ok(TxnStatus::Alive(lock)) = result
        && let PrimaryLock::Prewritten { locked, secondaries, .. } = &**lock
        && is_expired(locked)
    {
        return Some(Undecided::AsyncPrimary(locked.clone(), secondaries.clone()));
    }
    // A pessimistic lock may name an outdated primary key. The recovery's own probe also sets this option, so it
    // causes no further recovery.
    if let Some(KeyError::PrimaryMismatch(lock)) = key_error(result)
        && let KeyError::Locked(locked) = &**lock
        && is_expired(locked)
        && !check.options.resolving_pessimistic_lock
    {
        return Some(Undecided::NotPrimary(locked.clone()));
    }
    None
}
