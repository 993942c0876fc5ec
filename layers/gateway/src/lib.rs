//! An HTTP API for applications without gRPC, etcd's API, and a console for browsers.
//!
//! ```text
//!   curl, Python, JavaScript ──► data ─────┐
//!   clients of etcd ───────────► etcd ─────┤
//!   browsers ──────────────────► console ──┴─► client ──► scheduler and stores
//! ```
//!
//! The binary `tinykv-gateway` runs a [`server`](run): `server_common` accepts connections, and `guard` decides whether
//! a client may make a request. docs/use/http.md describes the interface.

pub mod config;
mod console;
mod data;
mod etcd_port;
mod guard;
mod heartbeat;
mod login;
mod memory;
mod problem;
mod server;
mod tokens;
mod unread;

pub use config::Config;
pub use console::actions::{Action, ActionError, ActionFuture, Actions, Fault, Load};
pub use console::serve_playground;
pub use data::caller::Shares;
pub use etcd_port::{EtcdPort, serve_etcd};
pub use server::{GatewayError, run, serve_console};
