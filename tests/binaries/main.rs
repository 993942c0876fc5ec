//! Tests each binary from outside, as a process.

#![expect(clippy::unwrap_used, reason = "a test may fail at every step")]

mod backup;
mod bench;
mod ctl;
mod etcd;
mod expiry;
mod gateway;
mod gc;
mod locks;
mod playground;
mod recipes;
mod scheduler;
mod server;
mod settings;
mod space;
mod waits;
mod watch;
