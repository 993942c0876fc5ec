//! The scheduler of a TinyKV cluster, which corresponds to the Placement Driver (PD) of TiKV.
//!
//! The scheduler issues timestamps and ids, knows the stores and regions, and moves peers and leaders between
//! the stores. On the same port it serves the part of etcd's API in which TinySQL stores a few keys.
//!
//! ```text
//!   stores                      clients, TinySQL                    etcdctl, TinySQL
//!     | heartbeats  ^ commands    | timestamps, ids, regions          | keys
//!     v             |             v                                   v
//!   +--------------------- service (one function per RPC) -------------------------+
//!   |                                                                              |
//!   |  core: cluster -> schedule -> commands     tso, id        key_space          |
//!   |        (gets the time as an argument)      (a window)     (or etcd)          |
//!   |                                                                              |
//!   |  tick_worker: ticks the core     metadata_writer: persists the metadata      |
//!   +---------------------------------- engine ------------------------------------+
//! ```
//!
//! # Guarantees
//!
//! - A timestamp is greater than all earlier timestamps of all schedulers, and ids do not repeat. This also
//!   holds after crashes, clock jumps and leader changes ([`tso`], [`id`], [`member`]).
//! - An older heartbeat of a region never replaces a newer one ([`cluster::heartbeat`]).
//! - An operator changes a region only if no other membership change has happened since the operator was
//!   created. It never removes a peer that the majority needs ([`schedule::controller`]).
//! - A change is on disk before the client gets a response ([`metadata_writer`], [`key_space`]).
//!
//! # Durable state
//!
//! The scheduler writes and syncs the ends of the window of timestamps and of the batch of ids, the stores, the
//! cluster's settings, the GC safe point, and the key space. It writes regions without a sync, because each
//! region returns with its next heartbeat. It does not write operators: after a restart, the same imbalance
//! leads to the same operators.
//!
//! # When no scheduler is available
//!
//! Reads and writes continue, because clients cache the regions and the regions keep their leaders. New
//! transactions wait for timestamps, and splits wait for ids.
//!
//! # What is left out
//!
//! Placement rules for key ranges, and load-based scheduling of followers.

mod backend;
pub mod cluster;
mod comparer;
pub mod config;
#[cfg(feature = "rocksdb")]
pub mod console;
pub mod core;
pub mod endpoints;
mod environment;
pub mod error;
pub mod etcd;
pub mod gc;
pub mod id;
pub mod key_space;
pub mod member;
pub mod metadata;
pub mod metadata_writer;
pub mod metrics;
mod monitor;
pub mod node;
pub mod rebuild;
pub mod schedule;
pub mod service;
pub mod state;
pub mod tick_worker;
pub mod time;
pub mod tso;
pub mod waits;

pub use environment::Environment;
pub use error::{Error, Result};

#[cfg(test)]
mod tests;
