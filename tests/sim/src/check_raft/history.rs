//! Ghost state, which no machine stores: the leader of each term, and all committed
//! entries.

use raft::{Index, RawNode};

use crate::raft::check::committed_prefix::Committed;
use crate::raft::check::election_safety::Elections;
use crate::raft::check::{Verdict, leader_completeness};
use crate::raft::disk::Disk;

/// The history of a state; see the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) elections: Elections,
    pub(crate) committed: Committed,
}

impl History {
    /// Returns the history after other nodes have observed `node`. Its commit index was `before`,
    /// and `is_new` means that it has just become leader.
    pub(crate) fn after(&self, node: &RawNode<Disk>, before: Index, is_new: bool) -> Verdict<Self> {
        let mut history = self.clone();
        let raft = node.raft();
        let log = node.raft().log();
        history.committed.moved(log, raft.term(), before, log.committed())?;
        if is_new {
            history.elections.elected(raft.id(), raft.term())?;
            let committed = history.committed.last_before(raft.term());
            leader_completeness::check(raft.id(), log, committed)?;
        }
        Ok(history)
    }
}
