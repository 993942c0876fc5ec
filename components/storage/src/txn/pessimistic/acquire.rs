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
        let AcquireLocks { start_ts, ttl, .. } = *self;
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
            let primary = self.primary.clone();
            let for_update_ts = self.for_update_ts.max(commit_ts);
            let lock = PessimisticLock { primary, start_ts, ttl, for_update_ts };
            let held = view.locks.entry(view.reader, key);
            let is_for_read = self.is_for_read && held.as_ref().is_none_or(|it| it.is_for_read);
            // These locks are never persisted, so they need not wait for a write.
            view.locks.put(
                key.clone(),
                lock,
                if self.may_be_relock { Timestamp::ZERO } else { commit_ts },
            );
            if is_for_read || held.is_some() {
                view.locks.set_for_read(key.clone(), is_for_read);
            }
        }
        Ok(Outcome::unchanged(response))
    }
}

impl AcquireLocks {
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
                return ControlFlow::Break(Some((write.kind, ts)));
            }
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

    fn check_value(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Bytes,
        commit_ts: Timestamp,
    ) -> Result<Acquired> {
        let has_conflict = commit_ts > self.for_update_ts;
        let is_insert = self.absent.contains(key);
        let is_read = self.read || self.only_if_exists || is_insert || (has_conflict && self.force);
        let value = if is_read { reader.value(key, Timestamp::MAX)? } else { None };
        let is_wanted = if value.is_some() { !is_insert } else { !self.only_if_exists };
        if has_conflict && !(self.force && is_wanted) {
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
