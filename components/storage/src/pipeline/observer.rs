//! Lets other modules follow the commands, so that the pipeline need not know who waits for them.

use proto::{RegionId, Timestamp};

use super::Latched;
use crate::backend::Changes;

/// A command that has made its decision, and still holds its latches.
pub(crate) struct Decided<'a> {
    pub(crate) region: RegionId,
    /// What the command is about to write. The batch may be empty.
    pub(crate) changes: &'a Changes,
    /// Returns its keys. That copies them, so an observer first checks whether it needs them.
    pub(crate) latched: &'a dyn Fn() -> Latched,
    /// See [`Command::MAY_RELEASE_LOCKS`](super::Command::MAY_RELEASE_LOCKS).
    pub(crate) may_release_locks: bool,
    /// See [`Command::unlocks`](super::Command::unlocks).
    pub(crate) unlocks: Option<Timestamp>,
}

/// A value that the pipeline drops when a write has ended.
pub(crate) type WriteGuard<'a> = Box<dyn Send + 'a>;

/// Something that sees each command before its write.
pub(crate) trait Observer: Send + Sync {
    /// Must not wait.
    fn before_write(&self, command: &Decided<'_>) -> Option<WriteGuard<'_>>;
}
