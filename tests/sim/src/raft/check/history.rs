//! Ghost state, which no machine stores: the leader of each term, and all committed entries.

use raft::{Index, Position, Raft};
use test_support::rules::{Commits, Leaders, Node};

use super::super::disk::Disk;
use super::super::{FIRST_INDEX, FIRST_TERM};
use super::Verdict;

/// The history of a group; see the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(crate) leaders: Leaders,
    commits: Commits,
}

impl Default for History {
    fn default() -> Self {
        let commits = Commits::starting_at(FIRST_INDEX, FIRST_TERM);
        History { leaders: Leaders::default(), commits }
    }
}

impl History {
    /// Checks a node whose commit index has moved from `before` to `commit`, and which may have just been elected.
    pub(crate) fn add(
        &mut self,
        raft: &Raft<Disk>,
        before: Index,
        commit: Index,
        is_elected: bool,
    ) -> Verdict {
        let node = Node {
            id: raft.id(),
            term: raft.term(),
            is_leader: raft.is_leader(),
            commit,
            last_index: raft.log().last_index(),
            term_at: &|index| raft.log().term(index).ok(),
        };
        self.commits.advance(&node, before)?;
        self.commits.check_contiguous()?;
        if is_elected {
            self.leaders.elected(node.id, node.term)?;
            self.commits.check_leader(&node)?;
        }
        Ok(())
    }

    /// Returns the position of the committed entry at `index`.
    pub(crate) fn committed_at(&self, index: Index) -> Option<Position> {
        self.commits.term_at(index).map(|term| Position { term, index })
    }
}
