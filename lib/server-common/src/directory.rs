//! Checks a data directory before an engine opens it, because an engine's error would only name one of its files.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::process::getuid;

/// The process may not write to its data directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot write to {}: {source}; mount it for writing, and give it to the user of this process with `chown -R {}`, or choose another directory",
    path.display(),
    getuid().as_raw()
)]
pub struct DirectoryError {
    path: PathBuf,
    source: io::Error,
}

/// Fails if a directory is read-only or belongs to another user. If it does not exist yet, its nearest ancestor counts.
pub fn check_directory(path: &Path) -> Result<(), DirectoryError> {
    let Some(existing) = path.ancestors().find(|it| it.is_dir()) else { return Ok(()) };
    match access(existing, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from) {
        Err(source)
            if matches!(
                source.kind(),
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            Err(DirectoryError { path: existing.to_owned(), source })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
