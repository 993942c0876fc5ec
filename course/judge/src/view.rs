//! What the judge sees of a node.

use std::fmt;

use crate::node::{Node, Status};

/// The number of entries at the end of a log that are read after each event.
const TERMS_MAX: usize = 64;

/// The number of them in the text of a log.
const TERMS_SHOWN: usize = 8;

/// The memory of a node, or its disk as a restarted node describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) status: Status,
    /// The index of the last command that the state machine has.
    pub(crate) applied: u64,
    /// The terms of the entries, from the last one backwards. A node need not report them.
    terms: Vec<u64>,
}

impl View {
    pub(crate) fn of(node: &impl Node, applied: u64) -> Self {
        let status = node.status();
        let indexes = (status.first_index.max(1)..=status.last_index).rev().take(TERMS_MAX);
        View { status, applied, terms: indexes.map_while(|index| node.term_at(index)).collect() }
    }

    #[cfg(test)]
    pub(crate) fn with_log(terms: &[u64]) -> Self {
        let status = Status { last_index: terms.len() as u64, ..Status::default() };
        View { status, applied: 0, terms: terms.iter().rev().copied().collect() }
    }

    /// Returns the index of the last entry, which may be in a snapshot.
    pub(crate) fn last_index(&self) -> u64 {
        self.status.last_index.max(self.applied)
    }

    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        let offset = self.status.last_index.checked_sub(index)?;
        self.terms.get(usize::try_from(offset).ok()?).copied()
    }

    /// Returns the index and the term of each known entry.
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        let first = self.status.last_index + 1 - self.terms.len() as u64;
        let terms = self.terms.iter().rev().enumerate();
        terms.map(move |(offset, term)| (first + offset as u64, *term))
    }

    /// Returns the role and the term as text.
    pub(crate) fn role(&self) -> String {
        format!("{:?} t{}", self.status.role, self.status.term).to_lowercase()
    }

    /// Returns the end of the log as text.
    pub(crate) fn log(&self) -> String {
        let shown = self.entries().skip(self.terms.len().saturating_sub(TERMS_SHOWN));
        let mut words: Vec<_> = shown.map(|(index, term)| format!("{index}@{term}")).collect();
        if self.last_index() > words.len() as u64 {
            words.insert(0, format!("..{}", self.last_index() - words.len() as u64));
        }
        format!("[{}]", words.join(" "))
    }
}

/// The notation of the first track.
impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Status { first_index, last_index, commit, .. } = self.status;
        let applied = self.applied;
        write!(
            f,
            "{} log={first_index}..{last_index} commit={commit} applied={applied}",
            self.role()
        )
    }
}
