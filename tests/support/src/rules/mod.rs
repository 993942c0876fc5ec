//! Raft's safety rules. Each harness of a Raft group takes those that apply to what it can see of a node.
//!
//! Each type remembers one aspect of a run, and checks what a step adds to it. The module knows no implementation of Raft.

mod commits;
mod entries;
mod terms;

pub use commits::{COMMITTED, COMPLETE, Commits};
pub use entries::{Entries, Entry, MATCHING};
pub use terms::{Leaders, ONE_LEADER, ONE_VOTE, TERMS, Votes};

/// The state of a node in its memory.
pub struct Node<'a> {
    /// The id of the node.
    pub id: u64,
    /// Its current term.
    pub term: u64,
    /// Whether it believes that it leads this term.
    pub is_leader: bool,
    /// Its commit index.
    pub commit: u64,
    /// The index of its last entry.
    pub last_index: u64,
    /// Returns the term of an entry, or `None` if the log does not have the entry.
    pub term_at: &'a dyn Fn(u64) -> Option<u64>,
}
