//! Sends entries to one follower, or a snapshot if the leader's log no longer has the entries.

use proto::eraftpb::Entry;
use util_core::mark;

use crate::core::Core;
use crate::error::{Result, StorageError};
use crate::message::{Body, Position};
use crate::progress::Progress;
use crate::storage::Storage;

/// Sends the follower appends as long as its progress wants one, and records each there. A follower that needs a
/// snapshot, or a compacted entry, gets a snapshot instead.
pub(crate) fn replicate(core: &mut Core<impl Storage>, progress: &mut Progress) -> Result<()> {
    let last_index = core.log.last_index();
    let commit = core.log.committed;
    while progress.wants_append(last_index, commit, &core.config) {
        if progress.needs_snapshot {
            return send_snapshot(core, progress);
        }
        match read_append(core, progress) {
            Ok((base, entries)) => {
                progress.sent_append(&entries, commit);
                core.send(progress.id, Body::Append { base, entries, commit });
            }
            Err(StorageError::Compacted) => return send_snapshot(core, progress),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the next append for a follower: the position before its entries, and the entries. The progress says
/// whether it may have entries, and how many bytes.
fn read_append(
    core: &Core<impl Storage>,
    progress: &Progress,
) -> Result<(Position, Vec<Entry>), StorageError> {
    let index = progress.next_index - 1;
    let base = Position { term: core.log.term(index)?, index };
    let entries = if progress.may_send_entries(&core.config) {
        core.log.entries(progress.next_index, progress.append_bytes_max(&core.config))?
    } else {
        Vec::new()
    };
    Ok((base, entries))
}

/// Sends the follower a snapshot that covers at least the entries which the log no longer has, and at least one. If
/// there is none yet, the follower waits. The progress records either case.
fn send_snapshot(core: &mut Core<impl Storage>, progress: &mut Progress) -> Result<()> {
    let at_least = core.log.first_index().saturating_sub(1).max(1);
    match core.log.snapshot() {
        Ok(snapshot) if Position::of_snapshot(&snapshot).index >= at_least => {
            progress.sent_snapshot(Position::of_snapshot(&snapshot).index);
            core.send(progress.id, Body::Snapshot { snapshot: Box::new(snapshot) });
        }
        // The storage still builds the snapshot, or the snapshot is too old for the rest of the
        // log.
        Ok(_) | Err(StorageError::SnapshotPending) => {
            mark!("snapshot not ready");
            progress.wait();
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
