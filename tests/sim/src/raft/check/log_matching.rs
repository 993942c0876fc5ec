//! Log Matching: if two logs have an entry with the same index and term, the logs are equal up to
//! it (paper, Figure 3).
//!
//! The check examines each entry when a machine writes it. All entries with the same index and
//! term, on all machines and in the whole run, must have the same content and the same term before
//! them. By induction, the logs are then equal from the beginning.

use proto::eraftpb::Entry;
use raft::{Index, Position, Term};

use super::super::state::digest;
use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "logs with the same index and term are equal up to that index",
    source: "Log Matching, Raft paper, Figure 3",
};

/// The compared properties of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Seen {
    term: Term,
    term_before: Term,
    digest: u64,
}

/// All entries that any machine has written, by index.
#[derive(Default)]
pub(crate) struct Entries {
    by_index: Vec<Vec<Seen>>,
}

impl Entries {
    /// Checks entries that a machine writes after an entry of the term `term_before`.
    pub(crate) fn written(&mut self, entries: &[Entry], mut term_before: Term) -> Verdict {
        for entry in entries {
            let seen = Seen { term: entry.term, term_before, digest: digest(entry) };
            self.remember(entry.index, seen)?;
            term_before = entry.term;
        }
        Ok(())
    }

    fn remember(&mut self, index: Index, seen: Seen) -> Verdict {
        let idx = usize::try_from(index).expect("logs are short");
        if self.by_index.len() <= idx {
            self.by_index.resize_with(idx + 1, Vec::new);
        }
        let known = &mut self.by_index[idx];
        let Some(first) = known.iter().find(|known| known.term == seen.term) else {
            known.push(seen);
            return Ok(());
        };
        PROPERTY.require(*first == seen, || {
            let at = Position { term: seen.term, index };
            format!("two logs have different entries at {at} or before it")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_content_or_another_history_is_detected() {
        let entry = |data: &'static str| [Entry::normal(6, 9, data)];
        let mut entries = Entries::default();
        assert!(entries.written(&entry("a"), 5).is_ok());
        assert!(entries.written(&entry("a"), 5).is_ok());
        assert!(entries.written(&entry("b"), 5).is_err());
        assert!(entries.written(&entry("a"), 6).is_err());
    }
}
