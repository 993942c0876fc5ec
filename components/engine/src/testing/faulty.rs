//! An engine with fault injection.
//!
//! A [`MemoryEngine`] contains what the running process reads. In addition, this engine keeps what
//! is on the *disk*, and the writes that are not synced yet:
//!
//! ```text
//! durable:  a b c        pending:  d  e  f        what readers see:  a b c d e f
//!                                  |
//!                  crash(keep = 1) cuts here, and the disk holds a b c d afterwards
//! ```
//!
//! [`Faulty::crash`] returns the engine that a restarted process would open. The old engine rejects
//! all calls, so that code from before the crash can no longer write.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::poison::Poison;
use crate::testing::sst::{self, FileWriter};
use crate::{
    Cf, Cursor, Durability, Engine, Error, KeyRange, Layout, MemoryEngine, Result, Snapshot,
    SstWriter, WriteBatch,
};

/// An engine in memory that loses unsynced writes, fails and blocks on request.
#[derive(Debug)]
pub struct Faulty {
    live: MemoryEngine,
    disk: Mutex<Disk>,
    faults: Arc<Faults>,
    poison: Poison,
}

/// The durable state, and the unsynced writes that a power failure may lose.
#[derive(Debug)]
struct Disk {
    durable: MemoryEngine,
    pending: Vec<Pending>,
}

/// A change that readers see, but that is not on the disk yet.
#[derive(Debug)]
enum Pending {
    /// A crash may lose this batch, with all batches after it.
    Batch(WriteBatch),
    /// Ingested files are durable immediately, even if a crash loses the batches before and after them.
    Files(Cf, Vec<(Bytes, Bytes)>),
}

impl Faulty {
    /// Creates an empty engine. Its disk works until `faults` changes that.
    pub fn new(layout: Layout, faults: Arc<Faults>) -> Self {
        Self::with_content(MemoryEngine::new(layout), MemoryEngine::new(layout), faults)
    }

    fn with_content(live: MemoryEngine, durable: MemoryEngine, faults: Arc<Faults>) -> Self {
        let disk = Mutex::new(Disk { durable, pending: Vec::new() });
        Faulty { live, disk, faults, poison: Poison::default() }
    }

    /// Returns how many unsynced batches a crash could lose now.
    pub fn pending_batches(&self) -> usize {
        let is_batch = |pending: &&Pending| matches!(pending, Pending::Batch(_));
        self.disk().pending.iter().filter(is_batch).count()
    }

    /// Simulates a power failure. The oldest `keep` unsynced batches survive, and the others are
    /// lost. Returns the engine that a new process opens; this engine rejects all further calls.
    #[must_use = "the engine that crashed takes no further calls"]
    pub fn crash(&self, keep: usize) -> Faulty {
        self.poison.set("the process was stopped by a crash");
        let mut disk = self.disk();
        let layout = self.live.layout();
        let pending = std::mem::take(&mut disk.pending);
        let durable = std::mem::replace(&mut disk.durable, MemoryEngine::new(layout));
        let mut batches = 0;
        for change in pending {
            if let Pending::Batch(_) = change {
                batches += 1;
                if batches > keep {
                    continue;
                }
            }
            replay(&durable, change);
        }
        Self::with_content(copy(&durable), durable, Arc::clone(&self.faults))
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock()
    }

    fn add_file(&self, cf: Cf, entries: Vec<(Bytes, Bytes)>) -> Result<()> {
        self.faults.observed(|| {
            let mut disk = self.disk();
            self.poison.check()?;
            self.poison.watch(self.faults.before_write())?;
            self.live.put_all(cf, entries.clone());
            disk.pending.push(Pending::Files(cf, entries));
            Ok(())
        })
    }

    fn sync_disk(&self, disk: &mut Disk) -> Result<()> {
        self.faults.before_sync()?;
        for change in disk.pending.drain(..) {
            replay(&disk.durable, change);
        }
        Ok(())
    }
}

fn replay(durable: &MemoryEngine, change: Pending) {
    match change {
        Pending::Batch(batch) => durable.apply(&batch),
        Pending::Files(cf, entries) => durable.put_all(cf, entries),
    }
}

/// Returns an engine with the same content.
fn copy(memory: &MemoryEngine) -> MemoryEngine {
    let copy = MemoryEngine::new(memory.layout());
    for &cf in memory.layout().cfs() {
        copy.put_all(cf, memory.entries(cf));
    }
    copy
}

impl Engine for Faulty {
    fn layout(&self) -> Layout {
        self.live.layout()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.poison.check()?;
        self.faults.before_read()?;
        self.live.get(cf, key)
    }

    /// Taking a snapshot does not read the disk, but reading from it does.
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        self.poison.check()?;
        let snapshot = self.live.snapshot()?;
        let faults = Arc::clone(&self.faults);
        Ok(Arc::new(FaultySnapshot { snapshot, faults }))
    }

    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<()> {
        self.poison.check()?;
        self.faults.observed(|| {
            self.faults.wait_while_stalled();
            // The disk stays locked during the whole write, so that it has the same order as the
            // readers see.
            let mut disk = self.disk();
            self.poison.check()?;
            self.poison.watch(self.faults.before_write())?;
            self.live.apply(batch);
            disk.pending.push(Pending::Batch(batch.clone()));
            if let Some(recorded) = &mut self.faults.settings().recorded {
                recorded.push(batch.clone());
            }
            match durability {
                Durability::Unsynced => Ok(()),
                Durability::Synced => self.poison.watch(self.sync_disk(&mut disk)),
            }
        })
    }

    fn sync(&self) -> Result<()> {
        self.poison.check()?;
        self.faults.observed(|| {
            self.faults.wait_while_stalled();
            let mut disk = self.disk();
            self.poison.check()?;
            self.poison.watch(self.sync_disk(&mut disk))
        })
    }

    fn flush(&self) -> Result<()> {
        self.sync()
    }

    fn sst_writer(&self, cf: Cf, path: &Path) -> Result<Box<dyn SstWriter>> {
        self.poison.check()?;
        self.layout().check(cf);
        Ok(Box::new(FileWriter::create(path)?))
    }

    fn ingest(&self, cf: Cf, files: &[PathBuf]) -> Result<()> {
        self.poison.check()?;
        self.add_file(cf, sst::read_all(files)?)?;
        crate::ingest::remove_ingested(files);
        Ok(())
    }

    fn ingest_sorted(&self, cf: Cf, pairs: &[(Bytes, Bytes)]) -> Result<()> {
        assert!(pairs.is_sorted_by(|left, right| left.0 < right.0), "the keys must ascend");
        self.add_file(cf, pairs.to_vec())?;
        if let Some(recorded) = &mut self.faults.settings().recorded {
            let mut batch = WriteBatch::new();
            for (key, value) in pairs {
                batch.put(cf, key.clone(), value.clone());
            }
            recorded.push(batch);
        }
        Ok(())
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.poison.check()?;
        self.live.checkpoint(dir)
    }

    fn approximate_size(&self, cf: Cf, range: KeyRange<'_>) -> Result<u64> {
        self.poison.check()?;
        self.live.approximate_size(cf, range)
    }
}

/// A snapshot on a disk that may fail.
struct FaultySnapshot {
    snapshot: Arc<dyn Snapshot>,
    faults: Arc<Faults>,
}

impl Snapshot for FaultySnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.faults.before_read()?;
        self.snapshot.get(cf, key)
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        let cursor = self.snapshot.cursor(cf, range)?;
        Ok(Box::new(FaultyCursor { cursor, faults: &self.faults }))
    }

    fn uncached_cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        let cursor = self.snapshot.uncached_cursor(cf, range)?;
        Ok(Box::new(FaultyCursor { cursor, faults: &self.faults }))
    }
}

/// A cursor on a disk that may fail.
struct FaultyCursor<'a> {
    cursor: Box<dyn Cursor + 'a>,
    faults: &'a Faults,
}

impl FaultyCursor<'_> {
    /// Runs before each move. After an error the cursor has no position, as in RocksDB.
    fn before_move(&mut self) -> Result<()> {
        if let Err(error) = self.faults.before_read() {
            while self.cursor.next()? {}
            return Err(error);
        }
        Ok(())
    }
}

impl Cursor for FaultyCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool> {
        self.before_move()?;
        self.cursor.seek_to_first()
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.before_move()?;
        self.cursor.seek_to_last()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.before_move()?;
        self.cursor.seek(key)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.before_move()?;
        self.cursor.seek_for_prev(key)
    }

    fn next(&mut self) -> Result<bool> {
        self.before_move()?;
        self.cursor.next()
    }

    fn prev(&mut self) -> Result<bool> {
        self.before_move()?;
        self.cursor.prev()
    }

    fn is_valid(&self) -> bool {
        self.cursor.is_valid()
    }

    fn key(&self) -> &[u8] {
        self.cursor.key()
    }

    fn value(&self) -> &[u8] {
        self.cursor.value()
    }

    fn entry(&self) -> (&[u8], &[u8]) {
        self.cursor.entry()
    }
}

/// Observes each call, on the thread of the caller, and may block this thread.
pub trait Observer: Debug + Send + Sync {
    /// Runs before a read. Returns whether the read fails.
    fn reads(&self) -> bool;

    /// Runs before and after a write or a sync.
    fn writes(&self);
}

/// The faults of a disk. They persist across a crash.
#[derive(Debug, Default)]
pub struct Faults {
    settings: Mutex<Settings>,
    resumed: Condvar,
    observer: OnceLock<Arc<dyn Observer>>,
}

#[derive(Debug, Default)]
struct Settings {
    /// The number of writes that succeed before one fails.
    writes_until_failure: Option<u64>,
    /// The number of syncs that succeed before one fails.
    syncs_until_failure: Option<u64>,
    /// Whether reads report corrupt data.
    reads_fail: bool,
    /// Whether writes block.
    stalled: bool,
    /// The written batches, if a test asks for them.
    recorded: Option<Vec<WriteBatch>>,
}

impl Faults {
    /// Returns a disk without faults.
    pub fn none() -> Arc<Self> {
        Arc::default()
    }

    /// Returns the batches that were written or ingested since the last call. The first call starts the recording.
    pub fn take_batches(&self) -> Vec<WriteBatch> {
        self.settings().recorded.replace(Vec::new()).unwrap_or_default()
    }

    /// Makes the write after the next `successes` writes fail, as on a full disk.
    pub fn fail_write_after(&self, successes: u64) {
        self.settings().writes_until_failure = Some(successes);
    }

    /// Makes the sync after the next `successes` syncs fail.
    pub fn fail_sync_after(&self, successes: u64) {
        self.settings().syncs_until_failure = Some(successes);
    }

    /// Sets whether reads report corrupt data.
    pub fn set_reads_fail(&self, fail: bool) {
        self.settings().reads_fail = fail;
    }

    /// Blocks writes until [`Faults::resume`].
    pub fn stall(&self) {
        self.settings().stalled = true;
    }

    /// Unblocks the stalled writes.
    pub fn resume(&self) {
        self.settings().stalled = false;
        self.resumed.notify_all();
    }

    /// Sets the observer of all calls. There is at most one.
    pub fn set_observer(&self, observer: Arc<dyn Observer>) {
        assert!(self.observer.set(observer).is_ok(), "a disk has one observer");
    }

    /// Runs a write between two calls of the observer. No lock is held during these calls.
    fn observed<T>(&self, write: impl FnOnce() -> T) -> T {
        let Some(observer) = self.observer.get() else { return write() };
        observer.writes();
        let written = write();
        observer.writes();
        written
    }

    fn settings(&self) -> MutexGuard<'_, Settings> {
        self.settings.lock()
    }

    fn wait_while_stalled(&self) {
        self.resumed.wait_while(&mut self.settings(), |settings| settings.stalled);
    }

    fn before_write(&self) -> Result<()> {
        let left = &mut self.settings().writes_until_failure;
        count_down(left, "writing a batch", io::ErrorKind::StorageFull)
    }

    fn before_sync(&self) -> Result<()> {
        count_down(&mut self.settings().syncs_until_failure, "syncing", io::ErrorKind::Other)
    }

    fn before_read(&self) -> Result<()> {
        let is_hit = self.observer.get().is_some_and(|observer| observer.reads());
        if is_hit || self.settings().reads_fail {
            let reason = "injected disk failure".to_owned();
            return Err(Error::Corrupt { path: PathBuf::from("faulty"), reason });
        }
        Ok(())
    }
}

/// Fails if the count has run out. The failure occurs only once: then the engine is poisoned, and
/// the disk works again after a restart.
fn count_down(left: &mut Option<u64>, doing: &'static str, kind: io::ErrorKind) -> Result<()> {
    match left {
        None => Ok(()),
        Some(0) => {
            *left = None;
            let source = io::Error::new(kind, "injected disk failure");
            Err(Error::io(Path::new("faulty"), doing, source))
        }
        Some(count) => {
            *count -= 1;
            Ok(())
        }
    }
}
