//! The mark of a kv engine that has opened without a proof that its files are complete.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::{Error, Result};

const FILE: &str = "UNCONFIRMED";

/// An empty file that stays until other replicas have confirmed the data. It must outlive the process, because at the next
/// start the side files would vouch for whatever this start has found.
#[derive(Clone, Debug)]
pub struct Unconfirmed {
    engine: PathBuf,
}

impl Unconfirmed {
    /// Returns the mark of the engine in this directory.
    pub fn of(engine: &Path) -> Self {
        Unconfirmed { engine: engine.to_owned() }
    }

    /// Returns whether the data may have a hole.
    pub fn is_set(&self) -> bool {
        self.engine.join(FILE).try_exists().unwrap_or(true)
    }

    pub(super) fn set(&self) -> Result<()> {
        let created = File::create(self.engine.join(FILE));
        let synced = created.and_then(|_| File::open(&self.engine)?.sync_all());
        synced.map_err(|source| Error::io(&self.engine, "creating the file UNCONFIRMED", source))
    }

    /// Removes the mark. If that fails, the data is only compared once more.
    pub fn clear(&self) {
        let _ = fs::remove_file(self.engine.join(FILE));
    }
}
