//! Translates the errors of the storage and the regions into those of the protocol: `errorpb` errors, the errors of
//! `kvrpcpb`, and gRPC status codes.
//!
//! Clients react to each kind of error differently, and some reactions are expensive:
//!
//! | error | response | reaction of TinySQL |
//! |---|---|---|
//! | the region cannot serve the request | `region_error` | updates its region cache, and tries again |
//! | the state of a key prevents the request | the error field of the response | resolves the lock, or fails the statement |
//! | the request is invalid | the error field; `INVALID_ARGUMENT` if the response has none | fails the statement |
//! | the disk failed | gRPC status `INTERNAL` | drops its cache of this store, and tries others |

mod errors;
mod request_error;

use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::KeyError;
use proto::{coprocessor as wire, errorpb, kvrpcpb, tikvpb};
use storage::{Locked, RegionError};
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

pub use self::errors::{key_error, lock_info, pessimistic_lock_info, region_error};
pub(crate) use self::request_error::{ErrorResponse, Protocol, RequestError};

/// Returns the error of an invalid request.
pub fn abort(text: &str) -> KeyError {
    KeyError { abort: text.to_owned(), ..KeyError::default() }
}

/// Adds the error details that TiKV's clients expect, and that the course's responses lack.
pub fn for_tikv(mut error: KeyError) -> KeyError {
    if let Some(conflict) = &mut error.conflict {
        conflict.conflict_commit_ts = conflict.conflict_ts;
    }
    if !error.retryable.is_empty() {
        // Some applications retry a transaction only if they find this word.
        error.retryable.insert_str(0, "TxnLockNotFound: ");
    }
    error
}

/// Returns the pair that reports a locked key in the result of a scan.
pub fn locked_pair(locked: &Locked) -> kvrpcpb::KvPair {
    let error = KeyError { locked: Some(lock_info(locked)), ..KeyError::default() };
    kvrpcpb::KvPair {
        error: Some(error.into()),
        key: locked.key.clone(),
        value: Bytes::new(),
        ..Default::default()
    }
}

/// Returns the response to a coprocessor request.
pub fn coprocessor_response(response: coprocessor::Response) -> wire::Response {
    wire::Response {
        data: response.data,
        locked: response.locked.as_ref().map(lock_info),
        other_error: response.other_error,
        ..wire::Response::default()
    }
}

/// A thread panicked before it finished the request.
pub fn thread_panicked(reason: &dyn std::error::Error) -> Status {
    Status::internal(reason.to_string())
}

/// The request needs a store of a cluster.
pub fn standalone() -> Status {
    Status::unimplemented("this node is standalone; it has no peers on other stores")
}

/// The limit on streams is reached.
pub fn too_many_streams() -> Status {
    not_done("there are too many streams; send unary requests, or raise limits.requests")
}

/// A batch exceeds the limit on requests.
pub fn too_many_requests(requests: usize, limit: usize) -> Status {
    Status::invalid_argument(format!("a batch of {requests} requests; the limit is {limit}"))
}

/// The two lists of a batch differ in length.
pub fn unmatched_ids(requests: usize, ids: usize) -> Status {
    Status::invalid_argument(format!("a batch of {requests} requests has {ids} ids"))
}

/// A batched request is empty, or of a type that this version does not know.
pub fn unknown_request() -> Status {
    Status::unimplemented("this store does not know the request type")
}

/// The deadline of the client has passed.
pub fn deadline_exceeded(waited: Duration) -> Status {
    Status::deadline_exceeded(format!("not done within {waited:?}"))
}

/// Converts a gRPC status to a failure in a batch.
pub fn failure(status: &Status) -> tikvpb::Failure {
    let code = u32::try_from(i32::from(status.code())).expect("codes are small");
    let is_corrupt = status.metadata().contains_key(proto::CORRUPT);
    tikvpb::Failure { code, message: status.message().to_owned(), is_corrupt }
}

/// Returns the status for a request that the raft thread has dropped.
pub(crate) fn overloaded() -> Status {
    Status::unavailable("the store is overloaded or stopping")
}

/// A record of a region cannot be decoded.
pub fn data_loss(error: &raftstore::Error) -> Status {
    Status::data_loss(error.to_string())
}

/// The limit on requests or on their bytes is reached. The store has not executed the request.
pub fn busy(why: &'static str) -> Box<errorpb::Error> {
    Box::new(region_error(&RegionError::Busy(why)))
}

/// The limit on the bytes of requests is reached. The store has not executed the request.
pub fn too_many_bytes() -> Status {
    not_done("too many bytes of requests are in progress; try again")
}

/// The request body has stalled, so the store has not executed the request.
pub fn stalled() -> Status {
    unexecuted(Code::DeadlineExceeded, "the request body timed out; send it again")
}

/// The limit on requests is reached. The store has not executed the request.
pub fn too_many_rpcs() -> Status {
    not_done("too many requests are in progress; try again")
}

/// The store has no room for the request, and has not executed it.
fn not_done(why: &'static str) -> Status {
    unexecuted(Code::ResourceExhausted, why)
}

/// Returns a status that says that the store has not executed the request. gRPC uses the same codes also for requests
/// that were executed, so the status carries a metadata flag.
fn unexecuted(code: Code, why: &'static str) -> Status {
    flagged(code, why, proto::NOT_DONE)
}

/// A read has met a corrupt block. Clients retry it, because another replica usually leads soon.
fn corrupt_block(text: String) -> Status {
    flagged(Code::Internal, text, proto::CORRUPT)
}

fn flagged(code: Code, text: impl Into<String>, key: &'static str) -> Status {
    let flag = (HeaderName::from_static(key), HeaderValue::from_static("1"));
    Status::with_metadata(code, text, MetadataMap::from_headers(HeaderMap::from_iter([flag])))
}

/// A store of another cluster, or without a cluster id, opened a stream.
pub fn wrong_cluster(own: u64) -> Status {
    Status::failed_precondition(format!("this store belongs to cluster {own}"))
}

/// A stream has a message for another store. Its sender must look up the address again.
pub fn wrong_store(own: u64) -> Status {
    Status::failed_precondition(format!("this is store {own}"))
}

/// The store rejected a snapshot.
pub fn snapshot_rejected(why: &str) -> Status {
    Status::aborted(format!("the snapshot was rejected: {why}"))
}

/// The sender of a snapshot stopped sending.
pub fn snapshot_timeout(waited: Duration) -> Status {
    Status::deadline_exceeded(format!("no chunk of the snapshot arrived for {waited:?}"))
}

#[cfg(test)]
mod tests {
    use proto::RegionId;
    use proto::StoreId;
    use proto::kvrpcpb::{
        CheckTxnStatusResponse, Deadlock, GetResponse, LockInfo, RawGetResponse, WaitForEntry,
        WriteConflict,
    };
    use proto::metapb::{Peer, Region};
    use storage::mvcc::{Lock, WriteKind};
    use storage::{Abort, Conflict, Error, KeyError as Ours, Retryable};

    use super::*;
    use crate::tests::reported;

    fn key() -> Bytes {
        Bytes::from_static(b"k")
    }

    #[test]
    fn a_client_with_an_old_epoch_gets_no_raw_boundary() {
        let listed = |end_key: Bytes| {
            let regions = vec![Region::default(), Region { end_key, ..Region::default() }];
            let error = region_error(&RegionError::EpochNotMatch { regions });
            error.epoch_not_match.unwrap().current_regions.len()
        };
        assert_eq!(listed(codec::boundary::at(b"k").into()), 2);
        assert_eq!(listed(key()), 0);
    }

    /// Every region error sets its own field, and no other one.
    #[test]
    fn region_errors_have_their_fields() {
        let peer = Peer { id: 4, store_id: 5 };
        let region = Region { id: 3, ..Region::default() };
        let empty = errorpb::Error::default();
        let cases = [
            (
                RegionError::NotLeader { region: RegionId::new(3), leader: Some(peer) },
                errorpb::Error {
                    not_leader: Some(errorpb::NotLeader { region_id: 3, leader: Some(peer) }),
                    ..empty.clone()
                },
            ),
            (
                RegionError::NotFound { region: RegionId::new(3) },
                errorpb::Error {
                    region_not_found: Some(errorpb::RegionNotFound { region_id: 3 }),
                    ..empty.clone()
                },
            ),
            (
                RegionError::KeyNotInRegion {
                    key: key(),
                    region: RegionId::new(3),
                    start: key(),
                    end: key(),
                },
                errorpb::Error {
                    key_not_in_region: Some(errorpb::KeyNotInRegion {
                        key: key(),
                        region_id: 3,
                        start_key: key(),
                        end_key: key(),
                    }),
                    ..empty.clone()
                },
            ),
            (
                RegionError::EpochNotMatch { regions: vec![region.clone()] },
                errorpb::Error {
                    epoch_not_match: Some(errorpb::EpochNotMatch { current_regions: vec![region] }),
                    ..empty.clone()
                },
            ),
            (
                RegionError::StaleCommand,
                errorpb::Error { stale_command: Some(errorpb::StaleCommand {}), ..empty.clone() },
            ),
            (
                RegionError::StoreNotMatch { asked: StoreId::new(1), actual: StoreId::new(2) },
                errorpb::Error {
                    store_not_match: Some(errorpb::StoreNotMatch {
                        request_store_id: 1,
                        actual_store_id: 2,
                    }),
                    ..empty.clone()
                },
            ),
            (RegionError::Busy("too much"), empty),
        ];
        for (ours, fields) in cases {
            let message = ours.to_string();
            assert!(!message.is_empty());
            let expected = errorpb::Error { message, ..fields };
            assert_eq!(region_error(&ours), expected);
            let expected =
                GetResponse { region_error: Some(expected.into()), ..Default::default() };
            assert_eq!(reported::<GetResponse>(ours).unwrap(), expected);
        }
    }

    #[test]
    fn permanent_admin_rejection_is_not_a_region_error() {
        let admin = |error| reported::<RawGetResponse>(RequestError::of_admin(error)).unwrap();
        let never = admin(RegionError::Rejected("no such peer"));
        assert_eq!((never.region_error, never.error.as_str()), (None, "no such peer"));
        let later = admin(RegionError::Busy("a change"));
        assert_eq!((later.region_error, later.error.as_str()), (Some(busy("a change")), ""));
    }

    #[test]
    fn key_errors_have_their_fields() {
        let lock =
            Lock { primary: key(), ts: 7.into(), ttl: 9, kind: WriteKind::Put, ..Lock::default() };
        let info = LockInfo {
            primary_lock: key(),
            lock_version: 7,
            key: key(),
            lock_ttl: 9,
            ..LockInfo::default()
        };
        let wait_chain = vec![
            WaitForEntry { txn: 1, wait_for_txn: 2, key: Bytes::new() },
            WaitForEntry { txn: 2, wait_for_txn: 1, key: key() },
        ];
        let deadlock = Deadlock { lock_ts: 1, lock_key: key(), deadlock_key_hash: 0, wait_chain };
        let empty = KeyError::default();
        let cases = [
            (
                Ours::Locked(Locked { key: key(), lock }),
                KeyError { locked: Some(info), ..empty.clone() },
            ),
            (
                Ours::Conflict(Conflict {
                    start_ts: 1.into(),
                    conflict_ts: 2.into(),
                    key: key(),
                    primary: key(),
                }),
                KeyError {
                    conflict: Some(WriteConflict {
                        start_ts: 1,
                        conflict_ts: 2,
                        key: key(),
                        primary: key(),
                        conflict_commit_ts: 0,
                    }),
                    ..empty.clone()
                },
            ),
            (
                Ours::Deadlock {
                    start_ts: 2.into(),
                    holder_ts: 1.into(),
                    key: key(),
                    cycle: vec![1.into(), 2.into()],
                },
                KeyError { deadlock: Some(deadlock), ..empty.clone() },
            ),
            (
                Ours::Retryable(Retryable::RolledBack { start_ts: 1.into() }),
                KeyError {
                    retryable: "the transaction that started at 1 was rolled back".to_owned(),
                    ..empty.clone()
                },
            ),
            (
                Ours::Abort(Abort::Committed { start_ts: 1.into(), commit_ts: 2.into() }),
                KeyError {
                    abort: "the transaction that started at 1 is committed at 2".to_owned(),
                    ..empty
                },
            ),
        ];
        for (ours, expected) in cases {
            assert_eq!(key_error(&ours), expected);
            let expected = GetResponse { error: Some(expected.into()), ..Default::default() };
            assert_eq!(reported::<GetResponse>(Error::from(ours)).unwrap(), expected);
        }
    }

    #[test]
    fn invalid_requests_get_error_fields_and_broken_stores_a_status() {
        let errors: [fn() -> Error; 2] =
            [|| Error::Invalid("the key is empty".to_owned()), || Error::TooLarge { limit: 3 }];
        for error in errors {
            let text = error().to_string();
            assert_eq!(reported::<RawGetResponse>(error()).unwrap().error, text);
            assert_eq!(
                reported::<GetResponse>(error()).unwrap().error,
                Some(Box::new(abort(&text)))
            );
            let status = reported::<CheckTxnStatusResponse>(error()).unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
        }
        let corrupt = Error::Corrupt { record: "lock", reason: "short".to_owned() };
        assert_eq!(reported::<GetResponse>(corrupt).unwrap_err().code(), Code::DataLoss);
        let engine = engine::Error::Poisoned { reason: "disk".into() };
        assert_eq!(
            reported::<GetResponse>(Error::Engine(engine)).unwrap_err().code(),
            Code::Internal
        );
    }

    #[test]
    fn coprocessor_responses_have_their_fields() {
        let lock =
            Lock { primary: key(), ts: 7.into(), ttl: 9, kind: WriteKind::Put, ..Lock::default() };
        let info = LockInfo {
            primary_lock: key(),
            lock_version: 7,
            key: key(),
            lock_ttl: 9,
            ..LockInfo::default()
        };
        let response = coprocessor::Response {
            data: key(),
            locked: Some(Locked { key: key(), lock }),
            other_error: "why".to_owned(),
            split_key: None,
        };
        let expected = wire::Response {
            data: key(),
            locked: Some(info),
            other_error: "why".to_owned(),
            ..wire::Response::default()
        };
        assert_eq!(coprocessor_response(response), expected);
        let busy = reported::<wire::Response>(RegionError::Busy("too much")).unwrap();
        assert!(busy.region_error.is_some() && busy.other_error.is_empty());
        let fields = reported::<wire::Response>(Error::Invalid("no".to_owned())).unwrap();
        assert_eq!(fields.other_error, "invalid request: no");
        let corrupt = Error::Corrupt { record: "lock", reason: "short".to_owned() };
        assert_eq!(reported::<wire::Response>(corrupt).unwrap_err().code(), Code::DataLoss);
    }
}
