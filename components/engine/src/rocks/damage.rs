//! The record of an engine's corrupt files, which outlives the process that has found them.
//!
//! It is a directory with one file for each entry, and the name alone counts, so no entry can be written in part. The entry
//! of a corrupt file contains the first error. It is not synced: if it is lost, the corruption is found again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::failure::on_write;
use super::{Rocks, scrub};
use crate::error::UNREADABLE;
use crate::{Engine as _, Result};

/// The entry for an error that names no file.
const UNKNOWN: &str = "unknown";

/// The damage of one engine.
#[derive(Clone, Debug)]
pub struct Damage {
    directory: PathBuf,
}

impl Damage {
    /// Returns the record of the engine in this directory.
    pub fn of(engine: &Path) -> Self {
        Damage { directory: engine.join("DAMAGED") }
    }

    /// Returns whether a path is that of an SST or blob file.
    pub fn is_data_file(path: &Path) -> bool {
        path.extension().is_some_and(|it| it == "sst" || it == "blob")
    }

    /// Returns the names of the corrupt files, and the flags.
    pub fn entries(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Returns whether no corruption is known.
    pub fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    /// Records a corrupt file.
    pub fn add(&self, file: &Path, reason: &str) {
        let name = file.file_name().and_then(|name| name.to_str());
        let name = name.filter(|_| Self::is_data_file(file)).unwrap_or(UNKNOWN);
        // The caller is already reporting an error, and the next read of the file tries again.
        let _ = self.create(name, reason);
    }

    /// Forgets the files of which a read had failed, if they can be read now. An I/O error may come from a bad sector, but
    /// also from a network disk that was away for a moment.
    pub fn forget_readable(&self) -> io::Result<()> {
        for name in self.entries() {
            let entry = self.directory.join(&name);
            let was_unreadable = fs::read_to_string(&entry)?.contains(UNREADABLE);
            if was_unreadable && scrub::is_readable(&self.directory.with_file_name(name)) {
                fs::remove_file(entry)?;
            }
        }
        Ok(())
    }

    /// Returns whether a flag is set.
    pub fn has_flag(&self, name: &str) -> bool {
        self.directory.join(name).exists()
    }

    /// Sets a flag durably. It is deleted together with the engine.
    pub fn set_flag(&self, name: &str) -> io::Result<()> {
        self.create(name, "")?;
        File::open(&self.directory)?.sync_all()?;
        File::open(self.directory.join(".."))?.sync_all()
    }

    /// Clears a flag durably.
    pub fn clear_flag(&self, name: &str) -> io::Result<()> {
        if !self.has_flag(name) {
            return Ok(());
        }
        fs::remove_file(self.directory.join(name))?;
        File::open(&self.directory)?.sync_all()
    }

    /// Creates an entry, unless it exists.
    fn create(&self, name: &str, content: &str) -> io::Result<()> {
        // If this fails although the directory is missing, the next line fails too.
        let _ = fs::create_dir(&self.directory);
        match File::create_new(self.directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created?.write_all(content.as_bytes()),
        }
    }
}

impl Rocks {
    /// Lets the column families without a corrupt SST file compact, because a damaged store may have to run for long.
    pub(super) fn resume_intact_compactions(&self) -> Result<()> {
        let damaged = Damage::of(self.path()).entries();
        if !self.is_damaged || damaged.contains(UNKNOWN) {
            return Ok(());
        }
        for &cf in self.layout().cfs() {
            let files = self.files(cf)?;
            if files.iter().any(|file| damaged.contains(file.name.trim_start_matches('/'))) {
                continue;
            }
            let options = [("disable_auto_compactions", "false")];
            let changed = self.db().set_options_cf(self.opened.handle(cf), &options);
            changed.map_err(|error| on_write(self.path(), "changing the options", &error))?;
        }
        Ok(())
    }
}
