//! A small file beside one of RocksDB's logs, which says how much of that log is synced.
//!
//! It has a fixed count of numbers, followed by their CRC32, all little-endian. The file itself is not synced, because
//! that would double the cost of every write. It is written after the log, so it never claims too much. After a power
//! failure it may claim too little, and then does not cover the writes since the system last wrote its page.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::failure::on_own_read;
use crate::{Error, Result};

/// An open file with `N` numbers.
#[derive(Debug)]
pub(super) struct SideFile<const N: usize> {
    path: PathBuf,
    file: File,
}

impl<const N: usize> SideFile<N> {
    /// Returns the numbers in a file. They are zero in a new directory and in a checkpoint.
    pub(super) fn read(path: &Path) -> Result<[u64; N]> {
        match fs::read(path) {
            // After a power failure, a new file may contain only zeros.
            Ok(content) if content.iter().all(|&byte| byte == 0) => Ok([0; N]),
            Ok(content) => decode(&content).ok_or_else(|| Error::Corrupt {
                path: path.to_owned(),
                reason: "the record of how far the log was synced is corrupt; if the rest of the \
                         directory is known to be whole, remove SYNCED and SYNCED-MANIFEST"
                    .to_owned(),
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok([0; N]),
            Err(source) => Err(on_own_read(path, "reading the synced position", source)),
        }
    }

    /// Opens a file, or creates it.
    pub(super) fn open(path: PathBuf) -> Result<Self> {
        let numbers = Self::read(&path)?;
        let open = || {
            let mut options = File::options();
            let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            // The file gets its final size here, so later writes only overwrite it.
            file.write_all_at(&encode(numbers), 0)?;
            file.sync_all()?;
            File::open(path.with_file_name("."))?.sync_all()?;
            Ok(file)
        };
        let file =
            open().map_err(|source| Error::io(&path, "opening the synced position", source))?;
        Ok(SideFile { path, file })
    }

    pub(super) fn sync(&self) -> Result<()> {
        let synced = self.file.sync_data();
        synced.map_err(|source| Error::io(&self.path, "syncing the synced position", source))
    }

    pub(super) fn write(&self, numbers: [u64; N]) -> Result<()> {
        let written = self.file.write_all_at(&encode(numbers), 0);
        written.map_err(|source| Error::io(&self.path, "writing the synced position", source))
    }
}

fn encode<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let numbers = numbers.map(u64::to_le_bytes);
    let bytes = numbers.as_flattened();
    [bytes, &crc32fast::hash(bytes).to_le_bytes()].concat()
}

fn decode<const N: usize>(content: &[u8]) -> Option<[u64; N]> {
    let (words, _checksum) = content.as_chunks();
    let numbers = words.first_chunk()?.map(u64::from_le_bytes);
    (encode(numbers) == content).then_some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bit_flip_is_detected() {
        let record = encode([1 << 40]);
        assert_eq!(record.len(), 12, "the last release reads this file");
        assert_eq!(decode(&record), Some([1 << 40]));
        for bit in 0..record.len() * 8 {
            let mut flipped = record.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode::<1>(&flipped), None, "bit {bit}");
        }
        assert_eq!(decode::<1>(&record[..11]), None);
    }
}
