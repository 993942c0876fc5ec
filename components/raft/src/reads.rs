//! Linearizable reads without a log entry.
//!
//! The state machine of a leader has everything that was committed. But a leader that was
//! disconnected may not know that another leader has replaced it. A read therefore takes the commit
//! index, and waits until a majority has acknowledged a heartbeat that the leader sent *after* the read
//! arrived (thesis, section 6.4). If there had been a newer leader at that moment, a voter of the
//! majority would have voted for it, and would have responded with the newer term.
//!
//! Heartbeats have round numbers, and the responses repeat the number. A comparison of numbers
//! therefore shows whether a heartbeat was sent after a read. All reads that arrive between two
//! rounds share the next round. Leases use the same numbers: a round that a majority has acknowledged
//! proves that the leader was the leader when it *sent* the round. The voters that responded
//! support no other candidate for an election timeout, so it also remains the leader for that time.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{Index, NodeId};

/// A confirmed read. A state machine that has applied `index` returns everything that was committed
/// when the client requested the read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// The index that the state machine must apply before it serves the read.
    pub index: Index,
    /// The context that the driver passed to [`RawNode::read_index`](crate::RawNode::read_index).
    pub context: Bytes,
}

/// A read that waits until a round confirms the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Read {
    /// The node that requested the read: the leader, or a follower that forwarded the request.
    pub(crate) from: NodeId,
    /// The context with which that node recognises the response.
    pub(crate) context: Bytes,
    /// The commit index at the start of the round.
    pub(crate) index: Index,
}

/// The pending reads of a leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// The number of the last round that was sent in this term.
    pub(crate) round: u64,
    /// Reads that have arrived since then.
    arrived: Vec<Read>,
    /// Reads that wait for the responses to a round, with the number of that round.
    waiting: VecDeque<(u64, Read)>,
}

impl Reads {
    pub(crate) fn len(&self) -> usize {
        self.arrived.len() + self.waiting.len()
    }

    pub(crate) fn add(&mut self, from: NodeId, context: Bytes) {
        self.arrived.push(Read { from, context, index: 0 });
    }

    /// Returns whether a read needs a new round of heartbeats.
    pub(crate) fn want_round(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Returns whether a read waits for the responses to a round.
    pub(crate) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Starts the next round, and returns its number. Reads that have arrived join the round with
    /// the commit index `commit`, or keep waiting if the leader must not serve reads yet.
    pub(crate) fn start_round(&mut self, commit: Option<Index>) -> u64 {
        self.round += 1;
        if let Some(commit) = commit {
            let joining = self.arrived.drain(..);
            let round = self.round;
            self.waiting.extend(joining.map(|read| (round, Read { index: commit, ..read })));
        }
        self.round
    }

    /// Returns the reads that are confirmed when a majority has acknowledged `round`.
    pub(crate) fn take_confirmed(&mut self, round: u64) -> Vec<Read> {
        let mut confirmed = Vec::new();
        while let Some((_, read)) = self.waiting.pop_front_if(|(needed, _)| *needed <= round) {
            confirmed.push(read);
        }
        confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_share_the_next_round_and_its_commit_index() {
        let mut reads = Reads::default();
        reads.add(1, "a".into());
        reads.add(2, "b".into());
        assert_eq!(reads.start_round(Some(7)), 1);
        reads.add(1, "c".into());
        assert_eq!(reads.start_round(Some(8)), 2);
        let read =
            |from, context: &str, index| Read { from, context: context.to_owned().into(), index };
        assert_eq!(reads.take_confirmed(0), []);
        assert_eq!(reads.take_confirmed(1), [read(1, "a", 7), read(2, "b", 7)]);
        assert_eq!(reads.take_confirmed(2), [read(1, "c", 8)]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn reads_wait_until_commit_index_is_known() {
        let mut reads = Reads::default();
        reads.add(1, "a".into());
        assert_eq!(reads.start_round(None), 1);
        assert!(reads.want_round());
        assert_eq!(reads.start_round(Some(3)), 2);
        assert_eq!(reads.take_confirmed(2).len(), 1);
    }
}
