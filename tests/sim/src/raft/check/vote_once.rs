//! A node votes at most once in a term (paper, section 5.2). The check remembers the votes that
//! a machine has sent, also after the machine has crashed.

use raft::{NodeId, Term};

use super::super::machine::{MACHINES_MAX, slot};
use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "a node votes for at most one candidate in a term",
    source: "Raft paper, section 5.2",
};

/// The votes of all nodes in all terms.
#[derive(Default)]
pub(crate) struct Votes {
    granted: Vec<[NodeId; MACHINES_MAX]>,
}

impl Votes {
    /// Checks that `voter` may vote for `candidate` in `term`. A candidate votes for itself.
    pub(crate) fn granted(&mut self, voter: NodeId, candidate: NodeId, term: Term) -> Verdict {
        let idx = usize::try_from(term).expect("terms are few");
        if self.granted.len() <= idx {
            self.granted.resize(idx + 1, [0; MACHINES_MAX]);
        }
        let known = &mut self.granted[idx][slot(voter)];
        let before = std::mem::replace(known, candidate);
        PROPERTY.require(before == 0 || before == candidate, || {
            format!("node {voter} voted for {before} and for {candidate} in term {term}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_vote_is_detected_but_a_repeated_one_is_allowed() {
        let mut votes = Votes::default();
        assert!(votes.granted(1, 2, 6).is_ok());
        assert!(votes.granted(1, 2, 6).is_ok());
        assert!(votes.granted(1, 3, 7).is_ok());
        assert!(votes.granted(1, 3, 6).is_err());
    }
}
