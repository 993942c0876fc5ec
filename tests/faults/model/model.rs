//! The expected content of the cluster. The model knows nothing of logs, epochs or the files of a backup.
//!
//! A store stops only when its replicas are up to date. So its disk is a copy of some keys of the model, and of two
//! copies the later one is newer.

use std::collections::BTreeMap;

/// Each name is a raw key, and also a transactional one.
pub(crate) const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Txn(String),
    Raw(String),
}

impl Key {
    pub(crate) fn all() -> impl Iterator<Item = Key> {
        NAMES.into_iter().flat_map(|name| [Key::Raw(name.into()), Key::Txn(name.into())])
    }

    /// Returns the bytes that decide which region has the key.
    pub(crate) fn position(&self) -> Vec<u8> {
        let mut position = Vec::new();
        match self {
            Key::Txn(name) => codec::bytes::encode(&mut position, name.as_bytes()),
            Key::Raw(name) => position.extend(name.bytes()),
        }
        position
    }
}

pub(crate) type Pairs = BTreeMap<Key, String>;

/// The values of a key by their timestamps. `None` is a delete. A raw key has only the timestamp 0.
type Versions = BTreeMap<u64, Option<String>>;

#[derive(Default)]
pub(crate) struct Model {
    keys: BTreeMap<Key, Versions>,
    /// The disks of the stopped stores, oldest first.
    disks: Vec<(u64, BTreeMap<Key, Versions>)>,
    /// The raw keys before each change.
    earlier: Vec<Pairs>,
}

impl Model {
    pub(crate) fn write(&mut self, key: Key, timestamp: u64, value: Option<String>) {
        self.earlier.push(self.at(0));
        let timestamp = if matches!(key, Key::Raw(_)) { 0 } else { timestamp };
        self.keys.entry(key).or_default().insert(timestamp, value);
    }

    /// Removes a key with its history.
    pub(crate) fn erase(&mut self, key: &Key) {
        self.earlier.push(self.at(0));
        self.keys.remove(key);
    }

    /// Returns the transactional keys at a timestamp, and the present raw keys.
    fn at(&self, timestamp: u64) -> Pairs {
        let pair = |(key, versions): (&Key, &Versions)| {
            Some((key.clone(), versions.range(..=timestamp).next_back()?.1.clone()?))
        };
        self.keys.iter().filter_map(pair).collect()
    }

    pub(crate) fn present(&self) -> Pairs {
        self.at(u64::MAX)
    }

    /// Returns the number of changes so far.
    pub(crate) fn changes(&self) -> usize {
        self.earlier.len()
    }

    /// Returns what a backup must contain that has begun after `changes` and ends now. Where a raw key had several
    /// states, `found` chooses among them.
    pub(crate) fn backup(&self, timestamp: u64, changes: usize, found: &Pairs) -> Pairs {
        let mut expected = self.at(timestamp);
        for key in NAMES.map(|name| Key::Raw(name.into())) {
            if self.earlier[changes..].iter().any(|state| state.get(&key) == found.get(&key)) {
                expected.remove(&key);
                expected.extend(found.get(&key).map(|value| (key, value.clone())));
            }
        }
        expected
    }

    pub(crate) fn stop(&mut self, store: u64, has: impl Fn(&Key) -> bool) {
        let copy = |key: Key| (key.clone(), self.keys.get(&key).cloned().unwrap_or_default());
        let disk = Key::all().filter(has).map(copy).collect();
        self.disks.push((store, disk));
    }

    /// Drops the disk of a store that runs again, or is lost.
    pub(crate) fn drop_disk(&mut self, store: u64) {
        self.disks.retain(|(id, _)| *id != store);
    }

    /// Returns the store with the newest copy of a key.
    pub(crate) fn newest(&self, key: &Key) -> Option<u64> {
        self.disks.iter().rfind(|(_, disk)| disk.contains_key(key)).map(|(store, _)| *store)
    }

    /// Replaces each key by its newest copy.
    pub(crate) fn recover(&mut self) {
        self.earlier.push(self.at(0));
        self.keys.clear();
        for (_, disk) in self.disks.drain(..) {
            self.keys.extend(disk);
        }
    }
}
