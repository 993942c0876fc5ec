//! The rules about committed entries.

use std::collections::BTreeMap;

use super::Node;
use crate::property::{Property, Verdict};

/// The rule of [`Commits::advance`].
pub static COMMITTED: Property =
    Property { name: "a committed entry never changes", source: "State Machine Safety" };
/// The rule of [`Commits::check_leader`].
pub static COMPLETE: Property =
    Property { name: "a leader has every committed entry", source: "Leader Completeness" };

/// A committed entry.
#[derive(Clone, Copy, Debug)]
struct Commit {
    term: u64,
    /// The term of the node that has committed it first.
    in_term: u64,
}

/// The entries that any node has committed, by their indexes.
#[derive(Clone, Debug, Default)]
pub struct Commits(BTreeMap<u64, Commit>);

impl Commits {
    /// Returns the history of a group whose nodes all start from a snapshot of this entry.
    pub fn starting_at(index: u64, term: u64) -> Self {
        Commits(BTreeMap::from([(index, Commit { term, in_term: term })]))
    }

    /// Checks a node whose commit index was `before` at its previous step.
    pub fn advance(&mut self, node: &Node<'_>, before: u64) -> Verdict {
        let Node { id, commit, last_index, .. } = *node;
        COMMITTED.require(commit >= before, || {
            format!("The commit index of node {id} has gone back from {before} to {commit}.")
        })?;
        COMMITTED.require(commit <= last_index, || {
            format!("Node {id} has committed entry {commit}, but its log ends at {last_index}.")
        })?;
        for index in before.max(1)..=commit {
            // The entry may have come with a snapshot.
            let Some(term) = (node.term_at)(index) else { continue };
            let first = *self.0.entry(index).or_insert(Commit { term, in_term: node.term });
            COMMITTED.require(first.term == term, || {
                format!(
                    "Entry {index}@{} was committed in term {}, but node {id} commits {index}@{term}.",
                    first.term, first.in_term
                )
            })?;
        }
        Ok(())
    }

    /// Checks that no snapshot has skipped an entry that nobody has committed. This holds if all nodes began with the same log.
    pub fn check_contiguous(&self) -> Verdict {
        let first = self.0.keys().next().copied().unwrap_or(1);
        let last = self.0.keys().next_back().copied().unwrap_or(0);
        COMMITTED.require(first + self.0.len() as u64 == last + 1, || {
            let missing = (first..last).find(|index| !self.0.contains_key(index)).unwrap_or(first);
            format!("Entry {last} is committed, but no node has committed entry {missing}.")
        })
    }

    /// Checks the log of a new leader. Because of Log Matching, the last entry of the earlier terms is enough.
    pub fn check_leader(&self, node: &Node<'_>) -> Verdict {
        let Node { id, term, .. } = *node;
        let latest = self.0.iter().rfind(|(_, commit)| commit.in_term < term);
        let Some((&index, commit)) = latest else { return Ok(()) };
        // An entry that the node has compacted was committed there.
        let has_entry = (node.term_at)(index).map_or(index <= node.commit, |it| it == commit.term);
        COMPLETE.require(has_entry, || {
            format!(
                "Entry {index}@{} was committed in term {}, but node {id} has won term {term} without it, and will overwrite it.",
                commit.term, commit.in_term
            )
        })
    }

    /// Returns the term of the committed entry at an index.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.0.get(&index).map(|commit| commit.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Advances a node whose log has the entries from `first` to `last_index`.
    fn advance(commits: &mut Commits, first: u64, last_index: u64, commit: u64) -> Verdict {
        let term_at = &|index| (first..=last_index).contains(&index).then_some(5);
        let node = Node { id: 1, term: 5, is_leader: false, commit, last_index, term_at };
        commits.advance(&node, 5)?;
        commits.check_contiguous()
    }

    #[test]
    fn a_snapshot_may_skip_only_committed_entries() {
        let mut commits = Commits::starting_at(5, 5);
        assert!(advance(&mut commits, 5, 9, 7).is_ok());
        assert!(advance(&mut commits, 8, 9, 8).is_ok());
        assert!(advance(&mut commits, 10, 10, 10).is_err());
    }

    #[test]
    fn a_committed_entry_is_in_the_log() {
        assert!(advance(&mut Commits::starting_at(5, 5), 5, 6, 7).is_err());
    }
}
