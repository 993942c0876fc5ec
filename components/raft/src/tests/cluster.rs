//! A simulated cluster in which a test controls every step: which messages are delivered, lost or
//! late, and what is on disk before a crash. Golden scripts and other tests use it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use bytes::Bytes;
use prost::Message as _;
use proto::eraftpb::{ConfChange, Entry, EntryType, HardState};

use super::group::{Group, Member};
use super::{TestRaft, quiet};
use crate::message::{Entries, Message, Position};
use crate::{
    Config, Index, MemoryStorage, NodeId, RawNode, ReadState, Ready, Result, Storage, Term,
};

/// The entries that a state machine has applied: index, term and command of each.
pub(super) type History = Vec<(Index, Term, Bytes)>;

/// A machine: the node with its disk, and its state machine.
pub(super) struct Machine {
    pub(super) node: RawNode<MemoryStorage>,
    /// The entries that the state machine has applied.
    pub(super) history: History,
    /// `Ready`s that are not on disk yet. Only asynchronous writes use this queue.
    writing: VecDeque<Ready>,
    /// Committed entries that are not applied yet.
    applying: VecDeque<Entry>,
    /// The state machine is slow: it applies entries only when the test calls `apply`.
    pub(super) applies_by_hand: bool,
    /// The confirmed reads.
    pub(super) reads: Vec<ReadState>,
}

/// The machines, and the network between them.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) config: Config,
    /// The initial voters.
    initial_voters: Vec<NodeId>,
    pub(super) group: Group<Machine>,
    /// The disks and state machines of crashed machines.
    disks: BTreeMap<NodeId, (MemoryStorage, History)>,
    /// Messages in transit, oldest first.
    pub(super) network: VecDeque<Message>,
    /// Delayed messages.
    pub(super) late: VecDeque<Message>,
}

impl Cluster {
    /// Creates the nodes 1 to `size` with this configuration.
    pub(super) fn new(size: u64, config: Config) -> Self {
        let peers: Vec<NodeId> = (1..=size).collect();
        let mut cluster = Cluster { config, initial_voters: peers.clone(), ..Cluster::default() };
        for id in &peers {
            cluster.boot(*id, peers.clone(), MemoryStorage::new(), Vec::new());
        }
        cluster
    }

    fn boot(&mut self, id: NodeId, peers: Vec<NodeId>, storage: MemoryStorage, history: History) {
        let applied = history.last().map_or(0, |(index, ..)| *index);
        let config = Config { id, peers, applied, ..self.config.clone() };
        let machine = Machine {
            node: RawNode::new(config, storage, quiet()).unwrap(),
            history,
            writing: VecDeque::new(),
            applying: VecDeque::new(),
            applies_by_hand: false,
            reads: Vec::new(),
        };
        self.group.members.insert(id, machine);
        self.group.observe(id);
    }

    /// Adds a new machine that is not a voter of the group yet.
    pub(super) fn join(&mut self, id: NodeId) {
        self.boot(id, Vec::new(), MemoryStorage::new(), Vec::new());
    }

    /// Crashes a machine: only its disk and its state machine survive.
    pub(super) fn crash(&mut self, id: NodeId) {
        self.group.fault(format!("node {id} crashes"));
        let Machine { mut node, history, .. } = self.group.stop(id).unwrap();
        self.disks.insert(id, (node.storage_mut().clone(), history));
    }

    /// Restarts a crashed machine from its disk. `wait_ticks` is the value of `restart_wait_ticks`.
    pub(super) fn restart(&mut self, id: NodeId, wait_ticks: u32) {
        let (storage, history) = self.disks.remove(&id).unwrap();
        let config = self.config.clone();
        self.config.restart_wait_ticks = wait_ticks;
        let voters = self.voters_after(&storage);
        self.boot(id, voters, storage, history);
        self.config = config;
    }

    /// Restarts a machine with an empty disk and its old id, which the rules for drivers forbid.
    pub(super) fn restart_wiped(&mut self, id: NodeId) {
        let (storage, _) = self.disks.remove(&id).unwrap();
        let voters = self.voters_after(&storage);
        self.group.safety.forget(id);
        self.boot(id, voters, MemoryStorage::new(), Vec::new());
    }

    /// Replaces a machine by one in this term whose log has entries with these terms.
    pub(super) fn preload(&mut self, id: NodeId, term: Term, terms: &[Term]) {
        let mut storage = super::storage_with(terms);
        storage.set_hard_state(HardState { term, ..HardState::default() });
        let peers = self.group.at(id).node.raft().voters().to_vec();
        self.group.safety.forget(id);
        self.boot(id, peers, storage, Vec::new());
    }

    /// Returns the voters in the storage, or the voters at the start if no change was applied.
    fn voters_after(&self, storage: &MemoryStorage) -> Vec<NodeId> {
        let (_, conf_state) = storage.initial_state().unwrap();
        if conf_state.nodes.is_empty() { self.initial_voters.clone() } else { conf_state.nodes }
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut RawNode<MemoryStorage> {
        &mut self.group.at(id).node
    }

    /// Takes the `Ready`s of all machines and carries them out, except for slow writes and applies.
    pub(super) fn collect(&mut self) -> Result<Vec<Message>> {
        let before = self.network.len();
        for id in self.group.ids() {
            for count in 0.. {
                self.group.observe(id);
                if !self.node(id).has_ready() {
                    break;
                }
                assert!(
                    count < 1000,
                    "A Ready hands out each item once, but `has_ready` stays true."
                );
                let mut ready = self.node(id).ready()?;
                self.send(id, std::mem::take(&mut ready.messages));
                let late = self.group.at(id).handle(ready, self.config.async_persist)?;
                self.send(id, late);
            }
        }
        Ok(self.network.range(before..).cloned().collect())
    }

    fn send(&mut self, id: NodeId, messages: Vec<Message>) {
        for message in messages {
            self.group.check_sent(id, &message);
            self.network.push_back(message);
        }
    }

    /// Delivers a message unless its link is cut, and returns whether it has arrived.
    pub(super) fn deliver(&mut self, message: Message) -> bool {
        if self.group.loses(&message) {
            self.group.lose(&message);
            return false;
        }
        self.group.deliver(message)
    }

    /// Delivers all messages, including the responses, until none is left. This ends because no
    /// tick occurs in between.
    pub(super) fn run(&mut self) -> Result<Vec<(Message, bool)>> {
        let mut delivered = Vec::new();
        loop {
            self.collect()?;
            let Some(message) = self.network.pop_front() else { return Ok(delivered) };
            let arrives = self.deliver(message.clone());
            delivered.push((message, arrives));
            assert!(delivered.len() < 10_000, "the nodes never stop sending messages");
        }
    }

    /// Delivers all messages, and completes all writes.
    pub(super) fn settle(&mut self) -> Result<Vec<(Message, bool)>> {
        let mut delivered = Vec::new();
        loop {
            delivered.extend(self.run()?);
            let slow = self.group.members.iter().find(|(_, machine)| !machine.writing.is_empty());
            let Some((id, _)) = slow else { return Ok(delivered) };
            self.persist(*id, usize::MAX)?;
        }
    }

    /// Completes the oldest `count` writes of `id`.
    pub(super) fn persist(&mut self, id: NodeId, count: usize) -> Result<Vec<Message>> {
        let before = self.network.len();
        for _ in 0..count {
            let machine = self.group.at(id);
            let Some(ready) = machine.writing.pop_front() else { break };
            let late = machine.write(ready)?;
            self.send(id, late);
        }
        Ok(self.network.range(before..).cloned().collect())
    }

    /// Lets the state machine of `id` apply all entries that it has received.
    pub(super) fn apply(&mut self, id: NodeId) -> Result<()> {
        self.group.at(id).apply()
    }

    /// Takes a snapshot of the state machine of `id`, and compacts the log up to the applied index.
    pub(super) fn compact(&mut self, id: NodeId) {
        let machine = self.group.at(id);
        let (index, _, _) = *machine.history.last().expect("something is applied");
        let voters = machine.node.raft().voters().to_vec();
        let data = encode_history(&machine.history);
        machine.node.storage_mut().create_snapshot(index, &voters, data).unwrap();
        machine.node.storage_mut().compact(index).unwrap();
    }

    /// Panics if an invariant of a node does not hold, or if two state machines differ.
    pub(super) fn check(&self) {
        for (id, machine) in &self.group.members {
            machine.node.check_invariants();
            for (other_id, other) in &self.group.members {
                let common = machine.history.len().min(other.history.len());
                assert_eq!(
                    machine.history[..common],
                    other.history[..common],
                    "nodes {id} and {other_id} have applied different commands"
                );
            }
        }
    }
}

impl Member for Machine {
    fn raft(&self) -> &TestRaft {
        self.node.raft()
    }

    /// Encodes and decodes the message first, so that each script also tests the encoding.
    fn receive(&mut self, message: Message) {
        let bytes = proto::eraftpb::Message::from(message.clone()).encode_to_vec();
        let wire = proto::eraftpb::Message::decode(&bytes[..]).unwrap();
        let received = Message::try_from(wire).unwrap_or_else(|error| panic!("{message}: {error}"));
        assert_eq!(received, message, "encoding and decoding changed the message");
        let _ = self.node.step(message);
    }

    fn disk(&self) -> Option<&MemoryStorage> {
        Some(self.node.storage())
    }
}

impl Machine {
    /// Carries out a `Ready` from step 2 on. Slow operations stay in a queue. Returns the messages that have waited.
    fn handle(&mut self, ready: Ready, is_async: bool) -> Result<Vec<Message>> {
        self.reads.extend(ready.read_states.iter().cloned());
        self.applying.extend(ready.committed_entries.iter().cloned());
        if ready.snapshot.is_some() {
            // The snapshot contains these entries.
            self.applying.clear();
        }
        let mut sent = Vec::new();
        if is_async {
            self.writing.push_back(ready);
        } else {
            sent = self.write(ready)?;
        }
        if !self.applies_by_hand {
            self.apply()?;
        }
        Ok(sent)
    }

    /// Performs step 2 of a `Ready` and the steps that wait for it. It writes only what must be
    /// synced, which is the least that a driver may do.
    fn write(&mut self, ready: Ready) -> Result<Vec<Message>> {
        let storage = self.node.storage_mut();
        if let Some(snapshot) = &ready.snapshot {
            storage.apply_snapshot(snapshot.clone())?;
            self.history = decode_history(&snapshot.data);
        }
        storage.append(&ready.entries);
        if let Some(hard_state) = ready.hard_state.filter(|_| ready.must_sync) {
            storage.set_hard_state(hard_state);
        }
        self.node.on_persisted(ready.number)?;
        if let Some(snapshot) = &ready.snapshot {
            self.node.on_applied(Position::of_snapshot(snapshot).index);
        }
        Ok(ready.messages_after_persist)
    }

    fn apply(&mut self) -> Result<()> {
        while let Some(entry) = self.applying.pop_front() {
            let expected = self.history.last().map_or(1, |(index, ..)| index + 1);
            assert_eq!(entry.index, expected, "entries are applied in order, each once");
            let mut data = entry.data.clone();
            if entry.entry_type() == EntryType::EntryConfChange {
                let change = ConfChange::decode(entry.data).unwrap();
                let conf_state = self.node.apply_conf_change(&change)?;
                data = format!("{:?}", conf_state.nodes).into();
                self.node.storage_mut().set_conf_state(conf_state);
            }
            self.history.push((entry.index, entry.term, data));
            self.node.on_applied(entry.index);
        }
        Ok(())
    }

    /// Returns the whole log in one line.
    pub(super) fn log(&self) -> String {
        Entries(&self.node.raft().core.log.all_entries().unwrap()).to_string()
    }

    /// Returns the commands that the state machine has applied in one line, without the empty
    /// entries.
    pub(super) fn commands(&self) -> String {
        let mut line = String::new();
        for (_, _, data) in self.history.iter().filter(|(.., data)| !data.is_empty()) {
            let space = if line.is_empty() { "" } else { " " };
            write!(line, "{space}{}", data.escape_ascii()).unwrap();
        }
        line
    }
}

/// Encodes the history, which is the content of a snapshot.
fn encode_history(history: &History) -> Vec<u8> {
    let entries = history.iter().map(|(index, term, data)| Entry {
        index: *index,
        term: *term,
        data: data.clone(),
        ..Entry::default()
    });
    let message = proto::eraftpb::Message { entries: entries.collect(), ..Default::default() };
    message.encode_to_vec()
}

fn decode_history(data: &[u8]) -> History {
    let message = proto::eraftpb::Message::decode(data).unwrap();
    message.entries.into_iter().map(|entry| (entry.index, entry.term, entry.data)).collect()
}
