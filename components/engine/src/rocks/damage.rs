//! The record of an engine's damaged files, which outlives the process that has found them.
//!
//! | directory | lists the files that | an entry goes |
//! |---|---|---|
//! | `DAMAGED` | have a wrong checksum, or are missing | never |
//! | `UNREADABLE` | the disk has failed to read | when the file can be read again |
//!
//! Each entry is a file of its own, and its name alone counts, so no entry can be written in part. It contains the first error,
//! for the administrator. It is not synced: if it is lost, the damage is found again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use super::failure::on_write;
use super::{Rocks, scrub};
use crate::{Engine as _, Error, Result};

const CORRUPT: &str = "DAMAGED";
const UNREADABLE: &str = "UNREADABLE";

/// The entry for damage in a file that is not known.
const UNKNOWN: &str = "unknown";

/// The damage of one engine.
#[derive(Clone, Debug)]
pub struct Damage {
    engine: PathBuf,
}

impl Damage {
    /// Returns the record of the engine in this directory.
    pub fn of(engine: &Path) -> Self {
        Damage { engine: engine.to_owned() }
    }

    /// Returns whether a path is that of an SST or blob file.
    pub fn is_data_file(path: &Path) -> bool {
        path.extension().is_some_and(|it| it == "sst" || it == "blob")
    }

    /// Returns the names of the corrupt files.
    pub fn corrupt(&self) -> BTreeSet<String> {
        self.list(CORRUPT).unwrap_or_default()
    }

    /// Returns the names of the files of which a read has failed.
    pub fn unreadable(&self) -> BTreeSet<String> {
        match (self.list(CORRUPT), self.list(UNREADABLE)) {
            (Ok(_), Ok(names)) => names,
            // While the record itself is unreadable, it may list any file.
            (Err(_), _) | (_, Err(_)) => BTreeSet::from([UNKNOWN.to_owned()]),
        }
    }

    /// Returns whether no damage is known.
    pub fn is_empty(&self) -> bool {
        self.corrupt().is_empty() && self.unreadable().is_empty()
    }

    /// Records the damage that an error reports, if it reports any.
    pub fn record(&self, error: &Error) {
        if let Error::Corrupt { path, reason } = error {
            self.add_corrupt(data_file_name(path).unwrap_or(UNKNOWN), reason);
        }
        // Without its other files an engine does not run at all, so the next start shows whether they can be read.
        if let Error::Unreadable { path, reason } = error
            && let Some(name) = data_file_name(path)
        {
            self.add(UNREADABLE, name, reason);
        }
    }

    /// Records corruption under a name.
    pub fn add_corrupt(&self, name: &str, reason: &str) {
        self.add(CORRUPT, name, reason);
    }

    /// Reads the unreadable files again, and forgets those that the disk now delivers. It stops at the first one that still
    /// fails, because the engine stays damaged then, and a failing disk may need seconds for each attempt.
    pub fn forget_readable(&self) {
        for name in self.unreadable() {
            if !scrub::is_readable(&self.engine.join(&name)) {
                return;
            }
            // If this fails, the next call tries again.
            let _ = fs::remove_file(self.engine.join(UNREADABLE).join(name));
        }
    }

    fn list(&self, directory: &str) -> io::Result<BTreeSet<String>> {
        let directory = self.engine.join(directory);
        // Unlike the listing, this needs no file descriptor, so a healthy store that has none left stays healthy.
        if !directory.try_exists()? {
            return Ok(BTreeSet::new());
        }
        let entries = fs::read_dir(directory)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Creates an entry, unless it exists. A failure is ignored, because the caller is already reporting an error, and the
    /// next read of the file tries again.
    fn add(&self, directory: &str, name: &str, reason: &str) {
        let directory = self.engine.join(directory);
        let _ = fs::create_dir(&directory);
        if let Ok(mut entry) = File::create_new(directory.join(name)) {
            let _ = entry.write_all(reason.as_bytes());
        }
    }
}

fn data_file_name(path: &Path) -> Option<&str> {
    path.file_name()?.to_str().filter(|_| Damage::is_data_file(path))
}

impl Rocks {
    /// Returns whether the engine avoids the work that would read a damaged file.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Lets only the column families without a damaged SST file compact. A compaction that reads such a file would make
    /// RocksDB reject all writes. The other families go on, because a damaged store may have to run for long.
    pub(super) fn compact_only_intact_files(&self) -> Result<()> {
        let damage = Damage::of(self.path());
        let damaged = &damage.corrupt() | &damage.unreadable();
        self.is_damaged.store(!damaged.is_empty(), Ordering::Relaxed);
        let mut result = Ok(());
        for &cf in self.layout().cfs() {
            let files = self.files(cf)?;
            let is_affected = damaged.contains(UNKNOWN)
                || files.iter().any(|file| damaged.contains(file.name.trim_start_matches('/')));
            let options =
                [("disable_auto_compactions", if is_affected { "true" } else { "false" })];
            // The options take effect even if RocksDB then fails to save them, so an error does not end the loop.
            if let Err(error) = self.db().set_options_cf(self.opened.handle(cf), &options) {
                result = Err(on_write(self.path(), "changing the options", &error));
            }
        }
        result
    }
}
