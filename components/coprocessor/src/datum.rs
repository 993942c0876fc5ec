//! Single values, and their two encodings.
//!
//! An encoded datum consists of a flag and a payload. The *key* encoding sorts like the values, and
//! is used in index keys and ranges. The *value* encoding is shorter, and is used in responses,
//! defaults and statistics:
//!
//! | | key form | value form |
//! |---|---|---|
//! | NULL | `00` | `00` |
//! | a string | `01`, memcomparable | `02`, length, bytes |
//! | a signed integer | `03`, 8 bytes | `08`, varint |
//! | an unsigned integer | `04`, 8 bytes | `09`, varint |
//! | a float or double | `05`, 8 bytes | `05`, 8 bytes |
//!
//! Readers accept both encodings everywhere. Several datums follow each other without separators,
//! because the length of each is known.

use std::cmp::Ordering;

use codec::{bytes, number, varint};

use crate::error::{Error, Result};
use crate::expr::number::quiet_real;

const NULL: u8 = 0x00;
const BYTES: u8 = 0x01;
const COMPACT_BYTES: u8 = 0x02;
const INT: u8 = 0x03;
const UINT: u8 = 0x04;
const REAL: u8 = 0x05;
/// Durations are not supported, but a datum of this type can be skipped in a key.
const DURATION: u8 = 0x07;
const VARINT: u8 = 0x08;
const UVARINT: u8 = 0x09;

/// A value.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    /// No value.
    Null,
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A float or double.
    Real(f64),
    /// A string.
    Bytes(Vec<u8>),
}

/// A reference to a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DatumRef<'a> {
    /// No value.
    Null,
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A float or double.
    Real(f64),
    /// A string.
    Bytes(&'a [u8]),
}

impl Datum {
    /// Returns a reference to the value.
    pub fn as_ref(&self) -> DatumRef<'_> {
        match self {
            Datum::Null => DatumRef::Null,
            Datum::Int(value) => DatumRef::Int(*value),
            Datum::Uint(value) => DatumRef::Uint(*value),
            Datum::Real(value) => DatumRef::Real(*value),
            Datum::Bytes(value) => DatumRef::Bytes(value),
        }
    }

    /// Replaces the value. A string uses the old buffer.
    pub fn assign(&mut self, value: DatumRef<'_>) {
        if let (Datum::Bytes(buffer), DatumRef::Bytes(bytes)) = (&mut *self, value) {
            buffer.clear();
            buffer.extend_from_slice(bytes);
            return;
        }
        *self = value.to_datum();
    }

    /// Decodes the first datum of `input` in either encoding, and removes it from `input`.
    pub fn decode(input: &mut &[u8]) -> Result<Self> {
        let (flag, mut rest) = take_flag(input)?;
        let datum = match flag {
            NULL => Datum::Null,
            BYTES => Datum::Bytes(bytes::decode(&mut rest)?),
            COMPACT_BYTES => Datum::Bytes(varint::decode_compact(&mut rest)?.to_vec()),
            INT => Datum::Int(number::decode_i64(&mut rest)?),
            UINT => Datum::Uint(number::decode_u64(&mut rest)?),
            REAL => Datum::Real(number::decode_f64(&mut rest)?),
            VARINT => Datum::Int(varint::decode_varint(&mut rest)?),
            UVARINT => Datum::Uint(varint::decode_uvarint(&mut rest)?),
            _ => return Err(Error::Flag(flag)),
        };
        *input = rest;
        Ok(datum)
    }

    /// Removes the first datum from `input` without decoding it, and returns its bytes.
    pub fn cut<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
        let (flag, mut rest) = take_flag(input)?;
        match flag {
            NULL => {}
            BYTES => drop(bytes::take(&mut rest)?),
            COMPACT_BYTES => drop(varint::decode_compact(&mut rest)?),
            INT | UINT | REAL | DURATION => drop(number::decode_u64(&mut rest)?),
            VARINT | UVARINT => drop(varint::decode_uvarint(&mut rest)?),
            _ => return Err(Error::Flag(flag)),
        }
        let (datum, rest) = input.split_at(input.len() - rest.len());
        *input = rest;
        Ok(datum)
    }
}

fn take_flag<'a>(input: &mut &'a [u8]) -> Result<(u8, &'a [u8])> {
    let (flag, rest) = input.split_first().ok_or(Error::NoFlag)?;
    Ok((*flag, rest))
}

impl DatumRef<'_> {
    /// Returns whether the value is NULL.
    pub fn is_null(&self) -> bool {
        matches!(self, DatumRef::Null)
    }

    /// Returns the memory that the value takes on the heap.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            DatumRef::Bytes(bytes) => bytes.len(),
            DatumRef::Null | DatumRef::Int(_) | DatumRef::Uint(_) | DatumRef::Real(_) => 0,
        }
    }

    /// Returns a copy.
    pub fn to_datum(self) -> Datum {
        match self {
            DatumRef::Null => Datum::Null,
            DatumRef::Int(value) => Datum::Int(value),
            DatumRef::Uint(value) => Datum::Uint(value),
            DatumRef::Real(value) => Datum::Real(value),
            DatumRef::Bytes(value) => Datum::Bytes(value.to_vec()),
        }
    }

    /// Appends the key encoding.
    pub fn encode_key(&self, out: &mut Vec<u8>) {
        match *self {
            DatumRef::Int(value) => {
                out.push(INT);
                number::encode_i64(out, value);
            }
            DatumRef::Uint(value) => {
                out.push(UINT);
                number::encode_u64(out, value);
            }
            DatumRef::Bytes(value) => {
                out.push(BYTES);
                bytes::encode(out, value);
            }
            DatumRef::Null | DatumRef::Real(_) => self.encode_value(out),
        }
    }

    /// Appends the value encoding.
    pub fn encode_value(&self, out: &mut Vec<u8>) {
        match *self {
            DatumRef::Null => out.push(NULL),
            DatumRef::Int(value) => {
                out.push(VARINT);
                varint::encode_varint(out, value);
            }
            DatumRef::Uint(value) => {
                out.push(UVARINT);
                varint::encode_uvarint(out, value);
            }
            DatumRef::Real(value) => {
                out.push(REAL);
                number::encode_f64(out, value);
            }
            DatumRef::Bytes(value) => {
                out.push(COMPACT_BYTES);
                varint::encode_compact(out, value);
            }
        }
    }

    /// Compares two values like SQL. NULL is the smallest. Integers are compared by their value,
    /// even if only one is unsigned. If one of the values is a float, both are compared as floats.
    /// Strings are compared by bytes.
    pub fn compare(&self, other: &DatumRef<'_>) -> Ordering {
        use DatumRef::{Bytes, Int, Null, Real, Uint};
        match (*self, *other) {
            (Null, Null) => Ordering::Equal,
            (Null, _) => Ordering::Less,
            (_, Null) => Ordering::Greater,
            (Int(left), Int(right)) => left.cmp(&right),
            (Uint(left), Uint(right)) => left.cmp(&right),
            (Int(left), Uint(right)) => i128::from(left).cmp(&i128::from(right)),
            (Uint(left), Int(right)) => i128::from(left).cmp(&i128::from(right)),
            (Bytes(left), Bytes(right)) => left.cmp(right),
            (Real(_) | Bytes(_), _) | (_, Real(_) | Bytes(_)) => {
                compare_reals(self.to_real(), other.to_real())
            }
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "SQL compares as floats, with their precision")]
    fn to_real(self) -> f64 {
        match self {
            DatumRef::Null => 0.0,
            DatumRef::Int(value) => value as f64,
            DatumRef::Uint(value) => value as f64,
            DatumRef::Real(value) => value,
            DatumRef::Bytes(value) => quiet_real(value),
        }
    }
}

/// Compares floats. SQL stores no NaN, but sorting requires a total order, so a NaN is greater than
/// all other values and equal to itself.
pub(crate) fn compare_reals(left: f64, right: f64) -> Ordering {
    left.partial_cmp(&right).unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
}
