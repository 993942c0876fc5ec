//! Checks Raft's safety rules after each step of a lesson's test, so that a mistake is reported where it happens.
//!
//! The module does not use `raft`, so that the tests of `raft` can use it. Messages arrive in their wire format.

use std::collections::BTreeMap;

use proto::eraftpb::{HardState, Message, MessageType};

use crate::property::{Property, Verdict};
use crate::terms::{Leaders, TERMS};

static ONE_VOTE: Property = Property {
    name: "a node votes for at most one candidate in a term",
    source: "Raft paper, section 5.2",
};
static MATCHING: Property =
    Property { name: "logs with the same entry are equal up to it", source: "Log Matching" };
static COMMITTED: Property =
    Property { name: "a committed entry never changes", source: "State Machine Safety" };
static COMPLETE: Property =
    Property { name: "a leader has every committed entry", source: "Leader Completeness" };
static KEPT: Property = Property {
    name: "a follower keeps the entries that it has acknowledged to its leader",
    source: "Raft paper, section 5.3",
};
static DURABLE: Property = Property {
    name: "nothing is acknowledged before it is durable",
    source: "Raft paper, Figure 2",
};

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

/// What earlier steps have shown of one node.
#[derive(Debug, Default)]
struct Known {
    term: u64,
    commit: u64,
    /// The term of each entry.
    log: BTreeMap<u64, u64>,
    /// The candidate for each term.
    votes: BTreeMap<u64, u64>,
    /// The latest term in which the node has voted or acknowledged, and the highest index acknowledged in it.
    acknowledged: (u64, u64),
}

/// The first report that an entry is committed.
#[derive(Clone, Copy, Debug)]
struct Commit {
    term: u64,
    node: u64,
    /// The term of that node at that time.
    in_term: u64,
}

/// The history of one group.
#[derive(Debug, Default)]
pub struct Safety {
    nodes: BTreeMap<u64, Known>,
    leaders: Leaders,
    /// For each index and term: the term of the entry before, and the node that had them first.
    predecessors: BTreeMap<(u64, u64), (u64, u64)>,
    commits: BTreeMap<u64, Commit>,
}

impl Safety {
    /// Checks the state of a node after a step.
    pub fn observe(&mut self, node: &Node<'_>) -> Verdict {
        let Node { id, term, last_index, .. } = *node;
        let known = self.nodes.entry(id).or_default();
        TERMS.require(term >= known.term, || {
            format!("Node {id} was in term {}, and is now in term {term}.", known.term)
        })?;
        known.term = term;
        let (acknowledged_in, acknowledged) = known.acknowledged;
        KEPT.require(term > acknowledged_in || last_index >= acknowledged, || {
            format!(
                "Node {id} has acknowledged entry {acknowledged} in term {term}, but its log now ends at {last_index}."
            )
        })?;
        self.check_new_entries(node)?;
        self.check_commit(node)?;
        if node.is_leader { self.check_leader(node) } else { Ok(()) }
    }

    /// Checks the entries that the node did not have at its previous step.
    fn check_new_entries(&mut self, node: &Node<'_>) -> Verdict {
        let id = node.id;
        let log = &mut self.nodes.entry(id).or_default().log;
        log.split_off(&(node.last_index + 1));
        for index in (1..=node.last_index).rev() {
            let Some(term) = (node.term_at)(index) else { break };
            if log.insert(index, term) == Some(term) {
                break;
            }
            let Some(before) = (node.term_at)(index - 1) else { break };
            let (expected, other) = *self.predecessors.entry((index, term)).or_insert((before, id));
            MATCHING.require(before == expected, || {
                let previous = index - 1;
                format!(
                    "Before {index}@{term}, node {other} has {previous}@{expected}, but node {id} has {previous}@{before}."
                )
            })?;
        }
        Ok(())
    }

    fn check_commit(&mut self, node: &Node<'_>) -> Verdict {
        let Node { id, commit, .. } = *node;
        let before = std::mem::replace(&mut self.nodes.entry(id).or_default().commit, commit);
        COMMITTED.require(commit >= before, || {
            format!("The commit index of node {id} has gone back from {before} to {commit}.")
        })?;
        for index in before.max(1)..=commit {
            let Some(term) = (node.term_at)(index) else { continue };
            let first = Commit { term, node: id, in_term: node.term };
            let first = *self.commits.entry(index).or_insert(first);
            COMMITTED.require(first.term == term, || {
                let Commit { node: other, term: other_term, .. } = first;
                format!("Node {other} has committed {index}@{other_term}, but node {id} commits {index}@{term}.")
            })?;
        }
        Ok(())
    }

    fn check_leader(&mut self, node: &Node<'_>) -> Verdict {
        let Node { id, term, .. } = *node;
        if !self.leaders.add(id, term)? {
            return Ok(());
        }
        let latest = self.commits.iter().rfind(|(_, commit)| commit.in_term < term);
        let Some((&index, commit)) = latest else { return Ok(()) };
        // An entry that the node has compacted was committed there.
        let has_entry = (node.term_at)(index).map_or(index <= node.commit, |it| it == commit.term);
        COMPLETE.require(has_entry, || {
            format!(
                "Node {} has committed {index}@{}, but node {id} has won term {term} without this entry, and will overwrite it.",
                commit.node, commit.term
            )
        })
    }

    /// Checks a message that a node sends.
    pub fn sent(&mut self, message: &Message) -> Verdict {
        let Some(claim) = Claim::of(message) else { return Ok(()) };
        let Message { from, term, .. } = *message;
        let known = self.nodes.entry(from).or_default();
        let index = if let Claim::Entries(index) = claim { index } else { 0 };
        known.acknowledged = known.acknowledged.max((term, index));
        let Claim::Vote(candidate) = claim else { return Ok(()) };
        let first = *known.votes.entry(term).or_insert(candidate);
        ONE_VOTE.require(first == candidate, || {
            format!(
                "In term {term}, node {from} has voted for {first}, and now votes for {candidate}."
            )
        })
    }

    /// Records that a node has lost its memory. What it has told others still holds.
    pub fn crashed(&mut self, id: u64) {
        let known = self.nodes.entry(id).or_default();
        known.term = known.acknowledged.0;
        known.commit = 0;
    }

    /// Records that a node has lost its disk too, because it was removed or replaced.
    pub fn forget(&mut self, id: u64) {
        self.nodes.remove(&id);
    }
}

/// What the receiver of a message relies on.
#[derive(Clone, Copy)]
enum Claim {
    /// The sender has voted for this candidate.
    Vote(u64),
    /// The sender has the entries up to this index.
    Entries(u64),
}

impl Claim {
    fn of(message: &Message) -> Option<Claim> {
        let kind = message.msg_type();
        if kind == MessageType::MsgRequestVote {
            Some(Claim::Vote(message.from))
        } else if kind == MessageType::MsgRequestVoteResponse && !message.reject {
            Some(Claim::Vote(message.to))
        } else if kind == MessageType::MsgAppendResponse && !message.reject {
            Some(Claim::Entries(message.index))
        } else {
            None
        }
    }
}

/// Checks that the sender's disk, with this hard state and this last index, has what a message acknowledges.
pub fn check_durable(message: &Message, disk: HardState, last_index: u64) -> Verdict {
    let Some(claim) = Claim::of(message) else { return Ok(()) };
    let (is_saved, said) = match claim {
        Claim::Vote(candidate) => (disk.vote == candidate, format!("votes for {candidate}")),
        Claim::Entries(index) => (index <= last_index, format!("acknowledges entry {index}")),
    };
    // In a later term, the node may have replaced the vote and the entries.
    let Message { from, term, .. } = *message;
    DURABLE.require(disk.term > term || (disk.term == term && is_saved), || {
        format!(
            "Node {from} {said} in term {term}, but its disk has term {}, vote {}, and a log that ends at {last_index}.",
            disk.term, disk.vote
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id, the term, whether the node leads, its commit index, and the terms of its log.
    type State<'a> = (u64, u64, bool, u64, &'a [u64]);

    fn violated(states: &[State<'_>]) -> Option<&'static Property> {
        let mut safety = Safety::default();
        let verdict = states.iter().try_for_each(|&(id, term, is_leader, commit, log)| {
            let term_at =
                &|index: u64| [&[0], log].concat().get(usize::try_from(index).ok()?).copied();
            let last_index = log.len() as u64;
            safety.observe(&Node { id, term, is_leader, commit, last_index, term_at })
        });
        verdict.err().map(|violation| violation.property)
    }

    #[test]
    fn each_rule_about_states_can_fail() {
        let leader = (1, 2, true, 1, &[1, 2][..]);
        assert_eq!(violated(&[leader, (2, 3, true, 1, &[1, 3]), (1, 3, false, 2, &[1, 3])]), None);
        assert_eq!(violated(&[leader, (1, 1, false, 1, &[1, 2])]), Some(&TERMS));
        assert_eq!(violated(&[leader, (2, 2, true, 0, &[1])]), Some(&crate::terms::ONE_LEADER));
        assert_eq!(violated(&[leader, (2, 2, false, 0, &[2, 2])]), Some(&MATCHING));
        assert_eq!(violated(&[leader, (2, 3, false, 1, &[3])]), Some(&COMMITTED));
        assert_eq!(violated(&[leader, (1, 3, false, 1, &[3])]), Some(&COMMITTED));
        assert_eq!(violated(&[leader, (2, 3, true, 0, &[])]), Some(&COMPLETE));
    }
}
