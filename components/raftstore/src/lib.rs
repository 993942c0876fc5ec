//! The regions of a store: Raft groups that replicate the data on the store's disks.
//!
//! # Regions, peers and stores
//!
//! One Raft group has one log, so it is only as fast as one machine. Therefore the key space is divided into
//! *regions*: ranges of keys, each with a Raft group of its own. The members of a group are the region's *peers*.
//! They are on different *stores*. A store has at most one peer of a region, and peers of thousands of regions:
//!
//! ```text
//!            store 1          store 2          store 3          store 4
//!   "".."g"  [region 2 *]     [region 2  ]     [region 2  ]
//!   "g".."m"                  [region 6  ]     [region 6 *]     [region 6  ]
//!   "m".. ""  [region 4  ]    [region 4 *]                      [region 4  ]       * leader
//! ```
//!
//! This crate contains everything between a command to a region and the bytes on the two disks of a store. It
//! executes no transactions, but it knows the form of their keys, their safe point and their range deletes. It reaches
//! other stores and the scheduler through two traits, [`Transport`] and [`SchedulerClient`].
//!
//! # Guarantees
//!
//! - An acknowledged command survives as long as a majority of its region's disks. Every later read returns its
//!   changes.
//! - A command gets one response. Each [`RegionError`] says whether the command may have been executed.
//! - No input from outside stops the store: neither a malformed or outdated message nor a corrupt snapshot.
//! - After a failed write or sync the store stops and reports the reason, because it can no longer persist its state.
//!
//! # The life of a command
//!
//! ```text
//!  client's thread       raft thread                                            apply thread
//!  ───────────────       ───────────                                            ────────────
//!  Router::command ────► check leader, term, epoch, keys
//!                        propose: the log gets an entry
//!                        ┌ send the entry to the followers
//!                        │ one write and one sync, for all regions of the iteration
//!                        └ send votes and acknowledgements
//!                        ...a majority has the entry: it is committed
//!                        find the clients that wait for the entry ────────────► one batch for
//!  the reply  ◄──────────────────────────────────────────────────────────────── all regions
//!                        handle the effects of the entry ◄──────────────────── (Effects)
//! ```
//!
//! A read needs no entry. While the leader has a lease, the router serves reads on the client's thread. Otherwise
//! the leader confirms its leadership by a round of heartbeats first.
//!
//! # Which thread owns which state
//!
//! The raft thread owns all peers. The apply thread owns the state machines of all regions. The threads share only
//! the engines and the router's list of regions. Each part is a struct with a step function. Either a thread or the
//! simulation calls this function; the part behaves the same. [`worker`] has a table of all workers.
//!
//! # Two engines
//!
//! The raft engine contains the logs of all regions. The kv engine contains the data and the states of the regions.
//! The store syncs the log before it votes or acknowledges. It does not sync the data, because the log can restore it.
//! Three rules make this safe:
//!
//! - The applied index is written in the same batch as the changes that it covers.
//! - A batch that changes the state of a region is synced before anything depends on it. Such a batch creates, splits
//!   or removes a region, changes its peers, or replaces its data by a snapshot.
//! - Log entries are deleted only after the data that they have produced is synced.
//!
//! Three operations change both engines: [`bootstrap`], the install of a snapshot ([`state::ApplyingState`]), and the
//! removal of a peer. A crash may interrupt them at any point, and the next start repeats the rest.
//!
//! # Reading order
//!
//! A module uses only modules that come before it in this list: [`snapshot`] (files), [`keys`] and [`state`] (records
//! on disk), `message` and `task` (the queues between threads), `traffic` and `router`, `apply` and `storage` (data and
//! log of a region), `peer` (the decisions of a replica), [`worker`] (the loops), `raft_loop` and `node` (the threads).
//!
//! # What is left out
//!
//! - *Reads from followers.* Each would need a message to the leader.

pub mod bootstrap;
pub mod hash;
pub mod keys;
pub mod range_deletes;
pub mod recover;
pub mod safe_point;
pub mod snapshot;
pub mod split_check;
pub mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod worker;

mod apply;
mod config;
mod context;
mod error;
mod liveness;
mod message;
mod metrics;
mod node;
mod peer;
mod ports;
mod raft_loop;
mod region_index;
mod router;
mod storage;
mod task;
mod traffic;
mod unpersisted;

pub use crate::config::{Config, Ticks};
pub use crate::error::{Error, RegionError, Result};
pub use crate::message::*;
pub use crate::node::{Node, RaftWorkerBuilder, Setup, StoreParts, bootstrap_store};
pub use crate::ports::*;
pub use crate::router::{Inbound, LocalRead, ReadDelegate, Router};
pub use crate::storage::PeerStorage;
pub use crate::task::*;
pub use crate::traffic::{RegionTraffic, written_keys};
pub use crate::worker::log_write::LogWrite;
pub use crate::worker::raft::RaftWorker;

#[cfg(test)]
mod tests;
