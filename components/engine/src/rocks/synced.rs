//! The synced position of the WAL, stored in a separate file.
//!
//! If the end of a write-ahead log is corrupt, its reader cannot know whether the missing records
//! had been synced. Unsynced records may be lost, but synced ones must not: a peer that loses an
//! acknowledged entry breaks Raft's safety. Therefore the engine writes the synced
//! sequence number to a small file after each sync, and compares it when it opens the log.
//!
//! ```text
//! SYNCED:  sequence number u64   crc32 of it        little-endian
//! ```
//!
//! This file itself is not synced, because that would double the cost of every write. It is written
//! after the log, so the number is never too high. After a power failure it may be too low. Then
//! the check does not cover the writes since the operating system last wrote the page.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::{Error, Result};

const FILE_NAME: &str = "SYNCED";
const RECORD_BYTES: usize = 12;

/// The open file.
#[derive(Debug)]
pub(super) struct SyncedPosition {
    path: PathBuf,
    file: File,
    /// The position in the file. With it, a slower thread does not write an older position.
    position: Mutex<u64>,
}

impl SyncedPosition {
    /// Opens the file of the engine in `dir`, or creates it.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        let position = read(dir)?;
        let path = dir.join(FILE_NAME);
        let open = || {
            let mut options = OpenOptions::new();
            let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            // The file gets its final size here, so later writes only overwrite it.
            file.write_all_at(&encode(position), 0)?;
            file.sync_all()?;
            Ok(file)
        };
        let file =
            open().map_err(|source| Error::io(&path, "opening the synced position", source))?;
        Ok(SyncedPosition { path, file, position: Mutex::new(position) })
    }

    /// Records that everything up to `position` is on disk.
    pub(super) fn record(&self, position: u64) -> Result<()> {
        let mut last = self.position.lock();
        if position <= *last {
            return Ok(());
        }
        self.file
            .write_all_at(&encode(position), 0)
            .map_err(|source| Error::io(&self.path, "writing the synced position", source))?;
        *last = position;
        Ok(())
    }
}

/// Returns the synced position of the engine in `dir`. It is 0 in a new directory and in a
/// checkpoint.
pub(super) fn read(dir: &Path) -> Result<u64> {
    let path = dir.join(FILE_NAME);
    match fs::read(&path) {
        // After a power failure, a new file may contain only zeros.
        Ok(content) if content.iter().all(|&byte| byte == 0) => Ok(0),
        Ok(content) => decode(&content).ok_or_else(|| Error::Corrupt {
            path,
            reason: "the record of how far the log was synced is corrupt; if the rest of the \
                     directory is known to be whole, remove this file"
                .to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(source) => Err(Error::io(&path, "reading the synced position", source)),
    }
}

fn encode(position: u64) -> [u8; RECORD_BYTES] {
    let number = position.to_le_bytes();
    let mut record = [0; RECORD_BYTES];
    record[..8].copy_from_slice(&number);
    record[8..].copy_from_slice(&crc32fast::hash(&number).to_le_bytes());
    record
}

fn decode(content: &[u8]) -> Option<u64> {
    let (number, checksum) = content.split_first_chunk::<8>()?;
    let matches = checksum == crc32fast::hash(number).to_le_bytes();
    matches.then(|| u64::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_monotonic_and_survives_reopen() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), 0);
        let synced = SyncedPosition::open(dir.path()).unwrap();
        synced.record(7).unwrap();
        synced.record(5).unwrap();
        assert_eq!(read(dir.path()).unwrap(), 7);
        drop(synced);
        // After a power failure, a new file may be empty.
        let other = tempfile::tempdir().unwrap();
        drop(File::create(other.path().join(FILE_NAME)).unwrap());
        assert_eq!(read(other.path()).unwrap(), 0);
        let again = SyncedPosition::open(dir.path()).unwrap();
        again.record(6).unwrap();
        assert_eq!(read(dir.path()).unwrap(), 7);
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let record = encode(1 << 40);
        assert_eq!(decode(&record), Some(1 << 40));
        for bit in 0..RECORD_BYTES * 8 {
            let mut flipped = record;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&flipped), None, "bit {bit}");
        }
        assert_eq!(decode(&record[..11]), None);
    }
}
