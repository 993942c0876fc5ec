//! Raw requests and transactions over a key space.
//!
//! ```text
//!             server, coprocessor
//!                     |
//!     Kv  -----------------------------   latches, waiting, the safe point
//!      |  Query  Command  Paged  raw           [kv, raw]
//!      |  get scan prewrite commit ...         [txn]    the rules of transactions
//!      |  MvccReader  Scanner  MvccTxn         [mvcc]   the versions of keys
//!      |
//!     Storage -- Reader -- Changes             [storage] the interface
//!     _|______________________
//!    |                        |
//!  Standalone              Replicated
//!  one engine              regions, each in a Raft group
//! ```
//!
//! A server creates one [`Kv`] for its [`Storage`], and passes the requests of clients to it:
//!
//! ```
//! use std::sync::Arc;
//! use storage::txn::{Commit, Get, Mutation, Prewrite, Prewritten};
//! use storage::{Kv, Limits, Standalone};
//!
//! # async fn example() -> storage::Result<()> {
//! let kv = Kv::new(Arc::new(Standalone::in_memory()), Limits::default());
//! let region = proto::kvrpcpb::Context::default(); // which region, and what the client knows of it
//!
//! let prewritten = kv.prewrite(&region, Prewrite {
//!     mutations: vec![Mutation::Put("k".into(), "v".into())],
//!     primary: "k".into(),
//!     start_ts: 10,
//!     ttl: 3000,
//!     ..Prewrite::default()
//! }).await?;
//! assert_eq!(prewritten, Prewritten::Locked);
//! kv.run(&region, Commit { keys: vec!["k".into()], start_ts: 10, commit_ts: 11 }).await?;
//!
//! assert_eq!(kv.read(&region, Get::new("k".into(), 10)).await?, None);
//! assert_eq!(kv.read(&region, Get::new("k".into(), 11)).await?, Some("v".into()));
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - *Snapshot isolation* between transactions whose clients follow the protocol of [`txn`]. If a
//!   client fails, its transaction is either committed on all keys or on none.
//! - A request is executed completely or not at all. Some requests are executed in pages; their
//!   documentation says so.
//! - This crate checks all requests ([`Limits`], [`Error::Invalid`]), so every request gets a
//!   response. A record that cannot be parsed causes [`Error::Corrupt`], and never a panic.
//! - The crate uses no clock, thread or channel. A response depends only on the state and the
//!   request.
//!
//! # What is left out
//!
//! The messages of gRPC: the server translates requests to the types of [`txn`], and [`Error`] to
//! the errors of the protocol. Regions: a storage with regions checks keys, epochs and terms
//! ([`Reader::check`], [`Stamp`]). It stores each lock under the encoded key, so that the lock is
//! in the region of its key.

mod boundary;
mod budget;
mod error;
pub mod expiry;
mod gc_worker;
#[cfg(any(test, feature = "testing"))]
pub mod hostile;
mod kv;
mod latches;
mod limits;
mod lock_free;
mod locking;
pub mod mvcc;
mod pushes;
mod raw;
mod read_phase;
mod recovery;
mod region_reader;
mod replicated;
mod safe_point;
mod sampler;
mod standalone;
mod storage;
mod timestamps;
pub mod txn;
mod txn_types;
mod waits;
pub mod watch;
mod wrapper;
mod yield_now;

pub use crate::budget::{Budget, RequestContext, Reservation, Unlimited};
pub use crate::error::{
    Abort, AssertionFailed, Conflict, Error, KeyError, Locked, PessimisticallyLocked, RegionError,
    Result, Retryable,
};
pub use crate::gc_worker::GcWorker;
pub use crate::kv::Kv;
pub use crate::limits::Limits;
pub use crate::raw::{RawPair, RawScan};
pub use crate::read_phase::{DiskRead, ReadPool};
pub use crate::recovery::{Recovery, Undecided};
pub use crate::replicated::Replicated;
pub use crate::sampler::{Sample, Sampler};
pub use crate::standalone::{GroupWriter, Standalone, WriteTask, Written};
pub use crate::storage::{Changes, Pending, Reader, Stamp, Storage};
pub use crate::timestamps::Timestamps;
pub use crate::waits::WAIT_TICK;
pub use crate::wrapper::Wrapper;

#[cfg(test)]
mod tests;
