//! Error classification: what each failure of an attempt says about the request, and what the client does.
//!
//! A store reports failures in its responses. This file decodes what `respond.rs` of the server encodes.
//!
//! | failure | executed? | update of the caches | backoff |
//! |---|---|---|---|
//! | `not_leader`, with the leader | no | sets the leader | 1 to 10 ms |
//! | `not_leader`, without | no | selects the next peer | 2 to 500 ms |
//! | `region_not_found` | no | looks the region up again | 2 to 500 ms |
//! | `key_not_in_region` | no | looks the region up again | 2 to 500 ms |
//! | `epoch_not_match`, with regions | no | inserts the regions that are newer | 2 to 500 ms |
//! | `epoch_not_match`, without | no | looks the region up again | 2 to 500 ms |
//! | `stale_command`, or for a commit the status `ABORTED` | **unknown** | none | 2 to 500 ms |
//! | `store_not_match` | no | reconnects | 20 ms to 2 s |
//! | `is_overloaded` | no | none | 20 to 500 ms |
//! | a region error with only a message: busy | no | none | 2 to 500 ms |
//! | a status marked [`NOT_DONE`](proto::NOT_DONE): the store has no memory for the request | no | none | 2 to 500 ms |
//! | connection refused, or no address while the scheduler is unreachable | no | reconnects, selects the next peer | 20 ms to 2 s |
//! | broken connection, timeout, or a status for an internal error | **unknown** | reconnects, selects the next peer | 20 ms to 2 s |
//! | a status marked [`CORRUPT`](proto::CORRUPT): the store has a corrupt block | **unknown** | reconnects, selects the next peer | 20 ms to 2 s |
//! | the scheduler does not know the region or the store | no | looks the region up again | 20 ms to 1 s |
//! | a status for an invalid request | no | none | no further attempt |
//! | a status for a corrupt record | **unknown** | none | no further attempt |
//!
//! The outcome is *unknown* if the store could have executed the request, or could still execute it. If the
//! connection broke, the request may have arrived. A status code alone proves nothing: HTTP/2 itself uses
//! `RESOURCE_EXHAUSTED`, also for requests that have arrived.
//!
//! Errors about a *key* are not in this table, because the attempt succeeded: see [`KeyFailure`].

use std::iter::successors;
use std::time::Duration;

use proto::errorpb;
use proto::kvrpcpb::{KeyError, LockInfo};
use proto::metapb::{Peer, Region};
use proto::tikvpb;
use tonic::{Code, ConnectError, Status};

use crate::backoff::Reason;
use crate::dial::{DialError, with_sources};
use crate::error::{Cause, Conflict};
use crate::last_release;
use proto::Timestamp;

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Failure {
    /// The peer is not the leader of the region.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if the peer knows it.
        leader: Option<Peer>,
    },
    /// The store has no peer of the region.
    #[error("the store has no peer of the region")]
    RegionNotFound,
    /// The key is outside the region.
    #[error("the key is not in the region")]
    KeyNotInRegion,
    /// The epoch of the region has changed.
    #[error("the region has changed")]
    EpochNotMatch {
        /// The regions that now cover the range, if the store knows them.
        regions: Vec<Region>,
    },
    /// The store does not know the outcome of the command.
    #[error("the outcome of the command is unknown")]
    StaleCommand,
    /// Another store uses this address.
    #[error("the request reached the wrong store")]
    StoreNotMatch,
    /// The store works, but gets more writes than it can take.
    #[error("the store cannot keep up with the writes")]
    Overloaded,
    /// The limit on requests is reached.
    #[error("{0}")]
    Busy(String),
    /// The client could not connect to the store, and has not sent the request.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The client sent the request, and received no response.
    #[error("{0}")]
    NoResponse(String),
    /// The store has a corrupt block. Another replica will usually lead soon.
    #[error("{0}")]
    CorruptBlock(String),
    /// The scheduler does not know the region or the store.
    #[error("{0}")]
    NotLocated(String),
    /// The request is invalid.
    #[error("{0}")]
    Rejected(String),
    /// The store cannot read a record that the request needs.
    #[error("{0}")]
    Corrupt(String),
}

/// What is known about a request after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The store has not executed it, and will not.
    NotDone,
    /// The store may have executed it, or may still execute it.
    Unknown,
}

/// How a failure changes the caches.
#[derive(Clone, Debug, PartialEq)]
pub enum CacheUpdate {
    /// The caches do not change.
    Nothing,
    /// This peer is the leader of the region.
    Leader(Peer),
    /// The next request goes to another peer of the region.
    NextPeer,
    /// The cached region is outdated. The scheduler has the current one.
    ForgetRegion,
    /// These regions are current.
    Regions(Vec<Region>),
    /// The store has another address.
    ForgetStore,
    /// The store does not respond. It may have another address, and the region may have another leader.
    ForgetStoreAndNextPeer,
}

impl From<DialError> for Failure {
    fn from(error: DialError) -> Self {
        Failure::Unreachable(error.to_string())
    }
}

impl Failure {
    /// Returns the failure for the `region_error` of a response.
    pub fn from_region_error(error: errorpb::Error) -> Self {
        if let Some(not_leader) = error.not_leader {
            return Failure::NotLeader { leader: not_leader.leader.filter(|peer| peer.id != 0) };
        }
        if let Some(epoch_not_match) = error.epoch_not_match {
            return Failure::EpochNotMatch { regions: epoch_not_match.current_regions };
        }
        if error.region_not_found.is_some() {
            return Failure::RegionNotFound;
        }
        if error.key_not_in_region.is_some() {
            return Failure::KeyNotInRegion;
        }
        if error.stale_command.is_some() {
            return Failure::StaleCommand;
        }
        if error.store_not_match.is_some() {
            return Failure::StoreNotMatch;
        }
        if error.is_overloaded {
            return Failure::Overloaded;
        }
        Failure::Busy(error.message)
    }

    /// Returns the failure for a gRPC status.
    pub fn from_status(status: &Status) -> Self {
        let text = match std::error::Error::source(status) {
            Some(source) => format!("{}: {}", status.message(), with_sources(source)),
            None => status.message().to_owned(),
        };
        if was_not_sent(status) {
            return Failure::Unreachable(text);
        }
        if is_marked_not_done(status) {
            return Failure::Busy(text);
        }
        if status.metadata().contains_key(proto::CORRUPT) || last_release::says_corrupt(&text) {
            return Failure::CorruptBlock(text);
        }
        match status.code() {
            // Internal errors, broken connections, and codes that gRPC itself uses if it knows no better one.
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::ResourceExhausted
            | Code::Ok => Failure::NoResponse(text),
            Code::Aborted => Failure::StaleCommand,
            Code::DataLoss => Failure::Corrupt(text),
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Unauthenticated => Failure::Rejected(text),
        }
    }

    /// Returns the failure for a gRPC status that was encoded in a batch response.
    pub fn from_batch(failure: &tikvpb::Failure) -> Self {
        if failure.is_corrupt {
            return Failure::CorruptBlock(failure.message.clone());
        }
        let code = i32::try_from(failure.code).map_or(Code::Unknown, Code::from);
        Failure::from_status(&Status::new(code, failure.message.clone()))
    }

    /// Returns the failure for an attempt that timed out.
    pub fn from_timeout(waited: Duration) -> Self {
        Failure::NoResponse(format!("no response within {waited:?}"))
    }

    /// Returns what is known about the request.
    pub fn outcome(&self) -> Outcome {
        match self {
            Failure::StaleCommand
            | Failure::NoResponse(_)
            | Failure::CorruptBlock(_)
            | Failure::Corrupt(_) => Outcome::Unknown,
            Failure::NotLeader { .. }
            | Failure::RegionNotFound
            | Failure::KeyNotInRegion
            | Failure::EpochNotMatch { .. }
            | Failure::StoreNotMatch
            | Failure::Overloaded
            | Failure::Busy(_)
            | Failure::Unreachable(_)
            | Failure::NotLocated(_)
            | Failure::Rejected(_) => Outcome::NotDone,
        }
    }

    /// Returns how the failure changes the caches.
    pub fn cache_update(&self) -> CacheUpdate {
        match self {
            Failure::NotLeader { leader: Some(leader) } => CacheUpdate::Leader(*leader),
            Failure::NotLeader { leader: None } => CacheUpdate::NextPeer,
            Failure::EpochNotMatch { regions } if !regions.is_empty() => {
                CacheUpdate::Regions(regions.clone())
            }
            Failure::RegionNotFound
            | Failure::KeyNotInRegion
            | Failure::EpochNotMatch { .. }
            | Failure::NotLocated(_) => CacheUpdate::ForgetRegion,
            Failure::StoreNotMatch => CacheUpdate::ForgetStore,
            Failure::Unreachable(_) | Failure::NoResponse(_) | Failure::CorruptBlock(_) => {
                CacheUpdate::ForgetStoreAndNextPeer
            }
            Failure::StaleCommand
            | Failure::Overloaded
            | Failure::Busy(_)
            | Failure::Rejected(_)
            | Failure::Corrupt(_) => CacheUpdate::Nothing,
        }
    }

    /// Returns the backoff reason, or `None` if the request must not be retried.
    pub fn pause(&self) -> Option<Reason> {
        match self {
            Failure::NotLeader { leader: Some(_) } => Some(Reason::Moved),
            Failure::NotLeader { leader: None }
            | Failure::RegionNotFound
            | Failure::KeyNotInRegion
            | Failure::EpochNotMatch { .. }
            | Failure::StaleCommand
            | Failure::Busy(_) => Some(Reason::Region),
            Failure::StoreNotMatch
            | Failure::Unreachable(_)
            | Failure::NoResponse(_)
            | Failure::CorruptBlock(_) => Some(Reason::Store),
            Failure::Overloaded => Some(Reason::Overload),
            Failure::NotLocated(_) => Some(Reason::Scheduler),
            Failure::Rejected(_) | Failure::Corrupt(_) => None,
        }
    }
}

/// Fails if a response has a region error.
pub fn check_region_error(error: Option<Box<errorpb::Error>>) -> Result<(), Failure> {
    error.map_or(Ok(()), |error| Err(Failure::from_region_error(*error)))
}

/// Fails if the error of a write, which has this text, is that a disk is almost full.
pub fn check_space(text: &str, is_disk_full: bool) -> Result<(), Cause> {
    if is_disk_full || last_release::says_disk_full(text) {
        return Err(Cause::DiskFull(text.to_owned()));
    }
    Ok(())
}

/// Returns whether the client could not connect, so that it has sent nothing.
fn was_not_sent(status: &Status) -> bool {
    let mut sources = successors(std::error::Error::source(status), |&error| error.source());
    sources.any(<dyn std::error::Error>::is::<ConnectError>)
}

/// Returns whether the store itself says that it has not executed the request.
pub(crate) fn is_marked_not_done(status: &Status) -> bool {
    status.metadata().contains_key(proto::NOT_DONE)
}

/// A key error: why a request that the store executed has failed.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyFailure {
    /// Another transaction has locked the key. The client resolves the lock, and tries again.
    Locked(LockInfo),
    /// Another attempt would fail as well.
    Final(Cause),
}

impl KeyFailure {
    /// Returns the failure for the error of a response.
    pub fn from_key_error(error: KeyError) -> Self {
        if let Some(lock) = error.locked {
            return KeyFailure::Locked(lock);
        }
        if let Some(conflict) = error.conflict {
            return KeyFailure::Final(Cause::Conflict(Box::new(Conflict {
                started_at: Timestamp::new(conflict.start_ts),
                committed_at: Timestamp::new(conflict.conflict_ts),
                key: conflict.key,
            })));
        }
        if let Some(deadlock) = error.deadlock {
            // The victim is the sender of the request, which fills in its timestamp.
            let victim = Timestamp::default();
            let holder = Timestamp::new(deadlock.lock_ts);
            return KeyFailure::Final(Cause::Deadlock { victim, holder, key: deadlock.lock_key });
        }
        if error.primary_mismatch.is_some() {
            return KeyFailure::Final(Cause::Rejected(
                "a lock names a wrong primary key".to_owned(),
            ));
        }
        if !error.retryable.is_empty() {
            return KeyFailure::Final(Cause::RolledBack(error.retryable));
        }
        if let Err(cause) = check_space(&error.abort, error.is_disk_full) {
            return KeyFailure::Final(cause);
        }
        if !error.abort.is_empty() {
            return KeyFailure::Final(Cause::Rejected(error.abort));
        }
        KeyFailure::Final(Cause::Malformed("an empty key error".to_owned()))
    }
}

/// Returns the locks that blocked a request. Fails if there is any other error.
pub fn locks_of(errors: Vec<KeyError>) -> Result<Vec<LockInfo>, Cause> {
    let lock = |error| match KeyFailure::from_key_error(error) {
        KeyFailure::Locked(lock) => Ok(lock),
        KeyFailure::Final(cause) => Err(cause),
    };
    errors.into_iter().map(lock).collect()
}

/// Checks the response to a request that no lock can block.
pub fn check_key_error(error: Option<Box<KeyError>>) -> Result<(), Cause> {
    match error.map(|error| KeyFailure::from_key_error(*error)) {
        None => Ok(()),
        Some(KeyFailure::Locked(lock)) => {
            Err(Cause::Malformed(format!("an unexpected lock of {}", lock.lock_version)))
        }
        Some(KeyFailure::Final(cause)) => Err(cause),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Peer = Peer { id: 4, store_id: 5 };

    /// Checks the table at the top of this file row by row.
    #[test]
    fn each_failure_has_its_outcome_cache_update_and_pause() {
        use Outcome::{NotDone, Unknown};
        let why = || "why".to_owned();
        let regions = vec![Region { id: 3, ..Region::default() }];
        let elsewhere = CacheUpdate::ForgetStoreAndNextPeer;
        let cases = [
            (
                Failure::NotLeader { leader: Some(PEER) },
                (NotDone, CacheUpdate::Leader(PEER), Some(Reason::Moved)),
            ),
            (
                Failure::NotLeader { leader: None },
                (NotDone, CacheUpdate::NextPeer, Some(Reason::Region)),
            ),
            (Failure::RegionNotFound, (NotDone, CacheUpdate::ForgetRegion, Some(Reason::Region))),
            (Failure::KeyNotInRegion, (NotDone, CacheUpdate::ForgetRegion, Some(Reason::Region))),
            (
                Failure::EpochNotMatch { regions: regions.clone() },
                (NotDone, CacheUpdate::Regions(regions), Some(Reason::Region)),
            ),
            (
                Failure::EpochNotMatch { regions: Vec::new() },
                (NotDone, CacheUpdate::ForgetRegion, Some(Reason::Region)),
            ),
            (Failure::StaleCommand, (Unknown, CacheUpdate::Nothing, Some(Reason::Region))),
            (Failure::StoreNotMatch, (NotDone, CacheUpdate::ForgetStore, Some(Reason::Store))),
            (Failure::Overloaded, (NotDone, CacheUpdate::Nothing, Some(Reason::Overload))),
            (Failure::Busy(why()), (NotDone, CacheUpdate::Nothing, Some(Reason::Region))),
            (Failure::Unreachable(why()), (NotDone, elsewhere.clone(), Some(Reason::Store))),
            (Failure::CorruptBlock(why()), (Unknown, elsewhere.clone(), Some(Reason::Store))),
            (Failure::NoResponse(why()), (Unknown, elsewhere, Some(Reason::Store))),
            (
                Failure::NotLocated(why()),
                (NotDone, CacheUpdate::ForgetRegion, Some(Reason::Scheduler)),
            ),
            (Failure::Corrupt(why()), (Unknown, CacheUpdate::Nothing, None)),
            (Failure::Rejected(why()), (NotDone, CacheUpdate::Nothing, None)),
        ];
        for (failure, expected) in cases {
            let reaction = (failure.outcome(), failure.cache_update(), failure.pause());
            assert_eq!(reaction, expected, "{failure:?}");
        }
    }

    #[test]
    fn every_status_is_retried_or_rejected() {
        let rejected = [3, 5, 6, 7, 9, 11, 12, 16];
        for code in 0..=16 {
            let failure = Failure::from_status(&Status::new(Code::from(code), "why"));
            let kind: fn(String) -> Failure = if Code::from(code) == Code::Aborted {
                |_| Failure::StaleCommand
            } else if Code::from(code) == Code::DataLoss {
                Failure::Corrupt
            } else if rejected.contains(&code) {
                Failure::Rejected
            } else {
                Failure::NoResponse
            };
            let expected = kind("why".to_owned());
            assert_eq!(failure, expected, "{:?}", Code::from(code));
        }
        let mut status = Status::resource_exhausted("why");
        status.metadata_mut().insert(proto::NOT_DONE, "1".parse().unwrap());
        assert_eq!(Failure::from_status(&status), Failure::Busy("why".to_owned()));
        let rejected = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let status = Status::from_error(Box::new(ConnectError(Box::new(rejected))));
        let failure = Failure::from_status(&status);
        assert!(matches!(failure, Failure::Unreachable(_)), "{failure:?}");
    }
}
