//! Errors, distinguished by what the caller has to do.

use crate::DataFile;

/// The result of most functions of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster did not execute a request.
    #[error(transparent)]
    Cluster(#[from] tinykv_client::Error),
    /// The cluster failed to write some lines of an import. Those before them are written.
    #[error("lines {first} to {last} were not imported, or only partly: {error}")]
    Lines {
        /// The number of the first line.
        first: u64,
        /// The number of the last line.
        last: u64,
        /// Why the write failed.
        error: Box<tinykv_client::Error>,
    },
    /// A data file is corrupt. The others can still be restored.
    #[error(transparent)]
    Corrupt(#[from] Box<Corrupt>),
    /// Keys have vanished from the snapshot of a backup, so it cannot be continued.
    #[error("{0} during the backup; run the backup again")]
    SnapshotLost(&'static str),
    /// The operation is not possible in this directory or in this cluster.
    #[error("{what}; {advice}")]
    Rejected {
        /// What happened, and the reason.
        what: String,
        /// What the user can do.
        advice: String,
    },
}

/// A corrupt data file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file {} is corrupt: {reason}", self.name())]
pub struct Corrupt {
    /// The name of the backup's directory.
    pub backup: String,
    /// The file, with the range of its keys.
    pub file: DataFile,
    /// What is wrong with it.
    pub reason: String,
}

impl Corrupt {
    /// Returns the name of the file, with the directory.
    pub fn name(&self) -> String {
        format!("{}/{}", self.backup, self.file.name())
    }
}

impl Error {
    pub(crate) fn rejected(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Error::Rejected { what: what.into(), advice: advice.into() }
    }

    /// Returns what has happened, without the advice.
    pub(crate) fn reason(self) -> String {
        if let Error::Rejected { what, .. } = self { what } else { self.to_string() }
    }
}
