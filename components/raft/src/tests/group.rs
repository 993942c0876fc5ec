//! The nodes of a test, and the links between them. A group checks Raft's safety rules after each step, and records the
//! page of a failure.
//!
//! A [`Network`](super::network::Network) is a group of bare nodes, which the lessons before 2AC can run. A
//! [`Cluster`](super::cluster::Cluster) has a group of machines, which carry out each `Ready`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::eraftpb;
use test_support::property::enforce;
use test_support::rules::Node;
use test_support::safety::{Safety, check_durable};
use test_support::trace::{Kind, Recording};

use super::TestRaft;
use super::judged::Disk;
use crate::message::{Body, Message};
use crate::{MemoryStorage, NodeId, Status, Storage};

/// A node, with what drives it.
pub(super) trait Member {
    fn raft(&self) -> &TestRaft;

    /// Handles a message. A rejected message has no effect, like a lost one.
    fn receive(&mut self, message: Message);

    /// Returns the disk, unless the test treats the node's memory as durable.
    fn disk(&self) -> Option<&MemoryStorage>;
}

pub(super) struct Group<M> {
    /// The members that run.
    pub(super) members: BTreeMap<NodeId, M>,
    /// The nodes that were stopped, or that never respond.
    stopped: BTreeSet<NodeId>,
    /// Links that lose all messages, from the first node to the second.
    cut: BTreeSet<(NodeId, NodeId)>,
    ignored: Option<fn(&Body) -> bool>,
    pub(super) safety: Safety,
    recording: Recording,
    /// The time in the trace: one millisecond per message.
    now: Duration,
    /// An experiment turns this off, to show what follows from an early acknowledgement.
    pub(super) checks_disks: bool,
}

impl<M> Default for Group<M> {
    fn default() -> Self {
        Group {
            members: BTreeMap::new(),
            stopped: BTreeSet::new(),
            cut: BTreeSet::new(),
            ignored: None,
            safety: Safety::default(),
            recording: Recording::of_test("node"),
            now: Duration::ZERO,
            checks_disks: true,
        }
    }
}

impl<M: Member> Group<M> {
    /// Returns a member that runs.
    pub(super) fn at(&mut self, id: NodeId) -> &mut M {
        self.members.get_mut(&id).unwrap_or_else(|| panic!("node {id} is down"))
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// Returns whether a node runs or was stopped.
    pub(super) fn knows(&self, id: NodeId) -> bool {
        self.members.contains_key(&id) || self.stopped.contains(&id)
    }

    /// Checks and records the state of a member.
    pub(super) fn observe(&mut self, id: NodeId) {
        let raft = self.members[&id].raft();
        let status = Status::of(raft);
        let Status { term, last_index, committed: commit, .. } = status;
        let term_at = &|index| raft.log().term(index).ok();
        self.recording.peer(1, id, status.to_string(), last_index, term_at);
        if let Some(disk) = self.members[&id].disk() {
            let text = format!("{:?}", Disk(disk.clone()));
            self.recording.disk(1, id, text, disk.last_index(), |index| disk.term(index).ok());
        }
        let node = Node { id, term, is_leader: raft.is_leader(), commit, last_index, term_at };
        enforce(self.safety.observe(&node));
    }

    /// Checks a message that leaves the member `id`.
    pub(super) fn check_sent(&mut self, id: NodeId, message: &Message) {
        let message = eraftpb::Message::from(message.clone());
        enforce(self.safety.sent(&message));
        if let Some(disk) = self.members[&id].disk().filter(|_| self.checks_disks) {
            enforce(check_durable(&message, *disk.hard_state(), disk.last_index()));
        }
    }

    /// Returns whether a fault of the network loses this message.
    pub(super) fn loses(&self, message: &Message) -> bool {
        self.cut.contains(&(message.from, message.to))
            || self.ignored.is_some_and(|ignored| ignored(&message.body))
    }

    /// Gives a message to its receiver, regardless of the links. Returns whether the receiver runs.
    pub(super) fn deliver(&mut self, message: Message) -> bool {
        let to = message.to;
        self.record(&message, !self.members.contains_key(&to));
        let Some(member) = self.members.get_mut(&to) else { return false };
        member.receive(message);
        self.observe(to);
        true
    }

    /// Records that a message is lost.
    pub(super) fn lose(&mut self, message: &Message) {
        self.record(message, true);
    }

    fn record(&mut self, message: &Message, is_lost: bool) {
        self.now += Duration::from_millis(1);
        self.recording.set_time(self.now);
        if message.body.is_local() {
            self.note(&format!("the driver tells node {}: {}", message.to, message.body));
        } else {
            self.recording.message(1, (message.from, message.to), message.to_string(), is_lost);
        }
    }

    /// Stops a member, and returns it if it has run.
    pub(super) fn stop(&mut self, id: NodeId) -> Option<M> {
        self.recording.peer(1, id, "down".to_owned(), 0, |_| None);
        self.safety.crashed(id);
        self.stopped.insert(id);
        self.members.remove(&id)
    }

    /// Cuts the link between two nodes in both directions.
    pub(super) fn cut(&mut self, one: NodeId, other: NodeId) {
        self.fault(format!("the link between {one} and {other} is cut"));
        self.cut.extend([(one, other), (other, one)]);
    }

    /// Cuts a link in one direction.
    pub(super) fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        self.fault(format!("the link from {from} to {to} is cut"));
        self.cut.insert((from, to));
    }

    /// Cuts all links of `id`.
    pub(super) fn isolate(&mut self, id: NodeId) {
        self.fault(format!("node {id} is cut off"));
        for other in self.members.keys().filter(|other| **other != id) {
            self.cut.extend([(id, *other), (*other, id)]);
        }
    }

    /// Loses all messages for which `ignored` returns true.
    pub(super) fn ignore(&mut self, ignored: fn(&Body) -> bool) {
        self.ignored = Some(ignored);
    }

    /// Repairs all faults of the network.
    pub(super) fn recover(&mut self) {
        self.fault("the network is repaired".to_owned());
        self.cut.clear();
        self.ignored = None;
    }

    pub(super) fn fault(&mut self, text: String) {
        self.recording.text(Kind::Fault, text);
    }

    pub(super) fn note(&mut self, text: &str) {
        self.recording.text(Kind::Note, text.to_owned());
    }
}
