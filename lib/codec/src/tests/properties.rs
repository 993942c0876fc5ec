//! Property tests of the guarantees in the crate documentation.

use std::cmp::Ordering;
use std::fmt::Debug;

use proptest::prelude::*;

use super::encoded;
use crate::{Error, Result, bytes, number, varint};

/// Checks that a decoder returns the value and does not read the bytes after it, that the announced
/// size is correct, and that the decoder rejects every proper prefix of the encoding.
fn check_round_trip<T: Debug + PartialEq>(
    value: T,
    len: usize,
    encode: impl Fn(&mut Vec<u8>, &T),
    decode: impl Fn(&mut &[u8]) -> Result<T>,
) {
    let mut bytes = encoded(|out| encode(out, &value));
    assert_eq!(bytes.len(), len, "announced size of {value:?}");
    for end in 0..len {
        let mut prefix = &bytes[..end];
        assert_eq!(decode(&mut prefix), Err(Error::Truncated), "{end} of {bytes:x?}");
        assert_eq!(prefix.len(), end, "an error must not advance the input");
    }
    bytes.extend_from_slice(b"rest");
    let mut input = bytes.as_slice();
    assert_eq!(decode(&mut input), Ok(value));
    assert_eq!(input, b"rest");
}

/// Checks that encodings sort like the values, even if different bytes follow them.
fn compares(order: Ordering, left: Vec<u8>, right: Vec<u8>) {
    assert_eq!(left.cmp(&right), order, "{left:x?} and {right:x?}");
    if order.is_ne() {
        let left = [left, vec![0xff; 9]].concat();
        let right = [right, vec![0x00; 9]].concat();
        assert_eq!(left.cmp(&right), order, "followed: {left:x?} and {right:x?}");
    }
}

/// Checks that a decoder either returns an error and does not advance the input, or advances it at
/// most to its end.
fn survives<T>(bytes: &[u8], decode: impl Fn(&mut &[u8]) -> Result<T>) -> Option<(T, usize)> {
    let mut input = bytes;
    let result = decode(&mut input);
    assert!(bytes.ends_with(input), "the rest must be a suffix of the input");
    if result.is_err() {
        assert_eq!(input.len(), bytes.len(), "an error must not advance the input");
    }
    result.ok().map(|value| (value, bytes.len() - input.len()))
}

/// Returns strings that are difficult to encode: their length is close to a multiple of eight, they
/// contain the bytes of padding and markers, and they often have a common prefix.
fn strings() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0x00), Just(0x01), Just(0xf7), Just(0xff), any::<u8>()];
    prop::collection::vec(byte, 0..=33)
}

/// Returns bytes that are similar to an encoding: an encoding with one changed byte, or random
/// bytes.
fn almost() -> impl Strategy<Value = Vec<u8>> {
    let bent =
        (strings(), any::<prop::sample::Index>(), any::<u8>()).prop_map(|(value, at, by)| {
            let mut bytes = encoded(|out| bytes::encode(out, &value));
            let at = at.index(bytes.len());
            bytes[at] ^= by;
            bytes
        });
    prop_oneof![bent, strings()]
}

/// Returns numbers of every magnitude. Half of all random 64-bit numbers have the top bit set, so a
/// uniform choice would rarely return a small one.
fn words() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..64u32).prop_map(|(word, shift)| word >> shift)
}

fn integers() -> impl Strategy<Value = i64> {
    (any::<i64>(), 0..64u32).prop_map(|(number, shift)| number >> shift)
}

fn floats() -> impl Strategy<Value = f64> {
    any::<f64>().prop_filter("a NaN has no order", |number| !number.is_nan())
}

proptest! {
    #[test]
    fn byte_strings_round_trip(value in strings()) {
        let len = bytes::encoded_len(value.len());
        check_round_trip(value.clone(), len, |out, v| bytes::encode(out, v), bytes::decode);
        let len = varint::compact_len(value.len());
        check_round_trip(value, len, |out, v| varint::encode_compact(out, v), |input| {
            varint::decode_compact(input).map(<[u8]>::to_vec)
        });
    }

    #[test]
    fn unsigned_integers_round_trip(value in words()) {
        check_round_trip(value, 8, |out, v| number::encode_u64(out, *v), number::decode_u64);
        check_round_trip(value, 8, |out, v| number::encode_u64_desc(out, *v), number::decode_u64_desc);
        let len = varint::uvarint_len(value);
        check_round_trip(value, len, |out, v| varint::encode_uvarint(out, *v), varint::decode_uvarint);
    }

    #[test]
    fn signed_integers_round_trip(value in integers()) {
        check_round_trip(value, 8, |out, v| number::encode_i64(out, *v), number::decode_i64);
        let len = varint::varint_len(value);
        check_round_trip(value, len, |out, v| varint::encode_varint(out, *v), varint::decode_varint);
    }

    #[test]
    fn floats_round_trip(value in floats()) {
        check_round_trip(value, 8, |out, v| number::encode_f64(out, *v), number::decode_f64);
    }

    #[test]
    fn byte_strings_preserve_order(left in strings(), right in strings(), cut in 0..34usize) {
        // The test compares the strings as they are, and with a common prefix.
        let shared = [&left[..cut.min(left.len())], right.as_slice()].concat();
        for other in [&right, &shared] {
            let order = left.cmp(other);
            let of = |value: &[u8]| encoded(|out| bytes::encode(out, value));
            compares(order, of(&left), of(other));
        }
    }

    #[test]
    fn unsigned_integers_preserve_order(left in words(), right in words()) {
        let of = |value| encoded(|out| number::encode_u64(out, value));
        compares(left.cmp(&right), of(left), of(right));
        let of = |value| encoded(|out| number::encode_u64_desc(out, value));
        compares(right.cmp(&left), of(left), of(right));
    }

    #[test]
    fn signed_integers_preserve_order(left in integers(), right in integers()) {
        let of = |value| encoded(|out| number::encode_i64(out, value));
        compares(left.cmp(&right), of(left), of(right));
    }

    #[test]
    fn floats_preserve_order(left in floats(), right in floats()) {
        let of = |value| encoded(|out| number::encode_f64(out, value));
        let order = left.partial_cmp(&right).expect("no NaN among them");
        compares(order, of(left), of(right));
    }

    #[test]
    fn fuzzed_bytes_neither_panic_nor_overrun_a_decoder(bytes in almost()) {
        survives(&bytes, number::decode_u64);
        survives(&bytes, number::decode_u64_desc);
        survives(&bytes, number::decode_i64);
        survives(&bytes, number::decode_f64);
        survives(&bytes, varint::decode_uvarint);
        survives(&bytes, varint::decode_varint);
        survives(&bytes, |input| varint::decode_compact(input).map(<[u8]>::to_vec));
    }

    #[test]
    fn order_preserving_encodings_have_one_form_only(bytes in almost()) {
        if let Some((value, len)) = survives(&bytes, bytes::decode) {
            prop_assert_eq!(encoded(|out| bytes::encode(out, &value)), &bytes[..len]);
        }
    }

    #[test]
    fn take_agrees_with_decode(bytes in almost()) {
        let cut = survives(&bytes, |input| bytes::take(input).map(<[u8]>::len));
        let decoded = survives(&bytes, bytes::decode);
        prop_assert_eq!(cut.map(|(len, _)| len), decoded.map(|(_, len)| len));
    }
}
