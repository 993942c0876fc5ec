//! The rules about terms, which both tracks of the course check.

use std::collections::BTreeMap;

use crate::property::{Property, Verdict};

/// The term of a node never falls.
pub static TERMS: Property =
    Property { name: "the term of a node never falls", source: "Raft paper, section 5.1" };
pub(crate) static ONE_LEADER: Property =
    Property { name: "a term has at most one leader", source: "Election Safety" };

/// The leader of each term.
#[derive(Debug, Default)]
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
}
