//! A [`RawNode`] behind the judge's trait. Some of its writes are slow, and are lost in a crash.

use std::collections::VecDeque;
use std::fmt;

use judge::{Apply, Command, ELECTION_TICKS, Node, NodeId, Ready, Rng, Role, Status};
use proto::eraftpb::Entry;
use slog::{Discard, Logger, o};

use super::raft::{self, Config, MemoryStorage, RawNode, StateRole, Storage as _};

pub(super) const IN_MEMORY: &str = "the storage is in memory";

/// A message, which a trace shows in the notation of the course.
#[derive(Clone)]
pub struct Message(pub(super) raft::Message);

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A storage, which a trace shows in the same notation.
#[derive(Clone, Default)]
pub struct Disk(pub(crate) MemoryStorage);

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Disk(storage) = self;
        let saved = storage.hard_state();
        write!(f, "t{} vote={} log:", saved.term, saved.vote)?;
        (storage.first_index()..=storage.last_index())
            .try_for_each(|index| write!(f, " {index}@{}", storage.term(index).expect(IN_MEMORY)))
    }
}

pub(super) fn config_of(config: judge::Config) -> Config {
    Config {
        id: config.id,
        peers: config.voters,
        seed: config.seed,
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: 2,
        // With few entries in each append, the judge can reach Figure 8 despite the leader's empty entry.
        message_bytes_max: if config.seed.is_multiple_of(2) { 1 } else { 200 },
        snapshot_ticks_max: ELECTION_TICKS,
        ..Config::default()
    }
}

pub(super) fn status_of(status: &raft::Status) -> Status {
    let role = match status.soft_state.role {
        StateRole::Follower => Role::Follower,
        StateRole::Candidate => Role::Candidate,
        StateRole::Leader => Role::Leader,
    };
    let raft::Status { term, first_index, last_index, committed: commit, .. } = *status;
    Status { role, term, first_index, last_index, commit }
}

/// The empty entry of a leader has no command.
pub(super) fn command_of(entry: &Entry) -> Option<Apply> {
    let command = str::from_utf8(&entry.data).ok()?.parse().ok()?;
    Some(Apply::Command { index: entry.index, command })
}

pub(super) fn addressed(message: raft::Message) -> (NodeId, Message) {
    (message.to, Message(message))
}

/// A node of the crate `raft`, and its driver.
pub(super) struct Driver {
    pub(super) node: RawNode<MemoryStorage>,
    rng: Rng,
    /// Decides whether the writes of a `Ready` finish only with a later one, or at the next tick.
    pub(super) is_slow: fn(&raft::Ready, &mut Rng) -> bool,
    /// The `Ready`s whose writes have not finished.
    writing: VecDeque<raft::Ready>,
    /// The effects for the judge's next `Ready`.
    effects: Ready<Self>,
    /// The reads that the node has confirmed.
    pub(super) read_states: Vec<raft::ReadState>,
    /// Whether the disk differs from what was saved last.
    is_dirty: bool,
}

impl Driver {
    pub(super) fn new(config: Config, Disk(mut disk): Disk) -> Self {
        let mut effects = Ready::default();
        if let Some(snapshot) = disk.snapshot(1).ok().filter(|snapshot| snapshot.index() > 0) {
            effects
                .apply
                .push(Apply::Snapshot { index: snapshot.index(), state: snapshot.data.into() });
        }
        let rng = Rng::new(config.seed);
        let config = Config { async_persist: true, ..config };
        let node =
            RawNode::new(config, disk, Logger::root(Discard, o!())).expect("the disk is intact");
        Driver {
            node,
            rng,
            is_slow: |_, rng| !rng.chance(7, 8),
            writing: VecDeque::new(),
            effects,
            read_states: Vec::new(),
            is_dirty: false,
        }
    }

    /// Sends what need not wait for the disk, and applies what is committed.
    fn begin(&mut self, mut ready: raft::Ready) {
        // The judge takes a message for one of the sender's current term, and a snapshot goes before all entries.
        let is_urgent = self.node.raft().term() > self.node.storage().hard_state().term
            || ready.snapshot.is_some();
        let is_slow = !is_urgent && (self.is_slow)(&ready, &mut self.rng);
        self.read_states.append(&mut ready.read_states);
        self.effects.messages.extend(ready.messages.drain(..).map(addressed));
        let committed = std::mem::take(&mut ready.committed_entries);
        self.writing.push_back(ready);
        if !is_slow {
            self.finish_writes();
        }
        self.effects.apply.extend(committed.iter().filter_map(command_of));
        if let Some(last) = committed.last() {
            self.node.on_applied(last.index);
        }
    }

    /// Writes only what must be synced, which is the least that a driver may do.
    fn finish_writes(&mut self) {
        while let Some(ready) = self.writing.pop_front() {
            let disk = self.node.storage_mut();
            if let Some(snapshot) = &ready.snapshot {
                disk.apply_snapshot(snapshot.clone()).expect("the snapshot is new");
                let state = snapshot.data.to_vec();
                self.effects.apply.push(Apply::Snapshot { index: snapshot.index(), state });
            }
            disk.append(&ready.entries);
            if let Some(hard_state) = ready.hard_state.filter(|_| ready.must_sync) {
                disk.set_hard_state(hard_state);
            }
            self.is_dirty |= ready.must_sync;
            self.node.on_persisted(ready.number).expect(IN_MEMORY);
            if let Some(snapshot) = &ready.snapshot {
                self.node.on_applied(snapshot.index());
            }
            self.effects.messages.extend(ready.messages_after_persist.into_iter().map(addressed));
        }
    }
}

impl Node for Driver {
    type Message = Message;
    type Disk = Disk;

    fn start(config: judge::Config, disk: Disk) -> Self {
        Driver::new(config_of(config), disk)
    }

    fn tick(&mut self) {
        self.finish_writes();
        self.node.tick().expect(IN_MEMORY);
    }

    fn step(&mut self, _: NodeId, Message(message): Message) {
        // A rejected message has no effect, like a lost one.
        let _ = self.node.step(message);
    }

    fn propose(&mut self, command: Command) -> bool {
        self.node.propose(command.to_string()).is_ok()
    }

    fn compact(&mut self, index: u64, state: Vec<u8>) {
        self.finish_writes();
        let voters = self.node.raft().voters().to_vec();
        let disk = self.node.storage_mut();
        disk.create_snapshot(index, &voters, state).expect("the index is applied, and new");
        disk.compact(index).expect("the index is in the log");
        self.is_dirty = true;
    }

    fn ready(&mut self) -> Ready<Self> {
        for count in 0.. {
            if !self.node.has_ready() {
                break;
            }
            assert!(count < 1000, "A Ready hands out each item once, but `has_ready` stays true.");
            let ready = self.node.ready().expect(IN_MEMORY);
            self.begin(ready);
        }
        let save = std::mem::take(&mut self.is_dirty).then(|| Disk(self.node.storage().clone()));
        Ready { save, ..std::mem::take(&mut self.effects) }
    }

    fn status(&self) -> Status {
        status_of(&self.node.status())
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft().log().term(index).ok()
    }
}
