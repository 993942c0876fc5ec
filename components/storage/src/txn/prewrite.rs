//! The first phase of a transaction: locks all keys, and stores the new values.
//!
//! A key has a conflict if another transaction has locked it, or has committed it at or after the
//! start timestamp of this one. The command reads all records since the start, and not only the
//! newest one, because that one may be the rollback of a third transaction. If one of them is a
//! rollback of this transaction, the prewrite fails: the transaction must stay rolled back.
//!
//! If one key has a conflict, nothing is written, and the response contains the conflicts of all
//! keys.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use engine::WriteBatch;
use proto::Timestamp;

use super::async_commit::EarlierLocks;
use super::{
    Command, KEYS_PER_YIELD, Latched, Outcome, PrewriteOptions, ReadPhase, View, check_write_ts,
};
use crate::budget::Reservation;
use crate::error::{Abort, Conflict, Error, KeyError, Locked, Result, Retryable};
use crate::limits::{Limits, ROW_OVERHEAD_BYTES, ResponseSize};
use crate::mvcc::{Lock, MvccTxn, Write, WriteKind, encode_user_key};
use crate::pipeline::{Decision, Writer, YieldNow};

/// The maximum size of the conflicts in a response. The client resolves these locks and retries,
/// so it finds the other conflicts later.
pub const REJECTION_BYTES_MAX: usize = 64 << 10;

/// Locks keys for a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prewrite {
    /// The changes of the transaction.
    pub mutations: Vec<Mutation>,
    /// The primary key.
    pub primary: Bytes,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// The time to live of the locks in milliseconds, counted from the start of the transaction.
    /// After it, other clients may roll the transaction back.
    pub ttl: u64,
    /// What TiKV's protocol adds. The course does not use it.
    pub options: PrewriteOptions,
}

/// The result of a prewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prewritten {
    /// All keys are locked. The client continues with the second phase.
    Locked,
    /// All keys have the locks of an async commit. The transaction commits at the largest of these timestamps.
    AsyncLocked {
        /// The largest `min_commit_ts` in the locks.
        min_commit_ts: Timestamp,
    },
    /// This request or an earlier one has committed the transaction.
    Committed {
        /// The commit timestamp.
        commit_ts: Timestamp,
    },
    /// Keys have conflicts, and this request has written nothing.
    Rejected(Vec<KeyError>),
}

impl Prewritten {
    /// Returns the conflicts. There are none if the prewrite has succeeded.
    pub fn into_errors(self) -> Vec<KeyError> {
        if let Prewritten::Rejected(errors) = self { errors } else { Vec::new() }
    }
}

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Sets the value of a key.
    Put(Bytes, Bytes),
    /// Deletes a key.
    Delete(Bytes),
    /// Only locks a key, so that no other transaction writes it.
    Lock(Bytes),
    /// Sets the value of a key that must not have one. The course does not have this.
    Insert(Bytes, Bytes),
    /// Only checks that a key has no value. The course does not have this.
    CheckNotExists(Bytes),
}

impl Mutation {
    /// Returns the user key.
    pub fn key(&self) -> &Bytes {
        match self {
            Mutation::Put(key, _)
            | Mutation::Delete(key)
            | Mutation::Lock(key)
            | Mutation::Insert(key, _)
            | Mutation::CheckNotExists(key) => key,
        }
    }

    /// Returns the new value, if the mutation sets one.
    fn value(&self) -> Option<&Bytes> {
        match self {
            Mutation::Put(_, value) | Mutation::Insert(_, value) => Some(value),
            Mutation::Delete(_) | Mutation::Lock(_) | Mutation::CheckNotExists(_) => None,
        }
    }

    pub(crate) fn only_checks(&self) -> bool {
        matches!(self, Mutation::CheckNotExists(_))
    }

    fn kind(&self) -> WriteKind {
        match self {
            Mutation::Put(..) | Mutation::Insert(..) => WriteKind::Put,
            Mutation::Delete(_) => WriteKind::Delete,
            Mutation::Lock(_) | Mutation::CheckNotExists(_) => WriteKind::Lock,
        }
    }
}

impl Command for Prewrite {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_key(&self.primary)?;
        limits.check_count(self.mutations.len())?;
        check_write_ts(self.start_ts)?;
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        for mutation in &self.mutations {
            limits.check_key(mutation.key())?;
            if let Some(value) = mutation.value() {
                limits.check_value(value)?;
                bytes += mutation.key().len() + value.len();
            }
            bytes += mutation.key().len() + self.primary.len() + ROW_OVERHEAD_BYTES;
            if !keys.insert(mutation.key()) {
                return Err(Error::invalid("the same key appears twice in a prewrite"));
            }
        }
        self.check_options(limits, &keys)?;
        limits.check_prewrite(bytes)
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.mutations.iter().map(|mutation| mutation.key().clone()).collect())
    }

    fn newest_ts(&self) -> Timestamp {
        self.start_ts.max(self.options.newest_ts())
    }

    fn lock_ttl(&mut self) -> Option<(Timestamp, &mut u64)> {
        Some((self.start_ts, &mut self.ttl))
    }

    fn unlocks(&self, checked: &Checked) -> Option<Timestamp> {
        (!matches!(checked, Checked::Rejected(_))).then_some(self.start_ts)
    }
}

/// The result of checking all keys for conflicts.
pub enum Checked {
    /// No key has a conflict.
    Free(FreeKeys),
    /// The request is a retry, and the transaction is committed at this timestamp.
    Committed(Timestamp),
    /// The conflicts.
    Rejected(Vec<KeyError>),
}

/// The keys of a prewrite without conflicts.
#[derive(Default)]
pub struct FreeKeys {
    /// The indexes of the mutations that still need a lock, each with its time to live.
    pub(super) unlocked: Vec<(usize, u64)>,
    /// What earlier copies of the request have written.
    pub(super) earlier: EarlierLocks,
}

/// The result of checking a key for conflicts.
pub(super) enum KeyState {
    /// The key can be locked, with this time to live.
    Free(u64),
    /// An earlier attempt of this request has already written this lock.
    Duplicate(Lock),
    /// The key has a lock of another transaction, or a write conflict.
    Rejected(KeyError),
}

impl ReadPhase for Prewrite {
    type Output = Checked;

    /// Checks all keys for conflicts.
    async fn execute(&self, view: &View<'_>) -> Result<Checked> {
        let mut txn = MvccTxn::new(view.reader, self.start_ts);
        let mut free = FreeKeys::default();
        let mut rejected = Vec::new();
        let mut size = ResponseSize::new(&view.limits, view.budget);
        // A retry must reach a key with its commit record before the list of conflicts is full.
        // A key that is only checked may have no such record, so those keys come last.
        let mut order: Vec<usize> = (0..self.mutations.len()).collect();
        order.sort_by_key(|index| self.mutations[*index].only_checks());
        for (count, index) in (1..).zip(order) {
            let mutation = &self.mutations[index];
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            // The locks of other transactions can be much larger than the request.
            if size.bytes() >= REJECTION_BYTES_MAX {
                util::mark!("a rejected prewrite does not report all conflicts");
                break;
            }
            view.reader.check(&encode_user_key(mutation.key()))?;
            match self.check_conflict(view, &mut txn, mutation)? {
                KeyState::Free(_) if !self.locks(mutation) => {}
                KeyState::Free(ttl) => free.unlocked.push((index, ttl)),
                KeyState::Duplicate(lock) => free.earlier.add(&lock),
                KeyState::Rejected(error) => {
                    // The conflict may be the transaction's own commit, or may have come after it.
                    if let Some((write, commit_ts)) = txn.current_write(mutation.key())?
                        && write.kind != WriteKind::Rollback
                    {
                        util::mark!("a prewrite came after its commit");
                        return Ok(Checked::Committed(commit_ts));
                    }
                    let (key, primary) = error.keys();
                    size.add(key, primary)?;
                    rejected.push(error);
                }
            }
        }
        // Clients report the first error. After a conflict, a false assertion is no sign of inconsistent data.
        rejected.sort_by_key(|error| matches!(error, KeyError::AssertionFailed(_)));
        // A retry that finds all its locks writes no new lock, so its age does not matter.
        let has_earlier_locks = free.earlier != EarlierLocks::None;
        let is_retry = rejected.is_empty() && free.unlocked.is_empty() && has_earlier_locks;
        if view.may_be_collected(self.start_ts) && !is_retry {
            // GC may have deleted the rollback record of the transaction, so a new lock could
            // resurrect the transaction.
            let too_old = Abort::BelowSafePoint { ts: self.start_ts, safe_point: view.safe_point };
            rejected = vec![KeyError::Abort(too_old)];
        }
        Ok(if rejected.is_empty() { Checked::Free(free) } else { Checked::Rejected(rejected) })
    }
}

impl Decision<Prewrite> for Checked {
    type Response = Prewritten;

    /// Only a [one-phase](super::one_phase) or [async](super::async_commit) commit waits for a timestamp.
    async fn finish(
        self,
        prewrite: &Prewrite,
        writer: &mut Writer<'_>,
    ) -> Result<Outcome<Prewritten>> {
        let free = match self {
            Checked::Free(free) => free,
            Checked::Committed(commit_ts) => {
                return Ok(Outcome::unchanged(Prewritten::Committed { commit_ts }));
            }
            Checked::Rejected(rejected) => {
                return Ok(Outcome::unchanged(Prewritten::Rejected(rejected)));
            }
        };
        if let Some(outcome) = prewrite.try_faster_commit(&free, writer).await? {
            return Ok(outcome);
        }
        let locks = prewrite.lock(&free, writer, None).await?;
        Ok(Outcome { writes: locks, response: Prewritten::Locked })
    }
}

impl Prewrite {
    /// Checks the lock on a key, then its records, and then what the client expects of its value.
    fn check_conflict(
        &self,
        view: &View<'_>,
        txn: &mut MvccTxn<'_>,
        mutation: &Mutation,
    ) -> Result<KeyState> {
        let key = mutation.key();
        match self.check_lock(txn, key)? {
            Some(KeyState::Rejected(error)) => {
                return Ok(KeyState::Rejected(self.avoid_deadlock(error)));
            }
            Some(state) => return Ok(state),
            None => {}
        }
        // The key has no lock record, but it may have a pessimistic lock in the lock table.
        let admitted = match self.options.locking.admit(view, self, key) {
            Ok(admitted) => admitted,
            Err(error) => return Ok(KeyState::Rejected(self.avoid_deadlock(error))),
        };
        let check = |write, ts| {
            // A pessimistic transaction saw some commits after its start when it locked the key.
            // Those commits are not conflicts.
            if admitted.has_seen(self.start_ts, write, ts) {
                return ControlFlow::Continue(());
            }
            self.check_write(write, ts)
        };
        let conflict_ts = txn.reader().walk(key, Timestamp::MAX, check)?.flatten();
        if let Some(conflict_ts) = conflict_ts {
            let error = if admitted.is_replaced {
                KeyError::Retryable(Retryable::PessimisticLockNotFound {
                    start_ts: self.start_ts,
                    key: key.clone(),
                })
            } else {
                self.conflict(key, conflict_ts)
            };
            return Ok(KeyState::Rejected(error));
        }
        let must_be_absent = matches!(mutation, Mutation::Insert(..) | Mutation::CheckNotExists(_));
        if must_be_absent && txn.reader().value(key, Timestamp::MAX)?.is_some() {
            return Ok(KeyState::Rejected(KeyError::AlreadyExists { key: key.clone() }));
        }
        if let Some(rejected) = self.check_assertion(txn, key)? {
            return Ok(rejected);
        }
        Ok(KeyState::Free(admitted.ttl))
    }

    /// Returns the error for a write conflict on a key.
    pub(super) fn conflict(&self, key: &Bytes, conflict_ts: Timestamp) -> KeyError {
        let key = key.clone();
        let primary = self.primary.clone();
        KeyError::Conflict(Conflict { start_ts: self.start_ts, conflict_ts, key, primary })
    }

    /// Returns what the lock on a key means for this prewrite, or `None` if there is no lock.
    fn check_lock(&self, txn: &MvccTxn<'_>, key: &Bytes) -> Result<Option<KeyState>> {
        let Some(lock) = txn.get_lock(key)? else { return Ok(None) };
        if lock.ts == self.start_ts {
            return Ok(Some(KeyState::Duplicate(lock)));
        }
        Ok(Some(KeyState::Rejected(KeyError::Locked(Locked { key: key.clone(), lock }))))
    }

    /// Checks one record of a key, which has the timestamp `ts`. The caller starts with the newest one. Breaks with the
    /// timestamp of a conflict, or with `None` if older records do not matter.
    fn check_write(&self, write: Write, ts: Timestamp) -> ControlFlow<Option<Timestamp>> {
        if ts < self.start_ts {
            return ControlFlow::Break(None);
        }
        match write.kind {
            WriteKind::Rollback if write.start_ts == self.start_ts => {
                util::mark!("a prewrite came after its rollback");
                ControlFlow::Break(Some(ts))
            }
            // Another transaction was rolled back, so the next record decides.
            WriteKind::Rollback => ControlFlow::Continue(()),
            WriteKind::Put | WriteKind::Delete | WriteKind::Lock => ControlFlow::Break(Some(ts)),
        }
    }

    /// Returns the changes that lock the free keys. An async commit passes the timestamp that it has fetched.
    pub(super) async fn lock(
        &self,
        free: &FreeKeys,
        writer: &Writer<'_>,
        async_ts: Option<Timestamp>,
    ) -> Result<WriteBatch> {
        let mut txn = MvccTxn::new(writer.reader, self.start_ts);
        // Each lock repeats the primary key, so a small request can become a large write.
        let mut bytes = 0;
        let mut memory = Reservation::new(writer.budget);
        for (count, &(index, ttl)) in (1..).zip(&free.unlocked) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            let mutation = &self.mutations[index];
            let key = mutation.key();
            bytes += key.len() + self.primary.len();
            memory.grow_to(bytes)?;
            let lock = self.prepare(writer.limits, &mut txn, mutation, ttl);
            self.put_lock(&mut txn, key, lock, async_ts);
        }
        Ok(txn.into_writes())
    }

    /// Returns the lock for a mutation, and stores a value that is too long for the lock.
    pub(super) fn prepare(
        &self,
        limits: &Limits,
        txn: &mut MvccTxn<'_>,
        mutation: &Mutation,
        ttl: u64,
    ) -> Lock {
        let mut short_value = None;
        if let Some(value) = mutation.value() {
            if value.len() < limits.short_value_bytes {
                short_value = Some(value.clone());
            } else {
                txn.put_value(mutation.key(), value.clone());
            }
        }
        let primary = self.primary.clone();
        let kind = mutation.kind();
        Lock { primary, ts: self.start_ts, ttl, kind, short_value, ..Lock::default() }
    }
}
