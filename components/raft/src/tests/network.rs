//! A network without delays for the course's tests. It delivers a node's messages immediately, unless a
//! link is cut. An [`Observer`] sees each step.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::observer::Observer;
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

/// The nodes, with ids from 1 on, and the faults between them.
pub(super) struct Network {
    peers: BTreeMap<NodeId, Option<Box<TestRaft>>>,
    cut: BTreeSet<(NodeId, NodeId)>,
    ignored: Option<fn(&Body) -> bool>,
    pub(super) observer: Observer,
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
        let make = |(id, peer): (&NodeId, Peer)| match peer {
            Peer::Node(mut raft) => {
                raft.core.id = *id;
                (*id, Some(raft))
            }
            Peer::Fresh => {
                let mut config = test_config(*id, &ids, 10, 1);
                adjust(&mut config);
                let raft = Raft::new(config, MemoryStorage::new(), quiet()).unwrap();
                (*id, Some(Box::new(raft)))
            }
            Peer::BlackHole => (*id, None),
        };
        let peers = ids.iter().zip(peers).map(make).collect();
        Network { peers, cut: BTreeSet::new(), ignored: None, observer: Observer::new() }
    }

    /// Returns the node `id`.
    pub(super) fn at(&mut self, id: NodeId) -> &mut TestRaft {
        self.peers.get_mut(&id).unwrap().as_mut().expect("a node, not a black hole")
    }

    /// Returns all nodes.
    pub(super) fn nodes(&mut self) -> impl Iterator<Item = &mut Box<TestRaft>> {
        self.peers.values_mut().filter_map(Option::as_mut)
    }

    /// Delivers these messages and all responses.
    pub(super) fn send(&mut self, messages: impl IntoIterator<Item = Message>) {
        let mut queue: VecDeque<Message> = messages.into_iter().collect();
        for (id, peer) in &self.peers {
            match peer {
                Some(raft) => self.observer.node(raft),
                None => self.observer.down(*id),
            }
        }
        for _ in 0..MESSAGES_MAX {
            let Some(message) = queue.pop_front() else { return };
            let receiver = self.peers.get_mut(&message.to).expect("a known receiver");
            self.observer.delivered(&message, receiver.is_none());
            let Some(raft) = receiver else { continue };
            // The Go tests ignore rejections as well.
            let _ = raft.step(message);
            let said = raft.take_messages();
            self.observer.node(raft);
            for message in said {
                self.observer.sent(&message, None);
                if self.delivers(&message) {
                    queue.push_back(message);
                } else {
                    self.observer.delivered(&message, true);
                }
            }
        }
        panic!(
            "Without ticks a group becomes quiet, but its nodes have sent {MESSAGES_MAX} messages."
        );
    }

    fn delivers(&self, message: &Message) -> bool {
        assert!(message.body != Body::Campaign, "a campaign is a local message");
        !self.cut.contains(&(message.from, message.to))
            && !self.ignored.is_some_and(|ignored| ignored(&message.body))
    }

    /// Cuts the link between two nodes in both directions.
    pub(super) fn cut(&mut self, one: NodeId, other: NodeId) {
        self.observer.fault(format!("the link between {one} and {other} is cut"));
        self.cut.extend([(one, other), (other, one)]);
    }

    /// Cuts all links of `id`.
    pub(super) fn isolate(&mut self, id: NodeId) {
        self.observer.fault(format!("node {id} is cut off"));
        self.cut.extend(self.peers.keys().flat_map(|other| [(id, *other), (*other, id)]));
        self.cut.remove(&(id, id));
    }

    /// Loses all messages for which `ignored` returns true.
    pub(super) fn ignore(&mut self, ignored: fn(&Body) -> bool) {
        self.ignored = Some(ignored);
    }

    /// Repairs all faults.
    pub(super) fn recover(&mut self) {
        self.observer.fault("the network is repaired".to_owned());
        self.cut.clear();
        self.ignored = None;
    }
}
