//! Encodings that other implementations have written. They must never change, because disks and TinySQL
//! contain them.

use super::encoded;
use crate::{bytes, number, varint};

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]);
    digits.map(|digit| char::from_digit(digit.into(), 16).expect("half a byte")).collect()
}

/// Checks an encoder and its decoder with each row of a table.
macro_rules! golden {
    (
        $name:ident, $encode:path, $decode:path, $len:expr, [$(($value:expr, $hex:expr),)*]
    ) => {
        #[test]
        fn $name() {
            $(
                let bytes = encoded(|out| $encode(out, $value));
                assert_eq!(hex(&bytes), $hex, "{:?}", $value);
                assert_eq!($len($value), bytes.len(), "{:?}", $value);
                let mut input = bytes.as_slice();
                assert_eq!($decode(&mut input).expect("a valid encoding"), $value, "{:?}", $value);
                assert!(input.is_empty(), "{:?}", $value);
            )*
        }
    };
}

golden!(
    signed_integers_ascending,
    number::encode_i64,
    number::decode_i64,
    |_| number::ENCODED_LEN,
    [
        (0, "8000000000000000"),
        (1, "8000000000000001"),
        (-1, "7fffffffffffffff"),
        (255, "80000000000000ff"),
        (-256, "7fffffffffffff00"),
        (i64::MAX, "ffffffffffffffff"),
        (i64::MIN, "0000000000000000"),
    ]
);

golden!(
    unsigned_integers_ascending,
    number::encode_u64,
    number::decode_u64,
    |_| number::ENCODED_LEN,
    [(0, "0000000000000000"), (1, "0000000000000001"), (u64::MAX, "ffffffffffffffff"),]
);

golden!(
    unsigned_integers_descending,
    number::encode_u64_desc,
    number::decode_u64_desc,
    |_| number::ENCODED_LEN,
    [(1, "fffffffffffffffe"),]
);

golden!(
    floating_point_numbers,
    number::encode_f64,
    number::decode_f64,
    |_| number::ENCODED_LEN,
    [
        (0.0, "8000000000000000"),
        (-0.0, "8000000000000000"),
        (1.5, "bff8000000000000"),
        (-1.5, "4007ffffffffffff"),
        (0.1, "bfb999999999999a"),
        (f64::INFINITY, "fff0000000000000"),
        (f64::NEG_INFINITY, "000fffffffffffff"),
    ]
);

golden!(
    signed_varints,
    varint::encode_varint,
    varint::decode_varint,
    varint::varint_len,
    [
        (0, "00"),
        (1, "02"),
        (-1, "01"),
        (63, "7e"),
        (64, "8001"),
        (-64, "7f"),
        (-65, "8101"),
        (300, "d804"),
        (i64::MAX, "feffffffffffffffff01"),
        (i64::MIN, "ffffffffffffffffff01"),
    ]
);

golden!(
    unsigned_varints,
    varint::encode_uvarint,
    varint::decode_uvarint,
    varint::uvarint_len,
    [(0, "00"), (127, "7f"), (128, "8001"), (300, "ac02"), (u64::MAX, "ffffffffffffffffff01"),]
);

golden!(
    byte_strings_ascending,
    bytes::encode,
    bytes::decode,
    |value: &[u8]| bytes::encoded_len(value.len()),
    [
        (b"", "0000000000000000f7"),
        (b"\0", "0000000000000000f8"),
        (b"abc", "6162630000000000fa"),
        (b"12345678", "3132333435363738ff0000000000000000f7"),
        (b"123456789", "3132333435363738ff3900000000000000f8"),
    ]
);

golden!(
    compact_byte_strings,
    varint::encode_compact,
    varint::decode_compact,
    |value: &[u8]| varint::compact_len(value.len()),
    [(b"", "00"), (b"abc", "06616263"), (&[b'x'; 64], ["8001", &"78".repeat(64)].concat()),]
);

#[test]
fn nan_encoding_matches_go() {
    let bytes = encoded(|out| number::encode_f64(out, f64::from_bits(0x7ff8_0000_0000_0001)));
    assert_eq!(hex(&bytes), "8007fffffffffffe");
}
