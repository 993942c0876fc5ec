//! Raw requests and transactions over a key space.
//!
//! ```text
//!   server, coprocessor
//!      |
//!     Kv                                      [kv]        the entry
//!      |  get put scan, time to live          [raw]       keys without versions
//!      |  get scan prewrite commit ...        [txn]       the rules of transactions
//!      |  MvccReader  Scanner  MvccTxn        [mvcc]      the versions of keys; [gc] and [watch] read them too
//!      |
//!   latch, snapshot, read, timestamp, write   [pipeline]  the steps of each request
//!      |
//!     Storage -- Reader -- Changes            [backend]   one engine (Standalone), or regions (Replicated)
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
//! let prewritten = kv.run(&region, Prewrite {
//!     mutations: vec![Mutation::Put("k".into(), "v".into())],
//!     primary: "k".into(),
//!     start_ts: 10.into(),
//!     ttl: 3000,
//!     ..Prewrite::default()
//! }).await?;
//! assert_eq!(prewritten, Prewritten::Locked);
//! kv.run(&region, Commit { keys: vec!["k".into()], start_ts: 10.into(), commit_ts: 11.into() }).await?;
//!
//! assert_eq!(kv.read(&region, Get::new("k".into(), 10.into())).await?, None);
//! assert_eq!(kv.read(&region, Get::new("k".into(), 11.into())).await?, Some("v".into()));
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
//! - The crate reads no clock and starts no thread. Its caller supplies the time ([`Timestamps`],
//!   [`Kv::tick`]) and the threads ([`ReadPool`], [`GroupWriter`]).
//!
//! # What is left out
//!
//! Commands know no gRPC messages: the server translates requests to the types of [`txn`], and [`Error`] to
//! the errors of the protocol. Nor do they know regions: [`Replicated`] checks keys, epochs and terms
//! ([`Reader::check`], [`TermEpoch`]). It stores each lock under the encoded key, so that the lock is
//! in the region of its key.

mod backend;
mod budget;
mod error;
pub mod gc;
mod kv;
mod limits;
mod lock_table;
pub mod mvcc;
mod phases;
pub mod pipeline;
pub mod raw;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod txn;
mod txn_types;
pub mod watch;

pub use crate::backend::replicated::Replicated;
pub use crate::backend::sampler::{Access, Sample, Sampler};
pub use crate::backend::standalone::{GroupWriter, Standalone, WriteTask, Written};
pub use crate::backend::{Changes, Pending, Reader, Storage, TermEpoch};
pub use crate::budget::{Budget, RequestContext, Reservation, Unlimited};
pub use crate::error::{
    Abort, AssertionFailed, Conflict, Error, KeyError, Locked, PessimisticallyLocked, RegionError,
    Result, Retryable,
};
pub use crate::gc::worker::GcWorker;
pub use crate::kv::Kv;
pub use crate::limits::Limits;
pub use crate::phases::{RequestPhase, Stopwatch};
pub use crate::pipeline::timestamps::Timestamps;
pub use crate::pipeline::{DiskRead, ReadKind, ReadPool};
pub use crate::txn::pessimistic::waits::WAIT_TICK;
pub use crate::txn::recovery::{Recovery, Undecided};

#[cfg(test)]
mod tests;
