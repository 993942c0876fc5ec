//! The record of a commit or rollback in the column family `write`.
//!
//! ```text
//! kind  start timestamp
//!  01   00 00 00 00 00 00 00 64        a put by the transaction that started at 100
//! ```
//!
//! The key of the record contains the commit timestamp. For a rollback, it contains the start
//! timestamp.
//!
//! A put with a *short value* continues with `76` and the value, and has nothing in `default`.

use crate::error::{Error, Result};
pub use crate::txn_types::WriteKind;
use proto::Timestamp;

impl WriteKind {
    /// Returns the byte of this kind in records.
    pub const fn to_byte(self) -> u8 {
        match self {
            WriteKind::Put => 1,
            WriteKind::Delete => 2,
            WriteKind::Rollback => 3,
            WriteKind::Lock => 4,
        }
    }

    /// Returns the kind of a byte.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(WriteKind::Put),
            2 => Some(WriteKind::Delete),
            3 => Some(WriteKind::Rollback),
            4 => Some(WriteKind::Lock),
            _ => None,
        }
    }
}

/// A record in the column family `write`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// The kind of the change.
    pub kind: WriteKind,
    /// The start timestamp of the transaction. A long value is stored under it.
    pub start_ts: Timestamp,
}

/// The length of a record without a value.
const LEN: usize = 1 + 8;

/// The byte before a short value, which may be empty.
const SHORT_VALUE: u8 = b'v';

impl Write {
    /// Encodes the record.
    pub fn to_bytes(self) -> Vec<u8> {
        self.to_bytes_with_value(None)
    }

    /// Encodes the record with its short value.
    pub fn to_bytes_with_value(self, short_value: Option<&[u8]>) -> Vec<u8> {
        let mut out = Vec::with_capacity(LEN + short_value.map_or(0, |value| 1 + value.len()));
        out.push(self.kind.to_byte());
        out.extend_from_slice(&self.start_ts.get().to_be_bytes());
        if let Some(value) = short_value {
            out.push(SHORT_VALUE);
            out.extend_from_slice(value);
        }
        out
    }

    /// Decodes a record.
    pub fn parse(record: &[u8]) -> Result<Self> {
        Ok(Self::parse_with_value(record)?.0)
    }

    /// Decodes a record and its short value.
    pub fn parse_with_value(record: &[u8]) -> Result<(Self, Option<&[u8]>)> {
        let Some(([kind, start_ts @ ..], rest)) = record.split_first_chunk::<LEN>() else {
            let len = record.len();
            return Err(Error::corrupt("write", format!("it has {len} bytes instead of {LEN}")));
        };
        let Some(kind) = WriteKind::from_byte(*kind) else {
            return Err(Error::corrupt("write", format!("there is no kind {kind}")));
        };
        let short_value = match rest {
            [] => None,
            [SHORT_VALUE, value @ ..] if kind == WriteKind::Put => Some(value),
            _ => return Err(Error::corrupt("write", "unknown bytes follow its timestamp")),
        };
        Ok((Write { kind, start_ts: u64::from_be_bytes(*start_ts).into() }, short_value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_go_tinykv() {
        let cases = [
            (WriteKind::Put, 100, [1, 0, 0, 0, 0, 0, 0, 0, 100]),
            (WriteKind::Delete, 0x0102_0304_0506_0708, [2, 1, 2, 3, 4, 5, 6, 7, 8]),
            (WriteKind::Rollback, 0, [3, 0, 0, 0, 0, 0, 0, 0, 0]),
            (WriteKind::Lock, u64::MAX, [4, 255, 255, 255, 255, 255, 255, 255, 255]),
        ];
        for (kind, start_ts, bytes) in cases {
            let write = Write { kind, start_ts: start_ts.into() };
            assert_eq!(write.to_bytes(), bytes);
            assert_eq!(Write::parse(&bytes).unwrap(), write);
        }
    }

    #[test]
    fn malformed_records_are_rejected() {
        for bytes in [&b""[..], &[1; 8], &[1; 10], b"\x0212345678v", &[0; 9], &[5; 9], &[255; 9]] {
            let error = Write::parse(bytes).unwrap_err();
            assert!(matches!(error, Error::Corrupt { record: "write", .. }), "{bytes:?}");
        }
    }
}
