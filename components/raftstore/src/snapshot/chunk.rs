//! Sending and receiving the files of a snapshot as a stream of chunks.
//!
//! ```text
//! files    [   default: 7   ][ lock: 0 ][ write: 3 ]        the order is that of the announcement
//! chunks   [  3  ][  3  ][ 1 ]          [    3     ]        a chunk never reaches into the next file
//! ```
//!
//! The receiver knows all sizes in advance. It accepts chunks of any size, but not more bytes than announced.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;
use proto::raft_serverpb::RaftSnapshotData;

use super::error::{Error, Result};
use super::key::{Side, SnapId, SnapKey};
use super::manager::{SnapGuard, SnapManager, Writing};
use super::meta::{FileMeta, Manifest};

/// The size of a chunk that fits into a message.
pub const CHUNK_BYTES: usize = 1 << 20;

/// A built snapshot that is being sent.
///
/// It returns no more chunks after an error, or when everything is sent. If a file is corrupt, the snapshot
/// is not used again, and the next request builds a new one.
#[derive(Debug)]
pub struct Outgoing {
    guard: SnapGuard,
    chunk_bytes_max: usize,
    /// The index of the next file.
    next: usize,
    open: Option<OpenFile>,
    failed: bool,
}

/// A file that is being read.
#[derive(Debug)]
struct OpenFile {
    meta: FileMeta,
    file: File,
    left: u64,
    checksum: crc32fast::Hasher,
}

impl Outgoing {
    /// Begins to send the snapshot `key` in chunks of at most `chunk_bytes_max` bytes. `data` must announce
    /// this snapshot.
    pub fn open(
        manager: &SnapManager,
        key: SnapKey,
        data: &RaftSnapshotData,
        chunk_bytes_max: usize,
    ) -> Result<Self> {
        let guard = manager.guard_to_send(key, &Manifest::announced(key, data)?)?;
        let chunk_bytes_max = chunk_bytes_max.max(1);
        Ok(Outgoing { guard, chunk_bytes_max, next: 0, open: None, failed: false })
    }

    fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => match self.open_next()? {
                Some(open) => open,
                None => return Ok(None),
            },
        };
        let path = self.guard.directory().path(self.guard.name(open.meta.cf));
        let length = usize::try_from(open.left).unwrap_or(usize::MAX).min(self.chunk_bytes_max);
        assert!(length > 0, "a chunk is never empty, so the stream ends");
        let mut chunk = vec![0; length];
        open.file.read_exact(&mut chunk).map_err(|source| {
            if source.kind() == io::ErrorKind::UnexpectedEof {
                return Error::corrupt(&path, "it became shorter");
            }
            Error::unreadable(&path, source)
        })?;
        open.checksum.update(&chunk);
        open.left -= length as u64;
        if open.left > 0 {
            self.open = Some(open);
        } else {
            // The file is checked before its last chunk is returned, so a corrupt file never arrives completely.
            let size = open.meta.size;
            open.meta.check(&path, size, open.checksum.finalize())?;
        }
        Ok(Some(chunk.into()))
    }

    /// Opens the next file with content.
    fn open_next(&mut self) -> Result<Option<OpenFile>> {
        let files = &self.guard.manifest().files()[self.next..];
        let Some(skipped) = files.iter().position(|file| file.size > 0) else { return Ok(None) };
        let meta = files[skipped];
        self.next += skipped + 1;
        let name = self.guard.name(meta.cf);
        let (file, size) = self.guard.directory().open_file(name)?;
        // The checksum is known only when the file has been read. The size shows most corruption earlier.
        meta.check(&self.guard.directory().path(name), size, meta.checksum)?;
        Ok(Some(OpenFile { meta, file, left: size, checksum: crc32fast::Hasher::new() }))
    }
}

impl Iterator for Outgoing {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Result<Bytes>> {
        if self.failed {
            return None;
        }
        let chunk = self.next_chunk();
        if let Err(error) = &chunk {
            self.failed = true;
            if let Error::Corrupt { .. } | Error::Unreadable { .. } = error {
                self.guard.mark_obsolete();
            }
        }
        chunk.transpose()
    }
}

/// A snapshot that is being received. If it is dropped before its end, its files are deleted.
#[derive(Debug)]
pub struct Incoming {
    writing: Writing,
    manifest: Manifest,
    /// The index of the file that the next byte belongs to.
    file_index: usize,
    /// This file, if it has begun.
    file: Option<IncomingFile>,
    failed: bool,
}

/// A file that is being written.
#[derive(Debug)]
struct IncomingFile {
    file: File,
    written: u64,
    checksum: crc32fast::Hasher,
}

impl Incoming {
    /// Begins to receive the snapshot `key`, which `data` announces. Returns `None` if the store already has
    /// it and all its files are intact.
    ///
    /// A snapshot is received only once at a time; a second attempt is rejected as busy. Another snapshot with
    /// the same key is replaced, unless it is in use.
    pub fn open(
        manager: &SnapManager,
        key: SnapKey,
        data: &RaftSnapshotData,
    ) -> Result<Option<Self>> {
        let manifest = Manifest::announced(key, data)?;
        manager.check_fits(&manifest)?;
        let id = SnapId { key, side: Side::Received };
        match manager.guard_exactly(id, &manifest).and_then(|guard| guard.check()) {
            Ok(()) => return Ok(None),
            // The corrupt snapshot is deleted with its last use. Another snapshot with this key must make
            // room.
            Err(Error::Corrupt { .. } | Error::Unreadable { .. } | Error::Missing { .. }) => {
                manager.delete(key, id.side)?;
            }
            Err(error) => return Err(error),
        }
        let writing = manager.write(id, manifest.bytes())?;
        let mut incoming = Incoming { writing, manifest, file_index: 0, file: None, failed: false };
        incoming.skip_empty();
        Ok(Some(incoming))
    }

    /// Writes the next bytes. After an error, the caller must drop the snapshot.
    pub fn push(&mut self, bytes: &[u8]) -> Result<()> {
        let outcome = self.take(bytes);
        self.failed |= outcome.is_err();
        outcome
    }

    /// Completes the snapshot. From now on, it also survives a crash.
    pub fn finish(self) -> Result<()> {
        // The index passes a file only when that file is checked and synced, so any file that is left is incomplete.
        if let Some(meta) = self.manifest.files().get(self.file_index) {
            let path = self.writing.directory().path(self.writing.name(meta.cf));
            let written = self.file.as_ref().map_or(0, |file| file.written);
            let why = format!("{written} of {} bytes arrived", meta.size);
            return Err(Error::corrupt(&path, why));
        }
        if self.failed {
            return Err(Error::Invalid("more bytes than were announced".to_owned()));
        }
        self.writing.complete(self.manifest)
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<()> {
        if self.failed {
            return Err(Error::Invalid("bytes after an error".to_owned()));
        }
        while !bytes.is_empty() {
            let Some(&meta) = self.manifest.files().get(self.file_index) else {
                return Err(Error::Invalid("more bytes than were announced".to_owned()));
            };
            let mut file = match self.file.take() {
                Some(file) => file,
                None => IncomingFile::create(&self.writing, meta)?,
            };
            assert!(file.written < meta.size, "a file gets only the announced bytes");
            // Only the announced size says where a file ends. The bytes beyond it belong to the next file.
            let room = usize::try_from(meta.size - file.written).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            let path = self.writing.directory().path(self.writing.name(meta.cf));
            file.write(now).map_err(|source| Error::io(&path, "writing a chunk", source))?;
            bytes = later;
            if file.written < meta.size {
                self.file = Some(file);
            } else {
                file.finish(meta, &path)?;
                self.file_index += 1;
                self.skip_empty();
            }
        }
        Ok(())
    }

    /// Skips column families without keys, which have no file.
    fn skip_empty(&mut self) {
        let rest = &self.manifest.files()[self.file_index..];
        self.file_index += rest.iter().take_while(|file| file.size == 0).count();
    }
}

impl IncomingFile {
    fn create(writing: &Writing, meta: FileMeta) -> Result<Self> {
        let file = writing.directory().create(writing.name(meta.cf))?;
        Ok(IncomingFile { file, written: 0, checksum: crc32fast::Hasher::new() })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.checksum.update(bytes);
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Checks a file that has all its bytes, and syncs it, because the list of files will claim that it is on disk.
    fn finish(self, meta: FileMeta, path: &Path) -> Result<()> {
        meta.check(path, self.written, self.checksum.finalize())?;
        self.file.sync_all().map_err(|source| Error::io(path, "syncing a snapshot file", source))
    }
}

/// Copies a snapshot between two stores of one process.
pub fn transfer(
    from: &SnapManager,
    to: &SnapManager,
    key: SnapKey,
    data: &RaftSnapshotData,
) -> Result<()> {
    let Some(mut incoming) = Incoming::open(to, key, data)? else { return Ok(()) };
    for chunk in Outgoing::open(from, key, data, CHUNK_BYTES)? {
        incoming.push(&chunk?)?;
    }
    incoming.finish()
}
