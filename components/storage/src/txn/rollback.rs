//! Rolls back a transaction, so that it can never commit.
//!
//! A rollback writes a record even if it finds no lock. A late prewrite could otherwise lock the
//! key for a transaction that its client has given up. The record has the start timestamp, where
//! the prewrite finds it.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::Timestamp;

use super::{Command, Latched, Outcome, ReadPhase, View, check_write_ts};
use crate::error::{Abort, KeyError, Locked, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccTxn, Write, WriteKind, encode_user_key};

/// The maximum number of keys in one write.
pub const ROLLBACK_PAGE_KEYS: usize = 256;

/// Rolls back keys.
///
/// The keys are independent. If there are more than [`ROLLBACK_PAGE_KEYS`], they are rolled back in
/// pages. If a page fails, the pages before it remain executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
}

impl Rollback {
    /// Splits the request into pages of one write each. A repeated key is rolled back once.
    pub fn pages(mut self) -> impl Iterator<Item = Rollback> {
        let mut seen = BTreeSet::new();
        self.keys.retain(|key| seen.insert(key.clone()));
        let pages = self.keys.len().div_ceil(ROLLBACK_PAGE_KEYS);
        (0..pages).map(move |page| {
            let keys = self.keys[page * ROLLBACK_PAGE_KEYS..].iter().take(ROLLBACK_PAGE_KEYS);
            Rollback { keys: keys.cloned().collect(), start_ts: self.start_ts }
        })
    }
}

impl Command for Rollback {
    fn check(&self, limits: &Limits) -> Result<()> {
        check_write_ts(self.start_ts)?;
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.keys.clone())
    }

    fn unlocks(&self, _: &Outcome<()>) -> Option<Timestamp> {
        Some(self.start_ts)
    }
}

impl ReadPhase for Rollback {
    type Output = Outcome<()>;

    /// Rolls back each key. It must be in the region, and `check_async` must allow it.
    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        let mut txn = MvccTxn::new(view.reader, self.start_ts);
        for key in &self.keys {
            view.reader.check(&encode_user_key(key))?;
            let lock = txn.get_lock(key)?.filter(|lock| lock.ts == self.start_ts);
            self.check_async(key, lock.as_ref())?;
            self.rollback_key(&mut txn, key, lock.as_ref())?;
        }
        Ok(Outcome { writes: txn.into_writes(), response: () })
    }
}

impl Rollback {
    /// Rolls back one key. `lock` is the transaction's own lock on it.
    fn rollback_key(&self, txn: &mut MvccTxn<'_>, key: &Bytes, lock: Option<&Lock>) -> Result<()> {
        if let Some(lock) = lock {
            return rollback_lock(txn, key, lock);
        }
        match txn.current_write(key)? {
            Some((Write { kind: WriteKind::Rollback, .. }, _)) => Ok(()),
            Some((_, commit_ts)) => {
                Err(KeyError::Abort(Abort::Committed { start_ts: self.start_ts, commit_ts }).into())
            }
            None => put_rollback(txn, key),
        }
    }

    /// Fails with the lock of an async commit whose primary key this write leaves alone. A [recovery](crate::txn::recovery)
    /// may have seen the lock, and be about to commit that key.
    fn check_async(&self, key: &Bytes, lock: Option<&Lock>) -> Result<()> {
        let Some(lock) = lock else { return Ok(()) };
        if lock.is_async && !self.keys.contains(&lock.primary) {
            return Err(KeyError::Locked(Locked { key: key.clone(), lock: lock.clone() }).into());
        }
        Ok(())
    }
}

/// Deletes the transaction's own lock on a key, and the value that was stored with it.
pub(super) fn rollback_lock(txn: &mut MvccTxn<'_>, key: &Bytes, lock: &Lock) -> Result<()> {
    put_rollback(txn, key)?;
    if lock.kind == WriteKind::Put && lock.short_value.is_none() {
        txn.delete_value(key);
    }
    txn.delete_lock(key);
    Ok(())
}

/// Writes a record that prevents a later prewrite of the transaction.
/// If the key already has a record at the start timestamp, that record stays.
pub(super) fn put_rollback(txn: &mut MvccTxn<'_>, key: &Bytes) -> Result<()> {
    let start_ts = txn.start_ts();
    // Another transaction may have committed at this timestamp. Its record must stay, and stops the prewrite as well.
    if txn.reader().write_at(key, start_ts)?.is_none() {
        txn.put_write(key, start_ts, Write { kind: WriteKind::Rollback, start_ts });
    }
    Ok(())
}
