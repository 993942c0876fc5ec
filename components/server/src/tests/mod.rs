//! The services of a node, in the process of the test.

mod batch;
mod fuzz;
mod inverse;
mod raw;
mod rejections;
mod tikv;

use crate::respond::{CallError, ErrorResponse, Protocol};

/// Returns what a call of the course answers after an error.
pub(crate) fn reported<R: ErrorResponse>(error: impl Into<CallError>) -> Result<R, tonic::Status> {
    error.into().into_response(Protocol::Course)
}
