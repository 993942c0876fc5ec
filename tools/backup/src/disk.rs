//! The local file system as backup storage.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::location::{Entry, Files, Lock, NewFile};

/// The local file system.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Disk;

impl Files for Disk {
    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        path.canonicalize()
    }

    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(directory)?;
        sync_directory(&directory.join(".."))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        let entry = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            Ok(Entry { name: entry.file_name(), is_directory: entry.file_type()?.is_dir() })
        };
        fs::read_dir(directory)?.map(entry).collect()
    }

    fn length(&self, file: &Path) -> io::Result<u64> {
        Ok(fs::metadata(file)?.len())
    }

    fn read(&self, file: &Path) -> io::Result<Bytes> {
        fs::read(file).map(Bytes::from)
    }

    fn read_part(&self, file: &Path, part: Range<u64>) -> io::Result<Bytes> {
        let length = usize::try_from(part.end - part.start).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        File::open(file)?.read_exact_at(&mut bytes, part.start)?;
        Ok(bytes.into())
    }

    fn create(&self, file: &Path) -> io::Result<Box<dyn NewFile>> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
        Ok(Box::new(DiskFile { file, unsynced: 0 }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let directory = to.parent().unwrap_or(to);
        // The other names in the directory must be on disk before the new one.
        sync_directory(directory)?;
        fs::rename(from, to)?;
        sync_directory(directory)
    }

    fn remove(&self, file: &Path) -> io::Result<()> {
        fs::remove_file(file)
    }

    fn remove_directory(&self, directory: &Path) -> io::Result<()> {
        fs::remove_dir(directory)
    }

    /// The OS releases the lock when the process exits.
    fn lock(&self, file: &Path) -> io::Result<Box<dyn Lock>> {
        let lock =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(file)?;
        match lock.try_lock() {
            Ok(()) => Ok(Box::new(lock)),
            Err(TryLockError::WouldBlock) => Err(ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn is_corruption(&self, _error: ErrorKind) -> bool {
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "`ErrorKind` is not exhaustive")]
    fn advice(&self, error: ErrorKind) -> &'static str {
        match error {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                "free some space, or choose another directory"
            }
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                "check the permissions, or choose another directory"
            }
            ErrorKind::NotFound => "check the path, and that its disk is mounted",
            ErrorKind::WouldBlock => "wait until it has ended",
            _ => "check the path and its disk",
        }
    }
}

/// Maximum number of unsynced bytes of a file. On many file systems, the fsync of a store's log also waits for what
/// other processes have written into new files.
const UNSYNCED_MAX: usize = 4 << 20;

/// A file that is being written.
struct DiskFile {
    file: File,
    /// The number of unsynced bytes.
    unsynced: usize,
}

impl Write for DiskFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        if self.unsynced >= UNSYNCED_MAX {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl NewFile for DiskFile {
    fn finish(self: Box<Self>) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Lock for File {
    /// No other process can take the lock over while the file is open.
    fn check(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes the names in a directory durable, except on network file systems that do this by themselves.
fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}
