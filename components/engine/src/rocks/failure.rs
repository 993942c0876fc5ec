//! Maps RocksDB errors to engine errors.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::ErrorKind;
use util::fatal::Fault;

use super::Damage;
use crate::Error;
use crate::cache_only::HAS_MISSED;

/// The text of `ENOSPC`. RocksDB passes on only the text of an error, and not its number.
const NO_SPACE: &str = "No space left on device";

/// The words with which RocksDB describes a read.
const READS: [&str; 8] = [
    "While pread",
    "While reading",
    "for random read",
    "sequentially reading",
    "While opendir",
    "While readdir",
    "While access",
    "while stat",
];

/// Maps a read error.
pub(super) fn on_read(path: &Path, error: &rocksdb::Error) -> Error {
    if error.kind() == ErrorKind::Incomplete && HAS_MISSED.get().is_some() {
        HAS_MISSED.set(Some(true));
    }
    let message = error.to_string();
    // A missing file loses data just as a flipped bit does.
    let is_missing = message.contains("No such file");
    let error =
        if is_missing { corrupt(path, &message) } else { translate(path, "reading", error) };
    Damage::of(path).record(&error);
    error
}

/// Maps the error of a write, a sync or a flush.
pub(super) fn on_write(path: &Path, doing: &'static str, error: &rocksdb::Error) -> Error {
    let error = translate(path, doing, error);
    Damage::of(path).record(&error);
    error
}

/// Maps an ingestion error. A corrupt file does not mean that the engine is corrupt.
pub(super) fn on_ingest(path: &Path, file: &Path, error: &rocksdb::Error) -> Error {
    if file_named_in(error.as_ref())
        .is_some_and(|named| named.parent().is_some_and(|dir| path.ends_with(dir)))
    {
        // An ingestion also reads the files that it overlaps.
        return on_write(path, "ingesting files", error);
    }
    let translated = translate(path, "ingesting files", error);
    if translated.is_corrupt() {
        let reason = format!("{error}; fetch the file again from where it came from");
        return Error::Corrupt { path: file.to_owned(), reason };
    }
    translated
}

/// Maps an open error. A missing file means corruption, and a lock means another process.
pub(super) fn on_open(path: &Path, error: &rocksdb::Error) -> Error {
    let message = error.to_string();
    if message.contains("lock file") || message.contains("lock hold") {
        return Error::Locked { path: path.to_owned() };
    }
    if error.kind() == ErrorKind::IOError && message.contains("No such file") {
        return corrupt(path, &message);
    }
    if error.kind() == ErrorKind::IOError && message.contains("Permission denied") {
        let reason = format!("{message}; give the user of this process write permission there");
        return Error::Open { path: path.to_owned(), reason };
    }
    translate(path, "opening the engine", error)
}

fn translate(path: &Path, doing: &'static str, error: &rocksdb::Error) -> Error {
    let message = error.to_string();
    // A write or a start also fails if a compaction or the recovery meets a bad sector. RocksDB sometimes calls that
    // corruption, so the text comes before the kind.
    if Fault::of_read_message(&message).is_some() && READS.iter().any(|read| message.contains(read))
    {
        let path = file_named_in(&message).unwrap_or_else(|| path.to_owned());
        return Error::Unreadable { path, reason: message };
    }
    match error.kind() {
        ErrorKind::Corruption => corrupt(path, &message),
        ErrorKind::IOError if message.contains(NO_SPACE) => {
            Error::io(path, doing, io::Error::new(io::ErrorKind::StorageFull, message))
        }
        ErrorKind::InvalidArgument | ErrorKind::NotSupported => Error::invalid(message),
        ErrorKind::NotFound
        | ErrorKind::IOError
        | ErrorKind::MergeInProgress
        | ErrorKind::Incomplete
        | ErrorKind::ShutdownInProgress
        | ErrorKind::TimedOut
        | ErrorKind::Aborted
        | ErrorKind::Busy
        | ErrorKind::Expired
        | ErrorKind::TryAgain
        | ErrorKind::CompactionTooLarge
        | ErrorKind::ColumnFamilyDropped
        | ErrorKind::Unknown => Error::io(path, doing, io::Error::other(message)),
    }
}

/// Maps the error of a read that the engine has done without RocksDB.
pub(super) fn on_own_read(path: &Path, doing: &'static str, source: io::Error) -> Error {
    if Fault::of_read(&source).is_some() {
        let reason = format!("{source} while {doing}");
        return Error::Unreadable { path: path.to_owned(), reason };
    }
    Error::io(path, doing, source)
}

fn corrupt(path: &Path, message: &str) -> Error {
    let reason = format!("{message}; nothing was deleted");
    Error::Corrupt { path: file_named_in(message).unwrap_or_else(|| path.to_owned()), reason }
}

/// Returns the corrupt file, which RocksDB names in its message, as in "... in /data/kv/000012.sst
/// offset 0".
fn file_named_in(message: &str) -> Option<PathBuf> {
    let is_file = |word: &&str| {
        word.contains('/')
            && [".sst", ".blob", ".log"].iter().any(|ending| word.ends_with(ending))
            && word.len() > ".sst".len()
    };
    let trim = |word: &'_ str| word.trim_end_matches([':', ',', ';', '.']).to_owned();
    message.split_whitespace().map(trim).find(|word| is_file(&word.as_str())).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_file_is_parsed_from_message() {
        let cases = [
            (
                "Corruption: block checksum mismatch in /d/kv/000012.sst offset 0",
                Some("/d/kv/000012.sst"),
            ),
            ("Corruption: bad record in /d/kv/000003.log: 7 bytes", Some("/d/kv/000003.log")),
            ("Corruption: no file is named", None),
            ("see .sst", None),
        ];
        for (message, file) in cases {
            assert_eq!(file_named_in(message), file.map(PathBuf::from), "{message}");
        }
    }
}
