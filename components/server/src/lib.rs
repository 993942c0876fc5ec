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
//! # Start and stop
//!
//! A node starts its parts in this order: directory, engines, scheduler, regions, gRPC server. It logs
//! "serving" when the port is open. After SIGINT or SIGTERM it stops them in the reverse order: it accepts no
//! new requests, finishes those in progress, and closes the engines. A second signal stops the process immediately.
//! This loses no acknowledged write.

mod address;
mod cluster;
pub mod config;
mod cpu;
mod damage;
mod disk;
pub mod error;
mod expiry;
mod fitness;
mod gc_worker;
mod hot;
mod identity;
mod labels;
mod machine;
mod member;
mod metadata_copy;
pub mod metrics;
pub mod node;
pub mod recovery;
mod reserve;
pub mod respond;
pub mod service;
mod standalone;
mod status;
#[cfg(test)]
mod tests;
mod timestamps;
pub mod transport;
mod waits;
mod watchdog;
