//! Transactions with snapshot isolation.
//!
//! A transaction reads the data at its start timestamp, and buffers its writes. The commit writes all of them
//! at one later timestamp, or nothing. If another transaction has written one of the keys since the start,
//! the commit fails with a [conflict](crate::error::Conflict). The caller has to start again *with new
//! reads*: the same writes, computed from the old reads, would overwrite the other transaction.
//!
//! Two transactions that each read what the other one writes can both commit (write skew).
//! [`lock`](Transaction::lock) a key that must not change until the commit.
//!
//! | result of a commit | what was written | what to do |
//! |---|---|---|
//! | `Ok` | all writes, at [`Committed::at`] | |
//! | [retryable](crate::Error::is_retryable) | nothing | start again, with new reads |
//! | [undetermined](crate::Error::is_undetermined) | all writes or none | read a key to find out |
//! | another error | nothing | change the transaction |
//!
//! The modules:
//!
//! ```text
//!   Transaction = Snapshot (snapshot)  reads at the start timestamp
//!               + Buffer   (buffer)    writes until the commit
//!               + Lease    (lease)     keeps the garbage collection away
//!       commit -> two_phase -> phase   prewrite, commit, rollback, region by region
//!                    \________/
//!                     resolve          locks of other transactions; caches their status in outcomes
//!       transact -> key_queues         runs a transaction again after a conflict
//!                   shared             one transaction for all that change the same key
//! ```
//!
//! # Left out
//!
//! There is no heartbeat for locks: a transaction takes them only at its commit, and their time to live
//! covers the commit. There are no pessimistic locks, no one-phase commits, and no requests for several keys
//! at once.

mod buffer;
mod changes;
pub(crate) mod key_queues;
pub(crate) mod lease;
pub(crate) mod outcomes;
mod phase;
mod resolve;
pub(crate) mod shared;
mod snapshot;
mod transact;
mod two_phase;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use util::clock::Instant;

use self::buffer::{Buffer, Write};
pub use self::changes::ChangesPage;
pub use self::lease::LEASE_PREFIX;
use self::lease::Lease;
use self::shared::Reads;
pub use self::snapshot::Snapshot;
pub use self::two_phase::Committed;
use crate::error::{Cause, Error, Result};
use crate::into_bytes::{IntoBytes, prefix_end};
use crate::paged_scan::Page;
use crate::request::{Requests, after, check_key, check_value};
use crate::timestamp::Timestamp;

/// Returns a key in the encoding in which regions order transactional keys.
pub(crate) fn encode(key: &[u8]) -> Bytes {
    let mut encoded = Vec::with_capacity(key.len() + key.len() / 8 + 9);
    codec::bytes::encode(&mut encoded, key);
    encoded.into()
}

/// Returns the first user key at or after the border of a region. The end of a region that contains an encoded key
/// gives an empty key only if it is the end of the key space.
pub(crate) fn first_key(border: &[u8]) -> Bytes {
    codec::border::first_key(border).into()
}

/// A transaction. Dropping it without a commit writes nothing.
pub struct Transaction {
    requests: Arc<Requests>,
    snapshot: Snapshot,
    buffer: Buffer,
    begun: Instant,
    /// What a function reads from the snapshot, if that matters for a transaction that it shares.
    reads: Option<Mutex<Reads>>,
    _lease: Lease,
}

impl Transaction {
    pub(crate) fn new(requests: Arc<Requests>, start: Timestamp) -> Self {
        let snapshot = Snapshot::new(Arc::clone(&requests), start);
        let begun = requests.clock.now();
        let lease = Lease::new(&requests, start);
        Transaction {
            requests,
            snapshot,
            buffer: Buffer::default(),
            begun,
            reads: None,
            _lease: lease,
        }
    }

    /// Returns the start timestamp, at which the transaction reads.
    pub fn start(&self) -> Timestamp {
        self.snapshot.version()
    }

    /// Returns the value of a key: the one that the transaction has written, or the one at its start.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        match self.buffer.get(&key) {
            Some(Write::Put(value)) => Ok(Some(value.clone())),
            Some(Write::Delete) => Ok(None),
            Some(Write::Lock) | None => {
                self.note_read(|reads| reads.add(&key));
                self.snapshot.get(key).await
            }
        }
    }

    /// Returns the first `limit` pairs from `start` to `end`, exclusive, with the transaction's own writes.
    /// An empty `end` stands for the end of the key space.
    pub async fn scan(
        &self,
        start: impl IntoBytes,
        end: impl IntoBytes,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let (start, end) = (start.into_bytes(), end.into_bytes());
        // Each buffered write may hide one pair of the snapshot, so the client reads as many more. Buffered
        // writes after the last pair of the snapshot then never appear too early.
        let enough = limit.saturating_add(self.buffer.count(&start, &end));
        self.note_read(Reads::add_range);
        let read = self.snapshot.scan(start.clone(), end.clone(), enough).await?;
        let mut pairs = self.buffer.overlay(read, &start, &end);
        pairs.truncate(limit);
        Ok(pairs)
    }

    /// Returns a page of at most `limit` pairs, as [`Snapshot::scan_page`] does, with the transaction's own writes.
    pub async fn scan_page(
        &self,
        start: impl IntoBytes,
        end: impl IntoBytes,
        limit: u32,
    ) -> Result<Page> {
        let (mut start, end) = (start.into_bytes(), end.into_bytes());
        self.note_read(Reads::add_range);
        loop {
            let read = self.snapshot.scan_page(start.clone(), end.clone(), limit).await?;
            let mut next = read.next;
            let mut pairs = self.buffer.overlay(read.pairs, &start, next.as_ref().unwrap_or(&end));
            if pairs.len() > limit as usize {
                pairs.truncate(limit as usize);
                next = pairs.last().map(|(key, _)| after(key));
            }
            match next {
                Some(next) if pairs.is_empty() => start = next,
                next => return Ok(Page { pairs, next }),
            }
        }
    }

    /// Returns the first `limit` pairs whose keys start with `prefix`, with the transaction's own writes.
    pub async fn scan_prefix(
        &self,
        prefix: impl IntoBytes,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let start = prefix.into_bytes();
        let end = prefix_end(&start);
        self.scan(start, end, limit).await
    }

    /// Writes a key. The value may be empty.
    pub fn put(&mut self, key: impl IntoBytes, value: impl IntoBytes) -> Result<()> {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        check_value(&value).map_err(|cause| Error::unsent("put", cause))?;
        self.write("put", key, Write::Put(value))
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: impl IntoBytes) -> Result<()> {
        self.write("delete", key.into_bytes(), Write::Delete)
    }

    /// Locks a key without writing it: if another transaction writes it between the start and the commit, one
    /// of the two fails.
    pub fn lock(&mut self, key: impl IntoBytes) -> Result<()> {
        self.write("lock", key.into_bytes(), Write::Lock)
    }

    /// Returns another transaction with the same start and the same writes.
    fn copy(&self) -> Transaction {
        let Transaction { requests, snapshot, buffer, begun, .. } = self;
        let (requests, snapshot, buffer) = (Arc::clone(requests), snapshot.clone(), buffer.clone());
        let lease = Lease::new(&requests, self.start());
        Transaction { requests, snapshot, buffer, begun: *begun, reads: None, _lease: lease }
    }

    fn note_read(&self, note: impl FnOnce(&mut Reads)) {
        if let Some(reads) = &self.reads {
            note(&mut reads.lock());
        }
    }

    fn age(&self) -> Duration {
        self.requests.clock.now().since(self.begun)
    }

    fn unknown_outcome() -> Error {
        Error::unsent("commit", Cause::Undetermined)
    }

    fn write(&mut self, operation: &'static str, key: Bytes, write: Write) -> Result<()> {
        check_key(&key).map_err(|cause| Error::unsent(operation, cause))?;
        self.buffer.write(key, write);
        Ok(())
    }

    /// Commits all writes or none. The error says which, or that the outcome is unknown.
    ///
    /// The commit continues in the background if the caller stops waiting for it.
    pub async fn commit(self) -> Result<Committed> {
        if self.buffer.is_empty() {
            return Ok(Committed::nothing());
        }
        let age = self.age();
        let start = self.start();
        let commit = two_phase::commit(self.requests, start, self.buffer, age);
        // The separate task releases the locks also if the caller stops waiting.
        match tokio::spawn(commit).await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(Transaction::unknown_outcome()),
        }
    }
}
