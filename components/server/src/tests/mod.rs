//! The services of a node, in the process of the test.

mod batch;
mod fuzz;
mod inverse;
mod raw;
mod rejections;
mod tikv;

use crate::respond::{ErrorResponse, Protocol, RequestError};

/// Returns the response of a course RPC to an error.
pub(crate) fn reported<R: ErrorResponse>(
    error: impl Into<RequestError>,
) -> Result<R, tonic::Status> {
    error.into().into_response(Protocol::Course)
}
