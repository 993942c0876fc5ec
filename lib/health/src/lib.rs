//! The health of a cluster, for `tinykv-ctl status`, rolling restarts and the console.
//!
//! ```text
//!   scheduler, stores ──► Monitor ──► Cluster ─┬─► assess          a verdict, with advice
//!                                              └─► stop_blocker    why a store must not stop now
//! ```
//!
//! The verdicts are functions of a [`Cluster`]. They include the [`fitness`] of each server, which that server
//! determines itself.

mod assess;
mod cluster;
mod damage;
mod garbage;
mod gateways;
mod maintenance;
mod monitor;
mod progress;
mod schedulers;
mod scheduling;
mod servers;
pub mod words;
mod zones;

pub use crate::assess::{Assessment, Level, Problem, assess};
pub use crate::cluster::{Cluster, Region, Store, StoreState};
pub use crate::garbage::describe_garbage;
pub use crate::gateways::{Gateway, describe as describe_gateways};
pub use crate::maintenance::{serve_blocker, stop_blocker, weak_companions};
pub use crate::monitor::{Monitor, SCHEDULER_TIMEOUT, STORE_TIMEOUT, user_key};
pub use crate::schedulers::describe as describe_schedulers;
