//! Takes pessimistic locks, and reads the newest values under them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use proto::Timestamp;

use super::PessimisticLock;
use crate::error::{
    Abort, Conflict, Error, KeyError, Locked, PessimisticallyLocked, Result, Retryable,
};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::{MvccReader, WriteKind, encode_user_key};
use crate::pipeline::YieldNow;
use crate::txn::{Command, KEYS_PER_YIELD, Latched, Outcome, ReadPhase, View, check_write_ts};

/// Locks keys before the prewrite. If one key is rejected, none is locked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options of the protocol")]
pub struct AcquireLocks {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// Those of the keys that must have no value.
    pub absent: BTreeSet<Bytes>,
    /// The primary key.
    pub primary: Bytes,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// A commit after this timestamp is a conflict.
    pub for_update_ts: Timestamp,
    /// The time to live in milliseconds, counted from the start of the transaction.
    pub ttl: u64,
    /// Whether the response contains the values.
    pub read: bool,
    /// Whether a key without a value stays unlocked.
    pub only_if_exists: bool,
    /// Whether to lock the single key despite a write conflict (`ForceLock`), so that a waiter need not retry.
    pub force: bool,
    /// Whether the client may have read a key under an earlier lock that was lost. If so, all commits since the start
    /// of the transaction still conflict at the prewrite.
    pub may_be_relock: bool,
    /// The client only reads the keys now, and sends another request at each write. A write without one was buffered
    /// under an earlier lock that is lost, so it must conflict with the commits since.
    pub is_for_read: bool,
}

/// The state of a key when it was locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// The newest value, if the request has asked for it, or has a conflict.
    pub value: Option<Bytes>,
    /// The timestamp of the newest commit, if it is after `for_update_ts`.
    pub conflict_ts: Option<Timestamp>,
}

impl Command for AcquireLocks {
    fn check(&self, limits: &Limits) -> Result<()> {
        check_write_ts(self.start_ts)?;
        check_write_ts(self.for_update_ts)?;
        if self.force && self.keys.len() > 1 {
            return Err(Error::invalid(
                "ForceLock supports only one key; send a request for each key",
            ));
        }
        limits.check_key(&self.primary)?;
        limits.check_count(self.keys.len())?;
        self.keys.iter().try_for_each(|key| limits.check_key(key))?;
        limits.check_prewrite(self.keys.iter().map(|key| key.len() + self.primary.len()).sum())
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.keys.clone())
    }

    fn newest_ts(&self) -> Timestamp {
        self.start_ts.max(self.for_update_ts)
    }

    fn lock_ttl(&mut self) -> Option<(Timestamp, &mut u64)> {
        Some((self.start_ts, &mut self.ttl))
    }
}

impl ReadPhase for AcquireLocks {
    /// One result for each key.
    type Output = Outcome<Vec<Acquired>>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<Vec<Acquired>>> {
        let start_ts = self.start_ts;
        // GC may have deleted the records that show a conflict, or the end of this transaction.
        if view.may_be_collected(start_ts) {
            let rejected = Abort::BelowSafePoint { ts: start_ts, safe_point: view.safe_point };
            return Err(KeyError::Abort(rejected).into());
        }
        let mut reader = MvccReader::new(view.reader);
        // Values count against the memory budget until the request ends, so an attempt that must wait reads none.
        for (count, key) in (1..).zip(&self.keys) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            view.reader.check(&encode_user_key(key))?;
            self.check_locks(view, &reader, key)?;
        }
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut response = Vec::new();
        let mut granted = Vec::new();
        for (count, key) in (1..).zip(&self.keys) {
            if count % KEYS_PER_YIELD == 0 || size.should_yield() {
                YieldNow::default().await;
            }
            let commit_ts = self.newest_commit(&mut reader, key)?;
            let acquired = self.check_value(&mut reader, key, commit_ts)?;
            size.add(b"", acquired.value.as_deref().unwrap_or_default())?;
            if acquired.value.is_some() || !self.only_if_exists {
                granted.push((key, commit_ts));
            }
            response.push(acquired);
        }
        for (key, commit_ts) in granted {
            self.grant(view, key, commit_ts);
        }
        Ok(Outcome::unchanged(response))
    }
}

impl AcquireLocks {
    /// Locks a key that has passed all checks. `commit_ts` is its [newest commit](Self::newest_commit).
    fn grant(&self, view: &View<'_>, key: &Bytes, commit_ts: Timestamp) {
        let AcquireLocks { start_ts, ttl, .. } = *self;
        let primary = self.primary.clone();
        // With `force`, the transaction reads a commit that is newer than it has asked for.
        let for_update_ts = self.for_update_ts.max(commit_ts);
        let lock = PessimisticLock { primary, start_ts, ttl, for_update_ts };

        // Once the client has announced a write under a lock, a later read does not take that back.
        let held = view.locks.entry(view.reader, key);
        let is_for_read = self.is_for_read && held.as_ref().is_none_or(|it| it.is_for_read);
        // If the client may have read the key under a lost lock, the new lock must not excuse the commits in between.
        let checked_ts = if self.may_be_relock { Timestamp::ZERO } else { commit_ts };

        // These locks are never persisted, so they need not wait for a write.
        view.locks.put(key.clone(), lock, checked_ts);
        if is_for_read || held.is_some() {
            view.locks.set_for_read(key.clone(), is_for_read);
        }
    }

    /// Fails if the key has the lock of a prewrite, or the pessimistic lock of another transaction.
    fn check_locks(&self, view: &View<'_>, reader: &MvccReader<'_>, key: &Bytes) -> Result<()> {
        let start_ts = self.start_ts;
        let rejected = match (reader.lock(key)?, view.locks.get(view.reader, key)) {
            (Some(lock), _) if lock.ts == start_ts => {
                KeyError::Abort(Abort::Prewritten { start_ts })
            }
            (Some(lock), _) => KeyError::Locked(Locked { key: key.clone(), lock }),
            (None, Some(lock)) if lock.start_ts != start_ts => {
                KeyError::PessimisticallyLocked(PessimisticallyLocked { key: key.clone(), lock })
            }
            (None, _) => return Ok(()),
        };
        Err(rejected.into())
    }

    /// Returns the timestamp of the newest commit since the start, or zero. Fails if the transaction has ended.
    fn newest_commit(&self, reader: &mut MvccReader<'_>, key: &[u8]) -> Result<Timestamp> {
        let start_ts = self.start_ts;
        let mut newest = Timestamp::ZERO;
        let ended = reader.walk(key, Timestamp::MAX, |write, ts| {
            if ts < start_ts {
                return ControlFlow::Break(None);
            }
            if write.start_ts == start_ts {
                // The transaction has already ended. A lock for it would only block the key until it expires.
                return ControlFlow::Break(Some((write.kind, ts)));
            }
            // The rollback of another transaction has not changed the key.
            if write.kind != WriteKind::Rollback {
                newest = newest.max(ts);
            }
            ControlFlow::Continue(())
        })?;
        let rejected = match ended.flatten() {
            None => return Ok(newest),
            Some((WriteKind::Rollback, _)) => {
                KeyError::Retryable(Retryable::RolledBack { start_ts })
            }
            Some((_, commit_ts)) => KeyError::Abort(Abort::Committed { start_ts, commit_ts }),
        };
        Err(rejected.into())
    }

    /// Reads the value if the request needs it. Fails at a write conflict, or if a key that must be absent has a value.
    fn check_value(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Bytes,
        commit_ts: Timestamp,
    ) -> Result<Acquired> {
        let has_conflict = commit_ts > self.for_update_ts;
        let is_insert = self.absent.contains(key);
        let depends_on_existence = self.only_if_exists || is_insert;
        // A lock that is granted despite a conflict returns the value, because what the client knows is outdated.
        let is_read = self.read || depends_on_existence || (has_conflict && self.force);
        let value = if is_read { reader.value(key, Timestamp::MAX)? } else { None };
        let is_wanted = if value.is_some() { !is_insert } else { !self.only_if_exists };
        // `force` overrides the conflict only if the key then gets its lock.
        let is_forced = self.force && is_wanted;
        if has_conflict && !is_forced {
            let start_ts = self.start_ts;
            let key = key.clone();
            let primary = self.primary.clone();
            let conflict = Conflict { start_ts, conflict_ts: commit_ts, key, primary };
            return Err(KeyError::Conflict(conflict).into());
        }
        if is_insert && value.is_some() {
            return Err(KeyError::AlreadyExists { key: key.clone() }.into());
        }
        Ok(Acquired { value, conflict_ts: has_conflict.then_some(commit_ts) })
    }
}
