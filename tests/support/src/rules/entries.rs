//! Log Matching.
//!
//! All entries with the same index and term, on all nodes and in the whole run, must have the same content and the same
//! term before them. By induction, the logs are then equal from the beginning.

use std::collections::BTreeMap;

use crate::property::{Property, Verdict};

/// The rule of [`Entries`].
pub static MATCHING: Property =
    Property { name: "logs with the same entry are equal up to it", source: "Log Matching" };

/// An entry in the log of a node.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The term of the entry before it.
    pub term_before: u64,
    /// A hash of its content, or zero in a harness that sees only terms.
    pub digest: u64,
}

/// Each entry by its index and term, with the node that had it first.
#[derive(Debug, Default)]
pub struct Entries(BTreeMap<(u64, u64), (Entry, u64)>);

impl Entries {
    /// Checks an entry of the node `id`.
    pub fn add(&mut self, id: u64, entry: Entry) -> Verdict {
        let Entry { index, term, term_before, digest } = entry;
        let (first, other) = *self.0.entry((index, term)).or_insert((entry, id));
        MATCHING.require(term_before == first.term_before, || {
            let previous = index - 1;
            format!(
                "Before {index}@{term}, node {other} had {previous}@{}, but node {id} has {previous}@{term_before}.",
                first.term_before
            )
        })?;
        MATCHING.require(digest == first.digest, || {
            format!("The nodes {other} and {id} have different commands in {index}@{term}.")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_content_or_another_history_is_detected() {
        let entry = Entry { index: 9, term: 6, term_before: 5, digest: 1 };
        let mut entries = Entries::default();
        assert!(entries.add(1, entry).is_ok());
        assert!(entries.add(2, entry).is_ok());
        assert!(entries.add(2, Entry { digest: 2, ..entry }).is_err());
        assert!(entries.add(2, Entry { term_before: 6, ..entry }).is_err());
    }
}
