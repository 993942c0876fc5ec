//! The *stored form* of a raw value, which contains its expiry.
//!
//! ```text
//!   without an expiry   value
//!   with an expiry      marker (16)   milliseconds since 1970 (8, big-endian)   value
//! ```
//!
//! So a value without an expiry needs no additional byte, and the values of older versions are valid. A value that
//! happens to begin with the marker gets a header too, with zero as its expiry.

/// Random bytes. The first one does not occur in UTF-8.
const MARKER: [u8; 16] = 0xfe5c_81d3_27a9_4be0_96f1_0c7d_e843_b51a_u128.to_be_bytes();

/// The length of the marker and the expiry.
pub const HEADER_BYTES: usize = MARKER.len() + 8;

/// Returns the stored form of a value, or `None` if that is the value itself.
pub fn encode(value: &[u8], expires_ms: Option<u64>) -> Option<Vec<u8>> {
    let header = expires_ms.map(|ms| ms.max(1)).or(value.starts_with(&MARKER).then_some(0))?;
    Some([&MARKER[..], &header.to_be_bytes(), value].concat())
}

/// Returns the value in a stored form, and its expiry.
pub fn decode(stored: &[u8]) -> (&[u8], Option<u64>) {
    match stored.strip_prefix(&MARKER).and_then(<[u8]>::split_first_chunk) {
        Some((header, value)) => (value, Some(u64::from_be_bytes(*header)).filter(|ms| *ms > 0)),
        None => (stored, None),
    }
}

/// Returns whether a stored form has expired at this time.
pub fn has_expired(stored: &[u8], now_ms: u64) -> bool {
    decode(stored).1.is_some_and(|expires_ms| expires_ms <= now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_decoded_as_it_was() {
        let header = encode(b"", Some(7)).unwrap();
        for value in [&b""[..], b"plain", &MARKER, &header, &[&header[..], b"more"].concat()] {
            for expires_ms in [None, Some(1), Some(u64::MAX)] {
                let stored = encode(value, expires_ms).unwrap_or_else(|| value.to_vec());
                assert_eq!(decode(&stored), (value, expires_ms));
            }
        }
        assert_eq!(encode(b"plain", None), None);
        assert_eq!([6, 7].map(|now_ms| has_expired(&header, now_ms)), [false, true]);
    }
}
