//! Puts the error of a request into the matching field of its response.

use proto::kvrpcpb::{KeyError, KvPair};
use proto::{errorpb, kvrpcpb, tikvpb, tinykvext};
use storage::{Error, RegionError};
use tonic::{Code, Status};

use super::{abort, corrupt_block, for_tikv, key_error, region_error};
use crate::disk::NoSpace;

/// The service at which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// `tinykvpb.TinyKv`, and our extension of it.
    Course,
    /// `tikvpb.Tikv`.
    Tikv,
}

/// Why a handler has no result.
#[derive(Debug)]
pub(crate) enum RequestError {
    /// The storage or the region reports an error.
    Storage(Error),
    /// The store gets more writes than it can take.
    Overloaded,
    /// The client gets this text, and must not send the request again.
    Rejected(String),
    /// The same, because a disk is almost full.
    DiskFull(String),
    /// The same, but the write may have been applied.
    Undetermined(String),
    /// The request ends without a response.
    Status(Status),
}

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        RequestError::Storage(error)
    }
}

impl From<RegionError> for RequestError {
    fn from(error: RegionError) -> Self {
        RequestError::Storage(error.into())
    }
}

impl From<NoSpace> for RequestError {
    fn from(error: NoSpace) -> Self {
        match error {
            NoSpace::AlmostFull(_) => RequestError::DiskFull(error.to_string()),
            NoSpace::LeaderFull => RegionError::Busy("the disk of the leader is full").into(),
        }
    }
}

impl From<Status> for RequestError {
    fn from(status: Status) -> Self {
        RequestError::Status(status)
    }
}

impl RequestError {
    /// Returns the error of an admin command. A command that a region will always reject gets no region error, so
    /// that clients do not try again.
    pub(crate) fn of_admin(error: RegionError) -> Self {
        if let RegionError::Rejected(why) = error {
            return RequestError::Rejected(why.to_owned());
        }
        error.into()
    }

    /// Returns the error of a request that commits a transaction. TiKV's clients retry it after a region error and
    /// after a status. But if they give up, only a status tells them that the transaction may have committed.
    pub(crate) fn of_commit(error: Error) -> Self {
        if matches!(&error, Error::Region(region) if region.is_undetermined()) {
            return Status::aborted(error.to_string()).into();
        }
        error.into()
    }

    /// Returns whether the store has failed. That is not the case with a conflict, a stale route or a mistake of the client.
    pub(crate) fn is_failure(&self) -> bool {
        match self {
            RequestError::Storage(Error::Region(error)) => {
                error.is_undetermined() || matches!(**error, RegionError::Busy(_))
            }
            RequestError::Storage(Error::Corrupt { .. } | Error::Engine(_))
            | RequestError::Overloaded
            | RequestError::Undetermined(_) => true,
            RequestError::Status(status) => status.code() != Code::InvalidArgument,
            RequestError::Storage(Error::Key(_) | Error::Invalid(_) | Error::TooLarge { .. })
            | RequestError::Rejected(_)
            | RequestError::DiskFull(_) => false,
        }
    }

    /// Turns an unknown outcome into a text, the only form after which TiKV's clients do not send a raw write again.
    pub(crate) fn without_retry(self) -> Self {
        let why = match &self {
            RequestError::Storage(error) if error.is_undetermined() => error.to_string(),
            RequestError::Status(status) => status.message().to_owned(),
            RequestError::Storage(_)
            | RequestError::Overloaded
            | RequestError::Rejected(_)
            | RequestError::DiskFull(_)
            | RequestError::Undetermined(_) => return self,
        };
        RequestError::Undetermined(format!("outcome unknown: {why}; read the key to find out"))
    }

    /// Returns the response that reports the error, or a status if the response has no field for it.
    pub(crate) fn into_response<R: ErrorResponse>(self, protocol: Protocol) -> Result<R, Status> {
        let error = match self {
            RequestError::Storage(error) => error,
            RequestError::Overloaded => {
                let busy = RegionError::Busy("the store cannot keep up with the writes");
                let error = errorpb::Error { is_overloaded: true, ..region_error(&busy) };
                return Ok(R::with_region_error(error.into()));
            }
            RequestError::Rejected(text) => return R::with_error(abort(&text), text),
            RequestError::DiskFull(text) => {
                return R::with_error(KeyError { is_disk_full: true, ..abort(&text) }, text);
            }
            RequestError::Undetermined(text) => return R::undetermined(text),
            RequestError::Status(status) => return Err(status),
        };
        let text = error.to_string();
        match (&error, protocol) {
            (Error::Region(error), _) => Ok(R::with_region_error(region_error(error).into())),
            (Error::Key(key), Protocol::Course) => R::with_error(key_error(key), text),
            (Error::Key(key), Protocol::Tikv) => R::with_error(for_tikv(key_error(key)), text),
            (Error::Invalid(_) | Error::TooLarge { .. }, _) => R::with_error(abort(&text), text),
            (Error::Corrupt { .. }, _) => Err(Status::data_loss(text)),
            (Error::Engine(error), _) if error.is_corrupt() => Err(corrupt_block(text)),
            (Error::Engine(_), _) => Err(Status::internal(text)),
        }
    }
}

/// A response that can report an error.
pub(crate) trait ErrorResponse: Sized {
    fn with_region_error(error: Box<errorpb::Error>) -> Self;

    /// Reports any other error, as a `KeyError` or as text, depending on the fields of the response.
    fn with_error(key: KeyError, text: String) -> Result<Self, Status>;

    /// Reports that a write may have been applied.
    fn undetermined(text: String) -> Result<Self, Status> {
        Self::with_error(abort(&text), text)
    }
}

macro_rules! error_responses {
    ($(($key:pat, $text:pat) => $result:expr, [$($response:ty),+];)+) => {
        $($(impl ErrorResponse for $response {
            fn with_region_error(error: Box<errorpb::Error>) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn with_error($key: KeyError, $text: String) -> Result<Self, Status> {
                $result
            }
        })+)+
    };
}

error_responses! {
    (key, _) => Ok(Self { error: Some(key.into()), ..Self::default() }), [
        kvrpcpb::GetResponse, kvrpcpb::CommitResponse, kvrpcpb::BatchRollbackResponse,
        kvrpcpb::ResolveLockResponse, tikvpb::CheckTxnStatusResponse, tikvpb::TxnHeartBeatResponse,
        tikvpb::CleanupResponse, tikvpb::CheckSecondaryLocksResponse,
        tikvpb::ScanLockResponse, tikvpb::BufferBatchGetResponse,
        tinykvext::ValidateResponse, tinykvext::CountResponse
    ];
    (key, _) => Ok(Self { errors: vec![key], ..Self::default() }), [
        kvrpcpb::PrewriteResponse, tikvpb::PrewriteResponse, tikvpb::PessimisticLockResponse,
        tikvpb::PessimisticRollbackResponse, tikvpb::FlushResponse
    ];
    // TiKV has a field for the error of the whole response, but its Rust client does not read it.
    (key, _) => Ok(Self { pairs: vec![failed_pair(key)], ..Self::default() }), [
        kvrpcpb::ScanResponse, tikvpb::BatchGetResponse
    ];
    (_, error) => Ok(Self { error, ..Self::default() }), [
        kvrpcpb::RawGetResponse, kvrpcpb::RawScanResponse, tikvpb::RawBatchDeleteResponse,
        tikvpb::RawGetKeyTtlResponse,
        tikvpb::DeleteRangeResponse, tikvpb::UnsafeDestroyRangeResponse,
        tinykvext::TransferLeaderResponse, tinykvext::ChangePeerResponse,
        tinykvext::ComputeHashResponse, tinykvext::ScanChangesResponse,
        tinykvext::CountRangeDeletesResponse, tinykvext::AwaitChangesResponse,
        tinykvext::ReadValuesResponse
    ];
    (_, other_error) => Ok(Self { other_error, ..Self::default() }), [proto::coprocessor::Response];
    // TiKV's Go client would mistake a raw pair with an error for a row.
    (_, text) => Err(Status::invalid_argument(text)), [
        tikvpb::RawScanResponse, tikvpb::RawBatchScanResponse, tikvpb::RawBatchGetResponse,
        tikvpb::SplitRegionResponse, kvrpcpb::CheckTxnStatusResponse
    ];
}

/// These responses also say whether a write with an error may have been applied. Those of puts have a further field,
/// which they take from the `KeyError`.
macro_rules! raw_write_responses {
    ($($response:ty $(: $field:ident)?),+) => {
        $(impl ErrorResponse for $response {
            fn with_region_error(error: Box<errorpb::Error>) -> Self {
                Self { region_error: Some(error), ..Self::default() }
            }

            fn with_error(_key: KeyError, error: String) -> Result<Self, Status> {
                Ok(Self { error, is_not_done: true, $($field: _key.$field,)? ..Self::default() })
            }

            fn undetermined(error: String) -> Result<Self, Status> {
                Ok(Self { error, ..Self::default() })
            }
        })+
    };
}

raw_write_responses!(
    kvrpcpb::RawPutResponse: is_disk_full,
    kvrpcpb::RawDeleteResponse,
    tikvpb::RawBatchPutResponse: is_disk_full,
    tikvpb::RawCasResponse: is_disk_full,
    tikvpb::RawDeleteRangeResponse
);

impl ErrorResponse for tinykvext::AtomicResponse {
    fn with_region_error(error: Box<errorpb::Error>) -> Self {
        Self { region_error: Some(error), ..Self::default() }
    }

    fn with_error(key: KeyError, _: String) -> Result<Self, Status> {
        Ok(Self { error: Some(key.into()), ..Self::default() })
    }

    /// An error in the response would mean that nothing is written.
    fn undetermined(text: String) -> Result<Self, Status> {
        Err(Status::aborted(text))
    }
}

fn failed_pair(error: KeyError) -> KvPair {
    KvPair { error: Some(error.into()), ..KvPair::default() }
}
