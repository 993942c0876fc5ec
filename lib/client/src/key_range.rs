//! Ranges of keys, for scans, watches and range deletes.

use std::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo};

use bytes::Bytes;
use rpc::keys::after;

use crate::IntoBytes;

/// A range of keys. Functions also take `"a".."m"`, `"a"..="m"`, `"a"..`, `.."m"` and `..` for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The key before which the range ends. No key is empty, so an empty end stands for the end of the key space.
    pub end: Bytes,
}

impl KeyRange {
    /// Returns the range from `start` to `end`, exclusive.
    pub fn new(start: impl IntoBytes, end: impl IntoBytes) -> Self {
        KeyRange { start: start.into_bytes(), end: end.into_bytes() }
    }

    /// Returns the range of the keys that start with `prefix`.
    pub fn prefix(prefix: impl IntoBytes) -> Self {
        let start = prefix.into_bytes();
        KeyRange { end: prefix_end(&start), start }
    }
}

impl<K: IntoBytes> From<Range<K>> for KeyRange {
    fn from(range: Range<K>) -> Self {
        KeyRange::new(range.start, range.end)
    }
}

impl<K: IntoBytes> From<RangeInclusive<K>> for KeyRange {
    fn from(range: RangeInclusive<K>) -> Self {
        let (start, last) = range.into_inner();
        KeyRange::new(start, after(&last.into_bytes()))
    }
}

impl<K: IntoBytes> From<RangeFrom<K>> for KeyRange {
    fn from(range: RangeFrom<K>) -> Self {
        KeyRange::new(range.start, Bytes::new())
    }
}

impl<K: IntoBytes> From<RangeTo<K>> for KeyRange {
    fn from(range: RangeTo<K>) -> Self {
        KeyRange::new(Bytes::new(), range.end)
    }
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> Self {
        KeyRange::default()
    }
}

/// Returns the smallest key that is greater than all keys with this prefix. An empty result means that there
/// is none, and also stands for the end of the key space.
fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|&byte| byte != u8::MAX) else { return Bytes::new() };
    let mut behind = prefix[..=last].to_vec();
    behind[last] += 1;
    behind.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_range_becomes_half_open() {
        let ranges: [KeyRange; 5] =
            [("a".."m").into(), ("a"..="m").into(), ("a"..).into(), (.."m").into(), (..).into()];
        let expected = [("a", "m"), ("a", "m\0"), ("a", ""), ("", "m"), ("", "")];
        assert_eq!(ranges, expected.map(|(start, end)| KeyRange::new(start, end)));
    }

    #[test]
    fn the_end_of_a_prefix_is_after_all_its_keys() {
        let cases: [(&[u8], &[u8]); 5] = [
            (b"fruit/", b"fruit0"),
            (b"a\xff\xff", b"b"),
            (b"\xff", b""),
            (b"", b""),
            (b"a\x00", b"a\x01"),
        ];
        for (prefix, behind) in cases {
            assert_eq!(prefix_end(prefix), behind, "{prefix:?}");
        }
    }
}
