//! Adding a received snapshot to the data.

use engine::Engine;
use proto::raft_serverpb::RaftSnapshotData;

use super::error::Result;
use super::key::{FileState, SnapKey};
use super::manager::{SnapGuard, SnapManager};

/// Checks all files of the received snapshot `key`, which `data` must announce.
pub fn verify(manager: &SnapManager, key: SnapKey, data: &RaftSnapshotData) -> Result<()> {
    verified(manager, key, data).map(drop)
}

/// Checks the received snapshot `key` again, and adds its keys to the data of `engine`.
///
/// The range should be empty, because existing keys remain. The engine gets a hard link to each file, so
/// that the install can be repeated after a failure or a crash. The last step of an install deletes the
/// files.
pub fn ingest(
    engine: &dyn Engine,
    manager: &SnapManager,
    key: SnapKey,
    data: &RaftSnapshotData,
) -> Result<()> {
    let guard = verified(manager, key, data)?;
    for file in guard.manifest().files().iter().filter(|file| file.size > 0) {
        let name = guard.name(file.cf);
        let link = name.in_phase(FileState::Ingest);
        // A failed attempt may have left this link.
        guard.directory().remove(link)?;
        engine.ingest(file.cf, &[guard.directory().link(name, link)?])?;
    }
    Ok(())
}

fn verified(manager: &SnapManager, key: SnapKey, data: &RaftSnapshotData) -> Result<SnapGuard> {
    let guard = manager.accept(key, data)?;
    guard.check()?;
    Ok(guard)
}
