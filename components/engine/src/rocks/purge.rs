//! Removes corrupt files from an engine whose live data is readable.
//!
//! Just dropping an SST file would lose its keys, and bring back those that it deletes. So its range is first written
//! again, above a range tombstone. After that no read reaches the file. No step changes the live data, so a crash needs
//! no recovery.
//!
//! A blob file needs less: a compaction drops the dead references to it, and GC later moves the live values.

use std::path::Path;

use rocksdb::{BottommostLevelCompaction, DB, LiveFile, Options, properties};

use super::failure::{on_open, on_write};
use super::sweep::number;
use super::{Damage, OpenMode, Recovery, Rocks, explicit_end, manifest};
use crate::{Cf, Config, Engine, Error, KeyRange, Layout, Result};

/// The size at which a batch is written.
const BATCH_BYTES: usize = 4 << 20;

/// A damaged kv engine that nothing else uses, and that runs no compactions.
pub struct Purge<'a> {
    engine: Rocks,
    config: &'a Config,
}

impl<'a> Purge<'a> {
    /// Opens the engine in this directory, which must have [`Damage`].
    pub fn open(path: &Path, config: &'a Config) -> Result<Self> {
        let engine =
            Rocks::open(path, Layout::Kv, config, OpenMode::MustExist, Recovery::PointInTime)?;
        if !engine.is_damaged {
            return Err(Error::invalid("the engine has no known damage"));
        }
        Ok(Purge { engine, config })
    }

    /// Returns the engine, for reading.
    pub fn engine(&self) -> &dyn Engine {
        &self.engine
    }

    /// Estimates how many bytes the purge writes.
    pub fn bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for (cf, file) in self.engine.damaged_tables()? {
            let (start, end) = bounds(&file);
            let tree = self.engine.property(cf, properties::LIVE_SST_FILES_SIZE).max(1);
            let in_tree = self.engine.approximate_size(cf, KeyRange::new(&start, &end))?;
            bytes += in_tree * (1 + self.engine.blob_bytes(cf) / tree);
        }
        Ok(bytes)
    }

    /// Removes the corrupt files, and ends the damage. `live` has the ranges of all data, in their order. The column
    /// family `local` is live as a whole. Fails, and loses nothing, if live data in such a file cannot be read.
    pub fn run(self, live: &[KeyRange<'_>]) -> Result<()> {
        let Purge { engine, config } = self;
        let path = engine.path().to_owned();
        let damage = Damage::of(&path);
        let tables = engine.damaged_tables()?;
        for (cf, file) in &tables {
            engine.rewrite(*cf, file, if *cf == Cf::Local { &[KeyRange::ALL] } else { live })?;
        }
        engine.flush()?;
        drop(engine);

        // RocksDB lists them by their ids, which have no gaps, because none is ever dropped.
        let names =
            DB::list_cf(&Options::default(), &path).map_err(|error| on_open(&path, &error))?;
        for (cf, file) in &tables {
            let id = names.iter().position(|name| name == cf.name()).expect("the engine has it");
            let removed = manifest::remove_file(
                &path,
                id as u64,
                file.level.unsigned_abs().into(),
                number(file),
            );
            removed.map_err(|source| Error::io(&path, "removing a corrupt file", source))?;
        }

        let engine = Purge::open(&path, config)?.engine;
        let is_blob = |name: &String| Path::new(name).extension().is_some_and(|it| it == "blob");
        if damage.has_unknown_file() || damage.entries().iter().any(is_blob) {
            for cf in Cf::DATA.into_iter().filter(|cf| engine.blob_bytes(*cf) > 0) {
                engine.compact(cf, KeyRange::ALL, BottommostLevelCompaction::ForceOptimized);
            }
        }
        damage.clear().map_err(|source| Error::io(&path, "ending the damage", source))
    }
}

/// Returns the range of a file, including its range tombstones.
fn bounds(file: &LiveFile) -> (Vec<u8>, Vec<u8>) {
    let last = file.end_key.as_deref().unwrap_or_default();
    (file.start_key.clone().unwrap_or_default(), [last, &[0]].concat())
}

impl Rocks {
    /// Returns the live SST files that are known to be corrupt.
    fn damaged_tables(&self) -> Result<Vec<(Cf, LiveFile)>> {
        let damaged = Damage::of(self.path()).entries();
        let mut tables = Vec::new();
        for cf in Cf::ALL {
            tables.extend(self.files(cf)?.into_iter().map(|file| (cf, file)));
        }
        tables.retain(|(_, file)| damaged.contains(file.name.trim_start_matches('/')));
        Ok(tables)
    }

    /// Lets the column families without a corrupt SST file compact, because a repair may have to wait for long.
    pub(super) fn resume_intact_compactions(&self) -> Result<()> {
        if !self.is_damaged {
            return Ok(());
        }
        let tables = self.damaged_tables()?;
        for cf in Cf::ALL.into_iter().filter(|cf| tables.iter().all(|(of, _)| of != cf)) {
            let changed = self
                .db()
                .set_options_cf(self.opened.handle(cf), &[("disable_auto_compactions", "false")]);
            changed.map_err(|error| on_write(self.path(), "changing the options", &error))?;
        }
        Ok(())
    }

    /// Writes the live keys in the range of a file again.
    fn rewrite(&self, cf: Cf, file: &LiveFile, live: &[KeyRange<'_>]) -> Result<()> {
        let (start, end) = bounds(file);
        let snapshot = self.snapshot()?;
        let mut done = start.clone();
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for range in live {
            let common = KeyRange::new(range.start.max(&start), explicit_end(*range).min(&end));
            if common.is_empty() {
                continue;
            }
            let mut cursor = snapshot.uncached_cursor(cf, common)?;
            let mut is_valid = cursor.seek_to_first()?;
            while is_valid {
                let (key, value) = cursor.entry();
                if bytes >= BATCH_BYTES {
                    self.replace(cf, KeyRange::new(&done, key), &std::mem::take(&mut pairs))?;
                    done = key.to_vec();
                    bytes = 0;
                }
                bytes += key.len() + value.len();
                pairs.push((key.to_vec(), value.to_vec()));
                is_valid = cursor.next()?;
            }
        }
        self.replace(cf, KeyRange::new(&done, &end), &pairs)
    }

    /// Atomically makes these pairs the content of a range.
    fn replace(&self, cf: Cf, range: KeyRange<'_>, pairs: &[(Vec<u8>, Vec<u8>)]) -> Result<()> {
        let handle = self.opened.handle(cf);
        let mut batch = rocksdb::WriteBatch::default();
        batch.delete_range_cf(handle, range.start, range.end);
        for (key, value) in pairs {
            batch.put_cf(handle, key, value);
        }
        self.db().write(batch).map_err(|error| on_write(self.path(), "writing a batch", &error))
    }
}
