//! The map, and the versions of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use crate::{Cf, KeyRange};

/// The content.
///
/// - **Version order:** the versions of a key are in descending order, and the newest is at most `sequence`.
/// - **No leaked deletes:** a key whose only version is a delete is in `garbage`, or does not exist.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) cfs: [BTreeMap<Bytes, Versions>; Cf::ALL.len()],
    /// The number of the last batch.
    pub(super) sequence: u64,
    /// The number of snapshots at each sequence number.
    pub(super) readers: BTreeMap<u64, usize>,
    /// Keys with versions that are removed when the snapshots that need them are dropped.
    pub(super) garbage: BTreeSet<(Cf, Bytes)>,
}

impl State {
    pub(super) fn visible(&self, cf: Cf, key: &[u8], sequence: u64) -> Option<Bytes> {
        self.cfs[cf.index()].get(key)?.visible(sequence).cloned()
    }

    pub(super) fn keys_in<'a>(
        &'a self,
        cf: Cf,
        range: KeyRange<'_>,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Versions)> {
        let (start, end) = bounds(range);
        self.cfs[cf.index()].range::<[u8], _>((start, end))
    }

    /// Returns the current entries of a range in order.
    pub(super) fn entries_in<'a>(
        &'a self,
        cf: Cf,
        range: KeyRange<'_>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
        self.keys_in(cf, range)
            .filter_map(|(key, versions)| Some((key, versions.visible(self.sequence)?)))
    }

    /// Writes a version of a key.
    pub(super) fn set(&mut self, cf: Cf, key: Bytes, value: Option<Bytes>) {
        let version = Version { sequence: self.sequence, value };
        let keys = &mut self.cfs[cf.index()];
        let Some(versions) = keys.get_mut(&key) else {
            if version.value.is_some() {
                keys.insert(key, Versions { newest: version, older: Vec::new() });
            }
            return;
        };
        let replaced = std::mem::replace(&mut versions.newest, version);
        if needed(&self.readers, replaced.sequence, self.sequence) {
            versions.older.insert(0, replaced);
        }
        if !versions.older.is_empty() {
            self.garbage.insert((cf, key));
        } else if versions.newest.value.is_none() {
            keys.remove(&key);
        }
    }

    pub(super) fn put_all(&mut self, cf: Cf, entries: Vec<(Bytes, Bytes)>) {
        self.sequence += 1;
        for (key, value) in entries {
            self.set(cf, key, Some(value));
        }
    }

    pub(super) fn delete_range(&mut self, cf: Cf, range: KeyRange<'_>) {
        if range.is_empty() {
            return;
        }
        let keys: Vec<Bytes> = self.keys_in(cf, range).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.set(cf, key, None);
        }
    }

    /// Removes a snapshot at `sequence`.
    pub(super) fn release(&mut self, sequence: u64) {
        let count =
            self.readers.get_mut(&sequence).expect("a snapshot is counted until it is gone");
        *count -= 1;
        if *count == 0 {
            self.readers.remove(&sequence);
            self.remove_old_versions();
        }
    }

    /// Removes the versions that no snapshot needs.
    fn remove_old_versions(&mut self) {
        let readers = &self.readers;
        for (cf, key) in std::mem::take(&mut self.garbage) {
            let keys = &mut self.cfs[cf.index()];
            let Some(versions) = keys.get_mut(&key) else { continue };
            let mut next = versions.newest.sequence;
            versions.older.retain(|version| {
                let keep = needed(readers, version.sequence, next);
                next = version.sequence;
                keep
            });
            if !versions.older.is_empty() {
                self.garbage.insert((cf, key));
            } else if versions.newest.value.is_none() {
                keys.remove(&key);
            }
        }
    }
}
/// Returns whether a snapshot needs the version that was written at `from` and replaced at `until`.
fn needed(readers: &BTreeMap<u64, usize>, from: u64, until: u64) -> bool {
    readers.range(from..until).next().is_some()
}

/// Converts a range to the bounds of an ordered map.
pub(super) fn bounds(range: KeyRange<'_>) -> (Bound<&[u8]>, Bound<&[u8]>) {
    if range.is_empty() {
        // An ordered map panics on a reversed range; this range is empty.
        return (Bound::Included(b""), Bound::Excluded(b""));
    }
    let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(range.end) };
    (Bound::Included(range.start), end)
}
/// The versions of a key. Most keys have only one, so it is not in the list.
#[derive(Debug)]
pub(super) struct Versions {
    newest: Version,
    /// Newest first.
    pub(super) older: Vec<Version>,
}

#[derive(Debug)]
pub(super) struct Version {
    sequence: u64,
    /// `None` if the key was deleted.
    value: Option<Bytes>,
}

impl Versions {
    pub(super) fn visible(&self, sequence: u64) -> Option<&Bytes> {
        std::iter::once(&self.newest)
            .chain(&self.older)
            .find(|version| version.sequence <= sequence)?
            .value
            .as_ref()
    }
}
