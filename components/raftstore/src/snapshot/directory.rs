//! The directory of the snapshots. All file operations of this module, except those of engines, are in this
//! file.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use util::fatal::Fault;

use super::error::{Error, Result};
use super::key::FileName;

/// Maximum number of bytes of a file in memory while its checksum is computed.
const READ_BYTES: usize = 256 << 10;

/// Maximum size of a list of files. Our lists have less than a hundred bytes.
const META_BYTES_MAX: u64 = 4 << 10;

/// A directory whose files have names of the form [`FileName`].
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
}

/// The content of the directory.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Files of snapshots, in order.
    pub(super) ours: Vec<FileName>,
    /// Names of all other files, in order.
    pub(super) others: Vec<PathBuf>,
}

impl Directory {
    /// Opens the directory, or creates it for its owner only. Rejects a directory that every user may write
    /// to.
    pub(super) fn open(path: PathBuf) -> Result<Self> {
        let fail = |doing, source| Error::io(&path, doing, source);
        if !path.exists() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .and_then(|()| sync_parent(&path))
                .map_err(|source| fail("creating the directory for snapshots", source))?;
        }
        let about =
            fs::metadata(&path).map_err(|source| fail("looking at the directory", source))?;
        if !about.is_dir() {
            return Err(fail(
                "opening the directory for snapshots",
                io::ErrorKind::NotADirectory.into(),
            ));
        }
        if about.permissions().mode() & 0o002 != 0 {
            let hint = "all users of this machine can write to it; run `chmod o-w` on it first";
            let source = io::Error::new(io::ErrorKind::PermissionDenied, hint);
            return Err(fail("opening the directory for snapshots", source));
        }
        Ok(Directory { path })
    }

    /// Returns the path of a file.
    pub(super) fn path(&self, name: FileName) -> PathBuf {
        self.path.join(name.to_string())
    }

    /// Returns all files in order, because the operating system returns them in no fixed order.
    pub(super) fn list(&self) -> Result<Listing> {
        let fail = |source| Error::io(&self.path, "listing snapshots", source);
        let mut listing = Listing::default();
        for entry in fs::read_dir(&self.path).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let name = entry.file_name();
            let is_file = entry.file_type().map_err(fail)?.is_file();
            match name.to_str().and_then(FileName::parse) {
                Some(name) if is_file => listing.ours.push(name),
                _ => listing.others.push(name.into()),
            }
        }
        listing.ours.sort_unstable();
        listing.others.sort_unstable();
        Ok(listing)
    }

    /// Creates a file that must not exist yet.
    pub(super) fn create(&self, name: FileName) -> Result<File> {
        let path = self.path(name);
        File::create_new(&path)
            .map_err(|source| Error::io(&path, "creating a snapshot file", source))
    }

    /// Writes and syncs a small file. The directory is not synced yet.
    pub(super) fn write(&self, name: FileName, content: &[u8]) -> Result<()> {
        let mut file = self.create(name)?;
        file.write_all(content).and_then(|()| file.sync_all()).map_err(|source| {
            Error::io(&self.path(name), "writing the list of a snapshot's files", source)
        })
    }

    /// Opens a file, and returns its size. A missing file counts as corruption.
    pub(super) fn open_file(&self, name: FileName) -> Result<(File, u64)> {
        let path = self.path(name);
        let fail = |source: io::Error| {
            if source.kind() == io::ErrorKind::NotFound {
                return Error::corrupt(&path, "it is missing");
            }
            if Fault::of_read(&source).is_some() {
                return Error::unreadable(&path, source);
            }
            Error::io(&path, "opening a snapshot file", source)
        };
        let file = File::open(&path).map_err(fail)?;
        let size = file.metadata().map_err(fail)?.len();
        Ok((file, size))
    }

    /// Reads a list of files.
    pub(super) fn read_meta(&self, name: FileName) -> Result<Vec<u8>> {
        let (file, size) = self.open_file(name)?;
        let path = self.path(name);
        if size > META_BYTES_MAX {
            return Err(Error::corrupt(&path, "it is too long for a list of files"));
        }
        let mut content = Vec::new();
        file.take(META_BYTES_MAX)
            .read_to_end(&mut content)
            .map_err(|source| Error::unreadable(&path, source))?;
        Ok(content)
    }

    /// Returns the size and the checksum of a file, by reading the whole file.
    pub(super) fn measure(&self, name: FileName) -> Result<(u64, u32)> {
        let (mut file, _) = self.open_file(name)?;
        let mut checksum = crc32fast::Hasher::new();
        let mut size = 0;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match file.read(&mut buffer) {
                Ok(0) => return Ok((size, checksum.finalize())),
                Ok(count) => {
                    checksum.update(&buffer[..count]);
                    size += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::unreadable(&self.path(name), source)),
            }
        }
    }

    /// Renames a file, and replaces a file with the new name.
    pub(super) fn rename(&self, from: FileName, to: FileName) -> Result<()> {
        let path = self.path(to);
        fs::rename(self.path(from), &path)
            .map_err(|source| Error::io(&path, "naming a snapshot file", source))
    }

    /// Creates a hard link to a file. The new name must not exist.
    pub(super) fn link(&self, from: FileName, to: FileName) -> Result<PathBuf> {
        let path = self.path(to);
        fs::hard_link(self.path(from), &path)
            .map_err(|source| Error::io(&path, "linking a snapshot file", source))?;
        Ok(path)
    }

    /// Deletes a file, if it exists.
    pub(super) fn remove(&self, name: FileName) -> Result<()> {
        let path = self.path(name);
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(Error::io(&path, "removing a snapshot file", source))
            }
            _ => Ok(()),
        }
    }

    /// Syncs the directory, so that the names of its files are durable.
    pub(super) fn sync(&self) -> Result<()> {
        File::open(&self.path)
            .and_then(|directory| directory.sync_all())
            .map_err(|source| Error::io(&self.path, "syncing the directory for snapshots", source))
    }

    /// Returns the path of the directory.
    pub(super) fn root(&self) -> &Path {
        &self.path
    }
}

/// Syncs the directory entry of a new directory. Without it, a crash may lose the directory and its content.
fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        _ => File::open(".")?.sync_all(),
    }
}
