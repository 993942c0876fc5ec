//! Keys with a timestamp. They are ordered by user key, and then from the newest version to the
//! oldest.
//!
//! ```text
//! "abc" at 7      61 62 63 00 00 00 00 00 fa   ff ff ff ff ff ff ff f8
//!                 user key, memcomparable      7, bitwise inverted, big-endian
//! ```
//!
//! The first part is never a prefix of another user key's first part. So the versions of a key are
//! next to each other, without other keys in between. Regions also order keys by this part.

use codec::{bytes, number};
use proto::Timestamp;

use crate::error::{Error, Result};

/// Returns the first part of a key: the user key in an encoding that sorts like the key itself.
pub fn encode_user_key(user_key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes::encoded_len(user_key.len()));
    bytes::encode(&mut out, user_key);
    out
}

/// Encodes the start or the end of a range. An empty one is unbounded, and stays empty.
pub fn encode_bound(user_key: &[u8]) -> Vec<u8> {
    if user_key.is_empty() { Vec::new() } else { encode_user_key(user_key) }
}

/// Returns the key of one version.
pub fn encode_key(user_key: &[u8], ts: Timestamp) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key_into(&mut out, user_key, ts);
    out
}

/// Writes the key of one version to a buffer.
pub(crate) fn encode_key_into(out: &mut Vec<u8>, user_key: &[u8], ts: Timestamp) {
    out.clear();
    out.reserve(bytes::encoded_len(user_key.len()) + number::ENCODED_LEN);
    bytes::encode(out, user_key);
    out.extend(encode_ts(ts));
}

/// Returns the second part of a key: the timestamp with its bits inverted, so that newer versions come first.
pub(crate) fn encode_ts(ts: Timestamp) -> [u8; number::ENCODED_LEN] {
    (!ts.get()).to_be_bytes()
}

/// Returns the user key of a key with or without a timestamp.
pub fn decode_user_key(key: &[u8]) -> Result<Vec<u8>> {
    let mut rest = key;
    let encoded = bytes::take(&mut rest).map_err(|error| malformed(&error))?;
    // The length is determined first, so that the buffer has exactly the right size.
    let mut user_key = Vec::with_capacity(encoded.len() / 9 * 8);
    bytes::decode_into(&mut &*encoded, &mut user_key).map_err(|error| malformed(&error))?;
    Ok(user_key)
}

/// Appends the user key of a key to a buffer.
pub(crate) fn decode_user_key_into(key: &[u8], out: &mut Vec<u8>) -> Result<()> {
    bytes::decode_into(&mut &*key, out).map_err(|error| malformed(&error))
}

/// Splits a key into the encoded user key and the timestamp. It does not decode the user key.
pub fn split_key(key: &[u8]) -> Result<(&[u8], Timestamp)> {
    match key.split_last_chunk() {
        Some((user, ts)) if !user.is_empty() => {
            Ok((user, Timestamp::new(!u64::from_be_bytes(*ts))))
        }
        Some(_) | None => Err(malformed(&"shorter than a timestamp")),
    }
}

fn malformed(reason: &dyn std::fmt::Display) -> Error {
    Error::corrupt("versioned key", reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_adjacent_newest_first() {
        let ascending = [
            encode_user_key(b"a"),
            encode_key(b"a", Timestamp::MAX),
            encode_key(b"a", 8.into()),
            encode_key(b"a", 7.into()),
            encode_key(b"a", Timestamp::ZERO),
            encode_user_key(b"a\0"),
            encode_key(b"a\0", 9.into()),
            encode_key(b"aaaaaaaa", 9.into()),
            encode_key(b"b", 9.into()),
        ];
        assert!(ascending.is_sorted_by(|left, right| left < right), "{ascending:x?}");
    }

    #[test]
    fn malformed_keys_are_rejected() {
        for bytes in [&b""[..], b"\0\0\0\0\0\0\0\0"] {
            assert!(split_key(bytes).is_err(), "{bytes:?}");
        }
        for bytes in [&b""[..], b"abc", b"abc\0\0\0\0\0\xf0", b"abc\x01\0\0\0\0\xfa12345678"] {
            assert!(decode_user_key(bytes).is_err(), "{bytes:?}");
        }
        let key = encode_key(b"user", 5.into());
        assert_eq!(split_key(&key).unwrap(), (encode_user_key(b"user").as_slice(), 5.into()));
        assert_eq!(decode_user_key(&key).unwrap(), b"user");
    }
}
