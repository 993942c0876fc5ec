//! Commits or rolls back the locks of a transaction, depending on its primary key.
//!
//! The command resolves all locks of the transaction in the region. The column family `lock` has no
//! index by transaction, so the command scans it. The scan and the writes are split into pages, and
//! other requests can run between two pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, KeyRange, WriteBatch};
use proto::Timestamp;

use super::commit::{check_timestamps, commit_lock};
use super::rollback::rollback_lock;
use super::{Command, Latched, Outcome, ReadPhase, View};
use crate::error::{Abort, Error, KeyError, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccReader, MvccTxn};

/// The maximum number of locks that are resolved in one write.
pub const RESOLVE_PAGE_KEYS: usize = 256;

/// The number of locks that are read before other requests can run.
pub const SEARCH_PAGE_LOCKS: usize = 4096;

/// The size of the found keys at which the search pauses, because keys and primary keys can be
/// long.
const FOUND_BYTES_MAX: usize = 1 << 20;

/// The commit timestamps of transactions by their start timestamps; `None` after a rollback.
type Outcomes = Arc<BTreeMap<Timestamp, Option<Timestamp>>>;

/// Resolves the locks of transactions that have ended.
///
/// The locks are independent: if a page fails, the pages before it remain executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolveLock {
    outcomes: Outcomes,
    /// The key at which the scan continues, or `None` at the end.
    next: Option<Bytes>,
    /// The remaining keys that need no scan: those that the client has named, or those with pessimistic locks.
    keys: Vec<Bytes>,
}

impl ResolveLock {
    /// Commits all locks of a transaction, or rolls them back if `commit_ts` is `None`.
    pub fn new(start_ts: Timestamp, commit_ts: Option<Timestamp>) -> Self {
        Self::of_txns([(start_ts, commit_ts)])
    }

    /// Like `new`, for many transactions with one scan.
    pub fn of_txns(txns: impl IntoIterator<Item = (Timestamp, Option<Timestamp>)>) -> Self {
        let outcomes = Arc::new(txns.into_iter().collect());
        ResolveLock { outcomes, next: Some(Bytes::new()), keys: Vec::new() }
    }

    /// Returns the newest commit timestamp. A rollback only removes locks, so its timestamp may be in the future.
    pub(crate) fn newest_ts(&self) -> Timestamp {
        self.outcomes.values().flatten().copied().max().unwrap_or_default()
    }

    /// Restricts the request to these keys. An empty list means all keys.
    #[must_use]
    pub fn of_keys(self, keys: Vec<Bytes>) -> Self {
        ResolveLock { next: keys.is_empty().then(Bytes::new), keys, ..self }
    }

    pub(crate) fn check(&self, limits: &Limits) -> Result<()> {
        self.keys.iter().try_for_each(|key| limits.check_key(key))?;
        for (&start_ts, &outcome) in &*self.outcomes {
            if let Some(commit_ts) = outcome {
                check_timestamps(start_ts, commit_ts)?;
            }
        }
        Ok(())
    }

    /// Returns the next page. It may have no keys, if the search has reached its limit of records.
    pub(crate) fn find(&mut self, view: &View<'_>) -> Result<ResolvePage> {
        let outcomes = Arc::clone(&self.outcomes);
        let Some(start) = self.next.take() else {
            let keys = self.keys.split_off(self.keys.len().saturating_sub(RESOLVE_PAGE_KEYS));
            return Ok(ResolvePage { keys, outcomes });
        };
        let has_ended = |lock: &Lock| outcomes.contains_key(&lock.ts);
        let found = find_locks(view, KeyRange::new(&start, b""), RESOLVE_PAGE_KEYS, has_ended)?;
        self.next = found.next;
        if self.next.is_none() {
            // The scan is complete, but it cannot see the pessimistic locks in the lock table.
            // Their keys make up the remaining pages.
            self.keys = view.locks.keys_of(view.reader, |ts| outcomes.contains_key(&ts));
        }
        let keys = found.locks.into_iter().map(|(key, _)| key).collect();
        Ok(ResolvePage { keys, outcomes })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.next.is_none() && self.keys.is_empty()
    }
}

/// Resolves the locks on a few keys, if they still exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvePage {
    keys: Vec<Bytes>,
    outcomes: Outcomes,
}

impl Command for ResolvePage {
    fn check(&self, _limits: &Limits) -> Result<()> {
        Ok(()) // `ResolveLock` has found or checked the keys
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.keys.clone())
    }
}

impl ReadPhase for ResolvePage {
    type Output = Outcome<()>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        let mut writes = WriteBatch::new();
        for key in &self.keys {
            let pessimistic = view.locks.get(view.reader, key);
            if pessimistic.is_some_and(|lock| self.outcomes.contains_key(&lock.start_ts)) {
                view.locks.remove(key.clone());
            }
            let resolved = match self.resolve(view, key) {
                Ok(resolved) => resolved,
                Err(error) => drop_if_taken(view, key, error)?,
            };
            writes.append(resolved);
        }
        Ok(Outcome { writes, response: () })
    }
}

impl ResolvePage {
    /// Returns the changes that commit or roll back the lock on a key. There are none unless its transaction has ended.
    fn resolve(&self, view: &View<'_>, key: &Bytes) -> Result<WriteBatch> {
        // Another request may have resolved the lock after it was found.
        let lock = MvccReader::new(view.reader).lock(key)?;
        let Some(lock) = lock.filter(|lock| self.outcomes.contains_key(&lock.ts)) else {
            util::mark!("a lock was resolved after the search");
            return Ok(WriteBatch::new());
        };
        let mut txn = MvccTxn::new(view.reader, lock.ts);
        match self.outcomes[&lock.ts] {
            Some(commit_ts) => commit_lock(&mut txn, key, &lock, commit_ts)?,
            None => rollback_lock(&mut txn, key, &lock)?,
        }
        Ok(txn.into_writes())
    }
}

/// Rolls back a lock whose commit timestamp belongs to another commit of the key, and passes on all other errors. Only
/// an invented timestamp can cause this, and the lock would otherwise stay for ever.
fn drop_if_taken(view: &View<'_>, key: &Bytes, error: Error) -> Result<WriteBatch> {
    if !matches!(error.as_key_error(), Some(KeyError::Abort(Abort::TimestampTaken { .. }))) {
        return Err(error);
    }
    util::mark!("a lock cannot be committed at the timestamp of its primary key");
    let lock = MvccReader::new(view.reader).lock(key)?.ok_or(error)?;
    let mut txn = MvccTxn::new(view.reader, lock.ts);
    rollback_lock(&mut txn, key, &lock)?;
    Ok(txn.into_writes())
}

/// The result of a search for locks.
pub(super) struct FoundLocks {
    /// The found locks, in order.
    pub(super) locks: Vec<(Bytes, Lock)>,
    /// The user key at which the search continues.
    pub(super) next: Option<Bytes>,
}

/// Searches for at most `limit` locks in a range. It reads a limited number of locks.
pub(super) fn find_locks(
    view: &View<'_>,
    range: KeyRange<'_>,
    limit: usize,
    wanted: impl Fn(&Lock) -> bool,
) -> Result<FoundLocks> {
    let mut cursor = view.reader.cursor(Cf::Lock, range)?;
    let mut locks = Vec::new();
    let mut bytes = 0;
    let mut is_valid = cursor.seek_to_first()?;
    for _ in 0..SEARCH_PAGE_LOCKS {
        if !is_valid || locks.len() == limit || bytes >= FOUND_BYTES_MAX {
            break;
        }
        let lock = Lock::parse(cursor.value())?;
        if wanted(&lock) {
            bytes += cursor.key().len() + lock.primary.len();
            locks.push((Bytes::copy_from_slice(cursor.key()), lock));
        }
        is_valid = cursor.next()?;
    }
    let next = is_valid.then(|| Bytes::copy_from_slice(cursor.key()));
    Ok(FoundLocks { locks, next })
}
