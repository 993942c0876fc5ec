//! The safety rules, as far as they show without a look into the messages.
//!
//! Most of them fail before any harm is done: when a node *could* win without a committed entry, and not only when it has.

use std::collections::BTreeMap;

use test_support::property::{Property, Verdict};
use test_support::rules::{self, Commits, Entries, Entry, Leaders, TERMS};

use crate::node::{Apply, Command, NodeId, Role};
use crate::reads::Newest;
use crate::view::View;

static ELECTED: Property = Property {
    name: "a leader has the votes of a majority in its term",
    source: "Raft paper, section 5.2",
};
static UNELECTABLE: Property = Property {
    name: "an entry is committed only when no node can win without it",
    source: "Raft paper, section 5.4",
};
static DURABLE: Property = Property {
    name: "nothing is acknowledged before it is durable",
    source: "Raft paper, Figure 2",
};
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

/// A state machine: it has applied the first `count` commands of the run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Machine {
    pub(crate) count: usize,
    /// The index of the last of them.
    pub(crate) index: u64,
}

impl Machine {
    /// Returns the beginning of its snapshot. The state of a service follows.
    pub(crate) fn header(self) -> Vec<u8> {
        format!("{};", self.count).into_bytes()
    }

    /// Returns the state of the service in a snapshot.
    pub(crate) fn without_header(state: &[u8]) -> &[u8] {
        let end = state.iter().position(|byte| *byte == b';').expect("the header was checked");
        &state[end + 1..]
    }
}

/// What all nodes have done so far.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    leaders: Leaders,
    entries: Entries,
    commits: Commits,
    /// The index and the term of the last applied entry, if the nodes report their logs.
    last_commit: Option<(u64, u64)>,
    /// The term in which each node has sent its last message.
    announced: BTreeMap<NodeId, u64>,
    /// For each receiver and sender, the latest term in which a delivered message was sent.
    heard: BTreeMap<(NodeId, NodeId), u64>,
    /// The commands that a leader has accepted, and no node has applied. A service may propose one several times.
    proposed: Vec<Command>,
    /// Each applied command with its index, and with the node that has applied it first.
    applied: Vec<(u64, Command, NodeId)>,
}

impl Rules {
    pub(crate) fn accepted(&mut self, command: Command) {
        self.proposed.push(command);
    }

    pub(crate) fn delivered(&mut self, from: NodeId, to: NodeId, term: u64) {
        let heard = self.heard.entry((to, from)).or_default();
        *heard = term.max(*heard);
    }

    /// Returns the number of commands that at least one node has applied.
    pub(crate) fn applied_count(&self) -> usize {
        self.applied.len()
    }

    /// Returns these commands in their order.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Command> {
        self.applied.iter().map(|(_, command, _)| *command)
    }

    pub(crate) fn newest(&self) -> Newest {
        self.applied.last().map_or_default(|&(index, _, node)| Newest { index, node })
    }

    pub(crate) fn has_applied(&self, machine: Machine, command: Command) -> bool {
        self.applied[..machine.count].iter().rev().any(|(_, it, _)| *it == command)
    }

    /// Checks the term of a node. A crash may take a term that the node has never sent a message in.
    pub(crate) fn check_term(&mut self, id: NodeId, term: u64, sends: bool) -> Verdict {
        let announced = self.announced.entry(id).or_default();
        TERMS.require(term >= *announced, || {
            format!("Node {id} has sent a message in term {announced}, and is now in term {term}.")
        })?;
        if sends {
            *announced = term;
        }
        Ok(())
    }

    /// Checks the disk of a node that responds to a snapshot.
    pub(crate) fn check_install(&self, id: NodeId, index: u64, disk: &View) -> Verdict {
        DURABLE.require(self.last_commit.is_none() || disk.last_index() >= index, || {
            format!("Node {id} has installed the snapshot of entry {index}, but its disk has the log {}.", disk.log())
        })
    }

    /// Checks a node that has changed, in a group of this size.
    pub(crate) fn check_node(
        &mut self,
        id: NodeId,
        before: &View,
        view: &View,
        size: u64,
    ) -> Verdict {
        // A wrong election comes first, because it is the cause of what follows.
        let is_leader = view.status.role == Role::Leader;
        let is_elected = is_leader && self.leaders.add(id, view.status.term)?;
        if is_elected {
            self.check_votes(id, view.status.term, size)?;
        }
        let first_before = before.status.first_index;
        let first = view.status.first_index;
        SNAPSHOTS.require(first == 0 || first >= first_before, || {
            format!("Node {id} has gone back to an older snapshot: its log begins at index {first}, and began at {first_before}.")
        })?;
        for (index, term) in view.entries().rev() {
            let in_snapshot =
                || self.commits.term_at(index - 1).filter(|_| index - 1 <= view.applied);
            let Some(term_before) = view.term_at(index - 1).or_else(in_snapshot) else { break };
            if before.term_at(index) != Some(term) || before.term_at(index - 1) != Some(term_before)
            {
                self.entries.add(id, Entry { index, term, term_before, digest: 0 })?;
            }
        }
        // Figure 2 lets the commit index of a follower fall, so the applied index stands for it.
        let node = rules::Node {
            id,
            term: view.status.term,
            is_leader,
            commit: view.applied,
            last_index: view.last_index(),
            term_at: &|index| view.term_at(index),
        };
        self.commits.advance(&node, before.applied)?;
        if let Some(term) = view.term_at(view.applied) {
            self.last_commit = self.last_commit.max(Some((view.applied, term)));
        }
        if is_elected {
            // An entry whose term the view does not have is in a snapshot, or far from the end of the log.
            self.commits.check_leader(&rules::Node { commit: node.last_index, ..node })?;
        }
        Ok(())
    }

    /// A vote is a message that was sent in the term of the election.
    fn check_votes(&self, id: NodeId, term: u64, size: u64) -> Verdict {
        let has_responded = |voter: &NodeId| self.heard.get(&(id, *voter)) >= Some(&term);
        let voters: Vec<_> = (1..=size).filter(|it| *it == id || has_responded(it)).collect();
        ELECTED.require(voters.len() as u64 > size / 2, || {
            format!(
                "Node {id} leads term {term}, but of {size} nodes only {voters:?} can have voted for it. No other has sent it a message in this term."
            )
        })
    }

    /// Checks the logs of all nodes, from node 1 on.
    pub(crate) fn check_logs(&self, logs: &[&View]) -> Verdict {
        self.find_electable(logs).map_or(Ok(()), |detail| Err(UNELECTABLE.violated(detail)))
    }

    /// Checks the disks of all nodes, from node 1 on.
    pub(crate) fn check_disks(&self, disks: &[&View]) -> Verdict {
        for (id, disk) in (1..).zip(disks) {
            let announced = self.announced.get(&id).copied().unwrap_or_default();
            let saved = disk.status.term;
            DURABLE.require(saved >= announced, || {
                format!(
                    "Node {id} has sent a message in term {announced}, but from its disk it would restart in term {saved}."
                )
            })?;
        }
        let Some(detail) = self.find_electable(disks) else { return Ok(()) };
        Err(DURABLE.violated(format!("Suppose that all nodes restart from their disks. {detail}")))
    }

    /// Describes a node that lacks the last committed entry, and whose log is up to date for a majority.
    fn find_electable(&self, logs: &[&View]) -> Option<String> {
        let (index, term) = self.last_commit?;
        let has_entry = |log: &View| {
            log.last_index() >= index && log.term_at(index).is_none_or(|it| it == term)
        };
        let ids_of = |is_chosen: &dyn Fn(&View) -> bool| -> Vec<NodeId> {
            (1..).zip(logs).filter(|(_, log)| is_chosen(log)).map(|(id, _)| id).collect()
        };
        (1..).zip(logs).filter(|(_, log)| !has_entry(log)).find_map(|(id, log): (NodeId, _)| {
            let last = self.last_position(log)?;
            let voters = ids_of(&|other| self.last_position(other).is_some_and(|it| it <= last));
            (voters.len() > logs.len() / 2).then(|| {
                format!(
                    "Entry {index}@{term} is committed, and only the nodes {:?} have it. Node {id} could win with the log {}, by the votes of {voters:?}.",
                    ids_of(&has_entry),
                    log.log()
                )
            })
        })
    }

    /// Returns the term and the index of the last entry, if they are known.
    fn last_position(&self, log: &View) -> Option<(u64, u64)> {
        let index = log.last_index();
        let term = log.term_at(index).or_else(|| self.commits.term_at(index));
        if index == 0 { Some((0, 0)) } else { Some((term?, index)) }
    }

    /// Checks an input of a state machine, and returns the state machine afterwards.
    pub(crate) fn apply(&mut self, id: NodeId, before: Machine, input: &Apply) -> Verdict<Machine> {
        match *input {
            Apply::Command { index, command } => self.apply_command(id, before, index, command),
            Apply::Snapshot { index, ref state } => self.apply_snapshot(id, before, index, state),
        }
    }

    fn apply_command(
        &mut self,
        id: NodeId,
        before: Machine,
        index: u64,
        command: Command,
    ) -> Verdict<Machine> {
        ONCE.require(index > before.index, || {
            format!("Node {id} applies entry {index} after entry {}.", before.index)
        })?;
        if before.count == self.applied.len() {
            let Some(position) = self.proposed.iter().position(|it| *it == command) else {
                return Err(ONCE.violated(format!(
                    "Node {id} applies command {command} at index {index}, more often than a node has accepted it."
                )));
            };
            self.proposed.swap_remove(position);
            self.applied.push((index, command, id));
        }
        let (first_index, first, other) = self.applied[before.count];
        AGREEMENT.require((first_index, first) == (index, command), || {
            format!(
                "After {} commands, node {other} has applied command {first} at index {first_index}, but node {id} applies command {command} at index {index}.",
                before.count
            )
        })?;
        Ok(Machine { count: before.count + 1, index })
    }

    fn apply_snapshot(
        &self,
        id: NodeId,
        before: Machine,
        index: u64,
        state: &[u8],
    ) -> Verdict<Machine> {
        SNAPSHOTS.require(index >= before.index, || {
            format!(
                "Node {id} has applied entry {}, and goes back to a snapshot of entry {index}.",
                before.index
            )
        })?;
        let count = self.applied.partition_point(|(applied, ..)| *applied <= index);
        let after = Machine { count, index };
        SNAPSHOTS.require(state.starts_with(&after.header()), || {
            let state = state.escape_ascii();
            format!(
                "Up to entry {index} there are {count} commands, so its snapshot begins with \"{count};\". But node {id} installs \"{state}\"."
            )
        })?;
        Ok(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violated(verdict: Verdict) -> Option<&'static Property> {
        verdict.err().map(|violation| violation.property)
    }

    #[test]
    fn a_vote_of_an_earlier_term_does_not_elect() {
        let mut leader = View::default();
        leader.status.role = Role::Leader;
        leader.status.term = 2;
        for (term, expected) in [(1, Some(&ELECTED)), (2, None)] {
            let mut rules = Rules::default();
            rules.delivered(2, 1, term);
            assert_eq!(violated(rules.check_node(1, &View::default(), &leader, 3)), expected);
        }
    }

    #[test]
    fn a_majority_is_not_enough_in_figure_8() {
        let rules = Rules { last_commit: Some((2, 2)), ..Rules::default() };
        let [old, new, rival] = [&[1, 2][..], &[1, 2, 4], &[1, 3]].map(View::with_log);
        assert_eq!(violated(rules.check_logs(&[&new, &old, &rival])), Some(&UNELECTABLE));
        assert_eq!(violated(rules.check_disks(&[&new, &old, &rival])), Some(&DURABLE));
        assert_eq!(violated(rules.check_logs(&[&new, &new, &rival])), None);
    }
}
