//! Checks that the client understands every error of the server: its table is the inverse of `respond.rs`.

use proto::{RegionId, StoreId};

use super::reported;
use crate::disk::NoSpace;
use crate::respond::{
    Protocol, RequestError, deadline_exceeded, failure, key_error, region_error, unknown_request,
};
use bytes::Bytes;
use proto::kvrpcpb::{self, CheckTxnStatusResponse, GetResponse, LockInfo, RawPutResponse};
use proto::metapb::{Peer, Region};
use rpc::failure::{Failure, KeyFailure, Outcome};
use storage::mvcc::{Lock, WriteKind};
use storage::{Abort, Error, KeyError, Locked, RegionError, Retryable};
use tinykv_client::Timestamp;
use tinykv_client::error::{Cause, Conflict};

fn key() -> Bytes {
    Bytes::from_static(b"k")
}

#[test]
fn every_region_error_has_its_failure_and_outcome() {
    let leader = Peer { id: 4, store_id: 5 };
    let regions = vec![Region { id: 3, ..Region::default() }];
    let cases = [
        (
            RegionError::NotLeader { region: RegionId::new(3), leader: Some(leader) },
            Failure::NotLeader { leader: Some(leader) },
            Outcome::NotDone,
        ),
        (
            RegionError::NotLeader { region: RegionId::new(3), leader: None },
            Failure::NotLeader { leader: None },
            Outcome::NotDone,
        ),
        (
            RegionError::NotFound { region: RegionId::new(3) },
            Failure::RegionNotFound,
            Outcome::NotDone,
        ),
        (
            RegionError::KeyNotInRegion {
                key: key(),
                region: RegionId::new(3),
                start: key(),
                end: key(),
            },
            Failure::KeyNotInRegion,
            Outcome::NotDone,
        ),
        (
            RegionError::EpochNotMatch { regions: regions.clone() },
            Failure::EpochNotMatch { regions },
            Outcome::NotDone,
        ),
        (RegionError::StaleCommand, Failure::StaleCommand, Outcome::Unknown),
        (
            RegionError::StoreNotMatch { asked: StoreId::new(1), actual: StoreId::new(2) },
            Failure::StoreNotMatch,
            Outcome::NotDone,
        ),
        (
            RegionError::Busy("too much"),
            Failure::Busy("the server is busy: too much".to_owned()),
            Outcome::NotDone,
        ),
    ];
    for (sent, expected, outcome) in cases {
        let failure = Failure::from_region_error(region_error(&sent));
        assert_eq!((&failure, failure.outcome()), (&expected, outcome), "{sent}");
    }
}

#[test]
fn every_key_error_has_its_failure() {
    let lock =
        Lock { primary: key(), ts: 7.into(), ttl: 9, kind: WriteKind::Put, ..Lock::default() };
    let info = LockInfo {
        primary_lock: key(),
        lock_version: 7,
        key: key(),
        lock_ttl: 9,
        ..LockInfo::default()
    };
    let conflict = storage::Conflict {
        start_ts: 1.into(),
        conflict_ts: 2.into(),
        key: key(),
        primary: Bytes::new(),
    };
    let expected =
        Conflict { started_at: Timestamp::new(1), committed_at: Timestamp::new(2), key: key() };
    let retryable = Retryable::RolledBack { start_ts: 1.into() };
    let abort = Abort::Committed { start_ts: 1.into(), commit_ts: 2.into() };
    let cases = [
        (KeyError::Locked(Locked { key: key(), lock }), KeyFailure::Locked(info)),
        (KeyError::Conflict(conflict), KeyFailure::Final(Cause::Conflict(Box::new(expected)))),
        (
            KeyError::Retryable(retryable.clone()),
            KeyFailure::Final(Cause::RolledBack(retryable.to_string())),
        ),
        (KeyError::Abort(abort.clone()), KeyFailure::Final(Cause::Rejected(abort.to_string()))),
    ];
    for (sent, expected) in cases {
        assert_eq!(KeyFailure::from_key_error(key_error(&sent)), expected, "{sent}");
    }
    let invalid = Error::Invalid("the key is empty".to_owned());
    let text = invalid.to_string();
    let rejected = reported::<GetResponse>(invalid)
        .expect("the response has an error field")
        .error
        .expect("the key error is set");
    assert_eq!(KeyFailure::from_key_error(*rejected), KeyFailure::Final(Cause::Rejected(text)));
}

#[test]
fn internal_errors_leave_the_outcome_unknown() {
    let corrupt = Error::Corrupt { record: "lock", reason: "short".to_owned() };
    let poisoned = Error::Engine(engine::Error::Poisoned { reason: "disk".into() });
    for error in [corrupt, poisoned] {
        let failure = Failure::from_status(
            &reported::<GetResponse>(error).expect_err("the response has no error field"),
        );
        assert_eq!(failure.outcome(), Outcome::Unknown, "{failure:?}");
    }
}

fn corrupt_block() -> tonic::Status {
    let error = engine::Error::Corrupt { path: "000012.sst".into(), reason: "checksum".to_owned() };
    reported::<GetResponse>(Error::Engine(error)).expect_err("the response has no error field")
}

/// The field is enough for this version, and the phrase is enough for the last release and for its stores.
#[test]
fn a_corrupt_block_has_both_its_field_and_its_phrase() {
    let sent = corrupt_block();
    let without_field = tonic::Status::new(sent.code(), sent.message());
    let without_phrase = tonic::Status::with_metadata(sent.code(), "no", sent.metadata().clone());
    for status in [without_field, without_phrase] {
        assert!(matches!(Failure::from_status(&status), Failure::CorruptBlock(_)), "{status}");
    }
}

#[test]
fn a_full_disk_has_both_its_field_and_its_phrase() {
    let error = || RequestError::from(NoSpace::AlmostFull("store 4".to_owned()));
    let raw: RawPutResponse = error().into_response(Protocol::Course).unwrap();
    assert!(raw.is_not_done && raw.is_disk_full);

    let response: GetResponse = error().into_response(Protocol::Course).unwrap();
    let sent = *response.error.unwrap();
    let without_field = kvrpcpb::KeyError { is_disk_full: false, ..sent.clone() };
    let without_phrase = kvrpcpb::KeyError { abort: "no".to_owned(), ..sent };
    for error in [without_field, without_phrase] {
        assert!(matches!(KeyFailure::from_key_error(error), KeyFailure::Final(Cause::DiskFull(_))));
    }
}

/// In a batch, only the status has another form.
#[test]
fn a_status_in_a_batch_has_the_same_failure() {
    let corrupt = Error::Corrupt { record: "lock", reason: "short".to_owned() };
    let sent = [
        reported::<GetResponse>(corrupt).expect_err("the response has no error field"),
        reported::<GetResponse>(Error::Engine(engine::Error::Poisoned { reason: "disk".into() }))
            .expect_err("the response has no error field"),
        reported::<CheckTxnStatusResponse>(Error::Invalid("no".to_owned()))
            .expect_err("the response has no error field"),
        corrupt_block(),
        unknown_request(),
        deadline_exceeded(std::time::Duration::from_secs(1)),
    ];
    let all = (0..=16).map(|code| tonic::Status::new(tonic::Code::from(code), "why"));
    for status in sent.into_iter().chain(all) {
        assert_eq!(
            Failure::from_batch(&failure(&status)),
            Failure::from_status(&status),
            "{status}"
        );
    }
}
