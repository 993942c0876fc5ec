//! What TiKV's protocol adds to a [prewrite](super::prewrite). The course does not need this module.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::Timestamp;

use super::prewrite::{FreeKeys, KeyState};
use super::{AsyncCommit, Locking, Mutation, Outcome, Prewrite, Prewritten};
use crate::error::{AssertionFailed, Error, KeyError, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccTxn, WriteKind};
use crate::pipeline::Writer;

/// The options of a prewrite. The course uses the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrewriteOptions {
    /// Whether the request contains the whole transaction, and the store should commit it.
    pub try_one_pc: bool,
    /// Asks for an async commit.
    pub async_commit: Option<AsyncCommit>,
    /// The lowest timestamp for the commit. Unless it is zero, readers may push it.
    pub min_commit_ts: Timestamp,
    /// The highest timestamp for a one-phase or async commit. A client that sends zero has no limit, but cannot fall back to 2PC. It
    /// gets an error instead.
    pub max_commit_ts: Timestamp,
    /// The newest timestamp at which the transaction has read under a pessimistic lock.
    pub for_update_ts: Timestamp,
    /// The pessimistic locks of the transaction.
    pub locking: Locking,
    /// The keys that a pessimistic transaction has not locked, and writes without a check for write conflicts.
    pub unchecked: BTreeSet<Bytes>,
    /// Keys for which the client asserts whether they have a value.
    pub assertions: BTreeMap<Bytes, bool>,
    /// See [`Lock::txn_size`].
    pub txn_size: u64,
}

impl PrewriteOptions {
    pub(super) fn newest_ts(&self) -> Timestamp {
        self.for_update_ts.max(self.min_commit_ts)
    }
}

impl Prewrite {
    pub(super) fn check_options(&self, limits: &Limits, keys: &BTreeSet<&Bytes>) -> Result<()> {
        if self.options.try_one_pc && !keys.contains(&self.primary) {
            return Err(Error::invalid("a one-phase commit must contain its primary key"));
        }
        if let Some(async_commit) = &self.options.async_commit {
            async_commit.check(limits)?;
        }
        Ok(())
    }

    pub(super) fn check_assertion(
        &self,
        txn: &mut MvccTxn<'_>,
        key: &Bytes,
    ) -> Result<Option<KeyState>> {
        let Some(&asserted) = self.options.assertions.get(key) else { return Ok(None) };
        let change = txn.reader().newest_change(key, Timestamp::MAX)?;
        let exists = change.is_some_and(|(write, _)| write.kind == WriteKind::Put);
        if exists == asserted {
            return Ok(None);
        }
        let newest = change.map(|(write, commit_ts)| (write.start_ts, commit_ts));
        let failed = AssertionFailed { start_ts: self.start_ts, key: key.clone(), exists, newest };
        Ok(Some(KeyState::Rejected(KeyError::AssertionFailed(failed))))
    }

    /// Returns whether a mutation takes a lock. Some clients list the keys that they only check among the secondary keys
    /// of an async commit. Without locks on these, recovery would roll back an acknowledged transaction.
    pub(super) fn locks(&self, mutation: &Mutation) -> bool {
        !mutation.only_checks() || self.options.async_commit.is_some()
    }

    /// Returns the outcome of a one-phase or async commit, or `None` if the transaction needs both phases.
    pub(super) async fn try_faster_commit(
        &self,
        free: &FreeKeys,
        writer: &Writer<'_>,
    ) -> Result<Option<Outcome<Prewritten>>> {
        if self.options.try_one_pc {
            self.commit_in_one_phase(free, writer).await
        } else if self.options.async_commit.is_some() {
            self.lock_async(free, writer).await
        } else {
            Ok(None)
        }
    }

    /// Writes a lock together with its options.
    pub(super) fn put_lock(
        &self,
        txn: &mut MvccTxn<'_>,
        key: &Bytes,
        lock: Lock,
        async_ts: Option<Timestamp>,
    ) {
        let lock = Lock {
            min_commit_ts: async_ts.unwrap_or(self.options.min_commit_ts),
            is_async: async_ts.is_some(),
            txn_size: self.options.txn_size,
            ..lock
        };
        match &self.options.async_commit {
            Some(it) if lock.is_async && *key == self.primary => {
                txn.put_primary_lock(&lock, &it.secondaries);
            }
            Some(_) | None => txn.put_lock(key, &lock),
        }
    }
}
