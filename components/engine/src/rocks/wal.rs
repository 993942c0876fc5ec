//! Finds out where the replay of the kv engine's WAL ends if a closed file is damaged or missing.
//!
//! RocksDB stops there, but does not say so. It reports the sequence number of the last flush, which may be a later one.
//! It could track the files in its MANIFEST, as it does for the raft engine, but version 0.4.0 crashes on such a kv engine.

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

#[derive(Default)]
struct WalFile {
    /// The number and the size that the file before had when this one was begun.
    predecessor: Option<(u64, u64)>,
    /// The size, if all records are readable.
    whole_size: Option<u64>,
    first_sequence: Option<u64>,
    last_sequence: u64,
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
    /// Reads the files of an engine that does not recycle them.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let mut files = BTreeMap::new();
        for (number, path) in list(dir) {
            let mut file = WalFile::default();
            let is_whole = records::read(&path, |kind, mut record| {
                if kind == PREDECESSOR {
                    file.predecessor =
                        record.try_get_u64_le().ok().zip(record.try_get_u64_le().ok());
                } else if let (Ok(first), Ok(count)) =
                    (record.try_get_u64_le(), record.try_get_u32_le())
                {
                    file.first_sequence = file.first_sequence.or((count > 0).then_some(first));
                    file.last_sequence = first.saturating_add(count.into()).saturating_sub(1);
                }
            })?;
            file.whole_size = fs::metadata(path).ok().filter(|_| is_whole).map(|about| about.len());
            files.insert(number, file);
        }
        Ok(Wal(files))
    }

    /// Returns the last sequence number before the first gap in the files. Those below `first_live` are obsolete.
    pub(super) fn end_before_gap(&self, first_live: u64, manifest: &Summary) -> Option<u64> {
        // A start creates a WAL file just before its MANIFEST. As long as that is the oldest file, `first_live` may lie
        // below it.
        let (&oldest, _) = self.0.range(first_live..).next()?;
        if oldest > first_live.max(manifest.number) {
            return Some(0);
        }
        let mut reached = 0;
        for (&number, file) in self.0.range(first_live..) {
            if let Some((before, size)) = file.predecessor {
                let whole_size = self.0.get(&before).and_then(|it| it.whole_size);
                if before >= first_live && whole_size != Some(size) {
                    return Some(reached);
                }
            } else if let Some(first) = file.first_sequence.filter(|_| number > oldest) {
                // Version 0.4.0 describes no predecessors, but only an ingestion takes a sequence number that the WAL
                // lacks. RocksDB would continue after any other gap, so no part of such a log can be used.
                if (reached..first).skip(1).any(|skipped| !manifest.sequences.contains(&skipped)) {
                    return Some(0);
                }
            }
            reached = reached.max(file.last_sequence);
        }
        None
    }
}
