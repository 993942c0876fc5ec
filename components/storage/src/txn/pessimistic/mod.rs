//! Pessimistic locks: a transaction reserves a key before it reads the key, and so avoids a conflict.
//!
//! ```text
//!   A starts at 10      B commits x at 12      A locks x, and reads x@12      A prewrites x
//!                                                                  with its lock:  x@12 is no conflict
//!                                                                  lock was lost:  x@12 is a conflict
//! ```
//!
//! These locks exist only in the memory of the leader, and stop only writers. A lock may be lost at any time, so no
//! guarantee depends on it. A prewrite always reads the records since the start of its transaction. The lock merely
//! exempts from the conflict check the commits that the key already had when the transaction locked it.
//!
//! Locks are not transferred to a new leader. The [`Locker`] implements the waiting.

mod acquire;
mod locker;
mod release;
pub(crate) mod waits;

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::Timestamp;

pub use crate::lock_table::{LockTable, PessimisticLock, StagedLocks};
pub use acquire::{AcquireLocks, Acquired};
pub use locker::Locker;
pub(crate) use locker::{Locks, blocking_lock};
pub use release::ReleaseLocks;

use super::{Mutation, Prewrite, View};
use crate::error::{KeyError, Locked, PessimisticallyLocked, Retryable};
use crate::lock_table::Entry;
use crate::mvcc::Write;

/// The locking mode of a prewrite.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Locking {
    /// The client uses TinyKV's protocol, as TinySQL does, and must never see a pessimistic lock. The lock may name an
    /// outdated primary key, and the client would then roll back keys of a committed transaction.
    Unaware,
    /// The transaction has no pessimistic locks.
    #[default]
    Optimistic,
    /// The transaction has locked these keys, and has seen the commits of each up to the given timestamp. The lock
    /// alone does not tell this: a late request may have restored a lost lock after another commit.
    Pessimistic(BTreeMap<Bytes, Timestamp>),
}

/// The conditions under which a key may be prewritten.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admitted {
    /// Commits up to this timestamp do not conflict.
    checked_ts: Timestamp,
    /// The time to live of the new lock, which keeps the effect of heartbeats.
    pub(crate) ttl: u64,
    /// Whether a late request has replaced a lost lock, after a commit that the transaction has not seen.
    pub(crate) is_replaced: bool,
}

impl Admitted {
    /// Returns whether the transaction saw this record of another transaction when it took its pessimistic lock.
    pub(crate) fn has_seen(self, start_ts: Timestamp, write: Write, ts: Timestamp) -> bool {
        write.start_ts != start_ts && start_ts < ts && ts <= self.checked_ts
    }
}

impl Locking {
    /// Checks the pessimistic lock on a key that has no lock record.
    #[expect(clippy::result_large_err, reason = "the caller collects the errors by value")]
    pub(crate) fn admit(
        &self,
        view: &View<'_>,
        prewrite: &Prewrite,
        key: &Bytes,
    ) -> Result<Admitted, KeyError> {
        let Prewrite { start_ts, ttl, .. } = *prewrite;
        // No commit conflicts with a key that the client writes unchecked. For any other key, only a lock that is
        // still in the table can excuse a commit.
        let seen_ts =
            if prewrite.options.unchecked.contains(key) { Timestamp::MAX } else { Timestamp::ZERO };
        let unlocked = Admitted { checked_ts: seen_ts, ttl, is_replaced: false };
        let Some(entry) = view.locks.entry(view.reader, key) else { return Ok(unlocked) };
        let known_ts = self.known_ts(prewrite, key, &entry);
        let lock = entry.lock;
        let key = key.clone();
        if lock.start_ts == start_ts {
            // The lock and the client must both say that the transaction has seen a commit. They disagree if a
            // delayed request has restored a lost lock after that commit.
            let excused_ts = entry.checked_ts.min(known_ts.unwrap_or(Timestamp::ZERO));
            let checked_ts = excused_ts.max(seen_ts);
            let is_replaced = known_ts.is_some_and(|known_ts| known_ts < entry.checked_ts);
            return Ok(Admitted { checked_ts, ttl: ttl.max(lock.ttl), is_replaced });
        }
        // The lock belongs to another transaction.
        Err(match self {
            // This client must never see the lock, so it cannot resolve it either. The store removes an expired
            // lock itself, and reports a live lock as a write conflict.
            Locking::Unaware if lock.is_expired_at(start_ts) => {
                view.locks.remove(key);
                return Ok(unlocked);
            }
            Locking::Unaware => prewrite.conflict(&key, lock.start_ts),
            // If the client waited for the new holder, no store would see a deadlock of the two.
            Locking::Pessimistic(_) if known_ts.is_some() => {
                KeyError::Retryable(Retryable::LockLost { start_ts, holder_ts: lock.start_ts, key })
            }
            Locking::Optimistic | Locking::Pessimistic(_) => {
                KeyError::PessimisticallyLocked(PessimisticallyLocked { key, lock })
            }
        })
    }

    /// Returns the timestamp up to which the client has seen the commits of a key, or `None` if the client does not
    /// claim to have locked the key.
    fn known_ts(&self, prewrite: &Prewrite, key: &Bytes, entry: &Entry) -> Option<Timestamp> {
        // Some clients lock a key again when they write it. If such a client has taken this lock only for a read,
        // it has computed the write under an earlier lock that was lost, and without the commits since.
        let is_written = |it: &Mutation| it.key() == key && !matches!(it, Mutation::Lock(_));
        let is_write_older = entry.is_for_read
            && !entry.checked_ts.is_zero()
            && prewrite.mutations.iter().any(is_written);
        let Locking::Pessimistic(keys) = self else { return None };
        let claimed_ts = *keys.get(key)?;
        Some(if is_write_older { Timestamp::ZERO } else { claimed_ts })
    }
}

impl Prewrite {
    /// Turns the lock on an unchecked key into a write conflict, if a wait for it could be part of a deadlock.
    ///
    /// The client would wait, where no store sees it, and keep its own locks meanwhile. So it may only wait for
    /// the prewrite of an older transaction, or resolve a lock that has expired.
    pub(super) fn avoid_deadlock(&self, error: KeyError) -> KeyError {
        let (key, holder_ts) = if let KeyError::Locked(Locked { key, lock }) = &error
            && lock.ts > self.start_ts
        {
            (key, lock.ts)
        } else if let KeyError::PessimisticallyLocked(PessimisticallyLocked { key, lock }) = &error
            && !lock.is_expired_at(self.options.for_update_ts)
        {
            (key, lock.start_ts)
        } else {
            return error;
        };
        if self.options.unchecked.contains(key) { self.conflict(key, holder_ts) } else { error }
    }
}
