//! Maps errors to etcd's status codes.

use etcd_layer::Error;
use tinykv_client::error::Cause;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata with the cause of `UNAVAILABLE`. The message has to be etcd's.
const CAUSE: &str = "tinykv-cause";

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
pub(super) fn of_error(error: Error) -> Status {
    let mut status = Status::new(code(&error), error.to_string());
    if let Some(Ok(cause)) = error.hidden_cause().map(MetadataValue::try_from) {
        status.metadata_mut().insert(CAUSE, cause);
    }
    status
}

fn code(error: &Error) -> Code {
    match error {
        Error::EmptyKey
        | Error::KeyNotFound
        | Error::ValueProvided
        | Error::LeaseProvided
        | Error::TooManyOperations
        | Error::DuplicateKey
        | Error::InvalidSort
        | Error::RequestTooLarge => Code::InvalidArgument,
        Error::Compacted | Error::FutureRevision | Error::TtlTooLarge => Code::OutOfRange,
        Error::PermissionDenied => Code::PermissionDenied,
        Error::LeaseNotFound => Code::NotFound,
        Error::SessionExpired | Error::NotLeader | Error::NoLeader | Error::LeaderMissing => {
            Code::Unknown
        }
        Error::Unavailable(_) | Error::CutOff(_) | Error::Stalled(_) | Error::NoRevision(_) => {
            Code::Unavailable
        }
        Error::Contended(_) => Code::Aborted,
        Error::Busy | Error::Limit(_) => Code::ResourceExhausted,
        Error::Malformed(_) => Code::DataLoss,
        Error::Cluster(error) if *error.cause() == Cause::Corrupt => Code::DataLoss,
        Error::LeaseExists | Error::Cluster(_) => Code::FailedPrecondition,
    }
}

/// In its services for locks and elections, etcd has no code for a missing lease.
pub(super) fn of_candidate(status: Status) -> Status {
    if status.code() == Code::NotFound { Status::unknown(status.message()) } else { status }
}

/// The request was not executed.
pub(super) fn too_many_requests() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

pub(super) fn too_much() -> Status {
    Status::resource_exhausted(
        "tinykv: the request is too large for the free memory of the gateway",
    )
}

pub(super) fn stalled() -> Status {
    Status::deadline_exceeded("tinykv: the request has stopped arriving")
}

pub(super) fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}
