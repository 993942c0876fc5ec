//! Async commit: a transaction is committed as soon as all its keys are locked. The course does not have this.
//!
//! Each prewrite publishes its keys and fetches a timestamp, as a [one-phase commit](super::one_phase) does. That
//! timestamp becomes the `min_commit_ts` of its locks, and the largest one is the commit timestamp:
//!
//! ```text
//!   prewrite x    lock x: primary, secondaries [y], min_commit_ts 12
//!   prewrite y    lock y: min_commit_ts 14                              <-- committed at 14; the client returns
//!   commit x y    in the background
//! ```
//!
//! So the primary lock alone does not tell the outcome, and a status check never rolls it back. When it has expired,
//! the store [recovers](crate::Recovery) the transaction from the secondary keys, with [`CheckSecondaries`].
//!
//! Without a suitable timestamp, the store declines and writes ordinary locks. One such lock turns the whole transaction
//! into a two-phase commit.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::Timestamp;

use super::prewrite::FreeKeys;
use super::rollback::put_rollback;
use super::{
    Command, KEYS_PER_YIELD, Latched, Mutation, Outcome, Prewrite, Prewritten, ReadPhase, View,
    check_write_ts,
};
use crate::error::{Error, Locked, Result};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::{Lock, MvccTxn, WriteKind, encode_user_key};
use crate::pipeline::{Writer, YieldNow};

/// The maximum size of the secondary keys. The response to a status check contains them, and TiKV's Rust client
/// accepts 4 MiB.
const SECONDARIES_BYTES_MAX: usize = 3 << 20;

/// The options of a prewrite with async commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AsyncCommit {
    /// All keys of the transaction except the primary key. Only the primary lock keeps them.
    pub secondaries: Vec<Bytes>,
}

impl AsyncCommit {
    /// Rejects secondary keys that recovery could not check.
    pub(super) fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_count(self.secondaries.len())?;
        self.secondaries.iter().try_for_each(|key| limits.check_key(key))?;
        let bytes: usize = self.secondaries.iter().map(Bytes::len).sum();
        if bytes > SECONDARIES_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the keys of an async commit have {bytes} bytes, the limit is {SECONDARIES_BYTES_MAX}; commit in two phases"
            )));
        }
        Ok(())
    }
}

/// The locks that earlier copies of a prewrite have written. A retry must give the same response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum EarlierLocks {
    #[default]
    None,
    /// All are async, and this is their largest `min_commit_ts`.
    Async(Timestamp),
    /// At least one is an ordinary lock.
    Ordinary,
}

impl EarlierLocks {
    pub(super) fn add(&mut self, lock: &Lock) {
        *self = match *self {
            EarlierLocks::None if lock.is_async => EarlierLocks::Async(lock.min_commit_ts),
            EarlierLocks::Async(ts) if lock.is_async => {
                EarlierLocks::Async(ts.max(lock.min_commit_ts))
            }
            EarlierLocks::None | EarlierLocks::Async(_) | EarlierLocks::Ordinary => {
                EarlierLocks::Ordinary
            }
        };
    }
}

impl Prewrite {
    /// Returns the locks of an async commit, or `None` if the store declines.
    pub(super) async fn lock_async(
        &self,
        free: &FreeKeys,
        writer: &Writer<'_>,
    ) -> Result<Option<Outcome<Prewritten>>> {
        let known_ts = match free.earlier {
            // An earlier copy of the request was declined, and a retry must give the same response.
            EarlierLocks::Ordinary => return Ok(None),
            EarlierLocks::Async(ts) => ts,
            // Not zero, which would mean that the store declines.
            EarlierLocks::None => self.start_ts.next(),
        };
        // Recovery must find the same commit timestamp as the client, and may not know of the keys that are only
        // checked. So a request that locks no others neither fetches a timestamp nor declines.
        let mut new_locks = free.unlocked.iter().map(|&(index, _)| &self.mutations[index]);
        let is_checked_secondary =
            |mutation: &Mutation| mutation.only_checks() && *mutation.key() != self.primary;
        let locks_only_checked_keys = new_locks.all(is_checked_secondary);
        let ts = if locks_only_checked_keys {
            self.start_ts.next()
        } else {
            let Some(ts) = self.publish(writer).await? else { return Ok(None) };
            ts
        };
        let locks = self.lock(free, writer, Some(ts)).await?;
        Ok(Some(Outcome {
            writes: locks,
            response: Prewritten::AsyncLocked { min_commit_ts: ts.max(known_ts) },
        }))
    }
}

/// Checks secondary keys of an async commit. A key that is not locked yet is rolled back, so the response is final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSecondaries {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
}

/// The state of some secondary keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecondaryStatus {
    /// All keys are locked.
    Locked(Vec<Locked>),
    /// The transaction is committed.
    Committed {
        /// The commit timestamp.
        commit_ts: Timestamp,
    },
    /// The transaction can never commit.
    RolledBack,
}

impl Command for CheckSecondaries {
    fn check(&self, limits: &Limits) -> Result<()> {
        check_write_ts(self.start_ts)?;
        limits.check_count(self.keys.len())?;
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.keys.clone())
    }

    fn newest_ts(&self) -> Timestamp {
        self.start_ts
    }

    fn unlocks(&self, _: &Outcome<SecondaryStatus>) -> Option<Timestamp> {
        Some(self.start_ts)
    }
}

impl ReadPhase for CheckSecondaries {
    type Output = Outcome<SecondaryStatus>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<SecondaryStatus>> {
        let mut txn = MvccTxn::new(view.reader, self.start_ts);
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut locks = Vec::new();
        let keys: BTreeSet<&Bytes> = self.keys.iter().collect();
        for (count, key) in (1..).zip(keys) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            view.reader.check(&encode_user_key(key))?;
            if let Some(lock) = txn.get_lock(key)?
                && lock.ts == self.start_ts
            {
                size.add(key, &lock.primary)?;
                locks.push(Locked { key: key.clone(), lock });
                continue;
            }
            // One key without a lock decides the whole transaction. If the key is not committed,
            // its prewrite may still be on the way. The rollback record makes that prewrite fail,
            // so the transaction can never have all its locks.
            let response = match txn.current_write(key)? {
                Some((write, commit_ts)) if write.kind != WriteKind::Rollback => {
                    SecondaryStatus::Committed { commit_ts }
                }
                Some(_) | None => {
                    put_rollback(&mut txn, key)?;
                    SecondaryStatus::RolledBack
                }
            };
            return Ok(Outcome { writes: txn.into_writes(), response });
        }
        Ok(Outcome::unchanged(SecondaryStatus::Locked(locks)))
    }
}
