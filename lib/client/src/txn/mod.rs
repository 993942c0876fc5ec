//! Transactions with snapshot isolation.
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
//!               + Lease                protects it from GC
//!               + Locks    (pessimistic, heartbeat)   locks before the commit
//!       commit -> one_phase            one request, if all keys are in one region
//!              -> async_commit         one round of requests, if the keys are few
//!              -> phase                prewrite, commit, rollback, region by region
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
mod heartbeat;
mod one_phase;
mod pessimistic;
mod phase;
mod snapshot;
mod transact;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rpc::keys::{check_key, check_value};
use tokio::sync::oneshot;

use self::buffer::{Buffer, Write};
pub use self::changes::ChangesPage;
pub(crate) use self::changes::{into_pair, scan_changes};
pub use self::commit::Committed;
use self::pessimistic::Locks;
pub use self::phase::batch_len;
pub use self::snapshot::Snapshot;
pub(crate) use self::snapshot::is_rejected;
use crate::KeyRange;
use crate::into_bytes::IntoBytes;
use crate::scan::{Pairs, Position, Scan, Source};
use proto::Timestamp;
use rpc::error::{Cause, Error, Result};
use rpc::lease::Lease;
use rpc::request::Requests;
use rpc::{Environment, Network};

/// How a transaction runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// If the transaction writes, it also [locks](Transaction::lock) the keys of its gets and the rows of its scans.
    /// This prevents write skew, except through keys that others *add* to a scanned range.
    pub serializable: bool,
    /// Uses neither one-phase nor async commit. This is slower, but after an unknown outcome, a read is enough to
    /// decide it.
    pub two_phase: bool,
}

/// A transaction. Dropping it without a commit writes nothing, and releases its locks.
pub struct Transaction<E: Environment = Network> {
    options: Options,
    snapshot: Snapshot<E>,
    buffer: Buffer,
    locks: Locks<E>,
    /// Whether the application has read from the snapshot, which then cannot advance any more.
    has_read: AtomicBool,
    /// The keys that a serializable transaction has read.
    reads: Mutex<BTreeSet<Bytes>>,
    /// The last error of a read or a lock. The application may return it as an error of its own type.
    last_failure: Mutex<Option<Error>>,
    _lease: Lease<E>,
}

impl<E: Environment> Transaction<E> {
    pub(crate) fn new(requests: &Arc<Requests<E>>, start: Timestamp, options: Options) -> Self {
        Transaction {
            options,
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
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        match self.buffer.get(&key) {
            Some(Write::Put(value)) => Ok(Some(value.clone())),
            Some(Write::Delete) => Ok(None),
            Some(Write::Lock) | None => {
                let value = match self.locks.held.get(&key) {
                    Some(held) if held.at >= self.version() => held.value.clone(),
                    Some(_) | None => self.noting_failure(self.snapshot.get(&key).await)?,
                };
                self.note_reads([&key]);
                Ok(value)
            }
        }
    }

    /// Returns the values of those keys that exist, as [`get`](Self::get) does, with fewer requests.
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let (own, others): (Vec<Bytes>, Vec<Bytes>) = keys
            .into_iter()
            .map(IntoBytes::into_bytes)
            .partition(|key| self.buffer.get(key).is_some() || self.locks.held.contains_key(key));
        let mut found = self.noting_failure(self.snapshot.batch_get(others.clone()).await)?;
        self.note_reads(&others);
        for key in own {
            found.extend(self.get(key.clone()).await?.map(|value| (key, value)));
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
        let mut pairs = Vec::new();
        while pairs.is_empty() && scan.has_more() {
            let Position { mut start, mut end, .. } = scan.clone();
            // Each buffered write may hide one pair of the snapshot, so the client reads more.
            let hidden = self.buffer.count(&start, &end).min(snapshot::PAGE as usize);
            scan.page = scan.page.saturating_add(u32::try_from(hidden).unwrap_or_default());
            let read = self.noting_failure(self.snapshot.read_page(scan).await)?;
            scan.page = scan.page.min(wanted);
            // Buffered writes beyond the part that was read must not appear too early.
            match scan.next() {
                Some(next) if scan.is_reverse => start = next,
                Some(next) => end = next,
                None => {}
            }
            pairs = self.buffer.overlay(read, &start, &end);
        }
        if scan.is_reverse {
            pairs.reverse();
        }
        if pairs.len() > wanted as usize {
            pairs.truncate(wanted as usize);
            scan.resume_after(&pairs[pairs.len() - 1].0);
        }
        self.note_reads(pairs.iter().map(|(key, _)| key));
        Ok(pairs)
    }

    /// Writes a key. The value may be empty.
    pub fn put(&mut self, key: impl IntoBytes, value: impl IntoBytes) -> Result<()> {
        let key = key.into_bytes();
        let value = value.into_bytes();
        check_value(&value).map_err(|cause| Error::without_attempts("put", cause))?;
        self.write("put", key, Write::Put(value))
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: impl IntoBytes) -> Result<()> {
        self.write("delete", key.into_bytes(), Write::Delete)
    }

    /// Locks a key at the commit, without writing it: if another transaction writes it between the snapshot and the
    /// commit, one of the two fails.
    pub fn lock(&mut self, key: impl IntoBytes) -> Result<()> {
        self.write("lock", key.into_bytes(), Write::Lock)
    }

    fn noting_failure<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| *self.last_failure.lock() = Some(error.clone()))
    }

    fn note_reads<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        self.has_read.store(true, Ordering::Relaxed);
        if self.options.serializable {
            // A copy, because the key of a row keeps its whole response in memory.
            self.reads.lock().extend(keys.into_iter().map(|key| Bytes::copy_from_slice(key)));
        }
    }

    fn write(&mut self, operation: &'static str, key: Bytes, write: Write) -> Result<()> {
        check_key(&key).map_err(|cause| Error::without_attempts(operation, cause))?;
        self.buffer.write(key, write);
        Ok(())
    }

    /// Commits all writes or none. The error says which, or that the outcome is unknown.
    ///
    /// The commit continues in the background if the caller stops waiting for it.
    pub async fn commit(mut self) -> Result<Committed> {
        self.locks.check("commit")?;
        if self.buffer.is_empty() {
            return Ok(Committed::nothing());
        }
        for key in self.reads.get_mut().iter().chain(&self.locks.requested) {
            self.buffer.write(key.clone(), Write::Lock);
        }
        let (sender, receiver) = oneshot::channel();
        // The separate task releases the locks even if the caller stops waiting.
        Arc::clone(&self.snapshot.requests.environment).spawn(async move {
            let _ = sender.send(commit::run(&mut self).await);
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
