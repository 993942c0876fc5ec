//! Errors, distinguished by what the caller has to do.
//!
//! | method | what happened | what to do |
//! |---|---|---|
//! | [`is_retryable`](Error::is_retryable) | nothing was written, and another attempt may succeed | try again; run a transaction again from its start |
//! | [`is_undetermined`](Error::is_undetermined) | the write succeeded, failed, or may still succeed | read the key |
//! | neither | nothing was written, and the same request will always fail | change the request |
//!
//! The client never reports an undetermined outcome as a failure. An application that treats it as one and retries a
//! transfer may transfer the money twice.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use proto::Timestamp;

/// The result of most functions of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation, with the cause and the attempts.
#[derive(Clone)]
pub struct Error {
    operation: &'static str,
    cause: Cause,
    attempts: Attempts,
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Cause {
    /// No attempt succeeded before the deadline. Nothing was written.
    #[error("no attempt succeeded in time")]
    Exhausted,

    /// The client has given up early, so that its caller can try elsewhere. Nothing was written. Only a client that
    /// probes for outages has this error, and a watch with a stall timeout.
    #[error("{0}")]
    Unavailable(String),

    /// The client's [budget](crate::budget) has no room for the data. Nothing was written.
    #[error("there is not enough free memory")]
    Busy,

    /// The client sent a write, and does not know its outcome.
    #[error("its outcome is unknown")]
    Undetermined,

    /// Another transaction wrote the same key first.
    #[error(transparent)]
    Conflict(Box<Conflict>),

    /// A commit found a lock for which it does not wait.
    #[error("the transaction {holder} has locked the key \"{}\"", .key.escape_ascii())]
    Locked {
        /// The start timestamp of the transaction that holds the lock.
        holder: Timestamp,
        /// The key.
        key: Bytes,
    },

    /// Transactions waited for each other's locks, and a store has aborted this one.
    #[error(
        "deadlock: the transaction {victim} waited for the key \"{}\" of the transaction {holder}, \
         and is the victim; run it again",
        .key.escape_ascii()
    )]
    Deadlock {
        /// The start timestamp of the transaction that failed.
        victim: Timestamp,
        /// The start timestamp of the transaction that holds the lock.
        holder: Timestamp,
        /// The key.
        key: Bytes,
    },

    /// The transaction cannot commit any more, for example because its locks have expired.
    #[error("the transaction was rolled back: {0}")]
    RolledBack(String),

    /// A watch cannot continue, because changes that it has not delivered are gone.
    #[error("{0}; scan the range again, and watch from the timestamp of that scan")]
    HistoryLost(String),

    /// The cluster has no store yet.
    #[error("the cluster is not bootstrapped")]
    NotBootstrapped,

    /// Another store has bootstrapped the cluster.
    #[error("the cluster is bootstrapped already")]
    AlreadyBootstrapped,

    /// The store was removed from the cluster.
    #[error("the store was removed: {0}")]
    Tombstone(String),

    /// The store runs on an older copy of its data directory.
    #[error("{0}")]
    Outdated(String),

    /// The requested object does not exist.
    #[error("not found: {0}")]
    NotFound(String),

    /// The process at this address belongs to another cluster.
    #[error("wrong cluster: {0}")]
    ForeignCluster(String),

    /// The server rejected the request.
    #[error("rejected: {0}")]
    Rejected(String),

    /// The disks of the region are almost full, so it accepts no new data. Nothing was written.
    #[error("rejected: {0}")]
    DiskFull(String),

    /// A record on a store is corrupt. The last attempt names the record and the store.
    #[error("the data is corrupt")]
    Corrupt,

    /// The client rejected the request, and has not sent it.
    #[error("invalid: {0}")]
    Invalid(String),

    /// A response violates the protocol.
    #[error("invalid response: {0}")]
    Malformed(String),
}

/// Another transaction has committed a key that this one writes, or has read in serializable mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "another transaction wrote the key \"{}\" at {committed_at}, after the start at {started_at}",
    .key.escape_ascii()
)]
pub struct Conflict {
    /// The start timestamp of the transaction that failed.
    pub started_at: Timestamp,
    /// The commit timestamp of the other transaction.
    pub committed_at: Timestamp,
    /// The key.
    pub key: Bytes,
}

impl Error {
    pub(crate) fn new(operation: &'static str, cause: Cause, attempts: Attempts) -> Self {
        Error { operation, cause, attempts }
    }

    /// Returns an error with an empty list of attempts, for failures outside the retry loop.
    pub fn without_attempts(operation: &'static str, cause: Cause) -> Self {
        Error::new(operation, cause, Attempts::default())
    }

    /// Returns the cause.
    pub fn cause(&self) -> &Cause {
        &self.cause
    }

    /// Returns the failed attempts.
    pub fn attempts(&self) -> &Attempts {
        &self.attempts
    }

    /// Returns whether nothing was written, and another attempt may succeed. A transaction has to start
    /// again, with a new timestamp and new reads.
    pub fn is_retryable(&self) -> bool {
        match self.cause {
            Cause::Exhausted
            | Cause::Unavailable(_)
            | Cause::Busy
            | Cause::Conflict(_)
            | Cause::Locked { .. }
            | Cause::Deadlock { .. }
            | Cause::RolledBack(_)
            | Cause::NotBootstrapped => true,
            Cause::Undetermined
            | Cause::HistoryLost(_)
            | Cause::AlreadyBootstrapped
            | Cause::Tombstone(_)
            | Cause::Outdated(_)
            | Cause::NotFound(_)
            | Cause::ForeignCluster(_)
            | Cause::Rejected(_)
            | Cause::DiskFull(_)
            | Cause::Corrupt
            | Cause::Invalid(_)
            | Cause::Malformed(_) => false,
        }
    }

    /// Returns whether the outcome is unknown: the write succeeded, failed, or may still succeed.
    pub fn is_undetermined(&self) -> bool {
        self.cause == Cause::Undetermined
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_undetermined() {
            return write!(f, "outcome unknown: {}{}", self.operation, self.attempts);
        }
        write!(f, "cannot {}: {}{}", self.operation, self.cause, self.attempts)
    }
}

/// The same text as `Display`, because Rust prints `Debug` if `main` returns the error or `unwrap`
/// panics.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

/// The failed attempts of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempts {
    count: u32,
    latest: VecDeque<Attempt>,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The server that the request was sent to.
    pub target: String,
    /// How the attempt failed.
    pub outcome: String,
    /// Whether the attempt has met a corrupt block on that server.
    pub is_corrupt: bool,
}

impl Attempts {
    /// Maximum number of attempts that the list contains. Older ones are only counted.
    pub const KEPT_MAX: usize = 8;

    /// Returns the number of failed attempts.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the latest failed attempts, oldest first.
    pub fn latest(&self) -> impl Iterator<Item = &Attempt> {
        self.latest.iter()
    }

    pub(crate) fn add(&mut self, target: impl Into<String>, outcome: impl Into<String>) {
        self.push(Attempt { target: target.into(), outcome: outcome.into(), is_corrupt: false });
    }

    pub(crate) fn push(&mut self, attempt: Attempt) {
        self.count += 1;
        if self.latest.len() == Self::KEPT_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(attempt);
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(last) = self.latest.back() else { return Ok(()) };
        let plural = if self.count == 1 { "" } else { "s" };
        write!(f, " ({} failed attempt{plural}, the last at {last}", self.count)?;
        // After each timeout at a slow leader the client tries a follower, whose response would hide the cause.
        if let Some(other) = self.latest.iter().rfind(|it| it.outcome != last.outcome) {
            write!(f, "; an earlier one at {other}")?;
        }
        f.write_str(")")
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.target, self.outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_classified_and_displayed() {
        let text = || "why".to_owned();
        let conflict = Conflict {
            started_at: Timestamp::new(1),
            committed_at: Timestamp::new(2),
            key: Bytes::new(),
        };
        let victim = Timestamp::new(2);
        let holder = Timestamp::new(1);
        let cases = [
            (Cause::Locked { holder, key: "k".into() }, (true, false)),
            (Cause::Deadlock { victim, holder, key: "k".into() }, (true, false)),
            (Cause::Exhausted, (true, false)),
            (Cause::Undetermined, (false, true)),
            (Cause::Conflict(Box::new(conflict)), (true, false)),
            (Cause::RolledBack(text()), (true, false)),
            (Cause::HistoryLost(text()), (false, false)),
            (Cause::NotBootstrapped, (true, false)),
            (Cause::AlreadyBootstrapped, (false, false)),
            (Cause::Tombstone(text()), (false, false)),
            (Cause::Outdated(text()), (false, false)),
            (Cause::NotFound(text()), (false, false)),
            (Cause::ForeignCluster(text()), (false, false)),
            (Cause::Rejected(text()), (false, false)),
            (Cause::DiskFull(text()), (false, false)),
            (Cause::Corrupt, (false, false)),
            (Cause::Invalid(text()), (false, false)),
            (Cause::Malformed(text()), (false, false)),
        ];
        for (cause, expected) in cases {
            let error = Error::without_attempts("put", cause.clone());
            assert_eq!((error.is_retryable(), error.is_undetermined()), expected, "{error}");
            let text = if cause == Cause::Undetermined {
                "outcome unknown: put".to_owned()
            } else {
                format!("cannot put: {cause}")
            };
            assert_eq!(error.to_string(), text);
            assert_eq!(format!("{error:?}"), error.to_string());
        }
    }

    #[test]
    fn an_error_lists_the_latest_attempts() {
        let mut attempts = Attempts::default();
        (1..=10).for_each(|number| attempts.add(format!("store {number}"), "not the leader"));
        assert_eq!(attempts.latest().next().unwrap().target, "store 3");
        let error = Error::new("get", Cause::Exhausted, attempts);
        assert_eq!(
            error.to_string(),
            "cannot get: no attempt succeeded in time (10 failed attempts, the last at store 10: \
             not the leader)"
        );
    }

    #[test]
    fn the_response_of_a_follower_does_not_hide_a_slow_leader() {
        let mut attempts = Attempts::default();
        attempts.add("store 1", "no response within 5s");
        attempts.add("store 2", "not the leader");
        attempts.add("store 3", "not the leader");
        assert_eq!(
            attempts.to_string(),
            " (3 failed attempts, the last at store 3: not the leader; \
             an earlier one at store 1: no response within 5s)"
        );
    }
}
