//! Watches the nodes of a test: checks Raft's safety rules after each step, and records the page of a failure.

use std::time::Duration;

use proto::eraftpb;
use test_support::property::enforce;
use test_support::safety::{Node, Safety, check_durable};
use test_support::trace::{Kind, Recording};

use super::TestRaft;
use crate::message::Message;
use crate::{MemoryStorage, NodeId, Status, Storage};

pub(super) struct Observer {
    safety: Safety,
    recording: Recording,
    /// The time in the trace: one millisecond per message.
    now: Duration,
    /// An experiment turns this off, to show what follows from an early acknowledgement.
    pub(super) checks_disks: bool,
}

impl Observer {
    pub(super) fn new() -> Self {
        let recording = Recording::of_test("node");
        Observer { safety: Safety::default(), recording, now: Duration::ZERO, checks_disks: true }
    }

    /// Observes the state of a node.
    pub(super) fn node(&mut self, raft: &TestRaft) {
        let status = Status::of(raft);
        let Status { id, term, last_index, committed: commit, .. } = status;
        let term_at = &|index| raft.log().term(index).ok();
        self.recording.peer(1, id, status.to_string(), last_index, term_at);
        let node = Node { id, term, is_leader: raft.is_leader(), commit, last_index, term_at };
        enforce(self.safety.observe(&node));
    }

    /// Observes a message that leaves its sender, which may have a disk.
    pub(super) fn sent(&mut self, message: &Message, disk: Option<&MemoryStorage>) {
        let message = eraftpb::Message::from(message.clone());
        enforce(self.safety.sent(&message));
        if let Some(disk) = disk.filter(|_| self.checks_disks) {
            enforce(check_durable(&message, *disk.hard_state(), disk.last_index()));
        }
    }

    /// Observes a message that arrives, or is lost.
    pub(super) fn delivered(&mut self, message: &Message, is_lost: bool) {
        self.now += Duration::from_millis(1);
        self.recording.set_time(self.now);
        if message.body.is_local() {
            self.note(&format!("the driver tells node {}: {}", message.to, message.body));
        } else {
            self.recording.message(1, (message.from, message.to), message.to_string(), is_lost);
        }
    }

    /// Observes that a node does not run.
    pub(super) fn down(&mut self, id: NodeId) {
        self.recording.peer(1, id, "down".to_owned(), 0, |_| None);
        self.safety.crashed(id);
    }

    /// Observes that the test has replaced the disk of a node.
    pub(super) fn replaced(&mut self, id: NodeId) {
        self.safety.forget(id);
    }

    pub(super) fn fault(&mut self, text: String) {
        self.recording.text(Kind::Fault, text);
    }

    pub(super) fn note(&mut self, text: &str) {
        self.recording.text(Kind::Note, text.to_owned());
    }
}
