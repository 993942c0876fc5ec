//! Backup storage: a local directory, or an S3 bucket.
//!
//! ```text
//!   directory, chain, series ──► Location ──► Files ──► Disk                    this machine
//!                                              └───► Bucket                  S3
//! ```
//!
//! All methods block and return `io::Error`, as a file system does, so that the format code needs only one error type.

use std::ffi::OsString;
use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::Error;
use crate::disk::Disk;

/// The storage backend of a backup. Every write is durable when the method returns.
pub trait Files: fmt::Debug + Send + Sync {
    /// Returns the canonical path. It must exist.
    fn real_path(&self, path: &Path) -> io::Result<PathBuf>;

    /// Creates a directory that only its owner may read. The parent must exist.
    fn create_directory(&self, directory: &Path) -> io::Result<()>;

    /// Lists a directory, in any order.
    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>>;

    /// Returns the length of a file.
    fn length(&self, file: &Path) -> io::Result<u64>;

    /// Reads a whole file.
    fn read(&self, file: &Path) -> io::Result<Bytes>;

    /// Reads a part of a file, which must be inside it.
    fn read_part(&self, file: &Path, part: Range<u64>) -> io::Result<Bytes>;

    /// Creates a file that only its owner may read. It must be new.
    fn create(&self, file: &Path) -> io::Result<Box<dyn NewFile>>;

    /// Renames a small file within its directory. It need not be atomic, but at least one of the names always exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Deletes a file.
    fn remove(&self, file: &Path) -> io::Result<()>;

    /// Deletes an empty directory.
    fn remove_directory(&self, directory: &Path) -> io::Result<()>;

    /// Locks a file until the result is dropped. The error [`ErrorKind::WouldBlock`] means that another process has
    /// locked it.
    fn lock(&self, file: &Path) -> io::Result<Box<dyn Lock>>;

    /// Returns whether a read error of this kind means that the file is corrupt. Otherwise it is only unreachable, for
    /// example because the network is down.
    fn is_corruption(&self, error: ErrorKind) -> bool;

    /// Returns what the user can do after an error of this kind.
    fn advice(&self, error: ErrorKind) -> &'static str;
}

/// A file that is being written.
pub trait NewFile: Write + Send {
    /// Completes the file. A file that is dropped without this call may be missing or incomplete.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// A locked file.
pub trait Lock: Send + Sync {
    /// Fails if another process has taken the lock over.
    fn check(&self) -> io::Result<()>;
}

/// A file or a directory in another directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name, without the path.
    pub name: OsString,
    /// Whether it is a directory. `false` for a symbolic link to a directory.
    pub is_directory: bool,
}

/// A path on a storage backend.
#[derive(Clone, Debug)]
pub struct Location {
    files: Arc<dyn Files>,
    path: PathBuf,
}

impl Location {
    /// Returns the directory at a path of this backend.
    pub fn new(files: Arc<dyn Files>, path: impl Into<PathBuf>) -> Self {
        Location { files, path: path.into() }
    }

    /// Returns the directory that a user has named: `s3://BUCKET/DIRECTORY`, or a directory of this machine.
    pub fn open(path: &Path) -> crate::Result<Self> {
        if !path.as_os_str().as_encoded_bytes().starts_with(b"s3://") {
            return Ok(Location::local(path));
        }
        #[cfg(feature = "s3")]
        return crate::s3::open(path);
        #[cfg(not(feature = "s3"))]
        Err(Error::rejected(
            "this binary was built without S3",
            "`make S3=1` builds it with S3, as the packages contain it",
        ))
    }

    /// Returns a directory of this machine.
    pub fn local(path: impl Into<PathBuf>) -> Self {
        Location::new(Arc::new(Disk), path)
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the storage backend.
    pub fn files(&self) -> &dyn Files {
        self.files.as_ref()
    }

    /// Returns the last part of the path.
    pub(crate) fn name(&self) -> String {
        self.path.file_name().unwrap_or(self.path.as_os_str()).to_string_lossy().into_owned()
    }

    /// Returns another directory of the same backend.
    pub(crate) fn at(&self, path: impl Into<PathBuf>) -> Location {
        Location::new(Arc::clone(&self.files), path)
    }

    /// Returns the entry with this name in the directory.
    pub(crate) fn join(&self, name: impl AsRef<Path>) -> Location {
        self.at(self.path.join(name))
    }

    pub(crate) fn parent(&self) -> Location {
        self.at(match self.path.parent() {
            Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
            Some(parent) => parent,
            None => &self.path,
        })
    }

    /// Returns the same directory with its canonical path.
    pub(crate) fn real(&self) -> io::Result<Location> {
        Ok(self.at(self.files.real_path(&self.path)?))
    }

    pub(crate) fn create_directory(&self) -> io::Result<()> {
        self.files.create_directory(&self.path)
    }

    pub(crate) fn remove_directory(&self) -> io::Result<()> {
        self.files.remove_directory(&self.path)
    }

    pub(crate) fn list(&self) -> io::Result<Vec<Entry>> {
        self.files.list(&self.path)
    }

    pub(crate) fn length(&self, name: &str) -> io::Result<u64> {
        self.files.length(&self.path.join(name))
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Bytes> {
        self.files.read(&self.path.join(name))
    }

    pub(crate) fn read_part(&self, name: &str, part: Range<u64>) -> io::Result<Bytes> {
        self.files.read_part(&self.path.join(name), part)
    }

    pub(crate) fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        self.files.create(&self.path.join(name))
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(&self.path.join(from), &self.path.join(to))
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(&self.path.join(name))
    }

    pub(crate) fn lock(&self, name: &str) -> io::Result<Box<dyn Lock>> {
        self.files.lock(&self.path.join(name))
    }

    pub(crate) fn is_corruption(&self, error: ErrorKind) -> bool {
        self.files.is_corruption(error)
    }

    /// Returns the error for a failed call. `action` is a verb, such as "write".
    pub(crate) fn error(&self, action: &str, error: &io::Error) -> Error {
        Error::rejected(format!("cannot {action} {self}: {error}"), self.advice(error.kind()))
    }

    pub(crate) fn advice(&self, error: ErrorKind) -> &'static str {
        self.files.advice(error)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(f)
    }
}
