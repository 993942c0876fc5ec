//! The reference of the second track: an adapter around the crate `raft`. It shows that the judge can be satisfied.

use judge::{Apply, Command, Config, ELECTION_TICKS, Node, NodeId, Ready, Role, Status};
use raft::{MemoryStorage, Message, RawNode, StateRole, Storage as _};
use slog::{Discard, Logger, o};

const IN_MEMORY: &str = "the storage is in memory";

/// A node of the crate `raft`.
pub struct Raft {
    node: RawNode<MemoryStorage>,
    /// The snapshot on the disk at the start, until the state machine has it.
    restored: Option<Apply>,
    /// Whether the disk differs from what was saved last.
    is_dirty: bool,
}

impl Node for Raft {
    type Message = Message;
    type Disk = MemoryStorage;

    fn start(config: Config, mut disk: MemoryStorage) -> Self {
        let restored = disk.snapshot(1).ok().filter(|snapshot| snapshot.index() > 0);
        let restored =
            restored.map(|it| Apply::Snapshot { index: it.index(), state: it.data.into() });
        let config = raft::Config {
            id: config.id,
            peers: config.voters,
            seed: config.seed,
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: 2,
            // With one entry in each append, the judge can reach Figure 8 despite the leader's empty entry.
            message_bytes_max: 1,
            snapshot_ticks_max: ELECTION_TICKS,
            ..raft::Config::default()
        };
        let node =
            RawNode::new(config, disk, Logger::root(Discard, o!())).expect("the disk is intact");
        Raft { node, restored, is_dirty: false }
    }

    fn tick(&mut self) {
        self.node.tick().expect(IN_MEMORY);
    }

    fn step(&mut self, _: NodeId, message: Message) {
        // A rejected message has no effect, like a lost one.
        let _ = self.node.step(message);
    }

    fn propose(&mut self, command: Command) -> bool {
        self.node.propose(command.to_string()).is_ok()
    }

    fn compact(&mut self, index: u64, state: Vec<u8>) {
        let voters = self.node.raft().voters().to_vec();
        let disk = self.node.storage_mut();
        disk.create_snapshot(index, &voters, state).expect("the index is applied, and new");
        disk.compact(index).expect("the index is in the log");
        self.is_dirty = true;
    }

    fn ready(&mut self) -> Ready<Self> {
        let mut all =
            Ready { apply: self.restored.take().into_iter().collect(), ..Ready::default() };
        while self.node.has_ready() {
            let ready = self.node.ready().expect(IN_MEMORY);
            let disk = self.node.storage_mut();
            if let Some(snapshot) = &ready.snapshot {
                disk.apply_snapshot(snapshot.clone()).expect("the snapshot is new");
                all.apply.push(Apply::Snapshot {
                    index: snapshot.index(),
                    state: snapshot.data.to_vec(),
                });
            }
            disk.append(&ready.entries);
            if let Some(hard_state) = ready.hard_state {
                disk.set_hard_state(hard_state);
            }
            self.is_dirty |= ready.must_sync;
            let messages = ready.messages.iter().chain(&ready.messages_after_persist);
            all.messages.extend(messages.map(|message| (message.to, message.clone())));
            // The empty entry of a leader has no command.
            all.apply.extend(ready.committed_entries.iter().filter_map(|entry| {
                let command = str::from_utf8(&entry.data).ok()?.parse().ok()?;
                Some(Apply::Command { index: entry.index, command })
            }));
            self.node.advance(&ready).expect(IN_MEMORY);
        }
        all.save = std::mem::take(&mut self.is_dirty).then(|| self.node.storage().clone());
        all
    }

    fn status(&self) -> Status {
        let status = self.node.status();
        let role = match status.soft_state.role {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        let last_index = status.last_index;
        Status {
            role,
            term: status.term,
            first_index: status.first_index,
            last_index,
            commit: status.committed,
        }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft().log().term(index).ok()
    }
}
