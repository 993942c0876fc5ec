//! Keeps a transaction alive. Only the primary lock's TTL determines expiry, so the other locks need no heartbeat.

use bytes::Bytes;
use proto::Timestamp;

use super::{Command, Latched, Outcome, PessimisticLock, ReadPhase, View};
use crate::error::{KeyError, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccTxn, encode_user_key};

/// Raises the time to live of a primary lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The primary key.
    pub primary: Bytes,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// The time to live in milliseconds, counted from the start of the transaction.
    pub ttl: u64,
}

impl Command for Heartbeat {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_key(&self.primary)
    }

    fn latches(&self) -> Latched {
        Latched::Keys(vec![self.primary.clone()])
    }

    fn lock_ttl(&mut self) -> Option<(Timestamp, &mut u64)> {
        Some((self.start_ts, &mut self.ttl))
    }
}

impl ReadPhase for Heartbeat {
    /// The new time to live, which is never less than the old one.
    type Output = Outcome<u64>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<u64>> {
        let key = &self.primary;
        let start_ts = self.start_ts;
        view.reader.check(&encode_user_key(key))?;
        let mut txn = MvccTxn::new(view.reader, start_ts);
        if let Some(lock) = txn.get_lock(key)?.filter(|lock| lock.ts == start_ts) {
            if lock.ttl >= self.ttl {
                return Ok(Outcome::unchanged(lock.ttl));
            }
            let lock = Lock { ttl: self.ttl, ..lock };
            if lock.primary == *key {
                let secondaries = txn.reader().secondaries(key)?;
                txn.put_primary_lock(&lock, &secondaries);
            } else {
                txn.put_lock(key, &lock);
            }
            return Ok(Outcome { writes: txn.into_writes(), response: self.ttl });
        }
        let Some(lock) = view.locks.get(view.reader, key).filter(|lock| lock.start_ts == start_ts)
        else {
            return Err(KeyError::TxnNotFound { start_ts, primary: key.clone() }.into());
        };
        let ttl = lock.ttl.max(self.ttl);
        view.locks.put(key.clone(), PessimisticLock { ttl, ..lock }, Timestamp::ZERO);
        Ok(Outcome::unchanged(ttl))
    }
}
