//! The mark of a kv engine that has opened without a proof that its files are complete.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rocksdb::DB;

use super::failure::on_open;
use crate::{Error, Result};

const FILE: &str = "UNCONFIRMED";
const UNKNOWN: &str = "unknown";

/// An empty file that stays until other replicas have confirmed the data. It must outlive the process, because at the next
/// start the side files would vouch for whatever this start has found.
#[derive(Clone, Debug)]
pub struct Unconfirmed {
    engine: PathBuf,
}

impl Unconfirmed {
    /// Returns the mark of the engine in this directory.
    pub fn of(engine: &Path) -> Self {
        Unconfirmed { engine: engine.to_owned() }
    }

    /// Returns whether the data may have a hole.
    pub fn is_set(&self) -> bool {
        self.engine.join(FILE).try_exists().unwrap_or(true)
    }

    pub(super) fn set(&self) -> Result<()> {
        let created = File::create(self.engine.join(FILE));
        let synced = created.and_then(|_| File::open(&self.engine)?.sync_all());
        synced.map_err(|source| Error::io(&self.engine, "creating the file UNCONFIRMED", source))
    }

    /// Gives a second name to each SST file that the MANIFEST lacks, because RocksDB is about to delete these files.
    pub(super) fn keep_unknown_tables(&self, db: &DB) -> Result<()> {
        let mut tables = self.files("sst");
        for live in db.live_files().map_err(|error| on_open(&self.engine, &error))? {
            tables.remove(&self.engine.join(live.name.trim_start_matches('/')));
        }
        for table in tables.iter().filter(|it| !it.with_extension(UNKNOWN).exists()) {
            fs::hard_link(table, table.with_extension(UNKNOWN))
                .map_err(|source| Error::io(table, "keeping an unknown file", source))?;
        }
        self.set()
    }

    /// Returns whether the MANIFEST lacked an SST file. Either a crash has interrupted the job that wrote the file, or the
    /// MANIFEST has lost its end. Without such a file, a lost end has not lost any data.
    pub fn has_unknown_tables(&self) -> bool {
        !self.files(UNKNOWN).is_empty()
    }

    fn files(&self, extension: &str) -> BTreeSet<PathBuf> {
        let paths =
            fs::read_dir(&self.engine).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
    }

    /// Removes the mark. If that fails, the data is only compared once more.
    pub fn clear(&self) {
        let _ = fs::remove_file(self.engine.join(FILE));
        for table in self.files(UNKNOWN) {
            let _ = fs::remove_file(table);
        }
    }
}
