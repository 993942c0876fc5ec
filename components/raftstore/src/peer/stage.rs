//! The stages in the life of a peer.
//!
//! ```text
//!   by a message ──► Uninitialized ─────┐ snapshot
//!                         │             ▼
//!   at the start, by      │   ┌──► Installing ◄── Stopping ◄──┐ snapshot
//!   a split ──────────────┼───┼───────► Active ───────────────┘
//!                         ▼   ▼           │
//!                       Destroying ◄──────┘
//! ```

use raft::Ready;

/// The stage in which a peer is.
#[derive(Debug)]
pub(crate) enum Stage {
    /// The peer has no data, and waits for a snapshot. It may vote.
    Uninitialized,
    /// The peer has data, and works normally.
    Active,
    /// A snapshot has arrived. The Ready with the snapshot waits until the earlier entries are applied, and
    /// the peer does nothing else meanwhile.
    Stopping(Box<Ready>),
    /// The snapshot is being installed. The peer votes and appends entries, but does not apply them. It does
    /// not campaign, because a leader without data could not serve its region.
    Installing,
    /// The files of the snapshot were corrupt after the peer had accepted them. The peer sends no messages,
    /// and can only be removed.
    Broken,
    /// The apply worker is writing the tombstone.
    Destroying,
}

impl Stage {
    /// Whether the peer handles Raft messages.
    pub(crate) fn takes_messages(&self) -> bool {
        match self {
            Stage::Uninitialized | Stage::Active | Stage::Installing => true,
            Stage::Stopping(_) | Stage::Broken | Stage::Destroying => false,
        }
    }

    /// Whether the peer accepts a snapshot. It installs only one at a time.
    pub(crate) fn takes_snapshots(&self) -> bool {
        match self {
            Stage::Uninitialized | Stage::Active => true,
            Stage::Stopping(_) | Stage::Installing | Stage::Broken | Stage::Destroying => false,
        }
    }

    /// Whether the peer applies entries, serves commands and does its periodic work.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self, Stage::Active)
    }

    /// Whether the peer may be removed now. An install must end first.
    pub(crate) fn may_be_destroyed(&self) -> bool {
        match self {
            Stage::Uninitialized | Stage::Active | Stage::Broken => true,
            Stage::Stopping(_) | Stage::Installing | Stage::Destroying => false,
        }
    }
}
