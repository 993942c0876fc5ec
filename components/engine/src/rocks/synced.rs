//! The synced position of the WAL.
//!
//! If the end of a write-ahead log is corrupt, its reader cannot know whether the missing records
//! had been synced. Unsynced records may be lost, but synced ones must not: a peer that loses an
//! acknowledged entry breaks Raft's safety. Therefore the engine writes the synced sequence number to the
//! [side file](super::side_file) `SYNCED` after each sync, and compares it when it opens the log.

use std::path::Path;

use super::manifest::SyncedManifest;
use super::side_file::SideFile;
use crate::Result;

const SIDE_FILE: &str = "SYNCED";

/// What an open engine has synced.
#[derive(Debug)]
pub(super) struct SyncedPosition {
    side_file: SideFile<1>,
    /// The position in the file. With it, a slower thread does not write an older position.
    position: u64,
    manifest: SyncedManifest,
}

impl SyncedPosition {
    /// Opens the side files of the engine in `dir`, or creates them.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        Ok(SyncedPosition {
            side_file: SideFile::open(dir.join(SIDE_FILE))?,
            position: read(dir)?,
            manifest: SyncedManifest::open(dir)?,
        })
    }

    /// Records that everything up to `position` is on disk.
    pub(super) fn record(&mut self, position: u64) -> Result<()> {
        // The position vouches for all earlier writes, and only the MANIFEST knows the files that have them.
        self.manifest.record()?;
        if position > self.position {
            self.side_file.write([position])?;
            self.position = position;
        }
        Ok(())
    }
}

/// Returns the synced position of the engine in `dir`.
pub(super) fn read(dir: &Path) -> Result<u64> {
    SideFile::read(&dir.join(SIDE_FILE)).map(|[position]| position)
}
