//! Distributed transactions without a coordinator, as in Percolator.
//!
//! # Overview
//!
//! A client gets a start timestamp, reads at this timestamp, and buffers its writes. One of the
//! written keys is the *primary key*. Then:
//!
//! ```text
//!   prewrite   lock every key and keep its value        rejected if another lock is there, or a
//!                                                       commit at or after the start
//!   ---        take a commit timestamp
//!   commit     turn the primary's lock into a record    the one write that decides everything
//!   commit     the same for the secondaries, later      they follow the primary
//! ```
//!
//! A client may fail at any point. Another client that finds one of its locks checks the status of
//! the transaction at the primary key ([`CheckStatus`]), and commits or rolls back the lock
//! accordingly ([`ResolveLock`]). If the primary key is still locked, and its lock has expired, the
//! status check rolls the transaction back.
//!
//! This protocol provides *snapshot isolation*: a transaction reads the state at one timestamp, and
//! of two concurrent transactions that write the same key, one fails. It does not provide
//! serializability: if two transactions each read what the other one writes, both may commit (write
//! skew). `docs/transactions.md` explains each rule with a counter-example.
//!
//! # Commands
//!
//! A command reads one snapshot, and returns its writes and its response.
//! There are three kinds:
//!
//! | | latches | writes | |
//! |---|---|---|---|
//! | [`Query`] | none | nothing | [`Get`], [`Scan`], [`ScanChanges`] |
//! | [`Command`] | of all its keys | once | [`Commit`], [`Rollback`], [`CheckStatus`] |
//! | [`Paged`] | page by page | once per page | [`ResolveLock`] |
//!
//! No command waits, so a test can run commands one after the other. [`Kv`](crate::Kv) takes the
//! [`Latches`] and a snapshot, runs the command, and writes the changes. A prewrite or commit is a
//! single write, regardless of its number of keys.
//! [`Prewrite`] runs like a command, but may wait for a timestamp before it writes, for a commit in
//! [`one_phase`] or an [`async_commit`].
//!
//! Each command serves the course and TiKV's clients. The course uses the default options, and does not need
//! [`pessimistic`], [`heartbeat`], [`batch_get`] and [`read_options`].

pub mod async_commit;
pub mod batch_get;
pub mod check_status;
pub mod commit;
pub mod delete_range;
pub mod gc;
pub mod get;
pub mod heartbeat;
pub mod one_phase;
pub mod pessimistic;
pub mod prewrite;
pub mod read_options;
pub mod resolve_lock;
pub mod rollback;
pub mod scan;
pub mod scan_changes;
pub mod scan_locks;

use bytes::Bytes;
use engine::WriteBatch;

pub use crate::latches::{Acquire, Keys, LatchGuard, Latches};
pub use async_commit::{AsyncCommit, CheckSecondaries, SecondaryStatus};
pub use batch_get::{BatchGet, WithCommitTs};
pub use check_status::{CheckStatus, PrimaryLock, StatusOptions, TxnStatus};
pub use commit::Commit;
pub use delete_range::DeleteRange;
pub use get::Get;
pub use heartbeat::Heartbeat;
pub use pessimistic::{
    AcquireLocks, Acquired, LockTable, Locking, PessimisticLock, ReleaseLocks, StagedLocks,
};
pub use prewrite::{Mutation, Prewrite, PrewriteOptions, Prewritten};
pub use read_options::ReadOptions;
pub use resolve_lock::ResolveLock;
pub use rollback::Rollback;
pub use scan::Scan;
pub use scan_changes::{AllVersions, Change, ChangesFound, ReadValues, ScanChanges};
pub use scan_locks::{LocksFound, ScanLocks};

use crate::budget::Budget;
use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::mvcc::TS_MAX;
use crate::storage::Reader;

/// Everything that a request can access during its read phase. It gives no way to write.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The snapshot.
    pub reader: &'a dyn Reader,
    /// The pessimistic locks, which are only in memory.
    pub locks: &'a StagedLocks<'a>,
    /// The safe point, which was read after the snapshot was taken.
    pub safe_point: u64,
    /// The maximum sizes of requests and responses.
    pub limits: Limits,
    /// The memory budget of the response.
    pub budget: &'a dyn Budget,
}

impl View<'_> {
    /// Returns whether GC may have deleted records of the transaction with this start timestamp.
    pub(crate) fn may_be_collected(&self, ts: u64) -> bool {
        self.safe_point > 0 && ts <= self.safe_point
    }
}

/// Rejects the maximum timestamp for writes. Clients use it to read the newest version, so no
/// transaction has it. A record with this timestamp would be newer than all later ones, and GC
/// would never delete it.
pub(crate) fn check_write_ts(ts: u64) -> Result<()> {
    if ts == TS_MAX {
        return Err(Error::invalid(format!("timestamp {ts} is reserved for reads")));
    }
    Ok(())
}

/// The number of keys that a command reads before it yields.
pub(crate) const KEYS_PER_YIELD: usize = 256;

/// A request that reads.
pub trait Query: Send + Sync + 'static {
    /// The result of the request.
    type Output: Send + 'static;

    /// Validates the request before it is executed.
    fn check(&self, limits: &Limits) -> Result<()>;

    /// Returns the timestamp to read at.
    fn version(&self) -> u64;

    /// Returns the keys that the request may read, and the newest commit timestamp that it sees.
    fn reads(&self) -> (Keys<'_>, u64);

    /// Executes the request. It does not wait, but yields regularly, so that other requests can
    /// run.
    fn execute(&self, view: &View<'_>) -> impl Future<Output = Result<Self::Output>> + Send;
}

/// A request that reads some keys, makes a decision, and writes them.
pub trait Command: Send + Sync + 'static {
    /// The response after the changes are written.
    type Output: Send + 'static;

    /// Validates the request before it is executed.
    fn check(&self, limits: &Limits) -> Result<()>;

    /// Returns the keys that the command may write. It holds their latches.
    fn keys(&self) -> Vec<Bytes>;

    /// Returns the newest timestamp that the command may write. It must not be in the future.
    fn newest_ts(&self) -> u64 {
        0
    }

    /// Returns the start timestamp of the transaction whose pessimistic locks on these keys this command releases.
    fn unlocks(&self, _response: &Self::Output) -> Option<u64> {
        None
    }

    /// Returns the changes and the response. After an error nothing is written. It does not wait, but yields after 256
    /// keys.
    fn execute(
        &self,
        view: &View<'_>,
    ) -> impl Future<Output = Result<Outcome<Self::Output>>> + Send;
}

/// A request that is too large for one write. It consists of several commands, the *pages*. The keys
/// of each are found in one snapshot; it is then executed under latches with a new snapshot.
pub trait Paged: Clone + Send + Sync + 'static {
    /// The command for one page.
    type Page: Command;

    /// Validates the request before it is executed.
    fn check(&self, limits: &Limits) -> Result<()>;

    /// Returns the next page. It may have no keys, if the search has reached its limit of records.
    fn find(&mut self, view: &View<'_>) -> Result<Self::Page>;

    /// Receives the result of the page.
    fn done(&mut self, response: <Self::Page as Command>::Output);

    /// Returns whether there are no more pages.
    fn is_finished(&self) -> bool;
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome<T> {
    /// The changes, which are written atomically. They may be empty.
    pub writes: WriteBatch,
    /// The response after the changes are written.
    pub response: T,
}

impl<T> Outcome<T> {
    /// Creates a result without changes.
    pub fn unchanged(response: T) -> Self {
        Outcome { writes: WriteBatch::new(), response }
    }
}
