//! Numbers of variable size, and byte strings that start with such a number.
//!
//! - *uvarint*: seven bits in each byte, the least significant ones first. The top bit is set if
//!   another byte follows. The size is one to ten bytes. Decoders accept encodings that are longer
//!   than necessary, like Go's `encoding/binary`.
//! - *varint*: like uvarint, but signed. Numbers with a small magnitude need few bytes, because
//!   0, -1, 1, -2, ... are written as 0, 1, 2, 3, ... (zig-zag).
//! - *compact bytes*: a varint with the length, and then the bytes. They do not sort. Values use
//!   them, because their size matters and their order does not.

use crate::error::{Error, Result};

/// The seven bits of the number in each byte.
const LOW: u8 = 0x7f;
/// The bit that is set if another byte follows.
const MORE: u8 = 0x80;
/// Ten bytes have 70 bits, and nine bytes would have only 63.
const UVARINT_LEN_MAX: usize = 10;

/// Returns the size of the encoding of [`encode_uvarint`], 1 to 10.
pub fn uvarint_len(value: u64) -> usize {
    // Zero needs one byte, like one.
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

/// Appends `value` in as few bytes as possible. The encodings do not sort.
pub fn encode_uvarint(out: &mut Vec<u8>, value: u64) {
    let mut buffer = [0; UVARINT_LEN_MAX];
    let len = uvarint_len(value);
    let mut rest = value;
    for byte in &mut buffer[..len] {
        *byte = low_byte(rest) | MORE;
        rest >>= 7;
    }
    buffer[len - 1] &= LOW;
    out.extend_from_slice(&buffer[..len]);
}

/// Decodes a number that [`encode_uvarint`] has written, and advances `input`.
pub fn decode_uvarint(input: &mut &[u8]) -> Result<u64> {
    let mut value = 0;
    for (index, byte) in input.iter().take(UVARINT_LEN_MAX).enumerate() {
        if index == UVARINT_LEN_MAX - 1 && *byte > 1 {
            return Err(Error::Overflow);
        }
        value |= u64::from(byte & LOW) << (7 * index);
        if byte & MORE == 0 {
            *input = &input[index + 1..];
            return Ok(value);
        }
    }
    Err(Error::Truncated)
}

/// Returns the size of the encoding of [`encode_varint`], 1 to 10.
pub fn varint_len(value: i64) -> usize {
    uvarint_len(zigzag(value))
}

/// Appends `value` in as few bytes as its magnitude needs. The encodings do not sort.
pub fn encode_varint(out: &mut Vec<u8>, value: i64) {
    encode_uvarint(out, zigzag(value));
}

/// Decodes a number that [`encode_varint`] has written, and advances `input`.
pub fn decode_varint(input: &mut &[u8]) -> Result<i64> {
    let bits = decode_uvarint(input)?;
    Ok((bits >> 1).cast_signed() ^ -(bits & 1).cast_signed())
}

/// Returns the size of the encoding of [`encode_compact`] for a string with `len` bytes.
pub fn compact_len(len: usize) -> usize {
    varint_len(signed_len(len)) + len
}

/// Appends the length of `value`, and then `value`. The encodings do not sort.
pub fn encode_compact(out: &mut Vec<u8>, value: &[u8]) {
    out.reserve(compact_len(value.len()));
    encode_varint(out, signed_len(value.len()));
    out.extend_from_slice(value);
}

/// Decodes a string that [`encode_compact`] has written, and advances `input`.
///
/// The result is a part of the input, so a wrong length causes no allocation.
pub fn decode_compact<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let mut rest = *input;
    let len = decode_varint(&mut rest)?;
    if len < 0 {
        return Err(Error::NegativeLength(len));
    }
    let len = usize::try_from(len).map_err(|_| Error::Truncated)?;
    let (value, rest) = rest.split_at_checked(len).ok_or(Error::Truncated)?;
    *input = rest;
    Ok(value)
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

fn signed_len(len: usize) -> i64 {
    i64::try_from(len).expect("no slice is longer than isize::MAX")
}

#[expect(clippy::cast_possible_truncation, reason = "the low byte is what is wanted")]
fn low_byte(value: u64) -> u8 {
    value as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_varints_do_not_advance_input() {
        let cases: [(&[u8], Error); 5] = [
            (b"", Error::Truncated),
            (b"\x80", Error::Truncated),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff", Error::Truncated),
            (b"\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01", Error::Overflow),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", Error::Overflow),
        ];
        for (bytes, error) in cases {
            let mut input = bytes;
            assert_eq!(decode_uvarint(&mut input), Err(error), "{bytes:x?}");
            assert_eq!(decode_varint(&mut input), Err(error), "{bytes:x?}");
            assert_eq!(decode_compact(&mut input), Err(error), "{bytes:x?}");
            assert_eq!(input, bytes);
        }
        assert_eq!(decode_uvarint(&mut [0x80, 0x00].as_slice()), Ok(0), "longer than needed");
    }

    #[test]
    fn compact_length_beyond_input_is_rejected() {
        let cases: [(&[u8], Error); 3] = [
            (b"\x06ab", Error::Truncated),
            (b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01ab", Error::Truncated),
            (b"\x01ab", Error::NegativeLength(-1)),
        ];
        for (bytes, error) in cases {
            let mut input = bytes;
            assert_eq!(decode_compact(&mut input), Err(error), "{bytes:x?}");
            assert_eq!(input, bytes);
        }
    }
}
