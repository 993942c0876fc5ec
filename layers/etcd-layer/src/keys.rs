//! Where the layer stores what. `docs/internals/etcd-layer.md` has the table.

use bytes::{Buf as _, BufMut as _, Bytes};
use proto::mvccpb::KeyValue;
use tinykv_client::{Entry, KeyRange, RESERVED_PREFIX, Timestamp};

use crate::revision::{revision, timestamp};
use crate::{Error, Result};

/// Maximum size of a key. Its attachment must fit into a key of the store.
const KEY_BYTES_MAX: usize = 8000;

/// The first byte after the prefix.
const ATTACHMENT: &[u8] = b"a";
const CHECKPOINT: &[u8] = b"d";
const FLOOR: &[u8] = b"f";
const INTENT: &[u8] = b"i";
const RECORD: &[u8] = b"k";
const LEASE: &[u8] = b"l";
const REPAIR: &[u8] = b"r";

/// The last byte of the two keys of a lease. They are neighbours, so that one store can usually change both.
const OPEN: &[u8] = b"o";
const RENEWAL: &[u8] = b"r";

/// The create timestamp, the version and the lease, which come before the value. The first two are those of a
/// [counted put](tinykv_client::Atomic::put_counted).
const HEADER_BYTES: usize = 24;
pub(crate) const LEASE_OFFSET: u32 = 16;

fn join(parts: &[&[u8]]) -> Bytes {
    let mut key = RESERVED_PREFIX.to_vec();
    key.extend(parts.iter().copied().flatten());
    key.into()
}

pub(crate) fn check_len(key: &[u8]) -> Result<()> {
    let len = key.len();
    if len > KEY_BYTES_MAX {
        return Err(Error::Limit(format!("the key has {len} bytes, the limit is {KEY_BYTES_MAX}")));
    }
    Ok(())
}

pub(crate) fn checkpoint() -> Bytes {
    join(&[CHECKPOINT])
}

pub(crate) fn floor() -> Bytes {
    join(&[FLOOR])
}

pub(crate) fn repair() -> Bytes {
    join(&[REPAIR])
}

pub(crate) fn intent() -> Bytes {
    join(&[INTENT])
}

/// Returns the key of the record of one of etcd's keys. A key that is too long to exist is cut, which keeps its order
/// among those that do.
pub(crate) fn record(key: &[u8]) -> Bytes {
    join(&[RECORD, &key[..key.len().min(KEY_BYTES_MAX + 1)]])
}

pub(crate) fn records() -> KeyRange {
    KeyRange::prefix(record(b""))
}

pub(crate) fn is_record(stored: &[u8]) -> bool {
    stored.strip_prefix(RESERVED_PREFIX).is_some_and(|rest| rest.starts_with(RECORD))
}

/// Returns etcd's key for the key of a record.
pub(crate) fn key_of_record(stored: &Bytes) -> Bytes {
    stored.slice(RESERVED_PREFIX.len() + RECORD.len()..)
}

pub(crate) fn open(lease: i64) -> Bytes {
    join(&[LEASE, &lease.to_be_bytes(), OPEN])
}

pub(crate) fn renewal(lease: i64) -> Bytes {
    join(&[LEASE, &lease.to_be_bytes(), RENEWAL])
}

pub(crate) fn leases() -> KeyRange {
    KeyRange::prefix(join(&[LEASE]))
}

/// Returns the lease of a key of [`leases`].
pub(crate) fn lease_of(stored: &[u8]) -> Option<i64> {
    let id = stored.get(RESERVED_PREFIX.len() + LEASE.len()..)?.first_chunk()?;
    Some(i64::from_be_bytes(*id))
}

/// Returns the lease if this key of [`leases`] says that it is open.
pub(crate) fn lease_of_open(stored: &[u8]) -> Option<i64> {
    lease_of(stored.strip_suffix(OPEN)?)
}

/// Returns the lease if this key of [`leases`] is a renewal.
pub(crate) fn lease_of_renewal(stored: &[u8]) -> Option<i64> {
    lease_of(stored.strip_suffix(RENEWAL)?)
}

pub(crate) fn attachment(lease: i64, key: &[u8]) -> Bytes {
    join(&[ATTACHMENT, &lease.to_be_bytes(), key])
}

pub(crate) fn attachments(lease: i64) -> KeyRange {
    KeyRange::prefix(attachment(lease, b""))
}

/// Returns etcd's key for the key of an attachment.
pub(crate) fn key_of_attachment(stored: &Bytes) -> Bytes {
    stored.slice(RESERVED_PREFIX.len() + ATTACHMENT.len() + size_of::<i64>()..)
}

/// The records that a request names with `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) range: KeyRange,
    /// Whether it is only the key at the start of the range.
    pub(crate) is_single: bool,
}

impl Span {
    pub(crate) fn new(key: &[u8], range_end: &[u8]) -> Self {
        let start = record(key);
        let range = match range_end {
            [] => KeyRange::from(start.clone()..=start),
            [0] => KeyRange::new(start, records().end),
            // An end before the start means no keys.
            end => KeyRange::new(start.clone(), record(end).max(start)),
        };
        Span { range, is_single: range_end.is_empty() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.range.start == self.range.end
    }

    pub(crate) fn bounds(&self) -> std::ops::Range<Bytes> {
        self.range.start.clone()..self.range.end.clone()
    }
}

/// Returns the record of a pair. Its own revision is not known before the commit, so it is stored as zero.
pub(crate) fn encode(pair: &KeyValue) -> Bytes {
    let mut record = Vec::with_capacity(HEADER_BYTES + pair.value.len());
    record.put_u64(if pair.version == 1 { 0 } else { timestamp(pair.create_revision).get() });
    record.put_i64(pair.version);
    record.put_i64(pair.lease);
    record.put_slice(&pair.value);
    record.into()
}

/// Returns the pair in a record that was committed at a timestamp.
pub(crate) fn decode(stored: &Bytes, mut record: Bytes, at: Timestamp) -> Result<KeyValue> {
    let key = key_of_record(stored);
    if record.len() < HEADER_BYTES {
        return Err(Error::malformed(&key));
    }
    let mod_revision = revision(at);
    let create_revision = match record.get_u64() {
        0 => mod_revision,
        // A restored record comes from a cluster whose clock may be ahead.
        stored => revision(Timestamp::new(stored)).min(mod_revision),
    };
    let version = record.get_i64();
    let lease = record.get_i64();
    Ok(KeyValue { key, create_revision, mod_revision, version, value: record, lease })
}

/// Returns the pair of a record that was read.
pub(crate) fn decode_entry(entry: &Entry) -> Result<KeyValue> {
    decode(&entry.key, entry.value.clone(), entry.version)
}

/// Parses the value of a renewal or the floor.
pub(crate) fn number(stored: &[u8], value: &[u8]) -> Result<i64> {
    let parsed = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Error::malformed(stored))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_the_keys_that_etcd_means() {
        let long = "k".repeat(KEY_BYTES_MAX);
        let longer = long.clone() + "kk";
        let keys = ["a", "a\0", "b", &long, "\u{10ffff}"];
        let cases = [
            ("a", "", vec![0]),
            ("a", "b", vec![0, 1]),
            ("b", "a", vec![]),
            ("b", "\0", vec![2, 3, 4]),
            ("\0", "\0", vec![0, 1, 2, 3, 4]),
            ("c", &longer, vec![3]),
            (&longer, "\0", vec![4]),
            (&longer, "", vec![]),
        ];
        for (key, end, expected) in cases {
            let span = Span::new(key.as_bytes(), end.as_bytes()).bounds();
            let is_inside = |index: &usize| span.contains(&record(keys[*index].as_bytes()));
            assert_eq!((0..keys.len()).filter(is_inside).collect::<Vec<_>>(), expected);
            assert!(!span.contains(&open(1)) && !span.contains(&floor()));
        }
    }

    #[test]
    fn the_format_of_records_is_stable() {
        let pair = KeyValue {
            key: "key".into(),
            create_revision: 5,
            mod_revision: 9,
            version: 2,
            value: "value".into(),
            lease: 7,
        };
        let stored = record(&pair.key);
        assert_eq!(stored, b"\xfftinykv-etcd/kkey"[..]);
        let encoded = b"\x06\x33\x09\x47\xd0\x00\x00\x05\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x07value";
        assert_eq!(encode(&pair), encoded[..]);
        assert_eq!(decode(&stored, encode(&pair), timestamp(9)).unwrap(), pair);
        assert!(decode(&stored, "short".into(), Timestamp::new(9)).is_err());
    }
}
