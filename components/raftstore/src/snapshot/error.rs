//! The errors of snapshot files. Each variant exists because a caller handles it differently.

use std::io;
use std::path::{Path, PathBuf};

use util::fatal::Fault;

use super::key::{Side, SnapId};

/// The result of most functions of this module.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a snapshot could not be built, sent, received or installed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A limit is reached. Nothing has changed, and the caller may try again later.
    #[error("snapshot manager is busy: {limit}")]
    Busy {
        /// The limit.
        limit: &'static str,
    },

    /// The snapshot of a region would take too much of the free space on the disk.
    #[error("the disk has room for a snapshot of only {room} bytes")]
    TooLarge {
        /// The size that a snapshot may have.
        room: u64,
    },

    /// The store does not have this snapshot, or has only another one with the same key. The sender must send
    /// it again.
    #[error("snapshot {id} not found")]
    Missing {
        /// The snapshot.
        id: SnapId,
    },

    /// A file is corrupt or incomplete. It is deleted, and the sender must send the snapshot
    /// again.
    #[error("corrupt snapshot file {}: {why}", file.display())]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// What is wrong with the file.
        why: String,
    },

    /// A read of a file has failed. A snapshot that Raft has accepted is kept, because the fault may pass, and the replica has
    /// no other data. Any other snapshot is deleted like a corrupt one.
    #[error("cannot read the snapshot file {}: {source}", file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },

    /// The metadata of a snapshot is malformed.
    #[error("invalid snapshot metadata: {0}")]
    Invalid(String),

    /// The operating system rejected an operation other than reading a file.
    #[error("I/O error in {} while {doing}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation, for example "writing a chunk".
        doing: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },

    /// The engine could not write, read or ingest a file.
    #[error(transparent)]
    Engine(#[from] engine::Error),
}

impl Error {
    /// Whether the same call may succeed a little later.
    pub fn is_busy(&self) -> bool {
        matches!(self, Error::Busy { .. })
    }

    /// Whether the snapshot is useless, so that the store must request another one. The store itself is not
    /// corrupt.
    pub fn is_unusable(&self) -> bool {
        match self {
            Error::Missing { .. } | Error::Corrupt { .. } | Error::Invalid(_) => true,
            Error::Busy { .. }
            | Error::TooLarge { .. }
            | Error::Unreadable { .. }
            | Error::Io { .. }
            | Error::Engine(_) => false,
        }
    }

    /// Whether the files of a snapshot should be deleted after this error. An unreadable snapshot can be built again, but
    /// one that was received may have been accepted.
    pub(super) fn spoils(&self, side: Side) -> bool {
        let is_unreadable = matches!(self, Error::Unreadable { .. });
        matches!(self, Error::Corrupt { .. }) || (is_unreadable && side == Side::Built)
    }

    /// Returns the fault of the disk behind this error.
    pub(crate) fn fault(&self) -> Option<Fault> {
        match self {
            Error::Io { source, .. } => Fault::of_write(source),
            Error::Unreadable { .. } => Some(Fault::Unreadable),
            Error::Engine(error) => error.fault(),
            Error::Busy { .. }
            | Error::TooLarge { .. }
            | Error::Missing { .. }
            | Error::Corrupt { .. }
            | Error::Invalid(_) => None,
        }
    }

    pub(super) fn corrupt(file: &Path, why: impl Into<String>) -> Self {
        Error::Corrupt { file: file.to_owned(), why: why.into() }
    }

    pub(super) fn unreadable(file: &Path, source: io::Error) -> Self {
        Error::Unreadable { file: file.to_owned(), source }
    }

    pub(super) fn io(path: &Path, doing: &'static str, source: io::Error) -> Self {
        Error::Io { path: path.to_owned(), doing, source }
    }
}
