//! The scheduler of a TinyKV cluster, which corresponds to the Placement Driver (PD) of TiKV.
//!
//! The scheduler issues timestamps and ids, knows the stores and regions, and moves peers and leaders between
//! the stores. On the same port it serves the part of etcd's API in which TinySQL stores a few keys.
//!
//! | module | what it has |
//! |---|---|
//! | [`time`] | timestamps, ids, and the clock on which most machines agree |
//! | [`cluster`] | what is known about the stores and regions, and the GC safe point |
//! | [`schedule`] | the rules that turn this state into operators, and operators into commands |
//! | [`state`] | the three above behind their locks, and the list of schedulers, for all threads to share |
//! | [`metadata`] | what survives a restart, and the election of the scheduler that may write it |
//! | [`service`] | one function for each RPC |
//! | [`node`] | the process, and the drivers of its background work |
//!
//! A module uses only those above it in this table, which `make lint` checks.
//!
//! # Guarantees
//!
//! - A timestamp is greater than all earlier timestamps of all schedulers, and ids do not repeat. This also
//!   holds after crashes, clock jumps and leader changes ([`time::tso`], [`time::id`], [`state::member`]).
//! - An older heartbeat of a region never replaces a newer one ([`cluster::heartbeat`]).
//! - An operator changes a region only if no other membership change has happened since the operator was
//!   created. It never removes a peer that the majority needs ([`schedule::controller`]).
//! - A change is on disk before the client gets a response ([`metadata::writer`], [`metadata::key_space`]).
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

pub mod cluster;
pub mod config;
mod environment;
pub mod error;
pub mod metadata;
pub mod node;
pub mod schedule;
pub mod service;
pub mod state;
pub mod time;
mod url;

pub use environment::Environment;
pub use error::{Error, Result};

#[cfg(test)]
mod tests;
