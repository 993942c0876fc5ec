//! A value with its version.

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::KvPair;
use proto::tinykvext::Versioned;

/// A key with its value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The commit timestamp of the value. It is zero for a raw key, and for a write that is not committed yet.
    pub version: Timestamp,
}

impl Entry {
    pub(crate) fn unversioned(key: Bytes, value: Bytes) -> Self {
        Entry { key, value, version: Timestamp::ZERO }
    }

    pub(crate) fn of_pair(pair: KvPair) -> Self {
        Entry { key: pair.key, value: pair.value, version: pair.commit_ts.into() }
    }
}

impl From<Entry> for (Bytes, Bytes) {
    fn from(entry: Entry) -> Self {
        (entry.key, entry.value)
    }
}

impl From<Versioned> for Entry {
    fn from(Versioned { key, value, version }: Versioned) -> Self {
        Entry { key, value, version: version.into() }
    }
}

impl From<Entry> for Versioned {
    fn from(Entry { key, value, version }: Entry) -> Self {
        Versioned { key, value, version: version.get() }
    }
}

/// Whether a read returns versions. They cost a scan one more seek for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Versions {
    Without,
    With,
    /// The caller needs no values. The stores leave them out, except for keys that are locked at first.
    Only,
}
