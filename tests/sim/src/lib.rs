//! Deterministic simulation: the production code in a simulated environment with many faults.
//!
//! One generator of random numbers makes all decisions, for example which message is lost, which
//! disk is slow and which machine crashes. The generator starts from one seed, so a run of millions
//! of steps can be replayed exactly, and the seed describes a failure. `docs/internals/simulation.md`
//! explains how to replay a seed, and how to add a property or a fault.
//!
//! [`raft`] simulates the Raft core alone, [`store`] simulates whole stores, and [`bank`] runs
//! transactions on simulated stores. [`check_raft`] is a model checker: it tries all runs of the
//! core within bounds. [`growth`] runs the scheduler with a very large cluster, and [`load`] with a busy one.

pub mod bank;
pub mod check_raft;
pub mod growth;
pub mod load;
pub mod marks;
mod model_cluster;
pub mod outcome;
pub mod raft;
pub mod store;
pub mod swarm;
