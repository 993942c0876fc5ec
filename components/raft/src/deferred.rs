//! Commit indexes that are piggybacked on the next append or heartbeat, as with TiKV's `skip_bcast_commit`.
//!
//! A leader announces a new commit index by an empty append, which the follower acknowledges. That doubles the messages
//! of a write, although nobody waits until a follower has applied it.

use std::ops::Range;

use crate::{Index, RawNode, Role, Storage};

/// The latest run of entries whose commit a follower may learn later.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deferred(Range<Index>);

impl Deferred {
    /// Returns the part of `commit` that the follower must learn immediately.
    pub(crate) fn urgent(&self, commit: Index) -> Index {
        if self.0.contains(&commit) { self.0.start.saturating_sub(1) } else { commit }
    }
}

impl<S: Storage> RawNode<S> {
    /// Lets the followers learn the commit of the latest proposal from the next append or heartbeat.
    pub fn defer_commit(&mut self) {
        let index = self.raft.core.log.last_index();
        let Role::Leader(leader) = &mut self.raft.role else { return };
        for progress in leader.all_mut() {
            let Deferred(run) = &mut progress.deferred;
            if run.end != index {
                run.start = index;
            }
            run.end = index + 1;
        }
    }
}
