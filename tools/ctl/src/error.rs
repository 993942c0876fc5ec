//! The errors that the user sees: the reason and, where possible, what to do.

use tinykv_client::error::Cause;

/// The exit status of the process. The documentation of the [crate] contains a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command failed.
    Failed,
    /// The command line is invalid.
    Usage,
    /// The outcome is unknown.
    Unknown,
    /// The key, region or store does not exist.
    NotFound,
}

impl Exit {
    /// Returns the number of the status.
    pub fn code(self) -> u8 {
        match self {
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Unknown => 3,
            Exit::NotFound => 4,
        }
    }
}

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct CtlError {
    /// What happened, and the reason.
    pub what: String,
    /// What the user can do, if there is something.
    pub hint: Option<String>,
    /// The exit status.
    pub exit: Exit,
}

impl CtlError {
    /// Creates an error with the status [`Exit::Failed`].
    pub(crate) fn failed(what: impl Into<String>) -> Self {
        CtlError { what: what.into(), hint: None, exit: Exit::Failed }
    }

    /// Creates an error for an invalid command line.
    pub fn usage(what: impl Into<String>) -> Self {
        CtlError { exit: Exit::Usage, ..CtlError::failed(what) }
    }

    /// Creates an error for a missing resource that every process needs.
    pub fn system(error: &std::io::Error) -> Self {
        CtlError::failed(format!("the process cannot run: {error}"))
    }

    /// Creates an error for a key, region or store that does not exist.
    pub(crate) fn not_found(what: impl Into<String>) -> Self {
        CtlError { exit: Exit::NotFound, ..CtlError::failed(what) }
    }

    /// Adds what the user can do.
    #[must_use]
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        CtlError { hint: Some(hint.into()), ..self }
    }
}

/// Finds the exit status and a hint for a failed request.
impl From<tinykv_client::Error> for CtlError {
    fn from(error: tinykv_client::Error) -> Self {
        let (exit, hint) = match error.cause() {
            Cause::Exhausted => (
                Exit::Failed,
                "check the stores with `stores` and `region`, or wait longer with --timeout",
            ),
            Cause::Undetermined => {
                (Exit::Unknown, "it may have taken effect: check before you run it again")
            }
            Cause::Conflict(_) | Cause::RolledBack(_) => {
                (Exit::Failed, "another transaction changed the key; run the command again")
            }
            Cause::Locked { .. } | Cause::Deadlock { .. } => {
                (Exit::Failed, "another transaction holds the key; run the command again")
            }
            Cause::NotBootstrapped => (
                Exit::Failed,
                "start a store that uses this scheduler; the first store creates the cluster",
            ),
            Cause::Corrupt => (
                Exit::Failed,
                "compare the replicas with `check`; remove the corrupt peer, or restore a backup",
            ),
            Cause::NotFound(_) => (Exit::NotFound, ""),
            Cause::ForeignCluster(_) => {
                (Exit::Failed, "the address belongs to another cluster; check --scheduler")
            }
            Cause::Malformed(_) => {
                (Exit::Failed, "check that tinykv-ctl and the servers have the same version")
            }
            Cause::Aborted(_)
            | Cause::HistoryLost(_)
            | Cause::AlreadyBootstrapped
            | Cause::Tombstone(_)
            | Cause::Outdated(_)
            | Cause::Rejected(_)
            | Cause::Invalid(_) => (Exit::Failed, ""),
        };
        let hint = Some(hint).filter(|hint| !hint.is_empty()).map(str::to_owned);
        CtlError { what: error.to_string(), hint, exit }
    }
}

/// The data directory of a store cannot be read.
impl From<engine::Error> for CtlError {
    fn from(error: engine::Error) -> Self {
        // The message of the engine says what to do.
        CtlError::failed(error.to_string())
    }
}

impl From<raftstore::Error> for CtlError {
    fn from(error: raftstore::Error) -> Self {
        CtlError::failed(error.to_string())
    }
}
