//! Removes the files that an interrupted job has left, and that RocksDB keeps for ever.
//!
//! RocksDB deletes no blob file without a valid footer, and no temporary options file, because they might still be
//! written. A crash leaves such files, and so does each stop during a compaction.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use super::{Rocks, SORTED_FILE};

/// The files that may be orphans, each with the time of its last change.
pub(super) struct Candidates(Vec<(String, SystemTime)>);

impl Candidates {
    /// Lists a directory before its engine is opened. Later, a file that a compaction is writing would look like an orphan.
    pub(super) fn list(directory: &Path) -> Self {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let timed = names.filter(|name| may_be_orphan(name)).filter_map(|name| {
            let time = modified(&directory.join(&name))?;
            Some((name, time))
        });
        Candidates(timed.collect())
    }

    /// Removes those that are not live. An orphan only takes space, so after a failure the next start tries again.
    pub(super) fn remove_orphans(self, engine: &Rocks) {
        let Ok(live) = engine.manifest_files() else { return };
        for (name, time) in self.0.into_iter().filter(|(name, _)| !live.contains_key(name)) {
            let path = engine.path().join(name);
            // The listing held no lock. If another process then deleted the file, this engine may have reused its name.
            if modified(&path) == Some(time) {
                let _ = fs::remove_file(path);
            }
        }
    }
}

fn may_be_orphan(name: &str) -> bool {
    let extension = Path::new(name).extension();
    name == SORTED_FILE || extension.is_some_and(|it| it == "blob" || it == "dbtmp")
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::{Config, Layout, OpenMode, Recovery};

    #[test]
    fn a_new_file_with_a_listed_name_stays() {
        let dir = tempfile::tempdir().unwrap();
        let mode = OpenMode::CreateIfMissing;
        let engine =
            Rocks::open(dir.path(), Layout::Kv, &Config::default(), mode, Recovery::PointInTime)
                .unwrap();
        let files = ["000900.blob", "000901.blob"].map(|name| dir.path().join(name));
        for file in &files {
            File::create(file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        let candidates = Candidates::list(dir.path());
        fs::write(&files[1], "new").unwrap();
        candidates.remove_orphans(&engine);
        assert_eq!(files.map(|file| file.exists()), [false, true]);
    }
}
