//! The error that stops a server.
//!
//! Such an error arises on one thread, and passes through several others before the main thread decides whether the server
//! starts again. Most errors cannot be cloned, so it travels as its text, together with what that decision needs to know.

use std::fmt::Display;
use std::io;

/// A fault of the disk that needs its own reaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The disk has no space left.
    Full,
    /// A checksum is wrong, or synced data is missing. That is final.
    Corrupt,
    /// A read has failed. That may pass, for example on a network disk.
    Unreadable,
}

impl Fault {
    /// Returns the fault behind a failed write.
    pub fn of_write(error: &io::Error) -> Option<Fault> {
        (error.kind() == io::ErrorKind::StorageFull).then_some(Fault::Full)
    }
}

/// Why a thread or a server cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Fatal {
    /// The text for the administrator. No decision depends on it.
    pub reason: String,
    /// The fault of the disk, if that is the cause.
    pub fault: Option<Fault>,
}

impl Fatal {
    /// Creates the error from the text of another one.
    pub fn new(reason: &dyn Display, fault: Option<Fault>) -> Self {
        Fatal { reason: reason.to_string(), fault }
    }
}

impl From<String> for Fatal {
    fn from(reason: String) -> Self {
        Fatal { reason, fault: None }
    }
}

impl From<&str> for Fatal {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}
