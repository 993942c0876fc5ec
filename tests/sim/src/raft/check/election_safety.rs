//! Election Safety: a term has at most one leader (paper, Figure 3). The check remembers the
//! leaders of the whole run, so that a leader that has crashed still counts.

use raft::{NodeId, Term};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "a term has at most one leader",
    source: "Election Safety, Raft paper, Figure 3",
};

/// The leader of each term.
#[derive(Clone, Debug, Default)]
pub(crate) struct Elections {
    leaders: Vec<NodeId>,
}

impl Elections {
    /// Checks that `id` may become leader of `term`.
    pub(crate) fn elected(&mut self, id: NodeId, term: Term) -> Verdict {
        let idx = usize::try_from(term).expect("terms are few");
        if self.leaders.len() <= idx {
            self.leaders.resize(idx + 1, 0);
        }
        let known = self.leaders[idx];
        self.leaders[idx] = id;
        PROPERTY.require(known == 0, || {
            format!("nodes {known} and {id} are both leaders of term {term}")
        })
    }

    /// Returns the leader of `term`, if there was one.
    pub(crate) fn leader(&self, term: Term) -> Option<NodeId> {
        let id = *self.leaders.get(usize::try_from(term).ok()?)?;
        (id != 0).then_some(id)
    }

    /// Returns the latest term that had a leader.
    pub(crate) fn last_term(&self) -> Term {
        (self.leaders.len() as Term).saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_leader_of_a_term_is_detected() {
        let mut elections = Elections::default();
        assert!(elections.elected(1, 6).is_ok());
        assert!(elections.elected(2, 7).is_ok());
        assert_eq!((elections.leader(6), elections.last_term()), (Some(1), 7));
        assert!(elections.elected(3, 6).is_err());
    }
}
