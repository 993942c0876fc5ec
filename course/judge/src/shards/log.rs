//! The replicated log of a group: a model, or a student's Raft.
//!
//! A log decides only which commands are committed, and in which order. It never sees a command, which may be of any type, but
//! only a number that stands for it.

use crate::cluster::Cluster;
use crate::group::Group;
use crate::history::{Event, Setup, Stage};
use crate::node::{Command, ELECTION_TICKS, Node, NodeId};
use crate::service::NoService;
use crate::simulation::Simulation as _;

/// With more messages for one commit, the nodes of a Raft respond to each other without end.
const MESSAGES_MAX: usize = 30_000;

pub(super) trait Log {
    /// Appends an entry at the leader, and returns its number.
    fn propose(&mut self) -> Command;

    /// Lets a majority work, and returns the entries that are committed since the last call.
    fn commit(&mut self) -> Vec<Command>;

    /// Replaces the leader by one that has about `kept` of the entries that are not committed.
    fn elect(&mut self, kept: u64);

    /// Restarts all replicas.
    fn restart(&mut self);

    fn compact(&mut self);
}

/// What any correct Raft may do, without its messages.
#[derive(Default)]
pub(super) struct Model {
    last: Command,
    uncommitted: Vec<Command>,
}

impl Log for Model {
    fn propose(&mut self) -> Command {
        self.last += 1;
        self.uncommitted.push(self.last);
        self.last
    }

    fn commit(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.uncommitted)
    }

    fn elect(&mut self, kept: u64) {
        self.uncommitted.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
    }

    fn restart(&mut self) {
        self.uncommitted.clear();
    }

    fn compact(&mut self) {}
}

/// Three nodes under the judge of project 6, which checks Raft's rules as always.
pub(super) struct Raft<N: Node> {
    group: Group<N, NoService>,
    leader: NodeId,
    /// The number of messages that have been delivered or lost.
    handled: usize,
    /// The number of commands that `commit` has returned.
    returned: usize,
    /// The last proposal, if the current leader has accepted it.
    awaited: Option<Command>,
}

impl<N: Node> Raft<N> {
    pub(super) fn new(seed: u64) -> Self {
        let mut group =
            Group::new(Setup { stage: Stage::Snapshots, size: 3, clients: 0, seed }, None);
        group.play(Event::Begin);
        let mut raft = Raft { group, leader: 0, handled: 0, returned: 0, awaited: None };
        raft.change_leader(|_| ());
        raft
    }

    /// Injects a fault in simulated time, and waits for a leader. All messages that are on their way are lost.
    fn change_leader(&mut self, fault: impl FnOnce(&mut Cluster<'_, N>)) {
        let mut cluster = Cluster::new(&mut self.group);
        fault(&mut cluster);
        cluster.repair();
        self.leader = cluster.leader_of(&cluster.ids());
        self.handled = cluster.sent();
        self.awaited = None;
    }

    /// Delivers the next `count` messages in their order, or as many as there are.
    fn deliver(&mut self, count: usize) {
        for _ in 0..count {
            let Some(envelope) = self.group.network.all().get(self.handled) else { return };
            self.handled += 1;
            self.group.play(Event::Deliver(envelope.address));
        }
    }
}

impl<N: Node> Log for Raft<N> {
    fn propose(&mut self) -> Command {
        self.group.play(Event::Propose(self.leader));
        self.awaited = self.group.accepted.take();
        self.awaited.expect("A leader accepts a proposal.")
    }

    fn commit(&mut self) -> Vec<Command> {
        // A leader may need its timer, because the last election has lost some of its messages.
        for _ in 0..ELECTION_TICKS {
            self.deliver(MESSAGES_MAX);
            let machine = self.group.servers[&self.leader].machine;
            if self.awaited.is_none_or(|command| self.group.rules.has_applied(machine, command)) {
                break;
            }
            self.group.play(Event::Timeout(self.leader));
        }
        let committed: Vec<_> = self.group.rules.commands().skip(self.returned).collect();
        self.returned += committed.len();
        committed
    }

    fn elect(&mut self, kept: u64) {
        // A proposal causes one append for each of the two followers.
        self.deliver(usize::try_from(2 * kept).unwrap_or(MESSAGES_MAX));
        let old = self.leader;
        self.change_leader(|cluster| {
            cluster.isolate(&[old]);
            cluster.leader_of(&cluster.except(&[old]));
        });
    }

    fn restart(&mut self) {
        self.change_leader(|cluster| cluster.ids().into_iter().for_each(|id| cluster.crash(id)));
    }

    fn compact(&mut self) {
        for id in self.group.setup.nodes() {
            self.group.play(Event::Compact(id));
        }
    }
}
