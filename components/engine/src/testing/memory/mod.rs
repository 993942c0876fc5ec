//! An engine in memory: an ordered map that keeps old versions for snapshots.
//!
//! Every batch gets a sequence number. A snapshot is only the number of the last batch that it
//! sees, so it costs nothing. A key keeps an old version as long as a snapshot exists between this
//! version and the next one.
//!
//! ```text
//! key "a":   newest  7 -> "new"      older  4 -> "old"     kept for a snapshot at 5
//! key "b":   newest  6 -> (deleted)  older  2 -> "gone"    kept for a snapshot at 5
//! ```
//!
//! Nothing is durable here, so synced and unsynced writes are the same. [`crate::Faulty`]
//! implements the difference.

mod cursor;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use cursor::MemorySnapshot;
use state::State;

use crate::testing::sst::{self, FileWriter};
use crate::{
    Cf, Durability, Engine, Error, KeyRange, Layout, Op, Result, Snapshot, SstWriter, WriteBatch,
};

/// An engine in memory. Dropping it deletes its content.
#[derive(Debug)]
pub struct MemoryEngine {
    layout: Layout,
    shared: Arc<Shared>,
}

impl MemoryEngine {
    /// Creates an empty engine.
    pub fn new(layout: Layout) -> Self {
        MemoryEngine { layout, shared: Arc::default() }
    }

    /// Opens the checkpoint of another engine.
    pub fn open_checkpoint(layout: Layout, dir: &Path) -> Result<Self> {
        let memory = MemoryEngine::new(layout);
        for &cf in layout.cfs() {
            let entries = sst::read(&checkpoint_file(dir, cf))?;
            memory.shared.write().put_all(cf, entries);
        }
        Ok(memory)
    }

    /// Applies the operations of `batch`, like a write, but cannot fail.
    pub(crate) fn apply(&self, batch: &WriteBatch) {
        let mut state = self.shared.write();
        state.sequence += 1;
        for op in batch.ops() {
            match op {
                Op::Put { cf, key, value } => {
                    self.layout.check(*cf);
                    state.set(*cf, key.clone(), Some(value.clone()));
                }
                Op::Delete { cf, key } => {
                    self.layout.check(*cf);
                    state.set(*cf, key.clone(), None);
                }
                Op::DeleteRange { cf, start, end } => {
                    self.layout.check(*cf);
                    state.delete_range(*cf, KeyRange::new(start, end));
                }
            }
        }
    }

    /// Returns the current entries of a column family in order.
    pub(crate) fn entries(&self, cf: Cf) -> Vec<(Bytes, Bytes)> {
        let state = self.shared.read();
        state
            .entries_in(cf, KeyRange::ALL)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Adds entries, which override older values.
    pub(crate) fn put_all(&self, cf: Cf, entries: Vec<(Bytes, Bytes)>) {
        self.layout.check(cf);
        self.shared.write().put_all(cf, entries);
    }
}

impl Engine for MemoryEngine {
    fn layout(&self) -> Layout {
        self.layout
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.layout.check(cf);
        let state = self.shared.read();
        Ok(state.visible(cf, key, state.sequence))
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        let mut state = self.shared.write();
        let sequence = state.sequence;
        *state.readers.entry(sequence).or_insert(0) += 1;
        let shared = Arc::clone(&self.shared);
        Ok(Arc::new(MemorySnapshot { layout: self.layout, shared, sequence }))
    }

    fn write(&self, batch: &WriteBatch, _durability: Durability) -> Result<()> {
        self.apply(batch);
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        Ok(())
    }

    fn sst_writer(&self, cf: Cf, path: &Path) -> Result<Box<dyn SstWriter>> {
        self.layout.check(cf);
        Ok(Box::new(FileWriter::create(path)?))
    }

    fn ingest(&self, cf: Cf, files: &[PathBuf]) -> Result<()> {
        let entries = sst::read_all(files)?;
        self.put_all(cf, entries);
        crate::ingest::remove_ingested(files);
        Ok(())
    }

    fn ingest_sorted(&self, cf: Cf, pairs: &[(Bytes, Bytes)]) -> Result<()> {
        assert!(pairs.is_sorted_by(|left, right| left.0 < right.0), "the keys must ascend");
        self.put_all(cf, pairs.to_vec());
        Ok(())
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        create_new_dir(dir)?;
        let state = self.shared.read();
        for &cf in self.layout.cfs() {
            let mut writer = FileWriter::create(&checkpoint_file(dir, cf))?;
            for (key, value) in state.entries_in(cf, KeyRange::ALL) {
                writer.put(key, value)?;
            }
            writer.close()?;
        }
        Ok(())
    }

    fn approximate_size(&self, cf: Cf, range: KeyRange<'_>) -> Result<u64> {
        self.layout.check(cf);
        let state = self.shared.read();
        Ok(state.entries_in(cf, range).map(|(key, value)| (key.len() + value.len()) as u64).sum())
    }
}

/// Creates a directory that must not exist yet.
fn create_new_dir(dir: &Path) -> Result<()> {
    if dir.exists() {
        return Err(Error::exists(dir));
    }
    std::fs::create_dir_all(dir).map_err(|source| Error::io(dir, "creating the directory", source))
}

fn checkpoint_file(dir: &Path, cf: Cf) -> PathBuf {
    dir.join(format!("{cf}.sst"))
}
/// The map, with a lock that is held for one call at a time.
#[derive(Debug, Default)]
struct Shared(RwLock<State>);

impl Shared {
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.0.write()
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    fn put(memory: &MemoryEngine, key: &'static str, value: &'static str) {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, key.as_bytes(), value.as_bytes());
        memory.apply(&batch);
    }

    #[test]
    fn versions_live_as_long_as_a_snapshot_can_see_them() {
        let memory = MemoryEngine::new(Layout::Kv);
        put(&memory, "a", "1");
        let first = memory.snapshot().unwrap();
        put(&memory, "a", "2");
        put(&memory, "a", "3");
        let older = |memory: &MemoryEngine| {
            memory.shared.read().cfs[0].get(&b"a"[..]).map(|versions| versions.older.len())
        };
        assert_eq!(older(&memory), Some(1), "2 was never visible to a snapshot");

        let mut batch = WriteBatch::new();
        batch.delete(Cf::Default, &b"a"[..]);
        memory.apply(&batch);
        assert_eq!(first.get(Cf::Default, b"a").unwrap().as_deref(), Some(&b"1"[..]));
        drop(first);
        assert_eq!(older(&memory), None, "no snapshot needs the key");
        assert!(memory.shared.read().garbage.is_empty());
    }
}
