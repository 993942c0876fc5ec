//! The commands of `tinykv-ctl`: read and write keys, inspect and change regions, compare replicas, remove old
//! versions.
//!
//! ```text
//!   arguments ─ args ─► Command ─ session ─► data, show, change, store, ... ────► Output ─ output ─► text, JSON
//!                          │                    (requests to the cluster)            ▲
//!                          └──── offline, recover, certificates (use a directory) ───┘
//! ```
//!
//! Commands and their results are data types. The playground runs the same commands from its prompt.
//!
//! Keys and values have the same notation in arguments and in the output: see [`form`].
//!
//! | exit status | meaning |
//! |---|---|
//! | 0 | the command succeeded |
//! | 1 | the command failed; the error names the reason and, where possible, what to do |
//! | 2 | the command line is invalid; no request was sent |
//! | 3 | the outcome is unknown; check the cluster before you run the command again |
//! | 4 | the key, region or store does not exist |
//! | 5 | `status`: the cluster is repairing itself |
//! | 6 | `status`: an administrator has to act |
//!
//! Out of scope: monitoring, and the installation, start and stop of servers.

pub mod args;
pub mod backup;
pub mod certificates;
mod change;
mod check;
mod data;
mod entry;
pub mod error;
pub mod export;
pub mod form;
mod garbage;
pub mod gateways;
mod help;
mod inventory;
pub mod locks;
pub mod members;
pub mod moment;
mod offline;
pub mod output;
pub mod proxy;
mod question;
mod recover;
pub mod revert;
mod rolling_restart;
pub mod safe_point;
mod session;
pub mod settings;
pub mod setup;
mod show;
mod status;
pub mod store;
pub mod token;
pub mod watch;

pub use ::backup::{Progress, Report};

pub use crate::args::{Command, CommandLine};
pub use crate::data::{Data, Scan};
pub use crate::entry::main;
pub use crate::error::CtlError;
pub use crate::form::Form;
pub use crate::output::Output;
pub use crate::session::{BoxedFuture, Session};

/// Commands that iterate over all regions report their progress after this number of regions.
const PROGRESS_EVERY: u64 = 64;

/// The result of a command.
pub type Result<T, E = CtlError> = std::result::Result<T, E>;
