//! Committed logs are prefixes of each other: if two nodes know the entries at an index to be
//! committed, the entries are equal (State Machine Safety, paper, Figure 3). While a node runs, its
//! commit index never goes back.
//!
//! The check keeps one list of the committed entries. The first node that commits an index adds the
//! entry, and all other nodes must agree with the list.

use raft::{Index, Position, RaftLog, Storage, StorageError, Term};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "the committed logs of any two nodes are prefixes of each other",
    source: "State Machine Safety, Raft paper, Figure 3",
};

/// The list of all committed entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Committed {
    /// For each index the term of the entry, and the term in which a node first knew that it is
    /// committed.
    terms: Vec<(Term, Term)>,
}

impl Committed {
    /// Starts the list after `first`, which all nodes have from the beginning.
    pub(crate) fn start(&mut self, first: Position) {
        let idx = usize::try_from(first.index).expect("logs are short");
        self.terms = vec![(first.term, first.term); idx + 1];
    }

    /// Checks that a node in the term `term` may advance its commit index from `before` to `now`.
    pub(crate) fn moved<S: Storage>(
        &mut self,
        log: &RaftLog<S>,
        term: Term,
        before: Index,
        now: Index,
    ) -> Verdict {
        PROPERTY.require(before <= now, || {
            format!("the commit index went back from {before} to {now}")
        })?;
        for index in before + 1..=now {
            match log.term(index) {
                Ok(found) => self.agree(index, found, term)?,
                // The entry came with a snapshot. Another check compares the state when it is
                // installed.
                Err(StorageError::Compacted) => {}
                Err(error) => return Err(PROPERTY.violated(format!("index {index}: {error}"))),
            }
        }
        Ok(())
    }

    fn agree(&mut self, index: Index, found: Term, term: Term) -> Verdict {
        let idx = usize::try_from(index).expect("logs are short");
        if idx == self.terms.len() {
            self.terms.push((found, term));
            return Ok(());
        }
        match self.terms.get(idx) {
            Some((known, _)) => PROPERTY.require(*known == found, || {
                format!("{index}@{found} is committed on this node, but {index}@{known} on another")
            }),
            None => {
                Err(PROPERTY
                    .violated(format!("{index} is committed, but the entry before it is not")))
            }
        }
    }

    /// Returns the last position that was committed in a term before `term`.
    pub(crate) fn last_before(&self, term: Term) -> Position {
        let idx = self.terms.iter().rposition(|(_, by)| *by < term).unwrap_or_default();
        Position { term: self.terms[idx].0, index: idx as Index }
    }

    /// Returns the position of the committed entry at `index`.
    pub(crate) fn at(&self, index: Index) -> Option<Position> {
        let (term, _) = self.terms.get(usize::try_from(index).ok()?)?;
        Some(Position { term: *term, index })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_term_at_a_committed_index_is_detected() {
        let mut committed = Committed::default();
        committed.start(Position { term: 5, index: 5 });
        assert!(committed.agree(6, 6, 6).is_ok());
        assert!(committed.agree(6, 6, 8).is_ok());
        assert!(committed.agree(6, 7, 8).is_err());
        assert!(committed.agree(8, 6, 6).is_err(), "a gap");
        assert_eq!(committed.last_before(7), Position { term: 6, index: 6 });
        assert_eq!(committed.last_before(6), Position { term: 5, index: 5 });
    }
}
