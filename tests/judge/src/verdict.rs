//! The safety rules, as far as they show in what nodes apply, and in who claims to lead.

use std::collections::{BTreeMap, BTreeSet};

use test_support::property::{Property, Verdict};
use test_support::rules::{Leaders, TERMS};

use crate::node::{Apply, Command, NodeId};

static AGREEMENT: Property = Property {
    name: "all nodes apply the same commands in the same order",
    source: "State Machine Safety",
};
static ONCE: Property = Property {
    name: "a node applies only proposed commands, each once",
    source: "Raft paper, section 2",
};
static SNAPSHOTS: Property = Property {
    name: "a snapshot takes a state machine forward, to a state that some node has had",
    source: "Raft paper, section 7",
};

/// A state machine: it has applied the first `count` commands of the history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Machine {
    pub(crate) count: usize,
    /// The index of the last of them.
    pub(crate) index: u64,
}

impl Machine {
    pub(crate) fn state(self) -> Vec<u8> {
        format!("{} commands", self.count).into_bytes()
    }
}

/// What all nodes have done so far.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) leaders: Leaders,
    /// The term in which each node has sent its last message.
    terms: BTreeMap<NodeId, u64>,
    /// The commands that a leader has accepted, and no node has applied.
    pub(crate) proposed: BTreeSet<Command>,
    /// Each applied command with its index, and with the node that has applied it first.
    pub(crate) applied: Vec<(u64, Command, NodeId)>,
}

impl History {
    /// Checks the term of a node. A crash may take a term that the node has never sent a message in.
    pub(crate) fn check_term(&mut self, id: NodeId, term: u64, sends: bool) -> Verdict {
        let announced = self.terms.entry(id).or_default();
        TERMS.require(term >= *announced, || {
            format!("Node {id} has sent a message in term {announced}, and is now in term {term}.")
        })?;
        if sends {
            *announced = term;
        }
        Ok(())
    }

    /// Checks an input of a state machine, and returns the state machine afterwards.
    pub(crate) fn apply(&mut self, id: NodeId, before: Machine, input: &Apply) -> Verdict<Machine> {
        match *input {
            Apply::Command { index, command } => {
                ONCE.require(index > before.index, || {
                    format!("Node {id} applies entry {index} after entry {}.", before.index)
                })?;
                if before.count == self.applied.len() {
                    ONCE.require(self.proposed.remove(&command), || {
                        format!("Node {id} applies command {command} at index {index}.")
                    })?;
                    self.applied.push((index, command, id));
                }
                let (first_index, first, other) = self.applied[before.count];
                AGREEMENT.require((first_index, first) == (index, command), || {
                    format!(
                        "After {} commands, node {other} has applied command {first} at index {first_index}, but node \
                         {id} applies command {command} at index {index}.",
                        before.count
                    )
                })?;
                Ok(Machine { count: before.count + 1, index })
            }
            Apply::Snapshot { index, ref state } => {
                SNAPSHOTS.require(index >= before.index, || {
                    format!("Node {id} has applied entry {}, and goes back to a snapshot of entry {index}.", before.index)
                })?;
                let count = self.applied.partition_point(|(applied, ..)| *applied <= index);
                let after = Machine { count, index };
                SNAPSHOTS.require(*state == after.state(), || {
                    let state = state.escape_ascii();
                    format!("Up to entry {index} there are {count} commands, but node {id} installs \"{state}\".")
                })?;
                Ok(after)
            }
        }
    }
}
