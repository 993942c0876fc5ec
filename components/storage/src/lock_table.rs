//! The pessimistic locks of a store. They are only in memory, and a read phase sees them beside its snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use proto::Timestamp;
use proto::region::is_before_end;

use crate::backend::Reader;
use crate::error::PessimisticallyLocked;
use crate::mvcc::encode_user_key;
pub use crate::txn_types::PessimisticLock;

/// The maximum size of all locks. Beyond it, the older locks are dropped. Rejecting new locks instead would let the
/// locks of dead clients fill the table forever.
const TABLE_BYTES_MAX: usize = 32 << 20;

/// The memory overhead of a lock, in addition to its key and its primary key.
const ENTRY_BYTES: usize = 256;

impl PessimisticLock {
    pub(crate) fn is_expired_at(&self, now: Timestamp) -> bool {
        now == Timestamp::MAX
            || self.start_ts.physical_ms().saturating_add(self.ttl) <= now.physical_ms()
    }
}

/// The pessimistic locks by user key. A command changes a lock only while it holds the latch of the key.
#[derive(Debug, Default)]
pub struct LockTable(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_key: BTreeMap<Bytes, Entry>,
    bytes: usize,
    /// The size of all locks that were ever added.
    added: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) lock: PessimisticLock,
    /// The transaction has seen the commits of the key up to this timestamp.
    pub(crate) checked_ts: Timestamp,
    /// Whether the client has announced no write under this lock, although it announces each.
    pub(crate) is_for_read: bool,
    leadership: Leadership,
    /// [`Entries::added`] before this lock.
    position: u64,
}

/// The term and the version of the region in which a lock was granted. In others it is invalid, because its transaction
/// may have ended at another leader. The term alone is not enough: a region that is split off starts with a low term again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leadership {
    term: u64,
    version: u64,
}

impl Leadership {
    fn of(reader: &dyn Reader) -> Self {
        let term_epoch = reader.term_epoch();
        Leadership { term: term_epoch.term, version: term_epoch.epoch.version }
    }
}

/// A read phase's view of the table. Its changes are only staged, so the phase can be abandoned or retried.
#[derive(Debug)]
pub struct StagedLocks<'a> {
    table: &'a LockTable,
    changes: Mutex<Vec<LockChange>>,
}

/// A staged change of the table.
#[derive(Debug)]
pub(crate) enum LockChange {
    Put { key: Bytes, lock: PessimisticLock, checked_ts: Timestamp },
    SetForRead { key: Bytes, is_for_read: bool },
    Remove { key: Bytes },
    Release { start_ts: Timestamp, for_update_ts: Timestamp, keys: Vec<Bytes> },
}

impl<'a> StagedLocks<'a> {
    pub(crate) fn new(table: &'a LockTable) -> Self {
        StagedLocks { table, changes: Mutex::default() }
    }

    /// Returns the lock on a key in the region of `reader`.
    pub(crate) fn get(&self, reader: &dyn Reader, key: &[u8]) -> Option<PessimisticLock> {
        self.entry(reader, key).map(|entry| entry.lock)
    }

    pub(crate) fn entry(&self, reader: &dyn Reader, key: &[u8]) -> Option<Entry> {
        let entries = self.table.entries();
        let entry = entries.by_key.get(key)?;
        // Nothing removes the locks at a leader change or a split. They stay in the table, and are ignored here.
        if entry.leadership == Leadership::of(reader) { Some(entry.clone()) } else { None }
    }

    /// Returns the keys in the region of `reader` that are locked by transactions whose start timestamp is `wanted`.
    pub(crate) fn keys_of(
        &self,
        reader: &dyn Reader,
        wanted: impl Fn(Timestamp) -> bool,
    ) -> Vec<Bytes> {
        let entries = self.table.entries();
        let mut keys = Vec::new();
        for (key, entry) in &entries.by_key {
            if wanted(entry.lock.start_ts) && is_in_region(reader, key) {
                keys.push(key.clone());
            }
        }
        keys
    }

    /// Stages a lock; see [`LockTable::put`].
    pub(crate) fn put(&self, key: Bytes, lock: PessimisticLock, checked_ts: Timestamp) {
        self.changes.lock().push(LockChange::Put { key, lock, checked_ts });
    }

    /// Stages a change of [`Entry::is_for_read`].
    pub(crate) fn set_for_read(&self, key: Bytes, is_for_read: bool) {
        self.changes.lock().push(LockChange::SetForRead { key, is_for_read });
    }

    /// Stages the removal of a lock.
    pub(crate) fn remove(&self, key: Bytes) {
        self.changes.lock().push(LockChange::Remove { key });
    }

    /// Stages a [`LockTable::release`].
    pub(crate) fn release(&self, start_ts: Timestamp, for_update_ts: Timestamp, keys: Vec<Bytes>) {
        self.changes.lock().push(LockChange::Release { start_ts, for_update_ts, keys });
    }

    pub(crate) fn into_changes(self) -> Vec<LockChange> {
        self.changes.into_inner()
    }
}

impl LockTable {
    /// Applies staged changes. The caller holds the latches of their keys.
    pub(crate) fn apply(&self, reader: &dyn Reader, changes: Vec<LockChange>) {
        for change in changes {
            match change {
                LockChange::Put { key, lock, checked_ts } => {
                    self.put(reader, &key, lock, checked_ts);
                }
                LockChange::SetForRead { key, is_for_read } => {
                    self.entries().by_key.entry(key).and_modify(|it| it.is_for_read = is_for_read);
                }
                LockChange::Release { start_ts, for_update_ts, keys } => {
                    self.release(start_ts, for_update_ts, || keys);
                }
                LockChange::Remove { key } => drop(self.entries().remove(&key)),
            }
        }
    }

    /// Locks a key. If the transaction has the lock already, no timestamp decreases, and `checked_ts` is unchanged.
    pub(crate) fn put(
        &self,
        reader: &dyn Reader,
        key: &[u8],
        mut lock: PessimisticLock,
        mut checked_ts: Timestamp,
    ) {
        let mut entries = self.entries();
        let leadership = Leadership::of(reader);
        let mut is_for_read = false;
        if let Some(old) = entries.remove(key)
            && old.leadership == leadership
            && old.lock.start_ts == lock.start_ts
        {
            // The transaction has this lock already. The request may be a delayed one, so it must not shorten the
            // lock or make it older.
            let ttl = lock.ttl.max(old.lock.ttl);
            if old.lock.for_update_ts > lock.for_update_ts {
                lock = old.lock;
            }
            lock.ttl = ttl;
            checked_ts = old.checked_ts;
            is_for_read = old.is_for_read;
        }
        let bytes = size(key, &lock);
        let position = entries.added;
        // A slice of the request would keep the whole message in memory.
        lock.primary = Bytes::copy_from_slice(&lock.primary);
        let entry = Entry { lock, checked_ts, is_for_read, leadership, position };
        entries.by_key.insert(Bytes::copy_from_slice(key), entry);
        entries.bytes += bytes;
        entries.added += bytes as u64;
        if entries.bytes > TABLE_BYTES_MAX {
            entries.drop_older();
        }
    }

    /// Returns the first valid locks in a range that began up to `max_ts`, in the region of `reader`.
    pub(crate) fn scan(
        &self,
        reader: &dyn Reader,
        start: &Bytes,
        end: &Bytes,
        max_ts: Timestamp,
        limit: usize,
    ) -> Vec<PessimisticallyLocked> {
        let entries = self.entries();
        let limit = if limit == 0 { usize::MAX } else { limit };
        let mut locks = Vec::new();
        for (key, entry) in entries.by_key.range(start.clone()..) {
            if locks.len() == limit || !is_before_end(key, end) {
                break;
            }
            let is_valid = is_in_region(reader, key) && entry.leadership == Leadership::of(reader);
            if is_valid && entry.lock.start_ts <= max_ts {
                locks.push(PessimisticallyLocked { key: key.clone(), lock: entry.lock.clone() });
            }
        }
        locks
    }

    pub(crate) fn remove_range(&self, start: &[u8], end: &[u8]) {
        self.entries().retain(|key, _| key < start || !is_before_end(key, end));
    }

    /// Removes the locks that a transaction has taken on `keys` up to `for_update_ts`.
    pub(crate) fn release(
        &self,
        start_ts: Timestamp,
        for_update_ts: Timestamp,
        keys: impl FnOnce() -> Vec<Bytes>,
    ) {
        let mut entries = self.entries();
        // Optimistic transactions come here too, and should not pay for a list of their keys.
        if entries.by_key.is_empty() {
            return;
        }
        for key in keys() {
            if let Some(Entry { lock, .. }) = entries.by_key.get(&key)
                && lock.start_ts == start_ts
                && lock.for_update_ts <= for_update_ts
            {
                entries.remove(&key);
            }
        }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock()
    }
}

impl Entries {
    fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let entry = self.by_key.remove(key)?;
        self.bytes -= size(key, &entry.lock);
        Some(entry)
    }

    /// Leaves the table at most half full.
    fn drop_older(&mut self) {
        let oldest = self.added - TABLE_BYTES_MAX as u64 / 2;
        self.retain(|_, entry| entry.position >= oldest);
    }

    fn retain(&mut self, stays: impl Fn(&[u8], &Entry) -> bool) {
        self.by_key.retain(|key, entry| stays(key, entry));
        self.bytes = self.by_key.iter().map(|(key, entry)| size(key, &entry.lock)).sum();
    }
}

/// Returns whether a user key is in the region of `reader`. The table has the locks of all regions of the store.
fn is_in_region(reader: &dyn Reader, key: &[u8]) -> bool {
    reader.check(&encode_user_key(key)).is_ok()
}

fn size(key: &[u8], lock: &PessimisticLock) -> usize {
    key.len() + lock.primary.len() + ENTRY_BYTES
}
