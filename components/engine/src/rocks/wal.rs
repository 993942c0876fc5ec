//! Finds the gaps in the WAL that hide the loss of synced writes.
//!
//! Each WAL file of the kv engine begins with the number and the size of the file before it. If these do not match, RocksDB
//! silently ends its recovery there, which is right after a power failure. The [synced position](super::synced) then shows
//! whether the lost writes were synced, except in one case: a later flush has raised RocksDB's sequence number beyond the
//! gap. No option of RocksDB reports that case, so this module reads the files itself.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Buf as _;

use super::manifest::Summary;
use super::records::{self, PREDECESSOR};
use crate::Result;

/// What can be read of the WAL files, by their numbers.
#[derive(Default)]
pub(super) struct Wal(BTreeMap<u64, WalFile>);

struct WalFile {
    /// The number and the size that the file before had when this one was begun. The first file of a process has none.
    predecessor: Option<(u64, u64)>,
    /// The size, if all records are readable.
    whole_size: Option<u64>,
}

/// Returns the paths of the WAL files in a directory, by their numbers.
pub(super) fn list(dir: &Path) -> BTreeMap<u64, PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let numbered = entries.filter_map(|entry| {
        let number = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
        Some((number, entry.path()))
    });
    numbered.collect()
}

impl Wal {
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let mut files = BTreeMap::new();
        for (number, path) in list(dir) {
            let mut predecessor = None;
            let is_whole = records::read(&path, |kind, mut record| {
                if kind == PREDECESSOR {
                    predecessor = record.try_get_u64_le().ok().zip(record.try_get_u64_le().ok());
                }
            })?;
            let whole_size = fs::metadata(path).ok().filter(|_| is_whole).map(|about| about.len());
            files.insert(number, WalFile { predecessor, whole_size });
        }
        Ok(Wal(files))
    }

    /// Returns whether something is missing that a flush has synced. The files below `first_live` are obsolete.
    pub(super) fn has_synced_gap(&self, first_live: u64, manifest: &Summary) -> bool {
        let mut files = self.0.range(first_live..);
        let Some((&oldest, _)) = files.next() else { return false };
        // A start creates a WAL file just before its MANIFEST. As long as that is the oldest file, `first_live` may lie
        // below it.
        let lacks_beginning = oldest > first_live.max(manifest.number);
        let mut synced = files.take_while(|(number, _)| **number <= manifest.flushed_before);
        lacks_beginning || synced.any(|(_, file)| self.follows_gap(file))
    }

    fn follows_gap(&self, file: &WalFile) -> bool {
        let Some((before, size)) = file.predecessor else { return false };
        self.0.get(&before).and_then(|it| it.whole_size) != Some(size)
    }
}
