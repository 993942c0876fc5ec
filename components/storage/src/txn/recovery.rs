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
use proto::Timestamp;

use crate::backend::Pending;
use crate::error::{KeyError, Locked, Result};
use crate::txn::{CheckStatus, PrimaryLock, TxnStatus};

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
    fn recover(&self, lock: Undecided, current_ts: Timestamp) -> Pending<'_, ()>;
}

pub(crate) fn key_error<T>(result: &Result<T>) -> Option<&KeyError> {
    result.as_ref().err()?.as_key_error()
}

/// Returns the lock that a status check has left although it has expired.
pub(crate) fn undecided(check: &CheckStatus, result: &Result<TxnStatus>) -> Option<Undecided> {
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
