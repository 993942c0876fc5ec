//! Blob files keep large values out of the LSM tree.
//!
//! A flush writes such a value to a blob file, and only a reference to the SST file. So compactions move references,
//! and not values. A compaction that drops a reference counts its value as *garbage*, and RocksDB deletes a blob file that
//! has nothing else.
//!
//! GC frees the other garbage: compactions move the live values out of the oldest files. RocksDB would do that in every
//! compaction, even if there is no garbage. So [`BlobGc`] enables it only while it is needed.

use parking_lot::Mutex;
use rocksdb::statistics::Ticker;
use rocksdb::{Cache, DBCompressionType, Options, properties};

use super::Rocks;
use super::failure::on_write;
use crate::{Cf, DiskSpace, Result};

/// An engine is idle if it has written less than this to its WAL between two calls of `reclaim`.
const IDLE_WAL_BYTES: u64 = 1 << 20;

/// A step of GC rewrites at least one file, and must fit on an almost full disk.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Less garbage is not worth a compaction.
const GARBAGE_BYTES_MIN: u64 = 4 << 20;

/// Each flush adds a file, however few large values it has. GC merges the files if there are more than this, and they
/// have less than `SMALL_FILE_BYTES` on average.
const SMALL_FILES_MAX: u64 = 128;
const SMALL_FILE_BYTES: u64 = 1 << 20;

/// Enables blob files in a column family.
pub(super) fn enable(
    options: &mut Options,
    cache: &Cache,
    compression: DBCompressionType,
    size_min: u64,
) {
    options.set_enable_blob_files(true);
    options.set_min_blob_size(size_min);
    options.set_blob_file_size(FILE_BYTES_MAX);
    options.set_blob_compression_type(compression);
    // Without a cache, each read of a large value would count as a miss, and go to the read pool.
    options.set_blob_cache(cache);
    // While GC is enabled, it starts compactions itself. It must also pass old files without garbage.
    options.set_blob_gc_force_threshold(0.0);
}

/// The blob files of a column family.
#[derive(Clone, Copy, Debug, Default)]
struct Blobs {
    files: u64,
    /// Their size, with the garbage.
    bytes: u64,
    garbage: u64,
    /// The size of the SST files.
    tree: u64,
}

impl Blobs {
    /// Returns into how many parts GC divides the files, or 0 if no GC is needed. Compactions move the values of the
    /// oldest part.
    fn parts(self, space: DiskSpace, is_idle: bool, is_running: bool) -> u64 {
        // The new files exist beside the old ones, so a full disk needs small steps. Otherwise a step has at least the
        // size of the tree, because it may rewrite all of the tree.
        let (garbage_percent, step) = match space {
            // GC rewrites the live values, so under load it waits for much garbage.
            DiskSpace::Enough => (if is_idle { 8 } else { 40 }, self.tree.max(256 << 20)),
            DiskSpace::Low => (5, 32 << 20),
        };
        // Hysteresis: once it runs, GC continues to half of the limits.
        let divisor = if is_running { 2 } else { 1 };
        let garbage_max = ((self.bytes + self.tree) / 100 * garbage_percent).max(GARBAGE_BYTES_MIN);
        let files_max = (self.bytes / SMALL_FILE_BYTES).max(SMALL_FILES_MAX);
        if self.garbage < garbage_max / divisor && self.files <= files_max / divisor {
            return 0;
        }
        // A part has at least one file. A power of two seldom changes, and is exact as a fraction.
        let parts = (self.bytes / step).min(self.files).max(1);
        1 << parts.ilog2()
    }
}

/// Decides when GC runs.
#[derive(Default)]
pub(super) struct BlobGc(Mutex<State>);

#[derive(Default)]
struct State {
    /// The current [`Blobs::parts`] of each column family.
    parts: [u64; Cf::ALL.len()],
    wal_written: u64,
    is_idle: bool,
}

impl BlobGc {
    /// Notes whether the engine was idle since the last call.
    pub(super) fn note_load(&self, engine: &Rocks) {
        let mut state = self.0.lock();
        let wal_written = engine.opened.options.get_ticker_count(Ticker::WalFileBytes);
        state.is_idle = wal_written - state.wal_written < IDLE_WAL_BYTES;
        state.wal_written = wal_written;
    }

    /// Starts, adjusts or stops GC. It runs in the background, so it does not delay the stop of a store.
    pub(super) fn adjust(&self, engine: &Rocks, space: DiskSpace) -> Result<()> {
        let State { parts: current, is_idle, .. } = &mut *self.0.lock();
        for &cf in engine.opened.layout.cfs() {
            let blobs = Blobs {
                files: engine.property(cf, "rocksdb.num-blob-files"),
                bytes: engine.blob_bytes(cf),
                garbage: engine.blob_garbage(cf),
                tree: engine.property(cf, properties::LIVE_SST_FILES_SIZE),
            };
            let before = current[cf.index()];
            // GC would read every blob file sooner or later, also a damaged one.
            let parts =
                if engine.is_damaged() { 0 } else { blobs.parts(space, *is_idle, before > 0) };
            if parts == before {
                continue;
            }
            // The options take effect even if RocksDB then fails to save them.
            current[cf.index()] = parts;
            let share =
                (1.0 / f64::from(u32::try_from(parts.max(1)).unwrap_or(1 << 31))).to_string();
            let options = [
                ("enable_blob_garbage_collection", if parts > 0 { "true" } else { "false" }),
                ("blob_garbage_collection_age_cutoff", share.as_str()),
            ];
            let changed = engine.db().set_options_cf(engine.opened.handle(cf), &options);
            changed.map_err(|error| on_write(engine.path(), "changing the options", &error))?;
        }
        Ok(())
    }
}

impl Rocks {
    /// Returns the bytes in blob files to which no entry refers any more.
    pub(super) fn blob_garbage(&self, cf: Cf) -> u64 {
        self.property(cf, "rocksdb.live-blob-file-garbage-size")
    }

    /// Returns the size of the blob files, with their garbage.
    pub(super) fn blob_bytes(&self, cf: Cf) -> u64 {
        self.property(cf, "rocksdb.live-blob-file-size")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gc_runs_for_garbage_and_for_small_files() {
        for (files, mib, garbage, space, is_running, parts) in [
            (0, 0, 0, DiskSpace::Low, true, 0),
            (128, 1024, 400, DiskSpace::Enough, false, 0),
            (128, 1024, 420, DiskSpace::Enough, false, 4),
            (128, 1024, 210, DiskSpace::Enough, true, 4),
            (128, 1024, 200, DiskSpace::Enough, true, 0),
            (128, 1024, 60, DiskSpace::Low, false, 32),
            (25_600, 204_800, 20_000, DiskSpace::Low, false, 4096),
            (2, 500, 60, DiskSpace::Low, false, 2),
            (1, 5, 3, DiskSpace::Enough, false, 0),
            (129, 100, 0, DiskSpace::Enough, false, 1),
        ] {
            let blobs = Blobs { files, bytes: mib << 20, garbage: garbage << 20, tree: 0 };
            assert_eq!(blobs.parts(space, false, is_running), parts, "{blobs:?}");
        }
    }
}
