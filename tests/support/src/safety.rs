//! Checks Raft's [safety rules](crate::rules) after each step of a lesson's test, so that a mistake is reported where it happens.
//!
//! The module does not use `raft`, so that the tests of `raft` can use it. Messages arrive in their wire format.

use std::collections::BTreeMap;

use proto::eraftpb::{HardState, Message, MessageType};

use crate::property::{Property, Verdict};
use crate::rules::{Commits, Entries, Entry, Leaders, Node, TERMS, Votes};

static KEPT: Property = Property {
    name: "a follower keeps the entries that it has acknowledged to its leader",
    source: "Raft paper, section 5.3",
};
static DURABLE: Property = Property {
    name: "nothing is acknowledged before it is durable",
    source: "Raft paper, Figure 2",
};

/// What earlier steps have shown of one node.
#[derive(Debug, Default)]
struct Known {
    term: u64,
    commit: u64,
    /// The term of each entry.
    log: BTreeMap<u64, u64>,
    votes: Votes,
    /// The latest term in which the node has voted or acknowledged, and the highest index acknowledged in it.
    acknowledged: (u64, u64),
}

/// The history of one group.
#[derive(Debug, Default)]
pub struct Safety {
    nodes: BTreeMap<u64, Known>,
    leaders: Leaders,
    entries: Entries,
    commits: Commits,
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
        let commit_before = std::mem::replace(&mut known.commit, node.commit);
        self.check_new_entries(node)?;
        self.commits.advance(node, commit_before)?;
        if node.is_leader && self.leaders.add(id, term)? {
            self.commits.check_leader(node)?;
        }
        Ok(())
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
            let Some(term_before) = (node.term_at)(index - 1) else { break };
            self.entries.add(id, Entry { index, term, term_before, digest: 0 })?;
        }
        Ok(())
    }

    /// Checks a message that a node sends.
    pub fn sent(&mut self, message: &Message) -> Verdict {
        let Some(claim) = Claim::of(message) else { return Ok(()) };
        let Message { from, term, .. } = *message;
        let known = self.nodes.entry(from).or_default();
        let index = if let Claim::Entries(index) = claim { index } else { 0 };
        known.acknowledged = known.acknowledged.max((term, index));
        let Claim::Vote(candidate) = claim else { return Ok(()) };
        known.votes.add(from, term, candidate)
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
    use crate::rules::{COMMITTED, COMPLETE, MATCHING, ONE_LEADER};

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
        assert_eq!(violated(&[leader, (2, 2, true, 0, &[1])]), Some(&ONE_LEADER));
        assert_eq!(violated(&[leader, (2, 2, false, 0, &[2, 2])]), Some(&MATCHING));
        assert_eq!(violated(&[leader, (2, 3, false, 1, &[3])]), Some(&COMMITTED));
        assert_eq!(violated(&[leader, (1, 3, false, 1, &[3])]), Some(&COMMITTED));
        assert_eq!(violated(&[leader, (2, 3, true, 0, &[])]), Some(&COMPLETE));
    }
}
