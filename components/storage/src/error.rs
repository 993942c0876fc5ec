//! Errors of requests. Each variant exists because a caller handles it differently.

use bytes::Bytes;
use proto::Timestamp;
pub use raftstore::RegionError;
use util::fatal::Fatal;

use crate::txn_types::{Lock, PessimisticLock};

/// The result of a request.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a request failed.
///
/// A failed request has written nothing, with two exceptions. If [`Error::is_undetermined`] returns
/// true, it may have been executed. If a request consists of several pages, the pages before the
/// failed one are executed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The region did not serve the request. Another store, or the same one later, can serve it.
    #[error(transparent)]
    Region(#[from] Box<RegionError>),

    /// The state of a key does not permit the request. This is a normal response of the transaction
    /// protocol.
    #[error(transparent)]
    Key(#[from] Box<KeyError>),

    /// The request is invalid, and retrying it does not help.
    #[error("invalid request: {0}")]
    Invalid(String),

    /// The response would be too large. The client must request less.
    #[error("the response would exceed {limit} bytes; request fewer keys at a time")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },

    /// A record cannot be parsed. Another replica may have an intact copy.
    #[error("corrupt {record} record: {reason}")]
    Corrupt {
        /// The kind of record, for example "lock".
        record: &'static str,
        /// What is wrong with it.
        reason: String,
    },

    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] engine::Error),
}

impl Error {
    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        Error::Invalid(reason.into())
    }

    pub(crate) fn corrupt(record: &'static str, reason: impl Into<String>) -> Self {
        Error::Corrupt { record, reason: reason.into() }
    }

    /// Creates the error for an engine that has stopped after a failure.
    pub(crate) fn stopped(reason: impl Into<Fatal>) -> Self {
        Error::Engine(engine::Error::Poisoned { reason: reason.into() })
    }

    /// Returns the key error, if this is one.
    pub fn as_key_error(&self) -> Option<&KeyError> {
        match self {
            Error::Key(error) => Some(error),
            Error::Region(_)
            | Error::Invalid(_)
            | Error::TooLarge { .. }
            | Error::Corrupt { .. }
            | Error::Engine(_) => None,
        }
    }

    /// Returns whether a failed write may have happened, or may still happen. This is also true for
    /// an engine error: after a restart, the log may contain a write that was not synced.
    pub fn is_undetermined(&self) -> bool {
        match self {
            Error::Region(error) => matches!(**error, RegionError::StaleCommand),
            Error::Engine(_) => true,
            Error::Key(_) | Error::Invalid(_) | Error::TooLarge { .. } | Error::Corrupt { .. } => {
                false
            }
        }
    }
}

impl From<RegionError> for Error {
    fn from(error: RegionError) -> Self {
        Error::Region(Box::new(error))
    }
}

impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        Error::Key(Box::new(error))
    }
}

/// Why the state of a key does not permit a request. The client reacts differently to each variant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Another transaction has locked the key. The client checks the status of that transaction,
    /// and tries again.
    #[error(transparent)]
    Locked(Locked),

    /// Another transaction has committed the key after this one started.
    #[error(transparent)]
    Conflict(Conflict),

    /// This transaction is rolled back. The client can try again with a new one.
    #[error(transparent)]
    Retryable(Retryable),

    /// The request can never succeed.
    #[error(transparent)]
    Abort(Abort),

    /// Another transaction has a pessimistic lock on the key.
    #[error(transparent)]
    PessimisticallyLocked(PessimisticallyLocked),

    /// The transaction is the victim of a deadlock. The client releases its locks, and starts a new one.
    #[error(
        "deadlock: the transaction {start_ts} is in a wait-for cycle with {holder_ts}; run it again"
    )]
    Deadlock {
        /// The start timestamp of the victim.
        start_ts: Timestamp,
        /// The start timestamp of the transaction for which the victim has waited.
        holder_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The transactions of the cycle, from the holder to the victim. Each waits for the next one.
        cycle: Vec<Timestamp>,
    },

    /// The key of an insert has a value.
    #[error("the key already exists")]
    AlreadyExists {
        /// The user key.
        key: Bytes,
    },

    /// An assertion of the client about a key is false.
    #[error(transparent)]
    AssertionFailed(AssertionFailed),

    /// A reader has pushed the commit. The client commits again, with a new timestamp.
    #[error("the commit at {commit_ts} is too early; the lock on the key \"{}\" needs {min_commit_ts}", key.escape_ascii())]
    CommitTsExpired {
        /// The start timestamp of the transaction.
        start_ts: Timestamp,
        /// The rejected timestamp.
        commit_ts: Timestamp,
        /// The lowest timestamp that the lock permits.
        min_commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },

    /// The primary key has no lock of the transaction. The lock may still arrive.
    #[error("the transaction that started at {start_ts} has no lock on its primary key")]
    TxnNotFound {
        /// Its start timestamp.
        start_ts: Timestamp,
        /// Its primary key.
        primary: Bytes,
    },

    /// A status check has found this lock ([`KeyError::Locked`] or [`KeyError::PessimisticallyLocked`]), which names another primary key.
    #[error("the key is not the primary key of the transaction")]
    PrimaryMismatch(Box<KeyError>),
}

impl KeyError {
    /// Returns the key and the primary key in the error; both are empty if it has none.
    pub(crate) fn keys(&self) -> (&[u8], &[u8]) {
        match self {
            KeyError::Locked(Locked { key, lock }) => (key, &lock.primary),
            KeyError::Conflict(Conflict { key, primary, .. }) => (key, primary),
            KeyError::Retryable(_) | KeyError::Abort(_) => (b"", b""),
            KeyError::PessimisticallyLocked(PessimisticallyLocked { key, lock }) => {
                (key, &lock.primary)
            }
            KeyError::Deadlock { key, .. }
            | KeyError::AssertionFailed(AssertionFailed { key, .. })
            | KeyError::CommitTsExpired { key, .. }
            | KeyError::AlreadyExists { key } => (key, b""),
            KeyError::TxnNotFound { primary, .. } => (b"", primary),
            KeyError::PrimaryMismatch(lock) => lock.keys(),
        }
    }
}

/// A locked key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key \"{}\" is locked by the transaction that started at {}", key.escape_ascii(), lock.ts)]
pub struct Locked {
    /// The user key.
    pub key: Bytes,
    /// The lock.
    pub lock: Lock,
}

/// A key with a pessimistic lock.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key \"{}\" is locked by the transaction that started at {}", key.escape_ascii(), lock.start_ts)]
pub struct PessimisticallyLocked {
    /// The user key.
    pub key: Bytes,
    /// The lock.
    pub lock: PessimisticLock,
}

/// A write conflict: another transaction has written the same key, and committed first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "write conflict: the transaction started at {start_ts}, the key was written at {conflict_ts}"
)]
#[expect(
    clippy::struct_field_names,
    reason = "there are two timestamps, and the protocol calls them so"
)]
pub struct Conflict {
    /// The start timestamp of the rejected transaction.
    pub start_ts: Timestamp,
    /// The commit timestamp of the other transaction. If the rejected transaction was rolled back on
    /// this key, its own start timestamp.
    pub conflict_ts: Timestamp,
    /// The user key.
    pub key: Bytes,
    /// The primary key of the rejected transaction.
    pub primary: Bytes,
}

/// A key exists although the client has asserted that it does not, or the other way round.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an assertion about the key \"{}\" is false", key.escape_ascii())]
pub struct AssertionFailed {
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// The user key.
    pub key: Bytes,
    /// Whether the key has a value.
    pub exists: bool,
    /// The start and the commit timestamp of the key's newest put or delete.
    pub newest: Option<(Timestamp, Timestamp)>,
}

/// Why a transaction has failed, although a new one can succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Retryable {
    /// The transaction was rolled back, usually because its lock had expired.
    #[error("the transaction that started at {start_ts} was rolled back")]
    RolledBack {
        /// Its start timestamp.
        start_ts: Timestamp,
    },
    /// A key of a commit was never prewritten.
    #[error("the transaction that started at {start_ts} has no lock on the key \"{}\"", key.escape_ascii())]
    LockNotFound {
        /// Its start timestamp.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// The lock of the transaction is gone, and another transaction has locked the key.
    #[error("the transaction that started at {start_ts} lost its lock on the key \"{}\" to the one of {holder_ts}", key.escape_ascii())]
    LockLost {
        /// Its start timestamp.
        start_ts: Timestamp,
        /// The start timestamp of the transaction that holds the lock.
        holder_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// A pessimistic lock was lost, and another transaction has committed the key since.
    #[error("pessimistic lock not found: the transaction that started at {start_ts} lost the key \"{}\"", key.escape_ascii())]
    PessimisticLockNotFound {
        /// Its start timestamp.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
}

/// Why a request can never succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Abort {
    /// The transaction is committed. It can neither be rolled back nor be committed at another
    /// timestamp.
    #[error("the transaction that started at {start_ts} is committed at {commit_ts}")]
    Committed {
        /// Its start timestamp.
        start_ts: Timestamp,
        /// Its commit timestamp.
        commit_ts: Timestamp,
    },
    /// A request for a pessimistic lock has come after the prewrite of its key.
    #[error("the transaction that started at {start_ts} has already prewritten the key")]
    Prewritten {
        /// Its start timestamp.
        start_ts: Timestamp,
    },
    /// The timestamp is below the safe point, so GC may have deleted its records.
    #[error("timestamp {ts} is older than the safe point {safe_point}")]
    BelowSafePoint {
        /// The timestamp of the request.
        ts: Timestamp,
        /// The safe point.
        safe_point: Timestamp,
    },
    /// Another transaction has committed the key at this timestamp. The scheduler issues a timestamp only once, so
    /// a client has invented it.
    #[error("timestamp {ts} is already used by the transaction that started at {start_ts}")]
    TimestampTaken {
        /// The timestamp.
        ts: Timestamp,
        /// The start timestamp of the other transaction.
        start_ts: Timestamp,
    },
}
