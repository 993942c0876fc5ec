//! Opening an engine only for reading, for tools.
//!
//! Nothing is written. Even if a crash has left a log, it is only read into memory. As long as the
//! engine is open, it holds the lock that RocksDB takes for a writer. So no server can run on the
//! directory at the same time, and the data does not change.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::open::{Attempt, Opener};
use super::{Opened, Recovery, Rocks, directory, manifest};
use crate::{Config, Damage, Engines, Error, Layout, Result};

/// The file that RocksDB locks for a writer.
const LOCK: &str = "LOCK";

impl Engines {
    /// Opens the two engines of the store in `dir` for reading. Fails if another process has them
    /// open.
    pub fn open_read_only(dir: &Path, config: &Config) -> Result<Engines> {
        directory::check_last_release(dir)?;
        let opener = Opener::new(config);
        let open = |layout: Layout| open_one(&opener, &dir.join(layout.name()), layout);
        Ok(Engines::new(Arc::new(open(Layout::Kv)?), Arc::new(open(Layout::Raft)?)))
    }
}

fn open_one(opener: &Opener<'_>, path: &Path, layout: Layout) -> Result<Rocks> {
    if !directory::holds_engine(path) {
        let reason = "it holds no engine; name the directory that a store was started with";
        return Err(Error::Open { path: path.to_owned(), reason: reason.to_owned() });
    }
    directory::check_label(path, layout)?;
    let lock = lock(path)?;
    let manifest = manifest::verify(path)?;
    let recovery = match layout {
        Layout::Kv => Recovery::PointInTime,
        Layout::Raft => Recovery::Strict,
    };
    let attempt = Attempt { opener, path, layout, recovery, manifest, is_damaged: false };
    let mut options = attempt.options();
    let is_damaged = layout == Layout::Kv && !Damage::of(path).is_empty();
    let db = match attempt.open_read_only(&options) {
        // Like its store, a tool does without the files that are known to be corrupt.
        Err(error) if is_damaged && error.is_damage() => {
            options.set_paranoid_checks(false);
            attempt.open_read_only(&options)?
        }
        result => result?,
    };
    Ok(Rocks::new(Opened { db, options, path: path.to_owned(), layout, _lock: lock }, None))
}

/// Takes the lock for writers. Closing the file releases it.
fn lock(path: &Path) -> Result<Option<File>> {
    let path = path.join(LOCK);
    // Locking requires write permission, although nothing is written.
    let file = match File::options().read(true).write(true).open(&path) {
        Ok(file) => file,
        // A copy of a directory may not contain the file, and no process writes to a copy.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Error::io(&path, "opening the lock", source)),
    };
    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::AGAIN | Errno::ACCESS) => {
            Err(Error::Locked { path: path.parent().unwrap_or(&path).to_owned() })
        }
        Err(errno) => Err(Error::io(&path, "taking the lock", errno.into())),
    }
}
