//! The status check of TiKV's protocol. It is [`CheckStatus`], but writes no rollback record in two cases:
//!
//! - Clients may prewrite their regions in parallel, so a healthy transaction may have no primary lock yet.
//! - A pessimistic lock may name an outdated primary key, which must not determine the transaction's outcome.

use bytes::Bytes;

use super::{CheckStatus, Command, Outcome, TxnStatus, View};
use crate::error::{KeyError, Locked, PessimisticallyLocked, Result};
use crate::limits::Limits;
use crate::mvcc::{MvccReader, TS_MAX, encode_user_key};

/// Checks the status of a transaction at its primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTxnStatus {
    /// The transaction, and the current timestamp.
    pub check: CheckStatus,
    /// Whether the client has stopped waiting for the primary lock to arrive.
    pub rollback_if_not_exist: bool,
    /// Whether the client got the primary key from a pessimistic lock.
    pub resolving_pessimistic_lock: bool,
}

/// The status of a transaction. The time to live of a lock in it is never zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TikvTxnStatus {
    /// The transaction is committed or rolled back. Only this status is final.
    Decided(TxnStatus),
    /// The transaction is alive, and has prewritten its primary key.
    Locked(Locked),
    /// The transaction is alive, and has a pessimistic lock on its primary key.
    PessimisticallyLocked(PessimisticallyLocked),
    /// The pessimistic lock had expired, and this request has released it.
    Released,
    /// The key has neither a lock nor a record of the transaction.
    Missing,
}

impl Command for CheckTxnStatus {
    type Output = TikvTxnStatus;

    fn check(&self, limits: &Limits) -> Result<()> {
        self.check.check(limits)
    }

    fn keys(&self) -> Vec<Bytes> {
        self.check.keys()
    }

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<TikvTxnStatus>> {
        if let Some(status) = self.undecided(view)? {
            return Ok(Outcome::unchanged(status));
        }
        let Outcome { writes, response } = self.check.execute(view).await?;
        Ok(Outcome { writes, response: TikvTxnStatus::Decided(response) })
    }

    fn unlocks(&self, status: &TikvTxnStatus) -> Option<u64> {
        (!matches!(status, TikvTxnStatus::PessimisticallyLocked(_))).then_some(self.check.lock_ts)
    }
}

impl CheckTxnStatus {
    /// Creates the check of older clients, `KvCleanup`. Without a `current_ts`, it also rolls back a live transaction.
    pub fn cleanup(primary: Bytes, lock_ts: u64, current_ts: u64) -> Self {
        let current_ts = if current_ts == 0 { TS_MAX } else { current_ts };
        let check = CheckStatus { primary, lock_ts, current_ts };
        CheckTxnStatus { check, rollback_if_not_exist: true, resolving_pessimistic_lock: false }
    }

    /// Returns the status, unless the transaction has ended or must be rolled back.
    fn undecided(&self, view: &View<'_>) -> Result<Option<TikvTxnStatus>> {
        let CheckStatus { primary: key, lock_ts: start_ts, current_ts } = self.check.clone();
        view.reader.check(&encode_user_key(&key))?;
        let mismatch = |lock| Err(KeyError::PrimaryMismatch(Box::new(lock)).into());
        let mut reader = MvccReader::new(view.reader);
        if let Some(mut lock) = reader.lock(&key)?.filter(|lock| lock.ts == start_ts) {
            if lock.primary != key {
                return mismatch(KeyError::Locked(Locked { key, lock }));
            }
            let is_alive = !lock.is_expired_at(current_ts);
            lock.ttl = lock.ttl.max(1);
            return Ok(is_alive.then_some(TikvTxnStatus::Locked(Locked { key, lock })));
        }
        if reader.write_of(&key, start_ts)?.is_some() {
            return Ok(None);
        }
        let is_tentative = self.resolving_pessimistic_lock;
        match view.locks.get(view.reader, &key).filter(|lock| lock.start_ts == start_ts) {
            Some(mut lock) if lock.primary == key => {
                if lock.is_expired_at(current_ts) {
                    return Ok(is_tentative.then_some(TikvTxnStatus::Released));
                }
                lock.ttl = lock.ttl.max(1);
                Ok(Some(TikvTxnStatus::PessimisticallyLocked(PessimisticallyLocked { key, lock })))
            }
            Some(lock) if is_tentative => {
                mismatch(KeyError::PessimisticallyLocked(PessimisticallyLocked { key, lock }))
            }
            _ if self.rollback_if_not_exist => Ok(is_tentative.then_some(TikvTxnStatus::Missing)),
            _ => Err(KeyError::TxnNotFound { start_ts, primary: key }.into()),
        }
    }
}
