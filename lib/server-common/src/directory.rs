//! Checks a data directory before an engine opens it, because an engine's error would only name one of its files.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::process::getuid;

/// The process may not write to its data directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot write to {path}: {source}; create it on a writable file system (under systemd, see ReadWritePaths=), and run `chown -R {user} {path}`",
    user = getuid().as_raw()
)]
pub struct DirectoryError {
    path: PathBuf,
    source: io::Error,
}

/// Fails if a directory is read-only or belongs to another user. If it does not exist yet, its nearest ancestor counts.
pub fn check_directory(path: &Path) -> Result<(), DirectoryError> {
    let path = std::path::absolute(path).unwrap_or_default();
    let Some(existing) = path.ancestors().find(|it| it.is_dir()) else { return Ok(()) };
    match access(existing, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from) {
        Err(source)
            if matches!(
                source.kind(),
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            Err(DirectoryError { path, source })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
