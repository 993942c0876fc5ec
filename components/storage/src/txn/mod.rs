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
//! skew). `docs/internals/transactions.md` explains each rule with a counter-example.
//!
//! # Requests
//!
//! A request reads one snapshot, and returns its response. A command also returns its writes:
//!
//! | | latches | writes | |
//! |---|---|---|---|
//! | [`Query`] | none | nothing | [`Get`], [`Scan`], [`ScanChanges`] |
//! | [`Command`] | of all its keys | once | [`Prewrite`], [`Commit`], [`Rollback`], [`CheckStatus`] |
//!
//! No read phase waits, so a test can run requests one after the other. The [pipeline](crate::pipeline) takes the
//! latches and a snapshot, runs the request, and writes the changes. A prewrite or commit is a single write,
//! regardless of its number of keys. [`ResolveLock`] runs one command for each page of locks.
//!
//! Each command serves the course and TiKV's clients. The course uses the default options, and does not need
//! the modules that say so, such as [`pessimistic`], [`atomic`] and [`validate`].

pub mod async_commit;
pub mod atomic;
pub mod batch_get;
pub(crate) mod boundary;
pub mod check_status;
pub mod commit;
pub mod count;
pub mod delete_range;
pub mod get;
pub mod heartbeat;
pub mod one_phase;
pub mod pessimistic;
pub mod prewrite;
pub mod prewrite_options;
pub mod pushes;
pub mod read_options;
pub mod recovery;
pub mod resolve_lock;
pub mod rollback;
pub mod scan;
pub mod scan_changes;
pub mod scan_locks;
pub mod validate;
pub mod versioned;

pub use async_commit::{AsyncCommit, CheckSecondaries, SecondaryStatus};
pub use atomic::{Arrivals, Atomic, Evaluated};
pub use batch_get::BatchGet;
pub use check_status::{CheckStatus, PrimaryLock, StatusOptions, TxnStatus};
pub use commit::Commit;
pub use count::{Count, Counted};
pub use delete_range::DeleteRange;
pub use get::Get;
pub use heartbeat::Heartbeat;
pub use pessimistic::{
    AcquireLocks, Acquired, LockTable, Locker, Locking, PessimisticLock, ReleaseLocks, StagedLocks,
};
pub use prewrite::{Mutation, Prewrite, Prewritten};
pub use prewrite_options::PrewriteOptions;
pub use read_options::ReadOptions;
pub use resolve_lock::ResolveLock;
pub use rollback::Rollback;
pub use scan::Scan;
pub use scan_changes::{AllVersions, Change, ChangesFound, ReadValues, ScanChanges};
pub use scan_locks::{LocksFound, ScanLocks};
pub use validate::{Validate, Validated};
pub use versioned::{GetVersioned, WithCommitTs};

use crate::error::{Error, Result};
use crate::pipeline::{Command, Keys, Latched, Outcome, Query, ReadPhase, View};
use proto::Timestamp;

/// Rejects the maximum timestamp for writes. Clients use it to read the newest version, so no
/// transaction has it. A record with this timestamp would be newer than all later ones, and GC
/// would never delete it.
pub(crate) fn check_write_ts(ts: Timestamp) -> Result<()> {
    if ts == Timestamp::MAX {
        return Err(Error::invalid(format!("timestamp {ts} is reserved for reads")));
    }
    Ok(())
}

/// The number of keys that a command reads before it yields.
pub(crate) const KEYS_PER_YIELD: usize = 256;
