//! A group of bare nodes, as in the Go course's tests. It delivers a node's messages immediately.

use std::collections::VecDeque;

use super::group::{Group, Member};
use super::{TestRaft, quiet, test_config};
use crate::message::{Body, Message};
use crate::{Config, MemoryStorage, NodeId, Raft};

/// The maximum number of messages that one `send` may cause.
const MESSAGES_MAX: u64 = 1000;

/// A participant of the network.
pub(super) enum Peer {
    /// A node that the test has created.
    Node(Box<TestRaft>),
    /// A node that the network creates.
    Fresh,
    /// Receives all messages, and never responds.
    BlackHole,
}

/// A node that the network creates.
pub(super) const FRESH: Peer = Peer::Fresh;
/// A participant that never responds.
pub(super) const HOLE: Peer = Peer::BlackHole;

/// Returns a participant for a node that the test has created.
pub(super) fn node(raft: TestRaft) -> Peer {
    Peer::Node(Box::new(raft))
}

/// The nodes, with ids from 1 on.
pub(super) type Network = Group<TestRaft>;

impl Member for TestRaft {
    fn raft(&self) -> &TestRaft {
        self
    }

    fn receive(&mut self, message: Message) {
        let _ = self.step(message);
    }

    fn disk(&self) -> Option<&MemoryStorage> {
        None
    }
}

impl Network {
    /// Creates a network of `size` new nodes.
    pub(super) fn of(size: usize) -> Self {
        Network::new((0..size).map(|_| FRESH).collect())
    }

    /// Creates a network of `size` new nodes, which has elected node 1.
    pub(super) fn led_by_one(size: usize) -> Self {
        let mut network = Network::of(size);
        network.send([super::campaign(1)]);
        assert!(network.at(1).is_leader(), "node 1 must win the first election");
        network
    }

    pub(super) fn new(peers: Vec<Peer>) -> Self {
        Network::with_config(peers, |_| {})
    }

    /// Creates a network, and applies `adjust` to the configurations of new nodes.
    pub(super) fn with_config(peers: Vec<Peer>, adjust: fn(&mut Config)) -> Self {
        let ids: Vec<NodeId> = (1..=peers.len() as NodeId).collect();
        let mut network = Network::default();
        for (&id, peer) in ids.iter().zip(peers) {
            let mut raft = match peer {
                Peer::Node(raft) => *raft,
                Peer::Fresh => {
                    let mut config = test_config(id, &ids, 10, 1);
                    adjust(&mut config);
                    Raft::new(config, MemoryStorage::new(), quiet()).unwrap()
                }
                Peer::BlackHole => {
                    network.stop(id);
                    continue;
                }
            };
            raft.core.id = id;
            network.members.insert(id, raft);
        }
        network
    }

    /// Returns all nodes.
    pub(super) fn nodes(&mut self) -> impl Iterator<Item = &mut TestRaft> {
        self.members.values_mut()
    }

    /// Delivers these messages regardless of the links, and then all responses that the network does not lose.
    pub(super) fn send(&mut self, messages: impl IntoIterator<Item = Message>) {
        let mut queue: VecDeque<Message> = messages.into_iter().collect();
        // The test may have called the nodes.
        for id in self.ids() {
            self.observe(id);
        }
        for _ in 0..MESSAGES_MAX {
            let Some(message) = queue.pop_front() else { return };
            let id = message.to;
            assert!(self.knows(id), "{message} goes to a node that is not in the group");
            if !self.deliver(message) {
                continue;
            }
            for message in self.at(id).take_messages() {
                assert!(message.body != Body::Campaign, "a campaign is a local message");
                self.check_sent(id, &message);
                if self.loses(&message) {
                    self.lose(&message);
                } else {
                    queue.push_back(message);
                }
            }
        }
        panic!(
            "Without ticks a group becomes quiet, but its nodes have sent {MESSAGES_MAX} messages."
        );
    }
}
