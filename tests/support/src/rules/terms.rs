//! The rules about terms and elections.

use std::collections::BTreeMap;

use crate::property::{Property, Verdict};

/// The term of a node never falls.
pub static TERMS: Property =
    Property { name: "the term of a node never falls", source: "Raft paper, section 5.1" };
/// The rule of [`Leaders`].
pub static ONE_LEADER: Property =
    Property { name: "a term has at most one leader", source: "Election Safety" };
/// The rule of [`Votes`].
pub static ONE_VOTE: Property = Property {
    name: "a node votes for at most one candidate in a term",
    source: "Raft paper, section 5.2",
};

/// The leader of each term. A leader that has crashed still counts.
#[derive(Clone, Debug, Default)]
pub struct Leaders(BTreeMap<u64, u64>);

impl Leaders {
    /// Checks a node that claims to lead a term. Returns whether that is new.
    pub fn add(&mut self, id: u64, term: u64) -> Verdict<bool> {
        let Some(other) = self.0.insert(term, id) else { return Ok(true) };
        ONE_LEADER.require(other == id, || {
            format!("The nodes {other} and {id} both lead term {term}.")
        })?;
        Ok(false)
    }

    /// Checks a node that has just won an election. Even the same node must not win a term twice.
    pub fn elected(&mut self, id: u64, term: u64) -> Verdict {
        let is_new = self.add(id, term)?;
        ONE_LEADER.require(is_new, || format!("Node {id} has won term {term} twice."))
    }

    /// Returns the leader of a term, if there was one.
    pub fn of(&self, term: u64) -> Option<u64> {
        self.0.get(&term).copied()
    }

    /// Returns the latest term that had a leader.
    pub fn last_term(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(term, _)| *term)
    }
}

/// The candidate of one node in each term. A vote that was sent before a crash still counts.
#[derive(Debug, Default)]
pub struct Votes(BTreeMap<u64, u64>);

impl Votes {
    /// Checks a vote that the node `id` sends. A candidate votes for itself.
    pub fn add(&mut self, id: u64, term: u64, candidate: u64) -> Verdict {
        let first = *self.0.entry(term).or_insert(candidate);
        ONE_VOTE.require(first == candidate, || {
            format!(
                "In term {term}, node {id} has voted for {first}, and now votes for {candidate}."
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_is_won_once() {
        let mut leaders = Leaders::default();
        assert!(leaders.elected(1, 6).is_ok());
        assert!(leaders.elected(2, 7).is_ok());
        assert_eq!((leaders.of(6), leaders.last_term()), (Some(1), 7));
        assert!(leaders.elected(2, 7).is_err());
        assert!(leaders.elected(3, 6).is_err());
    }

    #[test]
    fn a_vote_may_be_repeated_but_not_changed() {
        let mut votes = Votes::default();
        assert!(votes.add(1, 6, 2).is_ok());
        assert!(votes.add(1, 6, 2).is_ok());
        assert!(votes.add(1, 7, 3).is_ok());
        assert!(votes.add(1, 6, 3).is_err());
    }
}
