//! The etcd keys of a single scheduler: a flat map without revisions, in memory and on disk.
//!
//! TinySQL and TiKV's clients read the GC safe point from here. The [service](crate::service::keys) limits the number
//! and the size of the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Durability, Engine, WriteBatch};
use parking_lot::RwLock;

use crate::error::Result;
use crate::metadata::scan;

/// The prefix of the keys that clients may use.
pub const CLIENT_PREFIX: &[u8] = b"/tidb/";

/// The first key after those with the [`CLIENT_PREFIX`].
pub const CLIENT_PREFIX_END: &[u8] = b"/tidb0";

/// The prefix of the keys in the engine.
const PREFIX: &[u8] = b"k/";

/// A key with its value.
pub type Pair = (Bytes, Bytes);

/// The keys. Only one write may be in progress at a time; reads never wait for the disk.
pub struct KeySpace {
    engine: Arc<dyn Engine>,
    /// Changed only after the sync, so that no client reads what a crash could undo.
    pairs: RwLock<BTreeMap<Bytes, Bytes>>,
}

impl KeySpace {
    /// Loads the keys from the engine.
    pub fn open(engine: Arc<dyn Engine>) -> Result<Self> {
        let mut pairs = BTreeMap::new();
        scan(engine.as_ref(), PREFIX, |key, value| {
            pairs.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(())
        })?;
        Ok(KeySpace { engine, pairs: RwLock::new(pairs) })
    }

    /// Returns the pairs in `[start, end)`. As in etcd, an empty `end` selects only the key `start`.
    pub fn range(&self, start: &[u8], end: &[u8]) -> Vec<Pair> {
        let contains =
            |key: &[u8]| if end.is_empty() { key == start } else { start <= key && key < end };
        let pairs = self.pairs.read();
        let found = pairs.iter().filter(|(key, _)| contains(key));
        found.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Writes a key durably, and returns its previous value.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<Option<Bytes>> {
        // Copies, because a slice of a request would keep the whole buffer of its connection alive.
        let key = Bytes::copy_from_slice(key);
        let value = Bytes::copy_from_slice(value);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Local, engine_key(&key), value.clone());
        self.engine.write(&batch, Durability::Synced)?;
        Ok(self.pairs.write().insert(key, value))
    }

    /// Deletes a [range](Self::range) durably, and returns the deleted pairs.
    pub fn delete_range(&self, start: &[u8], end: &[u8]) -> Result<Vec<Pair>> {
        let deleted = self.range(start, end);
        let mut batch = WriteBatch::new();
        for (key, _) in &deleted {
            batch.delete(Cf::Local, engine_key(key));
        }
        self.engine.write(&batch, Durability::Synced)?;
        let mut pairs = self.pairs.write();
        for (key, _) in &deleted {
            pairs.remove(key);
        }
        Ok(deleted)
    }
}

fn engine_key(key: &[u8]) -> Vec<u8> {
    [PREFIX, key].concat()
}
