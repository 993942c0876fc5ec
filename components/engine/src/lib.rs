//! The storage engine of one node.
//!
//! A store keeps its data in two engines ([`Engines`]): the *kv engine* contains what clients
//! wrote, and the *raft engine* contains the Raft log, from which lost data can be applied again.
//! The rest of the system uses both through a few small traits, and does not know the
//! implementation:
//!
//! ```text
//!                 raftstore, storage, scheduler
//!                              |
//!          Engine -- Snapshot -- Cursor        WriteBatch, Cf, KeyRange, Durability
//!        ______|_______________________________
//!       |                 |                    |
//!     Rocks          MemoryEngine            Faulty
//!   (production)   (tests, simulation)   (simulation: the same with fault injection)
//! ```
//!
//! # The contract
//!
//! - **Column families.** Keys are in column families ([`Cf`]), which are ordered by bytes. The
//!   data of clients is in `Default`, `Lock` and `Write`. `Local` contains the store's own records,
//!   and clients cannot name it. The raft engine has only `Local`.
//! - **A batch is atomic.** All changes of a [`WriteBatch`] become visible at the same time. After
//!   a crash, either all of them exist or none. Later operations of a batch override earlier ones.
//! - **An empty value is a value.** Only a delete deletes.
//! - **Synced means durable.** When a write with [`Durability::Synced`] returns, this write and
//!   *every write before it* survive a power failure. Of the writes that were not synced, a crash
//!   may lose the newest ones, but never one from the middle.
//! - **A snapshot does not change.** It shows the newest state at the time when it was taken, until
//!   it is dropped. Later writes, ingested files and deletions do not affect it. Only the keys of an
//!   ingestion that runs while it is taken may appear in it later, and only if no other snapshot is open.
//! - **Failures are final.** A failed write or sync *poisons* the engine: every later call returns
//!   [`Error::Poisoned`] with the first reason. Retrying a failed sync is not safe, because the
//!   operating system may have dropped the pages that it could not write, and reports them as
//!   written.
//!
//! The contract is also a test suite (`tests/conformance.rs` of this crate), and all three engines
//! pass it. Otherwise the simulation would test an engine that behaves differently from the one in
//! production.
//!
//! # What is left out
//!
//! Transactions and merge operators: the crate `storage` implements MVCC on top of this crate.
//! Regions: this crate does not know them. Writing while iterating: collect a batch instead.

mod batch;
mod cache_only;
mod cf;
mod config;
mod engine;
mod engines;
mod error;
#[cfg(any(test, feature = "rocksdb", feature = "testing"))]
mod ingest;
mod instrumented;
mod poison;
mod range;
#[cfg(feature = "rocksdb")]
mod rocks;
#[cfg(any(test, feature = "testing"))]
mod testing;

pub use batch::{MAX_KEY_BYTES, Op, WriteBatch};
pub use cache_only::cache_only;
pub use cf::{Cf, Layout};
pub use config::{Compression, Config, RocksConfig};
pub use engine::{Cursor, DiskSpace, Durability, Engine, Snapshot, SstInfo, SstWriter, Statistics};
pub use engines::Engines;
pub use error::{Error, Result};
pub use instrumented::Instrumented;
pub use range::KeyRange;
#[cfg(feature = "rocksdb")]
pub use rocks::{Damage, OpenMode, Recovery, Rocks, check_last_release};
#[cfg(any(test, feature = "testing"))]
pub use testing::faulty::{Faults, Faulty, Observer};
#[cfg(any(test, feature = "testing"))]
pub use testing::memory::MemoryEngine;

/// The format version of all data on disk, and of the messages between stores.
///
/// Each version must run beside its predecessor, and a cluster must be able to return to that one.
/// `docs/internals/data-format.md` says how a new format is introduced under this rule.
pub const FORMAT: u32 = 18;

#[cfg(test)]
mod tests;
