//! Every quorum has a member whose disk has all entries that a node knows to be committed. So no
//! majority can elect a leader without these entries (paper, section 5.4.3, the argument by
//! intersection; `QuorumLog` in the published specifications).
//!
//! The check examines a node when its state machine has applied everything up to the commit index.
//! Only then does the node know the members for that index, up to one change. Members that were
//! removed and stopped count with the last state of their disk.

use raft::{NodeId, Position};

use super::super::state::Members;
use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "every quorum has a member with all committed entries",
    source: "Raft paper, section 5.4.3",
};

/// Checks that enough of the old or of the new `voters` have the entry `committed`, which node `id` knows to be
/// committed. `holds` returns whether the disk of a member has it.
pub(crate) fn check(
    id: NodeId,
    committed: Position,
    voters: [Members; 2],
    holds: impl Fn(NodeId) -> bool,
) -> Verdict {
    let may_elect_without = |members: &Members| {
        let lacking = members.iter().filter(|member| !holds(*member)).count();
        lacking >= raft::quorum::majority(members.len())
    };
    PROPERTY.require(!voters.iter().all(may_elect_without), || {
        let [old, new] = voters;
        format!(
            "most of {old} and of {new} lack {committed}, which node {id} knows to be committed"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_without_the_entry_is_detected() {
        let members = [Members::of([1, 2, 3]); 2];
        let committed = Position { term: 6, index: 9 };
        assert!(check(1, committed, members, |id| id != 3).is_ok());
        assert!(check(1, committed, members, |id| id == 1).is_err());
    }
}
