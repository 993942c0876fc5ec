//! A TinyKV node: a process that serves a part of the key space over gRPC.
//!
//! This crate connects the other crates and translates between them. They make the decisions.
//!
//! ```text
//!   flags, file, variables -> config            the settings
//!                               |
//!                             node              startup, shutdown, gRPC server
//!                            /    \
//!                   standalone    member        a single engine, or a store of a cluster: engines, regions,
//!                            \    /             scheduler, transport to other stores
//!        gRPC --> service (a handler per RPC)  --> storage
//!                    |
//!                 respond                       creates errorpb errors, kvrpcpb errors and gRPC status codes
//! ```
//!
//! A member reaches its scheduler through `cluster`, and other stores through [`transport`]. `disk` keeps the disk from filling up
//! or hanging, `damage` handles corrupt files, and `background` has the loops for GC, expiry and waiting requests.
//!
//! # Start and stop
//!
//! A node starts its parts in this order: directory, engines, scheduler, regions, gRPC server. It logs
//! "serving" when the port is open. After SIGINT or SIGTERM it stops them in the reverse order: it accepts no
//! new requests, finishes those in progress, and closes the engines. A second signal stops the process immediately.
//! This loses no acknowledged write.

mod background;
mod cluster;
pub mod config;
mod damage;
mod disk;
pub mod error;
mod member;
pub mod metrics;
pub mod node;
pub mod respond;
pub mod service;
mod standalone;
mod status;
#[cfg(test)]
mod tests;
pub mod transport;

pub use crate::cluster::locks::ClusterRecovery;
