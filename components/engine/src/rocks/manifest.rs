//! Proves that the MANIFEST has lost nothing.
//!
//! RocksDB takes an incomplete last record of its MANIFEST for a write that a crash has interrupted. So if the file is
//! truncated, or a bit flips in a length, RocksDB opens an older state, and deletes all newer files as obsolete. To
//! tell the two cases apart, the engine notes in a [side file](super::side_file) which part of the MANIFEST is synced:
//!
//! ```text
//! SYNCED-MANIFEST:  number of the MANIFEST   length of its synced part   CRC32C of that part
//! ```
//!
//! RocksDB begins a new MANIFEST, with a higher number, each time it opens the directory. It writes and syncs the whole
//! state there before it names the new file in `CURRENT`, and the engine acknowledges no write before it has renewed its
//! note. So a note about an older MANIFEST only shows that a start was interrupted, and is no sign of damage. The
//! [synced position](super::synced) must still be reached then.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use codec::varint::decode_uvarint;

use super::failure::on_own_read;
use super::records;
use super::side_file::SideFile;
use crate::{Error, Result};

const SIDE_FILE: &str = "SYNCED-MANIFEST";

/// The tag with which the record of a flush begins (`kLogNumber`). The number of a WAL file follows.
const LOG_NUMBER: u64 = 2;

/// The beginning of a MANIFEST.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Prefix {
    number: u64,
    length: u64,
    checksum: u32,
}

impl Prefix {
    /// Opens the current MANIFEST, and returns it with its empty prefix.
    fn open(directory: &Path) -> io::Result<(File, Prefix)> {
        let (path, number) = current(directory)?;
        Ok((File::open(path)?, Prefix { number, length: 0, checksum: 0 }))
    }

    fn extend(&mut self, next_bytes: impl Read) -> io::Result<()> {
        let mut reader = BufReader::new(next_bytes);
        while let bytes @ [_, ..] = reader.fill_buf()? {
            let length = bytes.len();
            self.checksum = crc32c::crc32c_append(self.checksum, bytes);
            self.length += length as u64;
            reader.consume(length);
        }
        Ok(())
    }

    fn fields(self) -> [u64; 3] {
        [self.number, self.length, self.checksum.into()]
    }
}

/// Follows the MANIFEST of an open engine, and keeps the side file up to date.
#[derive(Debug)]
pub(super) struct SyncedManifest {
    directory: PathBuf,
    manifest: File,
    prefix: Prefix,
    side_file: SideFile<3>,
}

impl SyncedManifest {
    pub(super) fn open(directory: &Path) -> Result<Self> {
        let (manifest, prefix) = Prefix::open(directory).map_err(unreadable(directory))?;
        let side_file = SideFile::open(directory.join(SIDE_FILE))?;
        let mut synced =
            SyncedManifest { directory: directory.to_owned(), manifest, prefix, side_file };
        synced.record()?;
        // Otherwise a power failure could leave the note about the previous MANIFEST.
        synced.side_file.sync()?;
        Ok(synced)
    }

    /// Records what RocksDB has appended since the last call. Mostly that is nothing, and this costs one `fstat`.
    pub(super) fn record(&mut self) -> Result<()> {
        let has_grown = self
            .sync_new_bytes()
            .map_err(|source| Error::io(&self.directory, "syncing the MANIFEST", source))?;
        if has_grown { self.side_file.write(self.prefix.fields()) } else { Ok(()) }
    }

    fn sync_new_bytes(&mut self) -> io::Result<bool> {
        let about = self.manifest.metadata()?;
        if about.nlink() == 0 {
            // RocksDB has replaced a MANIFEST that had become too large.
            (self.manifest, self.prefix) = Prefix::open(&self.directory)?;
        } else if about.len() == self.prefix.length {
            return Ok(false);
        }
        self.prefix.extend(&self.manifest)?;
        // RocksDB may not have finished its own sync, and the side file must never be ahead of the disk.
        self.manifest.sync_data()?;
        Ok(true)
    }
}

/// What a start needs to know about the current MANIFEST.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) number: u64,
    /// The number of the WAL file that was begun for the last flush. RocksDB has synced all files before that one.
    pub(super) flushed_before: u64,
}

impl Summary {
    fn add(&mut self, mut record: &[u8]) {
        if decode_uvarint(&mut record).is_ok_and(|tag| tag == LOG_NUMBER)
            && let Ok(wal) = decode_uvarint(&mut record)
        {
            self.flushed_before = self.flushed_before.max(wal);
        }
    }
}

/// Fails if the MANIFEST has lost something that was synced.
pub(super) fn verify(directory: &Path) -> Result<Summary> {
    let synced @ [number, length, _] = SideFile::read(&directory.join(SIDE_FILE))?;
    let (manifest, mut prefix) = Prefix::open(directory).map_err(unreadable(directory))?;
    prefix.extend(manifest.take(length)).map_err(unreadable(directory))?;
    if prefix.number > number || prefix.fields() == synced {
        let (path, _) = current(directory).map_err(unreadable(directory))?;
        let mut summary = Summary { number: prefix.number, flushed_before: 0 };
        records::read(&path, |_, edit| summary.add(edit))?;
        return Ok(summary);
    }
    let reason = format!(
        "synced writes are lost: the first {length} bytes of MANIFEST-{number:06} had been confirmed, and are \
         missing or have changed; nothing was deleted"
    );
    Err(Error::Corrupt { path: directory.to_owned(), reason })
}

/// Returns the path and the number of the MANIFEST that the file `CURRENT` names.
fn current(directory: &Path) -> io::Result<(PathBuf, u64)> {
    let line = fs::read_to_string(directory.join("CURRENT"))?;
    let name = line.trim_end();
    let number = name.strip_prefix("MANIFEST-").and_then(|digits| digits.parse().ok());
    Ok((directory.join(name), number.ok_or(io::ErrorKind::InvalidData)?))
}

fn unreadable(directory: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| {
        if !matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) {
            return on_own_read(directory, "reading the MANIFEST", source);
        }
        let reason = "the file CURRENT names no MANIFEST that exists; nothing was deleted";
        Error::Corrupt { path: directory.to_owned(), reason: reason.to_owned() }
    }
}
