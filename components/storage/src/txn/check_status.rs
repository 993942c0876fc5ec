//! Returns the status of a transaction, for a client that has found one of its locks.
//!
//! A status is final unless the transaction is still active, because clients cache it. If the
//! primary key has no record, or if its lock has expired, this command rolls the transaction back.
//! A later commit of this transaction then fails.
//!
//! TiKV's clients use [options](StatusOptions) with which the command writes no rollback record in two cases:
//!
//! - Clients may prewrite their regions in parallel, so a healthy transaction may have no primary lock yet.
//! - A pessimistic lock may name an outdated primary key, which must not decide about the transaction.

use bytes::Bytes;
use proto::Timestamp;

use super::rollback::{put_rollback, rollback_lock};
use super::{Command, Latched, Outcome, ReadPhase, View, check_write_ts};
use crate::error::{Error, KeyError, Locked, PessimisticallyLocked, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccTxn, Write, WriteKind, encode_user_key};

/// Checks the status of a transaction at its primary key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckStatus {
    /// The primary key.
    pub primary: Bytes,
    /// The start timestamp of the transaction.
    pub lock_ts: Timestamp,
    /// The current timestamp of the client.
    pub current_ts: Timestamp,
    /// What TiKV's protocol adds.
    pub options: StatusOptions,
}

/// The options of a status check. The course uses the defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options of the protocol")]
pub struct StatusOptions {
    /// Whether the primary lock may still arrive. Without a lock or a record, the check then fails and writes nothing.
    pub awaits_prewrite: bool,
    /// Whether the client has the primary key from a pessimistic lock.
    pub resolving_pessimistic_lock: bool,
    /// Whether an async lock expires like an ordinary one, because the transaction has fallen back to two phases.
    pub force_sync_commit: bool,
    /// The timestamp of a reader that does not want to wait: a live transaction must commit after it. Zero is none.
    pub caller_start_ts: Timestamp,
    /// Whether a push has already made a commit fail, so that the reader must not push further. The store sets this.
    pub is_committing: bool,
}

/// The status of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// The transaction may still be committed.
    Alive(Box<PrimaryLock>),
    /// The transaction is committed.
    Committed {
        /// The commit timestamp.
        commit_ts: Timestamp,
    },
    /// The transaction was rolled back before this request.
    RolledBack,
    /// The lock had expired, and this request has rolled the transaction back.
    Expired,
    /// There was no record of the transaction. This request has rolled it back, so that a late
    /// prewrite fails.
    NeverSeen,
    /// The outcome is still open, but the caller may remove the pessimistic lock that it has found.
    Abandoned {
        /// Whether this request has released an expired pessimistic lock on the primary key.
        was_locked: bool,
    },
}

/// The lock on the primary key of a live transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrimaryLock {
    /// The transaction has prewritten the key.
    Prewritten {
        /// The lock.
        locked: Locked,
        /// The secondary keys of an async commit.
        secondaries: Vec<Bytes>,
        /// Whether the transaction commits after the caller's timestamp, so that the caller may ignore its locks.
        is_pushed: bool,
    },
    /// The transaction has only a pessimistic lock.
    Pessimistic(PessimisticallyLocked),
}

impl PrimaryLock {
    /// Returns the time to live. It is never zero, which would tell clients that the transaction has ended.
    pub fn ttl(&self) -> u64 {
        let ttl = match self {
            PrimaryLock::Prewritten { locked, .. } => locked.lock.ttl,
            PrimaryLock::Pessimistic(locked) => locked.lock.ttl,
        };
        ttl.max(1)
    }
}

impl Command for CheckStatus {
    fn check(&self, limits: &Limits) -> Result<()> {
        check_write_ts(self.lock_ts)?;
        limits.check_key(&self.primary)
    }

    fn latches(&self) -> Latched {
        Latched::Keys(vec![self.primary.clone()])
    }

    fn newest_ts(&self) -> Timestamp {
        // A read at the maximum timestamp pushes nothing.
        let reader_ts = self.options.caller_start_ts;
        if reader_ts == Timestamp::MAX {
            return self.lock_ts;
        }
        self.lock_ts.max(reader_ts)
    }

    fn unlocks(&self, outcome: &Outcome<TxnStatus>) -> Option<Timestamp> {
        (!matches!(outcome.response, TxnStatus::Alive(_))).then_some(self.lock_ts)
    }
}

impl ReadPhase for CheckStatus {
    type Output = Outcome<TxnStatus>;

    /// Returns the status from the transaction's own lock or record. The encoded primary key must be in the region.
    /// If it has neither, `status_without_record` decides, and only `NeverSeen` and `Expired` leave a rollback record.
    async fn execute(&self, view: &View<'_>) -> Result<Outcome<TxnStatus>> {
        let key = &self.primary;
        view.reader.check(&encode_user_key(key))?;
        let mut txn = MvccTxn::new(view.reader, self.lock_ts);
        let lock = txn.get_lock(key)?.filter(|lock| lock.ts == self.lock_ts);
        if let Some(lock) = lock {
            return self.check_lock(txn, lock);
        }
        match txn.current_write(key)? {
            Some((Write { kind: WriteKind::Rollback, .. }, _)) => {
                Ok(Outcome::unchanged(TxnStatus::RolledBack))
            }
            Some((_, commit_ts)) => Ok(Outcome::unchanged(TxnStatus::Committed { commit_ts })),
            None => {
                // Clients cache a final status, so it must stay true. The rollback record below
                // ensures that, because it makes a late prewrite of the primary key fail.
                let response = self.status_without_record(view)?;
                if matches!(response, TxnStatus::Expired | TxnStatus::NeverSeen) {
                    put_rollback(&mut txn, key)?;
                }
                Ok(Outcome { writes: txn.into_writes(), response })
            }
        }
    }
}

impl CheckStatus {
    /// Returns whether the check rolls the transaction back unless it has committed, whatever its time to live.
    pub(crate) fn ends_transaction(&self) -> bool {
        self.current_ts == Timestamp::MAX
            && self.options == StatusOptions::default()
            && !self.lock_ts.is_zero()
    }

    /// Returns the status of a transaction that still has its lock, and rolls it back if the lock has expired.
    /// `may_roll_back` decides that. A lock that names another primary key is the error `not_primary`.
    fn check_lock(&self, mut txn: MvccTxn<'_>, lock: Lock) -> Result<Outcome<TxnStatus>> {
        if lock.primary != self.primary {
            // If another key were rolled back although the primary key is committed, the
            // transaction would be half committed.
            return Err(self.not_primary(lock));
        }
        if !self.may_roll_back(&lock) {
            return self.alive(txn, lock);
        }
        rollback_lock(&mut txn, &self.primary, &lock)?;
        Ok(Outcome { writes: txn.into_writes(), response: TxnStatus::Expired })
    }

    /// Returns the error for a lock that names another primary key.
    fn not_primary(&self, lock: Lock) -> Error {
        util::mark!("the status was asked at a key that is not the primary");
        let locked = KeyError::Locked(Locked { key: self.primary.clone(), lock });
        KeyError::PrimaryMismatch(Box::new(locked)).into()
    }

    /// Returns whether the lock has expired. An async commit may be committed in spite of its lock.
    fn may_roll_back(&self, lock: &Lock) -> bool {
        let primary_decides = !lock.is_async || self.options.force_sync_commit;
        lock.is_expired_at(self.current_ts) && primary_decides
    }

    /// Returns the result for a transaction that keeps its primary lock, and pushes its commit beyond a reader.
    fn alive(&self, mut txn: MvccTxn<'_>, mut lock: Lock) -> Result<Outcome<TxnStatus>> {
        let key = self.primary.clone();
        let reader_ts = self.options.caller_start_ts;
        // A read of the newest version has no snapshot to protect, so it needs no later commit.
        let reads_newest = reader_ts == Timestamp::MAX;
        let needs_push = !reads_newest && lock.min_commit_ts <= reader_ts;
        // Only a client that sets `min_commit_ts` commits again with a later timestamp.
        let can_push = !reader_ts.is_zero() && !lock.min_commit_ts.is_zero();
        let can_pass = reads_newest || can_push;
        // An async commit cannot be pushed, because it may already be committed at the timestamp in
        // its locks. And if a push has already made a commit fail, further readers wait, so that
        // they cannot make it fail again and again.
        let must_wait = lock.is_async || (needs_push && self.options.is_committing);
        let is_pushed = can_pass && !must_wait;
        if is_pushed && needs_push {
            lock.min_commit_ts = reader_ts.next();
            txn.put_lock(&key, &lock);
        }
        let secondaries = if lock.is_async { txn.reader().secondaries(&key)? } else { Vec::new() };
        let lock = PrimaryLock::Prewritten { locked: Locked { key, lock }, secondaries, is_pushed };
        Ok(Outcome { writes: txn.into_writes(), response: TxnStatus::Alive(Box::new(lock)) })
    }

    /// Returns the status of a transaction that has neither a lock record nor a commit or rollback record at its primary
    /// key. In the course, this is always `NeverSeen`.
    fn status_without_record(&self, view: &View<'_>) -> Result<TxnStatus> {
        let key = self.primary.clone();
        let start_ts = self.lock_ts;
        let is_tentative = self.options.resolving_pessimistic_lock;
        if let Some(lock) = view.locks.get(view.reader, &key)
            && lock.start_ts == start_ts
        {
            if lock.primary == key {
                return Ok(self.status_of_pessimistic(PessimisticallyLocked { key, lock }));
            }
            if is_tentative {
                // The caller has this key from a pessimistic lock, but the transaction names another
                // primary key here. An outdated primary key must not decide the outcome.
                let locked = KeyError::PessimisticallyLocked(PessimisticallyLocked { key, lock });
                return Err(KeyError::PrimaryMismatch(Box::new(locked)).into());
            }
        }
        if self.options.awaits_prewrite {
            // Clients prewrite their regions in parallel, so the primary lock may still arrive.
            return Err(KeyError::TxnNotFound { start_ts, primary: key }.into());
        }
        if is_tentative {
            return Ok(TxnStatus::Abandoned { was_locked: false });
        }
        Ok(TxnStatus::NeverSeen)
    }

    /// Returns the status of a transaction that has only a pessimistic lock on its primary key.
    fn status_of_pessimistic(&self, locked: PessimisticallyLocked) -> TxnStatus {
        if !locked.lock.is_expired_at(self.current_ts) {
            return TxnStatus::Alive(Box::new(PrimaryLock::Pessimistic(locked)));
        }
        if self.options.resolving_pessimistic_lock {
            // The caller only wants to remove a pessimistic lock, which needs no final outcome.
            return TxnStatus::Abandoned { was_locked: true };
        }
        TxnStatus::Expired
    }
}
