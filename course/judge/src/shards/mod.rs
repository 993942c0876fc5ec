//! Judges a service whose keys are divided among several groups, for project 7. `docs/course/7a.md` is the first handout.
//!
//! ```text
//!   clients ───────┐                    ┌── group 1: three replicas of the service on a log
//!   controllers ───┼─── the network ────┼── group 2
//!   the registry ──┘                    └── ...
//! ```
//!
//! The student writes a [`Service`], its [`Client`] and its [`Controller`]. As in project 6, a run is a list of events, which a
//! `System` plays and checks one by one. Either a [`Cluster`] chooses them in simulated time, or an `Adversary` in any order.

mod adversary;
mod cluster;
mod event;
mod group;
mod io;
mod judge;
mod log;
mod members;
mod serializable;
mod service;
mod system;
mod trace;

pub use self::cluster::Cluster;
pub use self::io::{Input, Io, Tag};
pub use self::judge::{Judge, Stage};
pub use self::service::{
    Change, Client, Controller, GroupId, Id, Layout, SHARDS, Service, Shard, Transaction, shard_of,
};
pub use crate::{Key, Operation, Rng, Value};
