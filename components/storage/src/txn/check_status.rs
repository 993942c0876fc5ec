//! Returns the status of a transaction, for a client that has found one of its locks.
//!
//! A status is final unless the transaction is still active, because clients cache it. If the
//! primary key has no record, or if its lock has expired, this command rolls the transaction back.
//! A later commit of this transaction then fails.

use bytes::Bytes;

use super::rollback::{put_rollback, rollback_lock};
use super::{Command, Outcome, View, check_write_ts};
use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccTxn, Write, WriteKind, encode_user_key};

/// Checks the status of a transaction at its primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckStatus {
    /// The primary key.
    pub primary: Bytes,
    /// The start timestamp of the transaction.
    pub lock_ts: u64,
    /// The current timestamp of the client.
    pub current_ts: u64,
}

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// The transaction may still be committed.
    Alive {
        /// The time to live of its primary lock in milliseconds, counted from its start. It is
        /// never zero.
        ttl: u64,
    },
    /// The transaction is committed.
    Committed {
        /// The commit timestamp.
        commit_ts: u64,
    },
    /// The transaction was rolled back before this request.
    RolledBack,
    /// The lock had expired, and this request has rolled the transaction back.
    Expired,
    /// There was no record of the transaction. This request has rolled it back, so that a late
    /// prewrite fails.
    NeverSeen,
}

impl Command for CheckStatus {
    type Output = TxnStatus;

    fn check(&self, limits: &Limits) -> Result<()> {
        check_write_ts(self.lock_ts)?;
        limits.check_key(&self.primary)
    }

    fn keys(&self) -> Vec<Bytes> {
        vec![self.primary.clone()]
    }

    fn unlocks(&self, status: &TxnStatus) -> Option<u64> {
        (!matches!(status, TxnStatus::Alive { .. })).then_some(self.lock_ts)
    }

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<TxnStatus>> {
        let key = &self.primary;
        view.reader.check(&encode_user_key(key))?;
        let mut txn = MvccTxn::new(view.reader, self.lock_ts);
        let lock = txn.get_lock(key)?.filter(|lock| lock.ts == self.lock_ts);
        if let Some(lock) = lock {
            return self.check_lock(txn, &lock);
        }
        match txn.current_write(key)? {
            Some((Write { kind: WriteKind::Rollback, .. }, _)) => {
                Ok(Outcome::unchanged(TxnStatus::RolledBack))
            }
            Some((_, commit_ts)) => Ok(Outcome::unchanged(TxnStatus::Committed { commit_ts })),
            None => {
                let response = self.status_without_record(view);
                if !matches!(response, TxnStatus::Alive { .. }) {
                    put_rollback(&mut txn, key)?;
                }
                Ok(Outcome { writes: txn.into_writes(), response })
            }
        }
    }
}

impl CheckStatus {
    /// Returns the status of a transaction that has neither a lock record nor a commit or rollback record at its primary
    /// key. It is `NeverSeen`, unless the transaction has a pessimistic lock.
    fn status_without_record(&self, view: &View<'_>) -> TxnStatus {
        match view.locks.primary(view.reader, &self.primary, self.lock_ts) {
            None => TxnStatus::NeverSeen,
            Some(lock) if lock.is_expired_at(self.current_ts) => TxnStatus::Expired,
            Some(lock) => TxnStatus::Alive { ttl: lock.ttl.max(1) },
        }
    }

    /// Returns the status of a transaction that still has its lock, and rolls it back if the lock has expired.
    fn check_lock(&self, mut txn: MvccTxn<'_>, lock: &Lock) -> Result<Outcome<TxnStatus>> {
        if lock.primary != self.primary {
            // If another key were rolled back although the primary key is committed, the
            // transaction would be half committed.
            util::mark!("the status was asked at a key that is not the primary");
            return Err(Error::invalid("the key is not the primary key of the transaction"));
        }
        if !lock.is_expired_at(self.current_ts) {
            // For clients, a time to live of zero means that the transaction is not active.
            return Ok(Outcome::unchanged(TxnStatus::Alive { ttl: lock.ttl.max(1) }));
        }
        rollback_lock(&mut txn, &self.primary, lock)?;
        Ok(Outcome { writes: txn.into_writes(), response: TxnStatus::Expired })
    }
}
