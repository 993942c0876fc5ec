//! What all engines do with the files that they ingest.

use std::fs;
use std::path::PathBuf;

use crate::{Error, Result};

/// Fails if one of the files does not exist.
pub(crate) fn check_exist(files: &[PathBuf]) -> Result<()> {
    match files.iter().find(|file| !file.is_file()) {
        None => Ok(()),
        Some(file) => Err(Error::invalid(format!("there is no file {}", file.display()))),
    }
}

/// Removes the files after the engine has ingested them. An error does not matter, because the
/// engine has the content.
pub(crate) fn remove_ingested(files: &[PathBuf]) {
    for path in files.iter().filter(|path| path.exists()) {
        let _ = fs::remove_file(path);
    }
}
