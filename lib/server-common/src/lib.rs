//! Shared server code: settings, startup, shutdown, the status port, and limits on connections and requests.
//!
//! ```text
//!   defaults, file, variables, flags ──► arguments ──► Settings ──► the server
//!   administrators ────────────────────► live_settings ─► new values, while the server runs
//!   SIGINT, SIGTERM ───────────────────► signals ────► Trigger ──┐
//!   panics, disk errors ───────────────► failure ────► Trigger ──┴─► Stopping, which the server watches
//!   administrators, probes, Prometheus ► pages ──────► StatusSource: the state of the server
//!   connections ───────────────────────► listener ───► incoming for gRPC, http for HTTP/1.1
//!   RPCs ──────────────────────────────► limiter ────► the gRPC services, or an error
//! ```
//!
//! This crate is separate from `util`, because the simulation uses `util` and must build without
//! sockets, signals and a command line.
//!
//! Each binary has its own gRPC server and its own errors for rejected requests, because the RPCs of a store and
//! of a scheduler have nothing in common.

pub mod arguments;
mod diagnostics;
mod directory;
mod entry;
mod expiry_gauge;
mod failure;
pub mod http;
pub mod incoming;
pub mod limiter;
mod listener;
mod live_settings;
mod manual;
pub mod pages;
pub mod port_owner;
mod process;
mod resources;
mod serving;
mod signals;
mod starting;
mod transport;

pub use diagnostics::{Diagnostics, problem};
pub use directory::{DirectoryError, check_directory};
pub use entry::{About, entry};
pub use expiry_gauge::ExpiryGauge;
pub use failure::Failure;
pub use listener::Listener;
pub use live_settings::{ChangeError, LiveSettings};
pub use manual::write_man_pages;
pub use resources::{cpu_quota, memory_limit};
pub use serving::{ListenError, async_runtime, cores, listen, listen_address, local_ip};
pub use signals::{Signals, listen_to_signals, stop_on_panic};
pub use starting::Starting;
pub use transport::Transport;
