//! The implementation on RocksDB. Only this module uses RocksDB.
//!
//! [`open`](Rocks::open) contains the policy: what a directory must contain, and what happens if
//! the WAL tail is corrupt. The other files are thin wrappers.

mod blobs;
mod cursor;
mod damage;
mod directory;
mod failure;
mod listing;
mod manifest;
mod open;
mod options;
mod orphans;
mod range_tombstones;
mod read_only;
mod reclaim;
mod records;
mod scrub;
mod side_file;
mod snapshot;
mod sst;
mod sweep;
mod synced;
mod wal;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::statistics::Ticker;
use rocksdb::{
    CStrLike, ColumnFamily, DB, ErrorKind, FlushOptions, IngestExternalFileOptions, Options,
    WriteOptions, properties,
};

use crate::batch::MAX_KEY_BYTES;
use crate::poison::Poison;
use crate::{
    Cf, DiskSpace, Durability, Engine, Error, KeyRange, Layout, Op, Result, Snapshot, SstWriter,
    Statistics, WriteBatch,
};

pub use damage::Damage;
pub use directory::check_last_release;
pub use open::{OpenMode, Recovery};

use blobs::BlobGc;
use failure::{on_ingest, on_read, on_write};
use snapshot::RocksSnapshot;
use synced::SyncedPosition;

/// A key that is greater than all keys, because all keys are shorter.
static AFTER_ALL_KEYS: [u8; MAX_KEY_BYTES + 1] = [0xff; MAX_KEY_BYTES + 1];

/// The file that [`Engine::ingest_sorted`] writes, in the directory of the engine.
const SORTED_FILE: &str = "ingest.tmp";

/// A key in the column family `local` that nobody writes.
const UNUSED_KEY: &[u8] = b"\0unused";

/// An engine on RocksDB.
pub struct Rocks {
    opened: Arc<Opened>,
    /// The synced position of the WAL. A reader does not keep it.
    synced: Option<Mutex<SyncedPosition>>,
    poison: Poison,
    /// Whether the engine has damaged files, which no compaction may read.
    is_damaged: AtomicBool,
    deleted: Mutex<reclaim::DeletedRanges>,
    /// The number of calls of [`Engine::reclaim`].
    reclaims: AtomicU64,
    sweeps: Mutex<[sweep::Sweep; Cf::ALL.len()]>,
    blob_gc: BlobGc,
    /// Guards [`SORTED_FILE`].
    sorted_file: Mutex<()>,
    ingested_bytes: AtomicU64,
}

/// An open database. Snapshots share it, so that it stays open as long as they need it.
struct Opened {
    db: DB,
    /// The options of `db`, which own its counters.
    options: Options,
    path: PathBuf,
    layout: Layout,
    /// The lock of a process that only reads. RocksDB itself holds the lock of a writer.
    _lock: Option<File>,
}

impl Opened {
    fn handle(&self, cf: Cf) -> &ColumnFamily {
        self.layout.check(cf);
        let name = physical_name(self.layout, cf);
        self.db.cf_handle(name).expect("every column family of the layout is opened")
    }
}

impl Rocks {
    fn new(opened: Opened, synced: Option<SyncedPosition>) -> Self {
        Rocks {
            opened: Arc::new(opened),
            synced: synced.map(Mutex::new),
            poison: Poison::default(),
            is_damaged: AtomicBool::new(false),
            deleted: Mutex::default(),
            reclaims: AtomicU64::default(),
            sweeps: Mutex::default(),
            blob_gc: BlobGc::default(),
            sorted_file: Mutex::default(),
            ingested_bytes: AtomicU64::default(),
        }
    }

    pub(crate) fn db(&self) -> &DB {
        &self.opened.db
    }

    fn path(&self) -> &Path {
        &self.opened.path
    }

    /// Returns a property of a column family. A missing one counts as zero, because properties are only estimates.
    fn property(&self, cf: Cf, name: impl CStrLike) -> u64 {
        self.db().property_int_value_cf(self.opened.handle(cf), name).ok().flatten().unwrap_or(0)
    }

    /// Writes with a sync, and records the synced position of the WAL. If other threads wrote
    /// concurrently, only the writes before this one are certainly covered.
    fn write_synced(&self, batch: rocksdb::WriteBatch) -> Result<()> {
        let mut options = WriteOptions::default();
        options.set_sync(true);
        let length = batch.len() as u64;
        let before = self.db().latest_sequence_number();
        self.db()
            .write_opt(batch, &options)
            .map_err(|error| on_write(self.path(), "writing a batch", &error))?;
        let Some(synced) = &self.synced else { return Ok(()) };
        let after = self.db().latest_sequence_number();
        synced.lock().record(if after - before == length { after } else { before })
    }

    fn sync_log(&self) -> Result<()> {
        let position = self.db().latest_sequence_number();
        self.db()
            .flush_wal(true)
            .map_err(|error| on_write(self.path(), "syncing the log", &error))?;
        self.synced.as_ref().map_or(Ok(()), |synced| synced.lock().record(position))
    }

    fn flush_cfs(&self) -> Result<()> {
        self.sync_log()?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        for &cf in self.layout().cfs() {
            self.db()
                .flush_cf_opt(self.opened.handle(cf), &options)
                .map_err(|error| on_write(self.path(), "flushing a column family", &error))?;
        }
        Ok(())
    }

    fn take_files(&self, cf: Cf, files: &[PathBuf]) -> Result<()> {
        let handle = self.opened.handle(cf);
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        loop {
            match self.db().ingest_external_file_cf_opts(handle, &options, files.to_vec()) {
                // A flush is in the MANIFEST, but has not published its result yet, which it does as soon as its thread
                // runs again. RocksDB does not wait for that, and has changed neither the database nor our files.
                Err(error) if error.kind() == ErrorKind::TryAgain => {}
                taken => return taken.map_err(|error| on_ingest(self.path(), &files[0], &error)),
            }
        }
    }

    fn translate(&self, batch: &WriteBatch) -> rocksdb::WriteBatch {
        let mut out = rocksdb::WriteBatch::with_capacity_bytes(batch.size_bytes());
        // Looked up once for each column family, not for each operation.
        let mut handles = [None; Cf::ALL.len()];
        let mut handle =
            |cf: Cf| *handles[cf.index()].get_or_insert_with(|| self.opened.handle(cf));
        let mut tombstones = range_tombstones::disjoint(batch.ops()).into_iter();
        for op in batch.ops() {
            match op {
                Op::Put { cf, key, value } => out.put_cf(&handle(*cf), key, value),
                Op::Delete { cf, key } => out.delete_cf(&handle(*cf), key),
                Op::DeleteRange { cf, .. } => {
                    for (start, end) in tombstones.next().expect("each range delete has a list") {
                        out.delete_range_cf(&handle(*cf), start, end);
                    }
                }
            }
        }
        out
    }
}

/// Returns the end of a range for RocksDB, which needs an explicit end.
fn explicit_end(range: KeyRange<'_>) -> &[u8] {
    if range.end.is_empty() { &AFTER_ALL_KEYS } else { range.end }
}

/// Returns the name of a column family in RocksDB. RocksDB always has one called `default`; in the
/// raft engine this is the only one.
fn physical_name(layout: Layout, cf: Cf) -> &'static str {
    match layout {
        Layout::Kv => cf.name(),
        Layout::Raft => Cf::Default.name(),
    }
}

impl Engine for Rocks {
    fn layout(&self) -> Layout {
        self.opened.layout
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.poison.check()?;
        let value = self.db().get_pinned_cf(self.opened.handle(cf), key);
        let value = value.map_err(|error| on_read(self.path(), &error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        self.poison.check()?;
        Ok(Arc::new(RocksSnapshot::new(Arc::clone(&self.opened))))
    }

    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<()> {
        self.poison.check()?;
        let translated = self.translate(batch);
        self.poison.watch(match durability {
            Durability::Synced => self.write_synced(translated),
            Durability::Unsynced => self
                .db()
                .write_opt(translated, &WriteOptions::default())
                .map_err(|error| on_write(self.path(), "writing a batch", &error)),
        })?;
        self.note_deleted_ranges(batch);
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.poison.check()?;
        self.poison.watch(self.sync_log())
    }

    fn flush(&self) -> Result<()> {
        self.poison.check()?;
        self.poison.watch(self.flush_cfs())
    }

    fn sst_writer(&self, cf: Cf, path: &Path) -> Result<Box<dyn SstWriter>> {
        self.poison.check()?;
        self.layout().check(cf);
        Ok(Box::new(sst::RocksSstWriter::create(cf, path)?))
    }

    fn ingest(&self, cf: Cf, files: &[PathBuf]) -> Result<()> {
        self.poison.check()?;
        if files.is_empty() {
            return Ok(());
        }
        crate::ingest::check_exist(files)?;
        let bytes = files.iter().flat_map(fs::metadata).map(|about| about.len()).sum();
        let taken = self.take_files(cf, files);
        // An ingestion also syncs the files, and a failed sync is not retried. A corrupt file does
        // not change the engine.
        if let Err(Error::Io { .. }) = taken {
            return self.poison.watch(taken);
        }
        taken?;
        self.ingested_bytes.fetch_add(bytes, Ordering::Relaxed);
        // If RocksDB could not create hard links, it has copied the files, and the originals still
        // exist.
        crate::ingest::remove_ingested(files);
        // The files have raised the sequence number without the WAL, so a WAL that loses its end would still seem to
        // reach the synced position. A write without effect moves that position beyond the files.
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Local, UNUSED_KEY);
        self.write(&batch, Durability::Unsynced)?;
        self.sync()
    }

    fn ingest_sorted(&self, cf: Cf, pairs: &[(Bytes, Bytes)]) -> Result<()> {
        let _guard = self.sorted_file.lock();
        let files = [self.path().join(SORTED_FILE)];
        // After a crash this may be a hard link to a live file, so it must not be overwritten.
        crate::ingest::remove_ingested(&files);
        let mut writer = self.sst_writer(cf, &files[0])?;
        for (key, value) in pairs {
            writer.put(key, value)?;
        }
        writer.finish()?;
        self.ingest(cf, &files)
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.poison.check()?;
        if dir.exists() {
            return Err(Error::exists(dir));
        }
        Checkpoint::new(self.db())
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            .map_err(|error| on_write(dir, "writing a checkpoint", &error))?;
        directory::write_label(dir, self.layout())
    }

    fn approximate_size(&self, cf: Cf, range: KeyRange<'_>) -> Result<u64> {
        self.poison.check()?;
        if range.is_empty() {
            return Ok(0);
        }
        let bounds = rocksdb::Range::new(range.start, explicit_end(range));
        Ok(self.db().get_approximate_sizes_cf(self.opened.handle(cf), &[bounds]).iter().sum())
    }

    fn reclaim(&self, space: DiskSpace) -> Result<()> {
        self.poison.check()?;
        if self.is_damaged() {
            return Ok(());
        }
        self.blob_gc.note_load(self);
        self.compact_deleted(space)
    }

    fn adjust_blob_gc(&self, space: DiskSpace) -> Result<()> {
        self.poison.check()?;
        self.blob_gc.adjust(self, space)
    }

    fn adjust_to_damage(&self) -> Result<()> {
        self.poison.check()?;
        self.compact_only_intact_files()
    }

    fn scrub(&self, pace: &mut dyn FnMut() -> bool) -> Result<()> {
        self.poison.check()?;
        scrub::run(self, pace)
    }

    fn statistics(&self) -> Option<Statistics> {
        let db = self.db();
        // A missing property counts as zero, because statistics are only informational.
        let number = |name| db.property_int_value(name).ok().flatten().unwrap_or(0);
        // The sum over all column families, because RocksDB has no such property.
        let cfs = self.layout().cfs().iter();
        let sum = |name| cfs.clone().map(|&cf| self.property(cf, name)).sum::<u64>();
        let blob_bytes = cfs.clone().map(|&cf| self.blob_bytes(cf)).sum();
        let count = |ticker| self.opened.options.get_ticker_count(ticker);
        Some(Statistics {
            files_bytes: sum(properties::TOTAL_SST_FILES_SIZE) + blob_bytes,
            blob_bytes,
            wal_written: count(Ticker::WalFileBytes),
            flush_written: count(Ticker::FlushWriteBytes),
            compaction_written: count(Ticker::CompactWriteBytes),
            ingest_written: self.ingested_bytes.load(Ordering::Relaxed),
            buffers_bytes: sum(properties::CUR_SIZE_ALL_MEM_TABLES),
            // All column families share one cache.
            cache_bytes: number(properties::BLOCK_CACHE_USAGE),
            pending_compaction_bytes: sum(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            compactions: number(properties::NUM_RUNNING_COMPACTIONS),
            snapshots: number(properties::NUM_SNAPSHOTS),
            is_stalled: number(properties::IS_WRITE_STOPPED) != 0,
        })
    }
}
