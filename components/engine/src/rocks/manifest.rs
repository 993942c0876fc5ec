//! Proves that the MANIFEST has lost nothing, and removes corrupt files from it.
//!
//! RocksDB takes an incomplete last record of its MANIFEST for a write that a crash has interrupted. So if the file is
//! truncated, or a bit flips in a length, RocksDB opens an older state, and deletes all newer files as obsolete. To
//! tell the two cases apart, the engine notes in a [side file](super::side_file) which part of the MANIFEST is synced:
//!
//! ```text
//! SYNCED-MANIFEST:  number of the MANIFEST   length of its synced part   CRC32C of that part
//! ```
//!
//! RocksDB begins a new MANIFEST, with a higher number, each time it opens the directory. A note about an older MANIFEST
//! is therefore no sign of damage. It remains after a crash during the start, or after version 0.4.0 has run.
//! But it proves nothing either, so the engine then counts as [unconfirmed](super::Unconfirmed).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::records;
use super::side_file::SideFile;
use crate::{Error, Result};

const SIDE_FILE: &str = "SYNCED-MANIFEST";

/// The tags in a version edit.
const LOG_NUMBER: u64 = 2;
const LAST_SEQUENCE: u64 = 4;
const DELETED_FILE: u64 = 6;
const COLUMN_FAMILY: u64 = 200;

/// The tags of the numbers with which an edit begins.
const NUMBERS: [u64; 6] = [LOG_NUMBER, 9, 3, 203, 10, LAST_SEQUENCE];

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
    /// Whether the side file describes an older MANIFEST, and so cannot tell if this one is complete.
    pub(super) is_unproved: bool,
    /// The last sequence number of each flush, by the number of the WAL file that was begun for it.
    pub(super) flushes: BTreeMap<u64, u64>,
    /// The sequence numbers that ingestions may have taken.
    ingestions: BTreeSet<u64>,
}

impl Summary {
    fn add(&mut self, mut edit: &[u8]) {
        // The fields of an edit have a fixed order, and those that matter here come before the first string.
        let mut next = || codec::varint::decode_uvarint(&mut edit).ok();
        let fields = std::iter::from_fn(|| next().zip(next()));
        let numbers: BTreeMap<u64, u64> =
            fields.take_while(|(tag, _)| NUMBERS.contains(tag)).collect();
        let sequence = numbers.get(&LAST_SEQUENCE).copied();
        match numbers.get(&LOG_NUMBER) {
            Some(&wal) => self.flushes.extend(sequence.map(|sequence| (wal, sequence))),
            None => self.ingestions.extend(sequence),
        }
    }

    /// Returns the sequence number after the ingestions that directly follow this one. The WAL has no record of them.
    pub(super) fn skip_ingestions(&self, mut sequence: u64) -> u64 {
        while self.ingestions.contains(&(sequence + 1)) {
            sequence += 1;
        }
        sequence
    }
}

/// Fails if the MANIFEST has lost something that was synced.
pub(super) fn verify(directory: &Path) -> Result<Summary> {
    let synced @ [number, length, _] = SideFile::read(&directory.join(SIDE_FILE))?;
    let (manifest, mut prefix) = Prefix::open(directory).map_err(unreadable(directory))?;
    prefix.extend(manifest.take(length)).map_err(unreadable(directory))?;
    if prefix.number > number || prefix.fields() == synced {
        let (path, _) = current(directory).map_err(unreadable(directory))?;
        let is_unproved = prefix.number > number;
        let mut summary = Summary { number: prefix.number, is_unproved, ..Summary::default() };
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
            return Error::io(directory, "reading the MANIFEST", source);
        }
        let reason = "the file CURRENT names no MANIFEST that exists; nothing was deleted";
        Error::Corrupt { path: directory.to_owned(), reason: reason.to_owned() }
    }
}

/// Removes an SST file, as `ldb unsafe_remove_sst_file` does. The API of an open database cannot drop a file of level 0
/// without reading it. The database must have been closed normally, so that the MANIFEST ends with a whole record.
pub(super) fn remove_file(directory: &Path, cf_id: u64, level: u64, number: u64) -> io::Result<()> {
    let (path, _) = current(directory)?;
    let mut content = fs::read(&path)?;
    let mut edit = Vec::new();
    for number in [DELETED_FILE, level, number, COLUMN_FAMILY, cf_id] {
        codec::varint::encode_uvarint(&mut edit, number);
    }
    records::append(&mut content, &edit);
    // A crash must not leave a part of the record.
    let new = directory.join("manifest.tmp");
    let mut file = File::create(&new)?;
    file.write_all(&content)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(directory)?.sync_all()
}
