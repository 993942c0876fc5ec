//! Executes requests.
//!
//! | result | `data` | `locked` | `other_error` |
//! |---|---|---|---|
//! | The plan succeeded. | a `SelectResponse` | | |
//! | There are no ranges, or the request cannot be decoded. | | | the error |
//! | The plan failed. | a `SelectResponse` with its error and warnings | | the error |
//! | The plan found a lock. | a `SelectResponse` with its error and warnings | the lock | |
//! | The statistics are complete. | the statistics | | |
//! | ANALYZE failed. | | | the error |
//! | ANALYZE found a lock. | | the lock | |
//!
//! A failed request returns no rows. A region error or an engine error is returned as `Err`, and not in a
//! response.

use bytes::Bytes;
use prost::Message as _;
use proto::coprocessor::Request;
use proto::tipb::{self, AnalyzeReq, DagRequest, SelectResponse};
use storage::mvcc::encode_user_key;
use storage::{Budget, KeyError, Locked, Reader};

use crate::analyze;
use crate::error::{Error, Result};
use crate::exec::{self, Cancellation, Ranges, ReadContext, Trail};
use crate::expr::Session;
use crate::memory::PlanMemory;
use crate::payload;
use crate::plan::Plan;
use crate::table::last_before;

/// The type of requests that execute a plan.
pub const DAG: i64 = 103;
/// The type of requests that collect statistics.
pub const ANALYZE: i64 = 104;

/// The options of a server.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The maximum memory of a request, including its response. A region returns one response for
    /// all its rows, so a larger region has to be [split](Response::split_key).
    pub memory_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options { memory_bytes: 512 << 20 }
    }
}

/// The response to a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Response {
    /// The encoded result, whose message depends on the type of the request.
    pub data: Bytes,
    /// The lock that the client must resolve before it retries the request.
    pub locked: Option<Locked>,
    /// The error, or an empty text.
    pub other_error: String,
    /// If the error is that the region has too many rows for one response: a user key at which to split the region.
    pub split_key: Option<Bytes>,
}

/// Executes a request on a snapshot of its region. The response takes its memory from `budget`.
pub fn respond(
    reader: &dyn Reader,
    request: &Request,
    options: Options,
    budget: &dyn Budget,
    cancellation: &dyn Cancellation,
) -> storage::Result<Response> {
    let trail = Trail::new(options.memory_bytes);
    let context =
        ReadContext { reader, version: request.start_ts.into(), cancellation, trail: &trail };
    let mut session = Session::default();
    let mut error_data = Bytes::new();
    let outcome = match request.tp {
        DAG => match select(context, request, options, budget, &mut session) {
            Ok(data) => Ok(data),
            Err(Failure::Before(error)) => Err(error),
            Err(Failure::During(error)) => {
                error_data = failed_plan(&error, session);
                Err(error)
            }
        },
        // There are no statistics without ranges.
        ANALYZE if request.ranges.is_empty() => Ok(Vec::new()),
        ANALYZE => collect(context, request, options, budget),
        tp => Err(Error::invalid(format!("unsupported request type {tp}"))),
    };
    match outcome {
        Ok(data) => Ok(Response { data: data.into(), ..Response::default() }),
        Err(error) => {
            let split_key = trail.split_key(&error);
            Ok(Response { split_key, ..rejected(error, error_data)? })
        }
    }
}

/// An error, and whether the plan had been decoded.
enum Failure {
    Before(Error),
    During(Error),
}

fn select(
    context: ReadContext<'_>,
    request: &Request,
    options: Options,
    budget: &dyn Budget,
    session: &mut Session,
) -> std::result::Result<Vec<u8>, Failure> {
    if request.ranges.is_empty() {
        return Err(Failure::Before(Error::NoRange));
    }
    let mut memory = PlanMemory::new(options.memory_bytes, budget);
    let dag: DagRequest = payload::decode(&request.data, &payload::PLAN, "no plan", &mut memory)
        .map_err(Failure::Before)?;
    *session = Session::new(dag.flags);
    let mut run = || {
        let plan = Plan::build(&dag)?;
        let ranges = ranges(context, request)?;
        exec::run(&plan, ranges, session, &mut memory)
    };
    let chunks = run().map_err(Failure::During)?;
    Ok(chunks.into_response(std::mem::take(session).into_warnings()))
}

fn collect(
    context: ReadContext<'_>,
    request: &Request,
    options: Options,
    budget: &dyn Budget,
) -> Result<Vec<u8>> {
    let mut memory = PlanMemory::new(options.memory_bytes, budget);
    let error = "no request for statistics";
    let analyze: AnalyzeReq =
        payload::decode(&request.data, &payload::ANALYZE, error, &mut memory)?;
    let ranges = ranges(context, request)?;
    analyze::run(&analyze, ranges, &mut memory)
}

/// Checks that the ranges are valid and in the region.
fn ranges<'a>(context: ReadContext<'a>, request: &'a Request) -> Result<Ranges<'a>> {
    let reader = context.reader;
    let ranges = Ranges::new(context, &request.ranges)?;
    for range in &request.ranges {
        reader.check(&encode_user_key(&range.start))?;
        reader.check(&encode_user_key(&last_before(&range.end)))?;
    }
    Ok(ranges)
}

/// Returns the encoded `SelectResponse` of a plan that has failed.
fn failed_plan(error: &Error, session: Session) -> Bytes {
    let reported = tipb::Error { code: error.code(), msg: error.to_string() };
    let warnings = session.into_warnings();
    let response = SelectResponse { error: Some(reported), warnings, ..SelectResponse::default() };
    response.encode_to_vec().into()
}

/// Returns the response for an error, or the error itself if it is not caused by the request.
fn rejected(error: Error, data: Bytes) -> storage::Result<Response> {
    let text = error.to_string();
    let error = match error {
        Error::Storage(error) => error,
        Error::Interrupted(_)
        | Error::NoRange
        | Error::Range { .. }
        | Error::OutOfRange { .. }
        | Error::Truncated { .. }
        | Error::Syntax(_)
        | Error::DivisionByZero
        | Error::UnknownFunction(_)
        | Error::UnknownAggregate(_)
        | Error::WrongArguments
        | Error::Constant { .. }
        | Error::RowVersion
        | Error::UnknownType(_)
        | Error::NoRecord(_)
        | Error::Codec(_)
        | Error::Flag(_)
        | Error::NoFlag
        | Error::Invalid(_)
        | Error::TooLarge { .. } => {
            return Ok(Response { data, other_error: text, ..Response::default() });
        }
    };
    match error {
        storage::Error::Key(key) => Ok(match *key {
            KeyError::Locked(locked) => {
                Response { data, locked: Some(locked), ..Response::default() }
            }
            KeyError::Conflict(_)
            | KeyError::Retryable(_)
            | KeyError::Abort(_)
            | KeyError::AlreadyExists { .. }
            | KeyError::CommitTsExpired { .. }
            | KeyError::AssertionFailed(_)
            | KeyError::Deadlock { .. }
            | KeyError::PessimisticallyLocked(_)
            | KeyError::PrimaryMismatch(_)
            | KeyError::TxnNotFound { .. } => {
                Response { data, other_error: text, ..Response::default() }
            }
        }),
        storage::Error::Invalid(_) | storage::Error::TooLarge { .. } => {
            Ok(Response { data, other_error: text, ..Response::default() })
        }
        storage::Error::Region(_) | storage::Error::Corrupt { .. } | storage::Error::Engine(_) => {
            Err(error)
        }
    }
}
