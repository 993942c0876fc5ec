//! The traits of an engine, a snapshot and a cursor.
//!
//! The traits are object-safe, and small on purpose: an implementation that simulates faults must
//! replace every method.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::{Cf, KeyRange, Layout, Result, WriteBatch};

/// What a write guarantees when it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The write is visible. It becomes durable with the next sync. It survives a crash of the
    /// process, but perhaps not a power failure.
    Unsynced,
    /// The write and every write before it are durable.
    Synced,
}

/// How urgently the disk needs free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    /// An engine may keep garbage, in order to write less.
    Enough,
    /// The disk is almost full.
    Low,
}

/// An ordered, durable key space for each column family. The documentation of the crate describes
/// the contract.
///
/// Every method takes `&self`, because the threads of a store share the engine.
pub trait Engine: Send + Sync {
    /// Returns which column families the engine has.
    fn layout(&self) -> Layout;

    /// Returns the newest value of `key`.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the current state, which later writes do not change.
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>>;

    /// Applies all changes of `batch` at the same time.
    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<()>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> Result<()>;

    /// Flushes the memtables to files, and makes all earlier writes durable.
    fn flush(&self) -> Result<()>;

    /// Creates an SST file for [`Engine::ingest`] of this engine, or of another one of the same
    /// type. `path` must not exist.
    fn sst_writer(&self, cf: Cf, path: &Path) -> Result<Box<dyn SstWriter>>;

    /// Adds the keys of `files` to `cf` in one atomic and durable step. They override older values,
    /// and if files overlap, the later file in the list overrides the earlier one. The engine takes
    /// the files, so they no longer exist at their old paths. If it fails, nothing has changed.
    fn ingest(&self, cf: Cf, files: &[PathBuf]) -> Result<()>;

    /// Like [`Engine::ingest`] for a file with these pairs, whose keys ascend strictly. There must be at least one. The
    /// pairs bypass the write-ahead log, so earlier unsynced writes do not become durable with them.
    fn ingest_sorted(&self, cf: Cf, pairs: &[(Bytes, Bytes)]) -> Result<()>;

    /// Writes a copy of the engine into `dir`, which must not exist.
    fn checkpoint(&self, dir: &Path) -> Result<()>;

    /// Returns approximately how many bytes the keys and values of `range` take on disk. Data in
    /// memtables and in [blob files](Statistics::blob_bytes) may be missing.
    fn approximate_size(&self, cf: Cf, range: KeyRange<'_>) -> Result<u64>;

    /// Frees the disk space of deleted keys, where that is worth a compaction. The content does not change. The owner
    /// of the engine calls this periodically; a call may take seconds. While there is enough `space`, the engine may put
    /// the work off to a later call.
    fn reclaim(&self, _space: DiskSpace) -> Result<()> {
        Ok(())
    }

    /// Starts or stops the background work that frees the space of deleted large values. The owner of the engine calls
    /// this every second, because only a later call stops the work.
    fn adjust_blob_gc(&self, _space: DiskSpace) -> Result<()> {
        Ok(())
    }

    /// Stops the compactions that would read a damaged file, and resumes the others. The owner of the engine calls this when
    /// the record of the damage has changed.
    fn adjust_to_damage(&self) -> Result<()> {
        Ok(())
    }

    /// Reads the files from the disk, and fails if one is unreadable or has a wrong checksum. All such files are recorded as damaged.
    /// `pace` is called after each read. It may wait, and ends the scrub by returning `false`.
    fn scrub(&self, _pace: &mut dyn FnMut() -> bool) -> Result<()> {
        Ok(())
    }

    /// Returns statistics, if the engine has any.
    fn statistics(&self) -> Option<Statistics> {
        None
    }
}

/// A state that does not change. The engine keeps old versions until the snapshot is dropped.
pub trait Snapshot: Send + Sync {
    /// Returns the value of `key` in this state.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns what [`Snapshot::get`] returns for each of `keys`. They may be in any order, and may
    /// contain duplicates. An engine can do this faster than single reads, and fastest if the keys
    /// are sorted.
    fn get_many(&self, cf: Cf, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().map(|key| self.get(cf, key)).collect()
    }

    /// Returns a cursor over the keys of `range` in this state. The cursor has no position until
    /// the first seek.
    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>>;

    /// Returns a cursor for a caller that reads a whole range once, for example to copy it. The
    /// engine does not cache the blocks, because they would replace blocks that others read again.
    fn uncached_cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        self.cursor(cf, range)
    }

    /// Returns whether any of these column families has a key in `range`.
    fn has_keys(&self, cfs: &[Cf], range: KeyRange<'_>) -> Result<bool> {
        for &cf in cfs {
            if self.uncached_cursor(cf, range)?.seek_to_first()? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Iterates over the keys of one column family in both directions, within a range.
///
/// Each move returns whether the cursor is on a key. After the last key the cursor has no position,
/// and neither `next` nor `prev` leads back; only a seek does. The same applies after an error.
pub trait Cursor: Send {
    /// Moves to the first key of the range.
    fn seek_to_first(&mut self) -> Result<bool>;

    /// Moves to the last key of the range.
    fn seek_to_last(&mut self) -> Result<bool>;

    /// Moves to the first key that is greater than or equal to `key`.
    fn seek(&mut self, key: &[u8]) -> Result<bool>;

    /// Moves to the last key that is less than or equal to `key`.
    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool>;

    /// Moves to the next key.
    fn next(&mut self) -> Result<bool>;

    /// Moves to the previous key.
    fn prev(&mut self) -> Result<bool>;

    /// Returns whether the cursor is on a key.
    fn is_valid(&self) -> bool;

    /// Returns the current key. The cursor must be on a key.
    fn key(&self) -> &[u8];

    /// Returns the current value. The cursor must be on a key.
    fn value(&self) -> &[u8];

    /// Returns the current key and value, which is faster than two calls.
    fn entry(&self) -> (&[u8], &[u8]);
}

/// Writes a file of keys in strictly ascending order.
pub trait SstWriter: Send {
    /// Adds a key, which must be greater than all keys before it.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Returns the current size of the file.
    fn size_bytes(&self) -> u64;

    /// Completes the file and makes it durable. Fails if the file has no keys.
    fn finish(self: Box<Self>) -> Result<SstInfo>;
}

/// What an SST file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SstInfo {
    /// The size of the file.
    pub size_bytes: u64,
    /// The number of keys.
    pub keys: u64,
}

/// Statistics of an engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Bytes of all SST files and blob files.
    pub files_bytes: u64,
    /// Bytes of the blob files, which contain the large values.
    pub blob_bytes: u64,
    /// Bytes that were written to the write-ahead log since the engine was opened.
    pub wal_written: u64,
    /// Bytes that flushes have written since then.
    pub flush_written: u64,
    /// Bytes that compactions have written since then.
    pub compaction_written: u64,
    /// Bytes of the files that were ingested since then.
    pub ingest_written: u64,
    /// Bytes of the memtables.
    pub buffers_bytes: u64,
    /// Bytes of the block cache.
    pub cache_bytes: u64,
    /// Bytes that compactions still have to read and write.
    pub pending_compaction_bytes: u64,
    /// Compactions in progress.
    pub compactions: u64,
    /// Snapshots that are open.
    pub snapshots: u64,
    /// Whether writes wait for compactions.
    pub is_stalled: bool,
}
