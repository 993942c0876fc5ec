//! Opening an engine, including recovery from a corrupt WAL tail.
//!
//! After a crash, the log may end with an incomplete record, or with unsynced records of which only
//! some are on disk. This is normal. Corruption before the last synced position is not normal, because
//! the disk has lost what it had confirmed.
//!
//! So an engine drops an incomplete end that was never synced, and does not open if something before the synced
//! position (`synced.rs`) is missing. A peer that has lost what it acknowledged can undo a committed write. And the Raft
//! log has only those writes of the kv engine that were not synced.
//!
//! | what is lost | what reveals it |
//! |---|---|
//! | the end of the WAL | the synced position |
//! | a closed WAL file, or its end | its size, which the next file (`wal.rs`) or the MANIFEST has |
//! | a part of the MANIFEST | the checksum of its synced part (`manifest.rs`) |
//! | a part of an SST or blob file | RocksDB's checksums, when that part is read |
//!
//! The checks happen before anything is written or deleted. An engine is first opened in a mode that changes nothing,
//! which costs further passes over the WAL.

use std::path::Path;
use std::sync::Arc;

use rocksdb::{
    Cache, ColumnFamilyDescriptor, DB, DBRecoveryMode, Options, WriteBufferManager, properties,
};

use super::failure::on_open;
use super::manifest::Summary;
use super::orphans::Candidates;
use super::synced::{self, SyncedPosition};
use super::wal::{self, Wal};
use super::{Damage, Opened, Rocks, directory, manifest, options, physical_name};
use crate::{Config, Engines, Error, Layout, Result};

/// The behavior if the directory contains no engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Create the directory, its missing parents, and an empty engine.
    CreateIfMissing,
    /// Fail. A tool that reads an engine must not create one because of a mistyped path.
    MustExist,
}

/// What the WAL must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// Most writes are not synced, and the Raft log repeats them. Other stores can replace corrupt files.
    PointInTime,
    /// Each write is synced, and exists nowhere else on this machine.
    Strict,
}

impl Engines {
    /// Opens the two engines of the store in `dir`: `dir/kv` and `dir/raft`.
    ///
    /// A missing log is not a new log. If there is a kv engine, there must be a raft engine: a peer
    /// with an empty log would have lost its vote and the entries that it acknowledged. Therefore a
    /// new store creates the raft engine first.
    pub fn open(dir: &Path, config: &Config, mode: OpenMode) -> Result<Engines> {
        directory::check_last_release(dir)?;
        let kv = dir.join(Layout::Kv.name());
        let raft = dir.join(Layout::Raft.name());
        if directory::holds_engine(&kv) && !directory::holds_engine(&raft) {
            let reason = format!(
                "there is a kv engine in {} and no raft engine beside it; check that all of the \
                 store's disks are there",
                kv.display()
            );
            return Err(Error::Open { path: raft, reason });
        }
        let opener = Opener { is_for_store: true, ..Opener::new(config) };
        let raft = opener.open(&raft, Layout::Raft, mode, Recovery::Strict)?;
        let kv = opener.open(&kv, Layout::Kv, mode, Recovery::PointInTime)?;
        if kv.is_damaged() {
            kv.compact_only_intact_files()?;
        }
        Ok(Engines::new(Arc::new(kv), Arc::new(raft)))
    }
}

impl Rocks {
    /// Opens one engine with a block cache of its own.
    pub fn open(
        path: &Path,
        layout: Layout,
        config: &Config,
        mode: OpenMode,
        recovery: Recovery,
    ) -> Result<Rocks> {
        Opener::new(config).open(path, layout, mode, recovery)
    }
}

/// The resources shared by engines that are opened together.
pub(super) struct Opener<'a> {
    config: &'a Config,
    cache: Cache,
    buffers: WriteBufferManager,
    /// A store keeps running after damage to either engine, until its replicas have moved.
    is_for_store: bool,
}

impl<'a> Opener<'a> {
    pub(super) fn new(config: &'a Config) -> Self {
        Opener {
            config,
            cache: options::block_cache(config),
            buffers: options::write_buffers(config),
            is_for_store: false,
        }
    }

    fn open(
        &self,
        path: &Path,
        layout: Layout,
        mode: OpenMode,
        recovery: Recovery,
    ) -> Result<Rocks> {
        let exists = directory::prepare(path, layout, mode)?;
        let manifest = if exists { manifest::verify(path)? } else { Summary::default() };
        let is_replaceable = self.is_for_store || recovery == Recovery::PointInTime;
        let is_damaged = is_replaceable && !Damage::of(path).is_empty();
        let candidates = Candidates::list(path);
        let attempt = Attempt { opener: self, path, layout, recovery, manifest, is_damaged };
        let (db, options) = match attempt.open(attempt.options(), exists) {
            Err(error) if is_damaged && layout == Layout::Kv && error.is_damage() => {
                attempt.open_despite_tables()?
            }
            result => result?,
        };
        let synced = Some(SyncedPosition::open(path)?);
        let opened = Opened { db, options, path: path.to_owned(), layout, _lock: None };
        let engine = Rocks { is_damaged: is_damaged.into(), ..Rocks::new(opened, synced) };
        candidates.remove_orphans(&engine);
        Ok(engine)
    }
}

/// A directory that is being opened.
pub(super) struct Attempt<'a> {
    pub(super) opener: &'a Opener<'a>,
    pub(super) path: &'a Path,
    pub(super) layout: Layout,
    pub(super) recovery: Recovery,
    pub(super) manifest: Summary,
    /// A compaction that reads a corrupt file would make RocksDB reject all writes.
    pub(super) is_damaged: bool,
}

impl Attempt<'_> {
    fn open(&self, options: Options, checks_wal: bool) -> Result<(DB, Options)> {
        if checks_wal {
            self.check_recovery(&options)?;
        }
        let db = DB::open_cf_descriptors(&options, self.path, self.descriptors());
        Ok((db.map_err(|error| on_open(self.path, &error))?, options))
    }

    /// Opens an engine in which an SST file is missing, or has a damaged index or footer. Reads that need this file fail.
    ///
    /// RocksDB accepts such a file only without its paranoid checks, but then it also skips corrupt WAL records. So the
    /// WAL is first replayed and flushed with the checks. That mode opens the files later, and then rejects all writes.
    fn open_despite_tables(&self) -> Result<(DB, Options)> {
        drop(self.open(options::with_deferred_tables(self.options(), self.path), true)?);
        let mut options = self.options();
        options.set_paranoid_checks(false);
        self.open(options, false)
    }

    /// Fails if synced writes are missing, and then changes nothing.
    fn check_recovery(&self, options: &Options) -> Result<()> {
        if synced::read(self.path)? == 0 {
            // An interrupted creation may have left out a column family, which only a writer can add.
            return self.read_wal().map(drop);
        }
        self.open_read_only(options).map(drop)
    }

    fn read_wal(&self) -> Result<Wal> {
        match self.recovery {
            // The write that begins a new file is synced, so the synced position is beyond every flush.
            Recovery::Strict => Ok(Wal::default()),
            Recovery::PointInTime => Wal::read(self.path),
        }
    }

    /// Replays the WAL into memory. Fails if it lacks synced writes.
    pub(super) fn open_read_only(&self, options: &Options) -> Result<DB> {
        let synced_position = synced::read(self.path)?;
        let wal = self.read_wal()?;
        let mut options = options.clone();
        // Without this option, RocksDB crashes in this mode if the MANIFEST tracks any WAL file.
        options.set_track_and_verify_wals_in_manifest(true);
        let db = DB::open_cf_descriptors_read_only(&options, self.path, self.descriptors(), false)
            .map_err(|error| on_open(self.path, &error))?;
        let first_live = db.property_int_value(properties::MIN_LOG_NUMBER_TO_KEEP).ok().flatten();
        let reached = db.latest_sequence_number();
        // Most writes of the kv engine are not synced, so the synced position alone does not reveal
        // the loss of a WAL file that a flush has synced. The files themselves are checked as well.
        if let Some(first_live) = first_live
            && wal.has_synced_gap(first_live, &self.manifest)
        {
            return Err(self.lost_writes("a file of the log is missing or incomplete"));
        }
        // RocksDB stops the replay at a damaged record and reports no error. That is right for the
        // unsynced end after a crash, but not for a record that the disk had confirmed.
        if reached < synced_position {
            let loss = format!("the log can be read only up to number {reached}");
            return Err(self.lost_writes(&loss));
        }
        Ok(db)
    }

    fn lost_writes(&self, loss: &str) -> Error {
        let reason = format!("synced writes are lost: {loss}; nothing was deleted");
        Error::Corrupt { path: self.path.to_owned(), reason }
    }

    pub(super) fn options(&self) -> Options {
        let mut options = options::database(self.opener.config, self.layout);
        match self.recovery {
            Recovery::Strict => options::sync_without_growing(&mut options),
            Recovery::PointInTime => {
                options = options::with_file_checksums(options::without_preallocation(options));
                // With chained files, RocksDB rejects a database without any, which an interrupted creation leaves.
                if !directory::holds_engine(self.path) || !wal::list(self.path).is_empty() {
                    options = options::with_chained_wals(options);
                }
            }
        }
        options.set_write_buffer_manager(&self.opener.buffers);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        // The log can consist of several files. If one in the middle were missing, the files after
        // it would still reach the synced position. Therefore RocksDB keeps a list of the files.
        options.set_track_and_verify_wals_in_manifest(self.recovery == Recovery::Strict);
        options
    }

    pub(super) fn descriptors(&self) -> Vec<ColumnFamilyDescriptor> {
        let describe = |&cf| {
            let mut options =
                options::column_family(self.opener.config, &self.opener.cache, self.layout, cf);
            options.set_disable_auto_compactions(self.is_damaged);
            ColumnFamilyDescriptor::new(physical_name(self.layout, cf), options)
        };
        self.layout.cfs().iter().map(describe).collect()
    }
}
