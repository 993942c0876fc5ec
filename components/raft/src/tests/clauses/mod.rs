//! Direct tests of what the doc comments of the exercises demand, where the tests from the Go course do not check it.

mod project2aa;
mod project2ab;
mod project2ac;
mod project2c;
mod project3a;

use super::*;
use crate::Error;

const GRANT: Body = Body::VoteResponse { granted: true };
const REJECT: Body = Body::VoteResponse { granted: false };

/// Returns the configuration of node 1 in a group of three.
fn config() -> Config {
    test_config(1, &[1, 2, 3], 10, 1)
}

/// Returns a follower in term 5, whose log has entries with these terms.
fn follower(config: Config, terms: &[Term]) -> TestRaft {
    let mut raft = Raft::new(config, storage_with(terms), quiet()).unwrap();
    raft.core.term = 5;
    raft
}

/// Returns a leader in term 6, which has sent its first appends.
fn leader(config: Config, terms: &[Term]) -> TestRaft {
    let mut raft = follower(config, terms);
    raft.lead();
    raft.take_messages();
    raft
}

fn at(index: Index, term: Term) -> Position {
    Position { term, index }
}

fn accepted(match_index: Index) -> Body {
    Body::AppendAccept { match_index }
}

fn rejected(base_index: Index, hint: Position) -> Body {
    Body::AppendReject { base_index, hint }
}

fn alive(is_installing: bool) -> Body {
    Body::HeartbeatResponse { round: 0, is_installing, lease_duration: 0 }
}

impl TestRaft {
    /// Handles a message of the current term, and returns the responses to its sender.
    #[track_caller]
    fn hear(&mut self, from: NodeId, body: Body) -> Vec<Body> {
        self.step(message(from, 1, self.term(), body)).unwrap();
        self.sent_to(from)
    }

    /// Takes all messages, and returns those for one node.
    fn sent_to(&mut self, to: NodeId) -> Vec<Body> {
        self.take_messages().into_iter().filter(|it| it.to == to).map(|it| it.body).collect()
    }

    fn pass(&mut self, ticks: u32) {
        (0..ticks).for_each(|_| self.tick().unwrap());
    }
}
