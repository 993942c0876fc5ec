//! Numbers with a fixed size of eight bytes, whose encodings sort like the numbers.
//!
//! Unsigned integers start with the most significant byte. The encoding of a signed integer inverts
//! the sign bit, so negative numbers sort before the others. The descending encoding is the
//! complement of every byte. Timestamps in keys use it, so the newest version of a key comes
//! first.
//!
//! The bits of floating point numbers sort correctly if the numbers are positive, and in the
//! opposite order if they are negative. So the encoding sets the sign bit of positive numbers, and
//! inverts all bits of negative ones. Both zeros have the same encoding and decode as `0.0`. A NaN
//! has no order: the encoding inverts it whatever its sign, so some NaNs decode as a number. SQL
//! does not store NaNs.

use crate::error::{Error, Result};

/// The size of every encoding in this module.
pub const ENCODED_LEN: usize = 8;

const SIGN: u64 = 1 << 63;

/// Appends `value`. The encodings sort like the numbers.
pub fn encode_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_be_bytes());
}

/// Decodes a number that [`encode_u64`] has written, and advances `input`.
pub fn decode_u64(input: &mut &[u8]) -> Result<u64> {
    take_array(input).map(u64::from_be_bytes)
}

/// Appends `value`. The encodings sort in the opposite order of the numbers.
pub fn encode_u64_desc(out: &mut Vec<u8>, value: u64) {
    encode_u64(out, !value);
}

/// Decodes a number that [`encode_u64_desc`] has written, and advances `input`.
pub fn decode_u64_desc(input: &mut &[u8]) -> Result<u64> {
    decode_u64(input).map(|bits| !bits)
}

/// Appends `value`. The encodings sort like the numbers.
pub fn encode_i64(out: &mut Vec<u8>, value: i64) {
    encode_u64(out, value.cast_unsigned() ^ SIGN);
}

/// Decodes a number that [`encode_i64`] has written, and advances `input`.
pub fn decode_i64(input: &mut &[u8]) -> Result<i64> {
    decode_u64(input).map(|bits| (bits ^ SIGN).cast_signed())
}

/// Appends `value`. The encodings sort like the numbers.
pub fn encode_f64(out: &mut Vec<u8>, value: f64) {
    let bits = value.to_bits();
    // A comparison is necessary instead of the sign bit: it is true for -0.0, and false for every
    // NaN.
    encode_u64(out, if value >= 0.0 { bits | SIGN } else { !bits });
}

/// Decodes a number that [`encode_f64`] has written, and advances `input`.
pub fn decode_f64(input: &mut &[u8]) -> Result<f64> {
    let bits = decode_u64(input)?;
    Ok(f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN }))
}

/// Returns the first `N` bytes of `input`, and advances `input`.
fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N]> {
    let (array, rest) = input.split_first_chunk().ok_or(Error::Truncated)?;
    *input = rest;
    Ok(*array)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_number_does_not_advance_input() {
        let bytes = [0xff; 7];
        let mut input = bytes.as_slice();
        assert_eq!(decode_u64(&mut input), Err(Error::Truncated));
        assert_eq!(decode_u64_desc(&mut input), Err(Error::Truncated));
        assert_eq!(decode_i64(&mut input), Err(Error::Truncated));
        assert_eq!(decode_f64(&mut input), Err(Error::Truncated));
        assert_eq!(input, bytes);
    }

    #[test]
    fn floats_sort_from_minus_infinity_to_infinity() {
        let ascending = [
            f64::NEG_INFINITY,
            f64::MIN,
            -1.5,
            -f64::MIN_POSITIVE,
            0.0,
            5e-324,
            0.1,
            f64::INFINITY,
        ];
        let encoded = ascending.map(|value| {
            let mut out = Vec::new();
            encode_f64(&mut out, value);
            out
        });
        assert!(encoded.is_sorted_by(|left, right| left < right), "{encoded:x?}");
    }

    #[test]
    fn a_nan_does_not_panic_but_may_read_back_as_a_number() {
        let read_back = |value: f64| {
            let mut out = Vec::new();
            encode_f64(&mut out, value);
            decode_f64(&mut out.as_slice()).expect("eight bytes")
        };
        assert!(read_back(f64::from_bits(0xfff8_0000_0000_0001)).is_nan());
        assert!(read_back(f64::from_bits(0x7ff8_0000_0000_0001)).is_finite());
    }
}
