//! Transactions with snapshot isolation, or serializable ones.
//!
//! A transaction reads the data at its start timestamp, and buffers its writes. The commit writes all of them
//! at one later timestamp, or nothing. If another transaction has written one of the keys since the start,
//! the commit fails with a [conflict](rpc::error::Conflict). The caller has to start again *with new
//! reads*: the same writes, computed from the old reads, would overwrite the other transaction.
//!
//! Two transactions that each read what the other one writes can both commit (write skew).
//! [`lock`](Transaction::lock) a key that must not change until the commit, or make the transaction
//! [serializable](Options::serializable).
//!
//! | result of a commit | what was written | what to do |
//! |---|---|---|
//! | `Ok` | all writes, at [`Committed::at`] | |
//! | [retryable](crate::Error::is_retryable) | nothing | start again, with new reads |
//! | [undetermined](crate::Error::is_undetermined) | all writes or none | read *and write* one of its keys to find out |
//! | another error | nothing | change the transaction |
//!
//! The modules:
//!
//! ```text
//!   Transaction = Snapshot (snapshot)  reads at the start timestamp
//!               + Buffer   (buffer)    writes until the commit
//!               + ReadSet  (read_set, validate)       if it is serializable
//!               + Lease                protects it from GC
//!               + Locks    (pessimistic, heartbeat)   locks before the commit
//!       commit -> one_phase            one request, if all keys are in one region
//!              -> async_commit         one round of requests, if the keys are few
//!              -> two_phase            Percolator's two rounds, with the requests of phase
//!       transact                       runs a transaction again after a conflict, with locks
//! ```
//!
//! # Not supported
//!
//! Range locks, and pessimistic lock requests with several keys.

mod async_commit;
mod buffer;
mod changes;
mod commit;
mod count;
mod heartbeat;
mod one_phase;
mod pessimistic;
mod phase;
mod read_set;
mod snapshot;
mod transact;
mod two_phase;
mod validate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rpc::keys::{after, check_key, check_value};
use tokio::sync::oneshot;
use util_core::clock::Instant;

use self::buffer::{Buffer, Write};
pub use self::changes::ChangesPage;
pub(crate) use self::changes::{into_pair, scan_changes};
pub use self::commit::Committed;
pub(crate) use self::commit::timestamp_after;
pub(crate) use self::one_phase::decide;
use self::pessimistic::Locks;
pub use self::phase::batch_len;
use self::read_set::ReadSet;
pub use self::snapshot::Snapshot;
pub(crate) use self::snapshot::{get_entry, is_rejected, key_of};
use self::validate::Reads;
pub(crate) use self::validate::check_history;
use crate::batch_get::by_key;
use crate::entry::Versions;
use crate::into_bytes::IntoBytes;
use crate::reserved::Access;
use crate::scan::{Pairs, Position, Scan, Source};
use crate::{Budget, Entry, KeyRange};
use proto::Timestamp;
use rpc::error::{Cause, Error, Result};
use rpc::lease::Lease;
use rpc::request::Requests;
use rpc::{Environment, Network};

/// The memory of a write in the buffer and in the lists of the commit, without its key and its value.
const WRITE_BYTES: usize = 256;

/// How a transaction runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// If the transaction writes, its commit fails if another one has changed a key or a range that it has read. This
    /// prevents write skew. It takes two phases, unless the transaction writes or locks each key that it reads.
    pub serializable: bool,
    /// Uses neither one-phase nor async commit. This is slower, but after an unknown outcome, a read is enough to
    /// decide it.
    pub two_phase: bool,
}

/// A transaction. Dropping it without a commit writes nothing, and releases its locks.
pub struct Transaction<E: Environment = Network> {
    options: Options,
    access: Access,
    snapshot: Snapshot<E>,
    buffer: Buffer,
    locks: Locks<E>,
    /// Whether the application has read from the snapshot, which then cannot advance any more.
    has_read: AtomicBool,
    /// What a serializable transaction has read.
    reads: Mutex<ReadSet>,
    /// The last error of a read or a lock. The application may return it as an error of its own type.
    last_failure: Mutex<Option<Error>>,
    _lease: Lease<E>,
}

impl<E: Environment> Transaction<E> {
    pub(crate) fn new(
        requests: &Arc<Requests<E>>,
        start: Timestamp,
        options: Options,
        access: Access,
    ) -> Self {
        Transaction {
            options,
            access,
            snapshot: Snapshot::new(Arc::clone(requests), start),
            buffer: Buffer::default(),
            locks: Locks::new(Arc::clone(requests), start),
            has_read: AtomicBool::new(false),
            reads: Mutex::default(),
            last_failure: Mutex::default(),
            _lease: Lease::new(requests, start),
        }
    }

    /// Returns the start timestamp, which identifies the transaction.
    pub fn start(&self) -> Timestamp {
        self.locks.start.ts
    }

    /// Returns the timestamp of the snapshot: the start, unless [locks](Self::lock_keys) have moved it forward.
    pub fn version(&self) -> Timestamp {
        self.snapshot.version()
    }

    /// Returns the value of a key: the one that the transaction has written, or the one in its snapshot.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        Ok(self.entry(key.into_bytes(), Versions::Without).await?.map(|entry| entry.value))
    }

    /// Like [`get`](Self::get), with the version of the value.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get_versioned(&self, key: impl IntoBytes) -> Result<Option<Entry>> {
        self.entry(key.into_bytes(), Versions::With).await
    }

    /// Returns the version of a key if it has a value, without loading that value. The transaction's own writes have the
    /// version zero.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn version_of(&self, key: impl IntoBytes) -> Result<Option<Timestamp>> {
        Ok(self.entry(key.into_bytes(), Versions::Only).await?.map(|entry| entry.version))
    }

    async fn entry(&self, key: Bytes, versions: Versions) -> Result<Option<Entry>> {
        let unversioned = |value: &Bytes| Entry::unversioned(key.clone(), value.clone());
        match self.buffer.get(&key) {
            Some(Write::Put(value)) => return Ok(Some(unversioned(value))),
            Some(Write::Delete) => return Ok(None),
            Some(Write::Lock) | None => {}
        }
        // A key with a pessimistic lock is read as of that lock, which may be newer than the snapshot. If the snapshot
        // has moved beyond the lock, the snapshot is read, because the store may have lost the lock in between.
        let held = self.locks.held.get(&key).filter(|held| held.at >= self.version());
        let entry = match held {
            Some(held) if versions == Versions::Without => Ok(held.value.as_ref().map(unversioned)),
            Some(held) => {
                // The lock has returned the value, but not its version.
                let at_lock = Snapshot::new(Arc::clone(&self.snapshot.requests), held.at);
                Box::pin(at_lock.entry(key.clone(), versions)).await
            }
            None => self.snapshot.entry(key.clone(), versions).await,
        };
        let entry = self.noting_failure(entry)?;
        self.note_read_of(&key)?;
        Ok(entry)
    }

    /// Returns the values of those keys that exist, as [`get`](Self::get) does, with fewer requests.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        Ok(self.entries(keys, Versions::Without).await?.into_iter().map(Into::into).collect())
    }

    /// Like [`batch_get`](Self::batch_get), with the versions of the values.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn batch_get_versioned(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<BTreeMap<Bytes, Entry>> {
        Ok(by_key(self.entries(keys, Versions::With).await?))
    }

    pub(crate) async fn entries(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
        versions: Versions,
    ) -> Result<Vec<Entry>> {
        let (own, others): (Vec<Bytes>, Vec<Bytes>) = keys
            .into_iter()
            .map(IntoBytes::into_bytes)
            .partition(|key| self.buffer.get(key).is_some() || self.locks.held.contains_key(key));
        let mut found =
            self.noting_failure(self.snapshot.entries(others.clone(), versions).await)?;
        for key in &others {
            self.note_read_of(key)?;
        }
        for key in own {
            found.extend(self.entry(key, versions).await?);
        }
        Ok(found)
    }

    /// Returns a scan of a range, with the transaction's own writes.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan<'_> {
        Scan::new(self, range.into(), snapshot::PAGE)
    }

    /// Reads the next page of a scan.
    async fn read_page(&self, scan: &mut Position) -> Result<Pairs> {
        let wanted = scan.page;
        let before = scan.clone();
        let mut pairs = Vec::new();
        while pairs.is_empty() && scan.has_more() {
            let step = scan.clone();
            // Each buffered write may hide one pair of the snapshot, so the client reads more.
            let hidden = self.buffer.count(&step.start, &step.end).min(snapshot::PAGE as usize);
            scan.page = scan.page.saturating_add(u32::try_from(hidden).unwrap_or_default());
            let read = self.noting_failure(self.snapshot.read_page(scan).await)?;
            scan.page = scan.page.min(wanted);
            // Buffered writes beyond the part that was read must not appear too early.
            let KeyRange { start, end } = scan.passed_since(&step);
            pairs = self.buffer.overlay(read, &start, &end);
        }
        if scan.is_reverse {
            pairs.reverse();
        }
        if pairs.len() > wanted as usize {
            pairs.truncate(wanted as usize);
            scan.resume_after(&pairs[pairs.len() - 1].key);
        }
        self.depend_on(scan.passed_since(&before))?;
        Ok(pairs)
    }

    /// Writes a key. The value may be empty.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Invalid`] if the key is empty, longer than 8 KiB or [reserved](crate::RESERVED_PREFIX), or
    /// if the value is larger than 6 MiB.
    pub fn put(&mut self, key: impl IntoBytes, value: impl IntoBytes) -> Result<()> {
        let key = key.into_bytes();
        let value = value.into_bytes();
        check_value(&value).map_err(|cause| Error::without_attempts("put", cause))?;
        let value = self.budget().hold(value)?;
        self.write("put", key, Write::Put(value))
    }

    /// Deletes a key.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Invalid`] if the key is empty, longer than 8 KiB or [reserved](crate::RESERVED_PREFIX).
    pub fn delete(&mut self, key: impl IntoBytes) -> Result<()> {
        self.write("delete", key.into_bytes(), Write::Delete)
    }

    /// Locks a key at the commit, without writing it: if another transaction writes it between the snapshot and the
    /// commit, one of the two fails.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Invalid`] if the key is empty, longer than 8 KiB or [reserved](crate::RESERVED_PREFIX).
    pub fn lock(&mut self, key: impl IntoBytes) -> Result<()> {
        self.write("lock", key.into_bytes(), Write::Lock)
    }

    /// Treats a range as read. With a [snapshot](crate::Client::snapshot) at the [version](Self::version) of a serializable
    /// transaction, the application can so choose which of its reads must hold at the commit.
    ///
    /// # Errors
    ///
    /// Fails only with [`Cause::Busy`], if the client has a [budget](crate::Client::with_budget).
    pub fn depend_on(&self, range: impl Into<KeyRange>) -> Result<()> {
        let KeyRange { start, end } = range.into();
        self.note_read(&start, &end)
    }

    fn noting_failure<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| *self.last_failure.lock() = Some(error.clone()))
    }

    fn note_read_of(&self, key: &[u8]) -> Result<()> {
        // Only a serializable transaction keeps the range, so other reads need not allocate its end.
        let end = if self.options.serializable { after(key) } else { Bytes::new() };
        self.note_read(key, &end)
    }

    fn note_read(&self, start: &[u8], end: &[u8]) -> Result<()> {
        self.has_read.store(true, Ordering::Relaxed);
        if self.options.serializable {
            // These are copies, because a slice would keep its whole buffer in memory.
            let start = self.budget().hold(Bytes::copy_from_slice(start))?;
            let end = self.budget().hold(Bytes::copy_from_slice(end))?;
            self.reads.lock().add(start, end);
        }
        Ok(())
    }

    fn budget(&self) -> &Budget {
        &self.snapshot.requests.budget
    }

    fn write(&mut self, operation: &'static str, key: Bytes, write: Write) -> Result<()> {
        let checked = check_key(&key).and_then(|()| self.access.check(&key));
        checked.map_err(|cause| Error::without_attempts(operation, cause))?;
        let key = self.budget().hold_with(key, WRITE_BYTES)?;
        self.buffer.write(key, write);
        Ok(())
    }

    /// Commits all writes or none. The error says which, or that the outcome is unknown.
    ///
    /// The commit continues in the background if the caller stops waiting for it.
    ///
    /// # Errors
    ///
    /// After [`Cause::Conflict`], [`Cause::Locked`], [`Cause::Deadlock`] or [`Cause::RolledBack`], nothing was written,
    /// and you can run the transaction again from its start. After [`Cause::Undetermined`], it may have committed. The
    /// [general causes](crate#errors) also apply.
    pub async fn commit(self) -> Result<Committed> {
        self.commit_until(None).await
    }

    async fn commit_until(mut self, deadline: Option<Instant>) -> Result<Committed> {
        let requests = &self.snapshot.requests;
        let deadline = deadline.unwrap_or(requests.clock.now() + requests.config.commit_total);
        self.locks.check("commit")?;
        if self.buffer.is_empty() {
            return Ok(Committed::nothing());
        }
        // Each pessimistic lock must be replaced by a prewrite, also if `transact` took it and the work never used
        // the key.
        for key in &self.locks.requested {
            self.buffer.write(key.clone(), Write::Lock);
        }
        // The prewrite checks its own keys for conflicts, so these need no validation.
        let is_prewritten = |key: &[u8]| self.buffer.get(key).is_some();
        let ranges = std::mem::take(self.reads.get_mut()).into_ranges(is_prewritten);
        let ranges = ranges.map_err(|cause| Error::without_attempts("commit", cause))?;
        let reads = Reads { ranges, version: self.version(), start_ts: self.start() };
        let (sender, receiver) = oneshot::channel();
        // The separate task releases the locks even if the caller stops waiting.
        Arc::clone(&self.snapshot.requests.environment).spawn(async move {
            let _ = sender.send(commit::run(&mut self, reads, deadline).await);
        });
        receiver
            .await
            .unwrap_or_else(|_| Err(Error::without_attempts("commit", Cause::Undetermined)))
    }
}

impl<E: Environment> Source for &Transaction<E> {
    fn read<'a>(&'a self, position: &'a mut Position) -> BoxFuture<'a, Result<Pairs>> {
        Box::pin(self.read_page(position))
    }
}
