//! Converts errors to gRPC statuses and to the errors of `schedulerpb`.
//!
//! TinySQL's client does not read the header of a response, so a failed request must return a gRPC status. Stores
//! look for four errors in the header; these are returned there, as in Go TinyKV. A client that reads
//! `mismatch cluster id` in any error stops its process. So only a request for another cluster gets this text.

use std::sync::Arc;

use prost::Message;
use proto::schedulerpb::{self, ErrorType, RequestHeader, ResponseHeader};
use server_common::limiter::Permit;
use tonic::{Code, Status};

use crate::error::Error;
use crate::state::State;
use crate::time::tso::TsoError;

/// The result of a request.
pub type RpcResult<T> = Result<tonic::Response<T>, Status>;

/// Checks that the request is for this cluster, and that this scheduler is the leader.
pub fn check(state: &State, header: Option<&RequestHeader>) -> Result<(), Status> {
    state.check_leader()?;
    let Some(header) = header else {
        return Err(Status::invalid_argument("the request has no header"));
    };
    let need = state.cluster_id;
    let got = header.cluster_id;
    if need != got {
        let text = format!("mismatch cluster id, need {need} but got {got}");
        let mut status = Status::failed_precondition(text);
        status.metadata_mut().insert(proto::OTHER_CLUSTER, 1.into());
        return Err(status);
    }
    Ok(())
}

/// Returns a header with the error, if stores look for this error in the header. Otherwise returns a gRPC
/// status.
pub fn rejected(state: &State, error: Error) -> Result<Option<ResponseHeader>, Status> {
    let kind = match error {
        Error::NotBootstrapped => ErrorType::NotBootstrapped,
        Error::AlreadyBootstrapped => ErrorType::AlreadyBootstrapped,
        Error::StoreTombstone(_) => ErrorType::StoreTombstone,
        Error::StoreOutdated(_) => ErrorType::StoreOutdated,
        Error::StoreNotFound(_)
        | Error::RegionNotFound(_)
        | Error::Stale { .. }
        | Error::Invalid(_)
        | Error::NotLeader
        | Error::Metadata(_)
        | Error::MetadataDamaged
        | Error::Engine(_) => return Err(error.into()),
    };
    Ok(header(state, kind, error.to_string()))
}

/// Returns a header with an error.
#[expect(clippy::unnecessary_wraps, reason = "a response has it as an option")]
pub fn header(state: &State, kind: ErrorType, message: String) -> Option<ResponseHeader> {
    let error = schedulerpb::Error { r#type: kind.into(), message };
    Some(ResponseHeader { cluster_id: state.cluster_id, error: Some(error) })
}

/// Returns the status for a request beyond the limit. The request was not executed.
pub fn too_many_rpcs() -> Status {
    Status::resource_exhausted("too many requests are in progress; try again")
}

/// Returns the status for a stream beyond the limit.
pub fn too_many_streams() -> Status {
    Status::resource_exhausted("too many streams are open; try again")
}

/// Returns the status for a request beyond the limit of bytes. The request was not executed.
pub fn too_much() -> Status {
    Status::resource_exhausted("too many bytes of requests are in progress; try again")
}

/// Returns the status for a request whose body has stalled. The request was not executed.
pub fn stalled() -> Status {
    Status::deadline_exceeded("the request body timed out; send it again")
}

/// Returns a response to a read that counts against the limit on memory, or an error beyond the limit.
pub fn counted<T: Message>(permit: Option<Arc<Permit>>, response: T) -> RpcResult<T> {
    if permit.is_none_or(|permit| permit.acquire_bytes(response.encoded_len())) {
        return Ok(tonic::Response::new(response));
    }
    let text = "too many bytes of responses wait for clients; try again, or read less at a time";
    Err(Status::resource_exhausted(text))
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        let code = match error {
            Error::NotBootstrapped
            | Error::AlreadyBootstrapped
            | Error::StoreTombstone(_)
            | Error::StoreOutdated(_) => Code::FailedPrecondition,
            Error::StoreNotFound(_) | Error::RegionNotFound(_) => Code::NotFound,
            Error::Stale { .. } => Code::Aborted,
            Error::Invalid(_) => Code::InvalidArgument,
            // The client then searches for the leader.
            Error::NotLeader | Error::Metadata(_) | Error::MetadataDamaged => Code::Unavailable,
            Error::Engine(_) => Code::Internal,
        };
        Status::new(code, error.to_string())
    }
}

impl From<TsoError> for Status {
    fn from(error: TsoError) -> Status {
        let code = match error {
            TsoError::Zero | TsoError::TooMany => Code::InvalidArgument,
            TsoError::Closed | TsoError::Exhausted => Code::Unavailable,
            TsoError::TooFast => Code::ResourceExhausted,
        };
        Status::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use proto::StoreId;

    use super::*;

    #[test]
    fn not_leader_has_the_code_and_text_that_tinysql_expects() {
        let not_leader = Status::from(Error::NotLeader);
        assert_eq!((not_leader.code(), not_leader.message()), (Code::Unavailable, "not leader"));
    }

    #[test]
    fn only_a_wrong_cluster_id_stops_a_client() {
        let errors = [
            Error::NotBootstrapped,
            Error::AlreadyBootstrapped,
            Error::StoreNotFound(StoreId::new(1)),
            Error::StoreTombstone(StoreId::new(1)),
            Error::RegionNotFound(None),
            Error::NotLeader,
            Error::Invalid("5 is another cluster".to_owned()),
        ];
        for error in errors {
            let status = Status::from(error);
            assert!(!status.message().contains("mismatch cluster id"), "{status}");
        }
    }
}
