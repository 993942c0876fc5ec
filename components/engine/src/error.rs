//! Errors of an engine. Each variant exists because a caller handles it differently.

use std::io;
use std::path::{Path, PathBuf};

use util::fatal::{Fatal, Fault};

/// The result of a call to an engine.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an engine could not execute a call.
///
/// Each message contains the path, and says what the administrator can do. No error deletes
/// anything.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory is missing, not writable, or writable for all users.
    #[error("cannot open the engine in {}: {reason}", path.display())]
    Open {
        /// The directory.
        path: PathBuf,
        /// The cause, and what the administrator can do.
        reason: String,
    },

    /// Another process has the directory open.
    #[error(
        "the engine in {} is in use by another process; stop that process, or choose another \
         directory",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },

    /// A read or a write failed in the operating system.
    #[error("I/O error in {} while {doing}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What the engine was doing, for example "writing a batch".
        doing: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },

    /// The disk has failed to read a file. The cause may be a bad sector, but also a network disk that will return.
    #[error("cannot read {}: {reason}", path.display())]
    Unreadable {
        /// The file, or the directory if the file is not known.
        path: PathBuf,
        /// The error of the operating system.
        reason: String,
    },

    /// A file has a wrong checksum, or lacks data that was synced.
    #[error("corrupt data in {}: {reason}", path.display())]
    Corrupt {
        /// The file, or the directory if the file is not known.
        path: PathBuf,
        /// The cause, and what the administrator can do.
        reason: String,
    },

    /// An earlier write or sync failed, so the content of the disk is unknown.
    #[error(
        "the engine stopped after an earlier failure; fix the cause and restart the process; the \
         failure was: {reason}"
    )]
    Poisoned {
        /// The first failure.
        reason: Fatal,
    },

    /// The call is not possible, and changed nothing: keys in an SST file are not in order, a
    /// file does not exist, or a directory exists already.
    #[error("invalid operation: {reason}")]
    Invalid {
        /// The reason.
        reason: String,
    },
}

impl Error {
    /// Returns whether data is corrupt. Another replica may still have it.
    pub fn is_corrupt(&self) -> bool {
        matches!(self, Error::Corrupt { .. })
    }

    /// Returns whether a file is corrupt or unreadable.
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Corrupt { .. } | Error::Unreadable { .. })
    }

    /// Returns the fault of the disk behind this error, or behind the one that has stopped the engine.
    pub fn fault(&self) -> Option<Fault> {
        match self {
            Error::Io { source, .. } => Fault::of_write(source),
            Error::Unreadable { .. } => Some(Fault::Unreadable),
            Error::Corrupt { .. } => Some(Fault::Corrupt),
            Error::Poisoned { reason } => reason.fault,
            Error::Open { .. } | Error::Locked { .. } | Error::Invalid { .. } => None,
        }
    }

    /// Returns whether the engine rejects all calls.
    pub fn is_poisoned(&self) -> bool {
        matches!(self, Error::Poisoned { .. })
    }

    pub(crate) fn io(path: &Path, doing: &'static str, source: io::Error) -> Self {
        Error::Io { path: path.to_owned(), doing, source }
    }

    /// Creates the error for a path that must not exist.
    pub(crate) fn exists(path: &Path) -> Self {
        Error::invalid(format!("{} exists already", path.display()))
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        Error::Invalid { reason: reason.into() }
    }
}

impl From<&Error> for Fatal {
    fn from(error: &Error) -> Self {
        Fatal::new(error, error.fault())
    }
}
