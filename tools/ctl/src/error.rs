//! The errors that the user sees: the reason and, where possible, what to do.

use tinykv_client::error::Cause;

/// The exit status of the process. The documentation of the [crate] contains a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// The outcome is unknown.
    Unknown = 3,
    /// The key, region or store does not exist.
    NotFound = 4,
    /// The cluster is repairing itself.
    Repairing = 5,
    /// The cluster needs an administrator.
    ActionNeeded = 6,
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

    /// Creates an error for a command whose outcome is unknown.
    pub(crate) fn unknown(what: impl Into<String>) -> Self {
        CtlError { exit: Exit::Unknown, ..CtlError::failed(what) }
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
        let what = error.to_string();
        #[expect(clippy::wildcard_enum_match_arm, reason = "the causes are not exhaustive")]
        let hint = match error.cause() {
            Cause::Undetermined => {
                return CtlError::unknown(what)
                    .hint("it may have taken effect: check before you run it again");
            }
            Cause::NotFound(_) => return CtlError::not_found(what),
            Cause::Exhausted => {
                "check the stores with `stores` and `region`, or wait longer with `tinykv-ctl --timeout`"
            }
            Cause::Conflict(_) | Cause::RolledBack(_) => {
                "another transaction changed the key; run the command again"
            }
            Cause::Locked { .. } | Cause::Deadlock { .. } => {
                "another transaction holds the key; run the command again"
            }
            Cause::NotBootstrapped => {
                "start a store that uses this scheduler; the first store creates the cluster"
            }
            Cause::Corrupt => {
                "compare the replicas with `check`; remove the corrupt peer, or restore a backup"
            }
            Cause::ForeignCluster(_) => "the address belongs to another cluster; check --scheduler",
            Cause::Malformed(_) => "check that tinykv-ctl and the servers have the same version",
            _ => return CtlError::failed(what),
        };
        CtlError::failed(what).hint(hint)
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
