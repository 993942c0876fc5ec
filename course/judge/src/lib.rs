//! Judges any implementation of Raft by its behaviour. In the second track of the course, the student writes all of Raft
//! behind the trait [`Node`], and then a [`Service`] on top. `docs/course/6a.md` is the first handout. Project 7 has
//! its traits in [`shards`], and shares the runner, the shrinking and the traces.
//!
//! A run is a list of events, which a `Group` plays and checks one by one. Either a [`Cluster`] chooses them in simulated
//! time, or an `Adversary` in any order. The [`Judge`] removes events from a run that has failed, and shows what remains.
//! The time of stage 6F is made of events too, so every shorter list still keeps to the bound of the clocks.

mod adversary;
mod clock;
mod cluster;
mod group;
mod history;
mod judge;
mod linearizable;
mod network;
mod node;
mod reads;
mod runner;
mod score;
mod served;
mod server;
mod service;
pub mod shards;
mod shrink;
mod simulation;
mod trace;
mod verdict;
mod view;

pub use util_core::Rng;

pub use crate::clock::{Clock, DRIFT_PERCENT, TICK};
pub use crate::cluster::Cluster;
pub use crate::history::Stage;
pub use crate::judge::Judge;
pub use crate::node::{
    Apply, Command, Config, ELECTION_TICKS, Node, NodeId, Read, ReadId, Ready, Role, Status,
};
pub use crate::score::{Cost, Score};
pub use crate::service::{
    Action, Client, ClientId, Key, LocalNode, NoService, Operation, Service, Value,
};
