//! Checks of a data directory before RocksDB opens it.
//!
//! If the file `CURRENT` is missing, RocksDB treats the directory as empty, creates a new
//! database, and removes unknown files. Therefore this module decides whether the directory
//! contains an engine, by all files that an engine writes. The file `ENGINE`, which is not part of
//! RocksDB, is written before all others and read before all others. It contains the name of the
//! engine and the format version, as in `kv 2`. With it, the next start continues a start that
//! was interrupted while it created the column families.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use util::fatal::Fault;

use super::failure::on_own_read;
use super::{OpenMode, synced};
use crate::{Error, FORMAT, Layout, Result};

/// A file that every RocksDB directory contains.
const CURRENT: &str = "CURRENT";

/// The file with the name and the format of the engine.
const ENGINE: &str = "ENGINE";

/// Returns whether an engine was ever created here, even if it is corrupt now.
pub(super) fn holds_engine(path: &Path) -> bool {
    path.join(CURRENT).exists() || holds_data(path)
}

/// Returns whether there is data. RocksDB writes `CURRENT` before any data.
fn holds_data(path: &Path) -> bool {
    let is_data =
        |name: &Path| name.extension().is_some_and(|e| e == "sst" || e == "blob" || e == "log");
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.into_iter().any(|entry| is_data(Path::new(&entry.file_name())))
        || synced::read(path).is_ok_and(|position| position > 0)
}

/// Creates the directory if `mode` permits it, and checks that it can be used. Returns whether it
/// contains an engine.
pub(super) fn prepare(path: &Path, layout: Layout, mode: OpenMode) -> Result<bool> {
    let reject = |reason: String| Error::Open { path: path.to_owned(), reason };
    if let Err(source) = path.try_exists()
        && Fault::of_read(&source).is_some()
    {
        return Err(on_own_read(path, "looking for the directory", source));
    }
    if !path.exists() {
        match mode {
            OpenMode::MustExist => {
                return Err(reject("the directory does not exist; check the path".to_owned()));
            }
            OpenMode::CreateIfMissing => {
                DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| {
                    reject(format!(
                        "the directory could not be created ({error}); check the path and the \
                         permissions of its parent"
                    ))
                })?;
            }
        }
    }
    let about = fs::metadata(path)
        .map_err(|error| reject(format!("the directory cannot be read ({error})")))?;
    if !about.is_dir() {
        return Err(reject("it is a file; name a directory".to_owned()));
    }
    if about.permissions().mode() & 0o002 != 0 {
        return Err(reject(
            "all users of this machine can write to it; run `chmod o-w` on it first".to_owned(),
        ));
    }
    // A disk that fails for a moment must not make the file look missing, because that would be final.
    let current = path.join(CURRENT).try_exists();
    let holds_engine =
        current.map_err(|source| on_own_read(path, "looking for CURRENT", source))?;
    if !holds_engine && holds_data(path) {
        let reason = "the file CURRENT is missing; nothing was deleted".to_owned();
        return Err(Error::Corrupt { path: path.to_owned(), reason });
    }
    if !holds_engine && mode == OpenMode::MustExist {
        return Err(reject("it holds no engine; check the path".to_owned()));
    }
    if !holds_engine && label(path)?.is_empty() {
        write_label(path, layout)?;
    }
    check_label(path, layout)?;
    Ok(holds_engine)
}

/// Returns the content of the file `ENGINE`. It is empty if there is no such file.
fn label(path: &Path) -> Result<String> {
    match fs::read(path.join(ENGINE)) {
        Ok(label) => Ok(String::from_utf8_lossy(&label).trim_end().to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(source) => Err(on_own_read(path, "reading the file ENGINE", source)),
    }
}

/// Writes the name and the format of the engine durably.
pub(super) fn write_label(path: &Path, layout: Layout) -> Result<()> {
    let write = || {
        // The atomic rename ensures that a crash never leaves data without this file.
        let new = path.join(ENGINE).with_extension("tmp");
        let mut file = File::create(&new)?;
        file.write_all(format!("{} {FORMAT}\n", layout.name()).as_bytes())?;
        file.sync_all()?;
        fs::rename(new, path.join(ENGINE))?;
        File::open(path)?.sync_all()?;
        // The directory itself may be new.
        path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    };
    write().map_err(|source| Error::io(path, "writing the file ENGINE", source))
}

/// Checks that this version can read an engine.
pub(super) fn check_label(path: &Path, layout: Layout) -> Result<()> {
    let label = label(path)?;
    let (name, format) = label.split_once(' ').unwrap_or((&label, "0"));
    let reason = if name.is_empty() {
        "it has no valid file ENGINE, so it may belong to another application; check the path"
            .to_owned()
    } else if name != layout.name() {
        format!("it holds the {name} engine, not the {} engine; check the path", layout.name())
    } else if format.parse().is_ok_and(|format: u32| format < FORMAT) {
        format!(
            "its data has the old format {format}, and this version of TinyKV reads format {FORMAT}; go back to the \
             version that wrote the data, and upgrade one release at a time"
        )
    } else if format.parse() == Ok(FORMAT) {
        return Ok(());
    } else {
        format!(
            "its data has the newer format {format}, and this version of TinyKV reads format {FORMAT}; install the \
             version that wrote the data"
        )
    };
    // The file has no checksum, so a flipped bit looks like any of these mistakes.
    let reason = format!(
        "{reason}; if that is not the cause, the file ENGINE is corrupt, so replace this server as if its disk were lost"
    );
    Err(Error::Open { path: path.to_owned(), reason })
}

/// Rejects the directory of a damaged store that version 0.6.0 has begun to replace. The scheduler may have forgotten that
/// store, and a part of its data may be deleted already.
pub fn check_last_release(store: &Path) -> Result<()> {
    let flags = ["kv/DAMAGED/leaving", "kv/DAMAGED/verified", "forgotten"];
    if !flags.iter().any(|flag| store.join(flag).exists()) {
        return Ok(());
    }
    let reason = "version 0.6.0 has begun to replace this damaged store; nothing was changed; run 0.6.0 on this \
                  directory until `tinykv-ctl status` says healthy, and then upgrade again; or replace this server as if its \
                  disk were lost";
    Err(Error::Open { path: store.to_owned(), reason: reason.to_owned() })
}
