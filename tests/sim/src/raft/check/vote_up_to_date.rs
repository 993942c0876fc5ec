//! A node votes only for a candidate whose log is at least as up to date as its own (paper, section
//! 5.4.1). The same holds for pre-votes. Otherwise pre-votes would start elections that the
//! candidate cannot win (thesis, section 9.6).
//!
//! The check compares the logs when a request arrives, before the voter handles it. A granted vote
//! that the voter sends later must belong to a request that may be granted.

use raft::{Body, Message, NodeId, Position, Term};

use super::super::machine::{MACHINES_MAX, slot};
use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "votes and pre-votes go to candidates whose logs are up to date",
    source: "Raft paper, section 5.4.1; thesis, section 9.6",
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    PreVote,
    Vote,
}

/// A request that the voter may grant.
#[derive(Clone, Copy, PartialEq, Eq)]
struct VoteRequest {
    kind: Kind,
    candidate: NodeId,
    term: Term,
}

/// The requests that have reached each machine since its last start, and that it may grant.
#[derive(Default)]
pub(crate) struct VoteRequests {
    may: [Vec<VoteRequest>; MACHINES_MAX],
}

/// The maximum number of requests. If the voter does not respond, the oldest requests are removed.
const REQUESTS_MAX: usize = 1024;

impl VoteRequests {
    /// Records `message` if it is a request that its receiver may grant. The receiver's log ends at
    /// `last`.
    pub(crate) fn arrives(&mut self, message: &Message, last: Position) {
        let (kind, theirs) = if let Body::RequestVote { last, .. } = &message.body {
            (Kind::Vote, *last)
        } else if let Body::RequestPreVote { last } = &message.body {
            (Kind::PreVote, *last)
        } else {
            return;
        };
        if theirs >= last {
            let questions = &mut self.may[slot(message.to)];
            if questions.len() == REQUESTS_MAX {
                questions.remove(0);
            }
            questions.push(VoteRequest { kind, candidate: message.from, term: message.term });
        }
    }

    /// Checks a message that a voter sends.
    pub(crate) fn leaves(&mut self, message: &Message) -> Verdict {
        let kind = if matches!(message.body, Body::VoteResponse { granted: true }) {
            Kind::Vote
        } else if matches!(message.body, Body::PreVoteResponse { granted: true }) {
            Kind::PreVote
        } else {
            return Ok(());
        };
        let question = VoteRequest { kind, candidate: message.to, term: message.term };
        let questions = &mut self.may[slot(message.from)];
        let found = questions.iter().position(|known| *known == question);
        if let Some(idx) = found {
            questions.swap_remove(idx);
        }
        PROPERTY.require(found.is_some(), || {
            format!("the candidate's log does not allow this vote: {message}")
        })
    }

    /// Removes the requests of a machine that has crashed.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.may[slot(id)].clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_for_a_shorter_log_is_a_violation() {
        let ask = |index| {
            let body = Body::RequestVote { last: Position { term: 6, index }, force: false };
            Message { from: 1, to: 2, term: 7, body }
        };
        let yes = Message { from: 2, to: 1, term: 7, body: Body::VoteResponse { granted: true } };
        let ours = Position { term: 6, index: 9 };
        let mut vote_requests = VoteRequests::default();
        vote_requests.arrives(&ask(8), ours);
        assert!(vote_requests.leaves(&yes).is_err());
        vote_requests.arrives(&ask(9), ours);
        assert!(vote_requests.leaves(&yes).is_ok());
        assert!(vote_requests.leaves(&yes).is_err(), "a request allows only one vote");
    }
}
