//! Errors of requests, with the texts that SQL clients know.
//!
//! TinySQL shows these texts to its users, and its tests compare them. So they are exactly those of
//! Go TinyKV: `[class:number]message`. Errors that Go TinyKV does not have start with
//! `coprocessor: `.

use std::fmt::Write as _;

/// The result of a computation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of a request. If the request permits it, some of them are only warnings.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data could not be read, or a key is locked.
    #[error(transparent)]
    Storage(#[from] storage::Error),

    /// The request was cancelled.
    #[error("coprocessor: {0}")]
    Interrupted(#[from] Interrupt),

    /// A request without ranges.
    #[error("request range is null")]
    NoRange,

    /// A range whose end is not greater than its start.
    #[error("invalid range, start should be smaller than end: {start} {end}")]
    Range {
        /// The start, as a list of decimal bytes.
        start: String,
        /// The end, as a list of decimal bytes.
        end: String,
    },

    /// A number that is out of range for its type.
    #[error("[types:1690]{kind} value is out of range in '{what}'")]
    OutOfRange {
        /// The SQL name of the type.
        kind: &'static str,
        /// The expression, or the text that was parsed.
        what: String,
    },

    /// A string of which only a prefix is a number.
    #[error("[types:1292]Truncated incorrect {kind} value: '{text}'")]
    Truncated {
        /// The SQL name of the type.
        kind: &'static str,
        /// The string.
        text: String,
    },

    /// A string that starts like a number, but is not valid.
    #[error("strconv.ParseFloat: parsing \"{0}\": invalid syntax")]
    Syntax(String),

    /// A division by zero, which is always only a warning.
    #[error("Division by 0")]
    DivisionByZero,

    /// A function that is not supported.
    #[error("[expression:1305]FUNCTION {0} does not exist")]
    UnknownFunction(String),

    /// An aggregate function that is not supported.
    #[error("Unknown aggregate function type {0}")]
    UnknownAggregate(String),

    /// An aggregate function with a wrong number of arguments.
    #[error("Wrong number of args for AggFuncFirstRow")]
    WrongArguments,

    /// A constant whose bytes are not valid for its type.
    #[error("invalid {kind} {bytes}")]
    Constant {
        /// The type.
        kind: &'static str,
        /// The bytes, in hexadecimal.
        bytes: String,
    },

    /// A row in an old format.
    #[error("invalid codec version")]
    RowVersion,

    /// A value of a column whose type has no values.
    #[error("unknown type {0}")]
    UnknownType(i32),

    /// A key in the range of a table scan that is not the key of a row.
    #[error("[18:8221]invalid key - \"{0}\"")]
    NoRecord(String),

    /// Bytes that cannot be decoded.
    #[error(transparent)]
    Codec(#[from] codec::Error),

    /// A datum with an unknown flag.
    #[error("invalid encoded key flag {0}")]
    Flag(u8),

    /// A datum without a flag.
    #[error("invalid encoded key")]
    NoFlag,

    /// The plan is invalid or not supported.
    #[error("coprocessor: {0}")]
    Invalid(String),

    /// The response, or the data for its computation, would be too large.
    #[error("coprocessor: the request would take more than {limit} bytes of memory")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
}

/// Why a request was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Interrupt {
    /// The request took too long.
    #[error("the request exceeded its deadline")]
    Deadline,
    /// The client has disconnected.
    #[error("the request was cancelled")]
    Cancelled,
}

impl Error {
    /// The error for a value that is too short.
    pub(crate) const SHORT: Error = Error::Codec(codec::Error::Truncated);

    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        Error::Invalid(reason.into())
    }

    /// Returns the error number for the text. Go TinyKV wraps all errors but one, so they have
    /// the same number.
    pub fn code(&self) -> i32 {
        if matches!(self, Error::DivisionByZero) { 1365 } else { 1 }
    }
}

/// Returns bytes in hexadecimal, with a separator.
pub(crate) fn hex(bytes: &[u8], separator: &str) -> String {
    join(bytes, separator, |out, byte| write!(out, "{byte:02x}"))
}

/// Returns bytes as a list of decimal numbers, as in `[116 128]`.
pub(crate) fn decimal_list(bytes: &[u8]) -> String {
    format!("[{}]", join(bytes, " ", |out, byte| write!(out, "{byte}")))
}

fn join(
    bytes: &[u8],
    separator: &str,
    one: impl Fn(&mut String, u8) -> std::fmt::Result,
) -> String {
    let mut out = String::new();
    for (index, byte) in bytes.iter().enumerate() {
        if index > 0 {
            out.push_str(separator);
        }
        one(&mut out, *byte).expect("writing to memory cannot fail");
    }
    out
}
