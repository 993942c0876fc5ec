//! The second phase of a transaction: replaces every lock by a commit record.
//!
//! The commit of the primary key determines the transaction's outcome; the other keys follow. If a
//! commit does not find its lock, it reads the transaction's write record. If the transaction is
//! committed, the request is a retry, and succeeds. If it was rolled back, the request fails.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::Timestamp;

use super::{Command, KEYS_PER_YIELD, Latched, Outcome, ReadPhase, View, check_write_ts};
use crate::error::{Abort, Error, KeyError, Result, Retryable};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccTxn, Write, WriteKind, encode_user_key};
use crate::pipeline::YieldNow;

/// Commits prewritten keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::struct_field_names,
    reason = "there are two timestamps, and the protocol calls them so"
)]
pub struct Commit {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// The commit timestamp.
    pub commit_ts: Timestamp,
}

impl Command for Commit {
    fn check(&self, limits: &Limits) -> Result<()> {
        check_timestamps(self.start_ts, self.commit_ts)?;
        limits.check_count(self.keys.len())?;
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.keys.clone())
    }

    fn newest_ts(&self) -> Timestamp {
        self.commit_ts
    }
}

impl ReadPhase for Commit {
    type Output = Outcome<()>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        let mut txn = MvccTxn::new(view.reader, self.start_ts);
        // The search for a record can take long, and a request may repeat a key.
        let keys: BTreeSet<&Bytes> = self.keys.iter().collect();
        for (count, key) in (1..).zip(keys) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            view.reader.check(&encode_user_key(key))?;
            let lock = txn.get_lock(key)?;
            self.check_min_commit_ts(key, lock.as_ref())?;
            self.commit_key(view, &mut txn, key, lock.as_ref())?;
        }
        Ok(Outcome { writes: txn.into_writes(), response: () })
    }
}

impl Commit {
    /// Commits one key. `lock` is the lock on it, of any transaction.
    fn commit_key(
        &self,
        view: &View<'_>,
        txn: &mut MvccTxn<'_>,
        key: &Bytes,
        lock: Option<&Lock>,
    ) -> Result<()> {
        match lock {
            Some(lock) if lock.ts == self.start_ts => commit_lock(txn, key, lock, self.commit_ts),
            other => self.check_committed(view, txn, key, other.map(|lock| lock.ts)),
        }
    }

    /// Fails if a reader at the commit timestamp or later may have ignored the transaction's lock.
    fn check_min_commit_ts(&self, key: &Bytes, lock: Option<&Lock>) -> Result<()> {
        let Commit { start_ts, commit_ts, .. } = *self;
        let Some(lock) = lock else { return Ok(()) };
        let is_own = lock.ts == start_ts;
        let is_too_early = commit_ts < lock.min_commit_ts;
        if !is_own || !is_too_early {
            return Ok(());
        }
        let key = key.clone();
        let min_commit_ts = lock.min_commit_ts;
        Err(KeyError::CommitTsExpired { start_ts, commit_ts, min_commit_ts, key }.into())
    }

    /// Checks whether the transaction has already committed a key on which it has no lock.
    /// `holder_ts` is the start timestamp of another transaction that has locked the key.
    /// `own_record` finds the transaction's record.
    fn check_committed(
        &self,
        view: &View<'_>,
        txn: &mut MvccTxn<'_>,
        key: &Bytes,
        holder_ts: Option<Timestamp>,
    ) -> Result<()> {
        let start_ts = self.start_ts;
        let record = own_record(view, txn, key)?;
        let rejected = match (record, holder_ts) {
            (Some((Write { kind: WriteKind::Rollback, .. }, _)), _) => {
                KeyError::Retryable(Retryable::RolledBack { start_ts })
            }
            // The request is a retry, or another client has resolved the lock.
            (Some((_, commit_ts)), _) if commit_ts == self.commit_ts => return Ok(()),
            (Some((_, commit_ts)), _) => KeyError::Abort(Abort::Committed { start_ts, commit_ts }),
            (None, Some(holder_ts)) => {
                KeyError::Retryable(Retryable::LockLost { start_ts, holder_ts, key: key.clone() })
            }
            (None, None) => {
                KeyError::Retryable(Retryable::LockNotFound { start_ts, key: key.clone() })
            }
        };
        Err(rejected.into())
    }
}

/// Returns the record of the transaction on a key, and its timestamp. Fails if GC may have deleted
/// the record of its commit; a status check may have written a rollback since.
fn own_record(
    view: &View<'_>,
    txn: &mut MvccTxn<'_>,
    key: &Bytes,
) -> Result<Option<(Write, Timestamp)>> {
    let record = txn.current_write(key)?;
    let ts = txn.start_ts();
    // A commit record is proof at any age. Without one, an old transaction may still have
    // committed, and its client must not be told that it has failed.
    let is_committed = record.is_some_and(|(write, _)| write.kind != WriteKind::Rollback);
    if view.may_be_collected(ts) && !is_committed {
        let safe_point = view.safe_point;
        return Err(KeyError::Abort(Abort::BelowSafePoint { ts, safe_point }).into());
    }
    Ok(record)
}

/// Fails if the commit timestamp is not greater than the start timestamp, or if it is the maximum.
pub(super) fn check_timestamps(start_ts: Timestamp, commit_ts: Timestamp) -> Result<()> {
    if commit_ts <= start_ts {
        let reason = format!("commit version {commit_ts} is not above start version {start_ts}");
        return Err(Error::invalid(reason));
    }
    check_write_ts(commit_ts)
}

/// Replaces the transaction's own lock on a key by a commit record.
/// The record may replace a rollback at `commit_ts`, but another commit there is an [`Abort::TimestampTaken`].
pub(super) fn commit_lock(
    txn: &mut MvccTxn<'_>,
    key: &Bytes,
    lock: &Lock,
    commit_ts: Timestamp,
) -> Result<()> {
    if lock.kind == WriteKind::Rollback {
        return Err(Error::corrupt("lock", "its kind is rollback"));
    }
    if let Some(taken) = txn.reader().write_at(key, commit_ts)?
        && taken.kind != WriteKind::Rollback
    {
        // The commit may replace a rollback record, because it stops the same prewrite. It must not replace a commit.
        let taken = Abort::TimestampTaken { ts: commit_ts, start_ts: taken.start_ts };
        return Err(KeyError::Abort(taken).into());
    }
    txn.put_commit(key, commit_ts, lock);
    txn.delete_lock(key);
    Ok(())
}
