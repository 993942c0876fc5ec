//! Finds out how far the WAL goes without a gap.
//!
//! RocksDB does not report such a gap, and in the files of version 0.4.0 it even replays what follows. It could track the
//! kv engine's files in its MANIFEST, as it does for the raft engine, but version 0.4.0 crashes on such a kv engine.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Buf as _;

use super::manifest::Summary;
use super::records::{self, PREDECESSOR};
use crate::Result;

/// What can be read of the WAL files, by their numbers.
#[derive(Default)]
pub(super) struct Wal(BTreeMap<u64, WalFile>);

/// How far the log goes without a gap.
pub(super) struct Reach {
    pub(super) sequence: u64,
    /// The number of the first file after the gap, if there is one.
    pub(super) gap: Option<u64>,
}

#[derive(Default)]
struct WalFile {
    /// The number and the size that the file before had when this one was begun.
    predecessor: Option<(u64, u64)>,
    /// The size, if all records are readable.
    whole_size: Option<u64>,
    first_sequence: Option<u64>,
    last_sequence: Option<u64>,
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
            let mut file = WalFile::default();
            let is_whole = records::read(&path, |kind, mut record| {
                if kind == PREDECESSOR {
                    file.predecessor =
                        record.try_get_u64_le().ok().zip(record.try_get_u64_le().ok());
                } else if let (Ok(first), Ok(count @ 1..)) =
                    (record.try_get_u64_le(), record.try_get_u32_le())
                {
                    file.first_sequence = file.first_sequence.or(Some(first));
                    file.last_sequence = first.saturating_add(count.into()).checked_sub(1);
                }
            })?;
            file.whole_size = fs::metadata(path).ok().filter(|_| is_whole).map(|about| about.len());
            files.insert(number, file);
        }
        Ok(Wal(files))
    }

    pub(super) fn has_writes(&self) -> bool {
        self.0.values().any(|file| file.first_sequence.is_some())
    }

    /// Follows the log to the first file that does not continue it. The files below `first_live` are obsolete.
    pub(super) fn reach(&self, first_live: u64, manifest: &Summary) -> Option<Reach> {
        let mut files = self.0.range(first_live..);
        let (&oldest, first_file) = files.next()?;
        // A start creates a WAL file just before its MANIFEST. As long as that is the oldest file, `first_live` may lie
        // below it.
        if oldest > first_live.max(manifest.number) {
            return Some(Reach { sequence: 0, gap: Some(oldest) });
        }
        let flushed = manifest.flushes.range(..=oldest).map(|(_, sequence)| *sequence).max();
        let mut sequence =
            manifest.skip_ingestions(first_file.last_sequence.or(flushed).unwrap_or(0));
        for (&number, file) in files {
            if !self.continues(file, sequence) {
                return Some(Reach { sequence, gap: Some(number) });
            }
            sequence = manifest.skip_ingestions(file.last_sequence.unwrap_or(sequence));
        }
        Some(Reach { sequence, gap: None })
    }

    fn continues(&self, file: &WalFile, reached: u64) -> bool {
        match file.predecessor {
            Some((before, size)) => self.0.get(&before).and_then(|it| it.whole_size) == Some(size),
            // Version 0.4.0 describes no predecessors.
            None => file.first_sequence.is_none_or(|first| first <= reached + 1),
        }
    }
}

/// Removes the files from this number on, so that the log ends at a gap.
pub(super) fn remove_from(dir: &Path, first: u64) -> io::Result<()> {
    for path in list(dir).split_off(&first).values().rev() {
        fs::remove_file(path)?;
    }
    File::open(dir)?.sync_all()
}
