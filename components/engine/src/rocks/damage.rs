//! The record of an engine's corrupt files, which outlives the process that has found them.
//!
//! It is a directory of empty files, so no entry can be written in part. An entry is not synced: if it is lost, the
//! corruption is found again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The directory with an entry for each corrupt file.
const DAMAGED: &str = "DAMAGED";

/// The directory with an entry for each corrupt blob file whose live values are all intact.
const RETIRED: &str = "RETIRED";

/// The entry for an error that names no file.
const UNKNOWN: &str = "unknown";

/// The entry for corruption that has made a write fail.
const FAILED_WRITE: &str = "failed-write";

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

    /// Returns the names of the corrupt files, and the flags.
    pub fn entries(&self) -> BTreeSet<String> {
        self.list(DAMAGED)
    }

    /// Returns whether no corruption is known.
    pub fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    /// Returns whether an error has named no file. A scrub may find it.
    pub fn has_unknown_file(&self) -> bool {
        self.entries().contains(UNKNOWN)
    }

    /// Records a corrupt file.
    pub fn add(&self, file: &Path) {
        let name = file.file_name().and_then(|name| name.to_str());
        self.create(DAMAGED, name.filter(|_| Self::is_data_file(file)).unwrap_or(UNKNOWN));
    }

    pub(super) fn add_failed_write(&self, file: &Path) {
        self.add(file);
        self.set_flag(FAILED_WRITE);
    }

    /// Returns whether corruption has made a write fail since the last call.
    pub fn take_failed_write(&self) -> bool {
        self.take_flag(FAILED_WRITE)
    }

    /// Sets a flag for the next process. It ends with the damage.
    pub fn set_flag(&self, name: &str) {
        self.create(DAMAGED, name);
    }

    /// Clears a flag, and returns whether it was set.
    pub fn take_flag(&self, name: &str) -> bool {
        fs::remove_file(self.engine.join(DAMAGED).join(name)).is_ok()
    }

    /// Ends the damage after a purge. The corrupt files that still exist are blob files, which now wait for GC.
    pub(super) fn clear(&self) -> std::io::Result<()> {
        for name in self.entries().iter().filter(|name| self.engine.join(name).exists()) {
            self.create(RETIRED, name);
        }
        fs::remove_dir_all(self.engine.join(DAMAGED))
    }

    /// Returns the corrupt blob files that wait for GC.
    pub(super) fn retired(&self) -> BTreeSet<String> {
        self.list(RETIRED)
    }

    /// Removes the entry of a file that is no longer live.
    pub(super) fn forget_retired(&self, name: &str) {
        let _ = fs::remove_file(self.engine.join(RETIRED).join(name));
    }

    fn list(&self, directory: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.engine.join(directory)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// The caller is already reporting an error, and the next read of the file tries again.
    fn create(&self, directory: &str, name: &str) {
        let directory = self.engine.join(directory);
        let _ = fs::create_dir(&directory);
        let _ = File::create(directory.join(name));
    }
}
