//! The synced position of the WAL, and how far the WAL can be read.
//!
//! If the end of a write-ahead log is corrupt, its reader cannot know whether the missing records
//! had been synced. Unsynced records may be lost, but synced ones must not: a peer that loses an
//! acknowledged entry breaks Raft's safety. Therefore the engine writes the synced sequence number to the
//! [side file](super::side_file) `SYNCED` after each sync, and compares it when it opens the log.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Buf as _;

use super::manifest::SyncedManifest;
use super::records;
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

/// Returns the WAL files in a directory, the oldest first.
pub(super) fn wal_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let numbered = entries.filter_map(|entry| {
        let number: u64 = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
        Some((number, entry.path()))
    });
    numbered.collect::<BTreeMap<_, _>>().into_values().collect()
}

/// Returns the sequence number after which a closed WAL file is unreadable, if there is such a file. The engine must not
/// recycle its files.
///
/// RocksDB ends its replay there. But it then reports the sequence number of the last flush, which may be a later one.
pub(super) fn break_in_closed_wal(dir: &Path) -> Result<Option<u64>> {
    let files = wal_files(dir);
    let mut reached = 0;
    for path in &files {
        let is_whole = records::read(path, |mut batch| {
            if let (Ok(first), Ok(count)) = (batch.try_get_u64_le(), batch.try_get_u32_le()) {
                reached = first.saturating_add(count.into()).saturating_sub(1);
            }
        })?;
        if !is_whole && Some(path) != files.last() {
            return Ok(Some(reached));
        }
    }
    Ok(None)
}
