//! Requests to the schedulers and the stores. Servers and tools use this crate, and `tinykv-client` builds the interface
//! for applications on it.
//!
//! ```text
//!   tinykv-client    Admin
//!            \       /
//!            Requests              sends requests to regions, with retries    [request, failure, backoff, locks]
//!           /    |    \
//!    regions  stores  scheduler    finds regions and stores                   [region_cache, stores, scheduler]
//!               |  \  /
//!            batch  dial           batch streams; connections
//! ```
//!
//! Requests reach timers, tasks and the cluster only through an [`Environment`], which the simulation replaces.
//!
//! - An operation ends within the timeouts of its [`Config`], with a result or an [`Error`] that lists the attempts.
//! - One table defines the reaction to each failure of a store: [`failure`]. It is the same for batches and for unary
//!   RPCs ([`Config::batched`]).
//! - All caches and queues are bounded.

mod addresses;
pub mod admin;
pub mod backoff;
mod batch;
pub mod budget;
mod config;
pub mod diagnostics;
pub mod dial;
mod environment;
pub mod error;
mod exchange;
pub mod failure;
pub mod keys;
pub mod last_release;
pub mod lease;
pub mod locks;
mod outages;
mod region_cache;
pub mod request;
pub mod scheduler;
mod stores;

pub use crate::admin::{Admin, Cluster};
pub use crate::config::Config;
pub use crate::environment::{Environment, Network};
pub use crate::error::{Error, Result};
pub use crate::exchange::Rpc;
pub use crate::region_cache::Route;
pub use crate::scheduler::SchedulerClient;
