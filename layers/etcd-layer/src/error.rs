//! The errors of the layer. Clients of etcd recognise an error by its text, so those that etcd has too must not change.

use std::time::Duration;

use tinykv_client::error::Cause;
use tinykv_client::{OutOfMemory, Timestamp};

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a request has failed. Nothing is written, except after [`Unavailable`](Error::Unavailable) and
/// [`NoRevision`](Error::NoRevision).
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum Error {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSort,
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    TtlTooLarge,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("election: not leader")]
    NotLeader,
    #[error("election: no leader")]
    NoLeader,
    #[error("\"leader\" field must be provided")]
    LeaderMissing,
    /// The cluster did not respond in time, or the response is lost. A write may have succeeded.
    #[error("etcdserver: request timed out")]
    Unavailable(#[source] Box<Error>),
    /// This gateway cannot reach a region or the scheduler, and has not executed the request. After this text, and no
    /// other, etcd's Go client repeats even a write at its next endpoint.
    #[error("there is no connection available")]
    CutOff(#[source] tinykv_client::Error),
    #[error("no progress for {0:?}")]
    Stalled(Duration),
    #[error("tinykv: the timestamp {0} has no revision; check the clocks of the schedulers")]
    NoRevision(Timestamp),
    /// Other requests have kept changing a range that this one compares or deletes.
    #[error(
        "tinykv: the keys of this request change too often; nothing was written, try a smaller range: {0}"
    )]
    Contended(tinykv_client::Error),
    /// The budget of the request has no room for what it reads or writes.
    #[error(
        "tinykv: the request exceeds the free memory of the gateway; try again, ask for less at a time, or raise limits.bytes"
    )]
    Busy,
    /// The request exceeds a limit that etcd does not have.
    #[error("tinykv: {0}")]
    Limit(String),
    /// Something else has written a key of the layer.
    #[error("tinykv: the record of the key \"{0}\" is malformed")]
    Malformed(String),
    /// An error of the cluster that a retry does not fix.
    #[error("tinykv: {0}")]
    Cluster(tinykv_client::Error),
}

impl From<tinykv_client::Error> for Error {
    fn from(error: tinykv_client::Error) -> Self {
        if matches!(error.cause(), Cause::Conflict(_)) {
            return Error::Contended(error);
        }
        if matches!(error.cause(), Cause::Busy) {
            return Error::Busy;
        }
        if matches!(error.cause(), Cause::Unavailable(_)) {
            return Error::CutOff(error);
        }
        if error.is_retryable() || error.is_undetermined() {
            return Error::Cluster(error).with_unknown_outcome();
        }
        Error::Cluster(error)
    }
}

impl From<OutOfMemory> for Error {
    fn from(_: OutOfMemory) -> Self {
        Error::Busy
    }
}

impl Error {
    /// Returns the error for a request that may have written.
    pub(crate) fn with_unknown_outcome(self) -> Self {
        if matches!(self, Error::Unavailable(_)) { self } else { Error::Unavailable(self.into()) }
    }

    /// Returns the error for a later step of a request that has written.
    pub(crate) fn after_a_write(self) -> Self {
        let claims_no_effect = matches!(self, Error::CutOff(_) | Error::Busy);
        if claims_no_effect { self.with_unknown_outcome() } else { self }
    }

    /// Returns the reason behind an error whose text is dictated by etcd's clients.
    pub fn hidden_cause(&self) -> Option<String> {
        let cause = std::error::Error::source(self)?;
        Some(cause.source().unwrap_or(cause).to_string())
    }

    pub(crate) fn malformed(key: &[u8]) -> Self {
        Error::Malformed(key.escape_ascii().to_string())
    }
}
