//! A group of nodes in simulated time. It advances in steps of one millisecond, and checks every `Ready`.

use std::collections::BTreeMap;
use std::time::Duration;

use test_support::property::enforce;
use test_support::trace::{Kind, Recording, for_each_seed};
use util_core::Rng;

use crate::node::{Apply, Command, Config, ELECTION_TICKS, Node, NodeId, Role, Status};
use crate::verdict::{History, Machine};

/// The length of a tick in milliseconds.
pub(crate) const TICK: u64 = 10;

/// How many ticks a majority may take to elect a leader, and a follower to catch up.
const TICKS_MAX: u64 = 20 * ELECTION_TICKS as u64;

/// With more messages in flight, the nodes respond to each other without end.
const IN_FLIGHT_MAX: usize = 20_000;

/// Runs a test for each seed, on a new group of this size.
pub fn run<N: Node>(size: u64, test: impl Fn(&mut Cluster<N>)) {
    for_each_seed("node", |seed, recording| test(&mut Cluster::new(size, seed, recording)));
}

/// A machine, whether its node runs or not.
struct Server<N: Node> {
    node: Option<N>,
    disk: N::Disk,
    machine: Machine,
    /// The number of commands in the last snapshot that this machine has made.
    compacted: usize,
    /// Only servers on the same side of a partition reach each other.
    side: u64,
}

/// The nodes and the network between them.
pub struct Cluster<N: Node> {
    servers: BTreeMap<NodeId, Server<N>>,
    /// The sender, the receiver and the content of each message, by its time of arrival and its number.
    in_flight: BTreeMap<(u64, u64), (NodeId, NodeId, N::Message)>,
    /// The messages that wait for [`Cluster::release`], by their sender and their receiver.
    delayed: BTreeMap<(NodeId, NodeId), Vec<N::Message>>,
    now: u64,
    sent: u64,
    last_command: Command,
    history: History,
    recording: Option<Recording>,
    pub(crate) rng: Rng,
    /// The node that has just won an election, or has just been the first to apply a command.
    pub(crate) in_front: Option<NodeId>,
    /// Whether the network loses, duplicates and delays messages.
    pub is_unreliable: bool,
    /// After how many commands a state machine makes a snapshot.
    pub compacts_every: Option<usize>,
}

impl<N: Node> Cluster<N> {
    fn new(size: u64, seed: u64, recording: Option<Recording>) -> Self {
        let server = || Server {
            node: None,
            disk: N::Disk::default(),
            machine: Machine::default(),
            compacted: 0,
            side: 0,
        };
        let mut cluster = Cluster {
            servers: (1..=size).map(|id| (id, server())).collect(),
            in_flight: BTreeMap::new(),
            delayed: BTreeMap::new(),
            now: 0,
            sent: 0,
            last_command: 0,
            history: History::default(),
            recording,
            rng: Rng::new(seed),
            in_front: None,
            is_unreliable: false,
            compacts_every: None,
        };
        cluster.repair();
        cluster
    }

    /// Returns all nodes.
    pub fn ids(&self) -> Vec<NodeId> {
        self.servers.keys().copied().collect()
    }

    /// Returns all nodes except these.
    pub fn except(&self, ids: &[NodeId]) -> Vec<NodeId> {
        self.servers.keys().copied().filter(|id| !ids.contains(id)).collect()
    }

    /// Returns the status of a node, unless it is down.
    pub fn status(&self, id: NodeId) -> Option<Status> {
        self.servers[&id].node.as_ref().map(N::status)
    }

    /// Returns the number of messages that were sent.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns the size of a node's disk, as text.
    pub fn disk_size(&self, id: NodeId) -> usize {
        format!("{:?}", self.servers[&id].disk).len()
    }

    /// Returns whether a node has applied a command, perhaps as part of a snapshot.
    pub fn has_applied(&self, id: NodeId, command: Command) -> bool {
        let applied = &self.history.applied[..self.servers[&id].machine.count];
        applied.iter().rev().any(|(_, it, _)| *it == command)
    }

    fn server(&mut self, id: NodeId) -> &mut Server<N> {
        self.servers.get_mut(&id).expect("it is a member")
    }

    fn record(&mut self, kind: Kind, text: impl FnOnce() -> String) {
        if let Some(recording) = &mut self.recording {
            recording.text(kind, text());
        }
    }

    /// Lets these nodes reach only each other.
    pub fn isolate(&mut self, ids: &[NodeId]) {
        self.record(Kind::Fault, || format!("the nodes {ids:?} are cut off"));
        let side = self.rng.next_u64();
        for id in ids {
            self.server(*id).side = side;
        }
    }

    /// Ends all partitions and delays. The messages that are still delayed are lost.
    pub fn heal(&mut self) {
        self.delayed.clear();
        if self.servers.values().any(|server| server.side != 0) {
            self.record(Kind::Fault, || "the partitions end".to_owned());
            self.servers.values_mut().for_each(|server| server.side = 0);
        }
    }

    /// Delays the messages from one node to another, until [`Cluster::release`].
    pub fn delay(&mut self, from: NodeId, to: NodeId) {
        self.record(Kind::Fault, || format!("the messages from {from} to {to} are delayed"));
        self.delayed.insert((from, to), Vec::new());
    }

    /// Delivers the delayed messages in their order. They have passed before any later partition began.
    pub fn release(&mut self, from: NodeId, to: NodeId) {
        self.record(Kind::Fault, || format!("the delayed messages from {from} reach {to}"));
        for message in self.delayed.remove(&(from, to)).expect("they were delayed") {
            self.deliver(from, to, &message, false);
        }
    }

    /// Ends all partitions, makes the network reliable, and starts all nodes.
    pub fn repair(&mut self) {
        self.heal();
        self.is_unreliable = false;
        self.ids().into_iter().for_each(|id| self.start(id));
    }

    /// Stops a node. Only its disk survives.
    pub fn crash(&mut self, id: NodeId) {
        self.record(Kind::Fault, || format!("node {id} crashes"));
        let server = self.server(id);
        server.node = None;
        server.machine = Machine::default();
        if let Some(recording) = &mut self.recording {
            recording.stop_peers(id);
        }
    }

    /// Starts a node from its disk, unless it runs.
    pub fn start(&mut self, id: NodeId) {
        if self.servers[&id].node.is_none() {
            self.record(Kind::Note, || format!("node {id} starts"));
            let config = Config { id, voters: self.ids(), seed: self.rng.next_u64() };
            let server = self.server(id);
            server.node = Some(N::start(config, server.disk.clone()));
            self.call(id, &|_| {});
        }
    }

    /// Proposes a new command to a node, and returns it if the node has accepted it.
    pub fn propose(&mut self, id: NodeId) -> Option<Command> {
        self.last_command += 1;
        let command = self.last_command;
        self.record(Kind::Note, || format!("a client proposes command {command} to node {id}"));
        let is_accepted = self.server(id).node.as_mut()?.propose(command);
        self.history.proposed.extend(is_accepted.then_some(command));
        self.call(id, &|_| {});
        is_accepted.then_some(command)
    }

    /// Proposes several commands at the same instant, and returns those that the node has accepted.
    pub fn propose_many(&mut self, id: NodeId, count: u64) -> Vec<Command> {
        (0..count).filter_map(|_| self.propose(id)).collect()
    }

    /// Gives a node a tick.
    pub(crate) fn tick(&mut self, id: NodeId) {
        self.record(Kind::Work, || format!("node {id}: tick"));
        self.call(id, &N::tick);
    }

    /// Calls a node if it runs, and carries out its `Ready`.
    fn call(&mut self, id: NodeId, input: &dyn Fn(&mut N)) {
        let server = self.servers.get_mut(&id).expect("it is a member");
        let Some(node) = &mut server.node else { return };
        input(node);
        let ready = node.ready();
        let Status { role, term, .. } = node.status();
        if let Some(disk) = ready.save {
            server.disk = disk;
        }
        self.draw(id);
        enforce(self.history.check_term(id, term, !ready.messages.is_empty()));
        if role == Role::Leader && enforce(self.history.leaders.add(id, term)) {
            self.in_front = Some(id);
        }
        for (to, message) in ready.messages {
            assert!(
                to != id && self.servers.contains_key(&to),
                "A message goes to another member, but node {id} sends one to {to}."
            );
            self.send(id, to, &message);
        }
        for input in &ready.apply {
            self.record(Kind::Note, || format!("node {id} applies {input:?}"));
            let known = self.history.applied.len();
            self.server(id).machine =
                enforce(self.history.apply(id, self.servers[&id].machine, input));
            if self.history.applied.len() > known {
                self.in_front = Some(id);
            }
            if let Apply::Snapshot { .. } = input {
                self.server(id).compacted = self.servers[&id].machine.count;
            }
        }
        self.draw(id);
        let Server { machine, compacted, .. } = self.servers[&id];
        if self.compacts_every.is_some_and(|every| machine.count >= compacted + every) {
            self.record(Kind::Note, || {
                format!("node {id} compacts its log up to {}", machine.index)
            });
            self.server(id).compacted = machine.count;
            self.call(id, &|node| node.compact(machine.index, machine.state()));
        }
    }

    /// Records the state of a node, in the notation of the first track.
    fn draw(&mut self, id: NodeId) {
        let server = &self.servers[&id];
        let (Some(recording), Some(node)) = (&mut self.recording, &server.node) else { return };
        let Status { role, term, first_index, last_index, commit } = node.status();
        let role = format!("{role:?}").to_lowercase();
        let applied = server.machine.index;
        let status = format!(
            "{id} {role} t{term} log={first_index}..{last_index} commit={commit} applied={applied}"
        );
        recording.peer(1, id, status, last_index, |index| node.term_at(index));
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: &N::Message) {
        let copies = if self.is_unreliable && self.rng.chance(1, 20) { 2 } else { 1 };
        for _ in 0..copies {
            let is_slow = self.is_unreliable && self.rng.chance(1, 10);
            let delay = if is_slow { self.rng.range(1..40 * TICK) } else { self.rng.range(1..4) };
            self.sent += 1;
            self.in_flight.insert((self.now + delay, self.sent), (from, to, message.clone()));
        }
        assert!(
            self.in_flight.len() < IN_FLIGHT_MAX,
            "A group sends a few messages per tick and per command, but {IN_FLIGHT_MAX} are in flight."
        );
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: &N::Message, is_lost: bool) {
        if let Some(recording) = &mut self.recording {
            recording.message(1, (from, to), format!("{message:?}"), is_lost);
        }
        if !is_lost {
            self.call(to, &|node| node.step(from, message.clone()));
        }
    }

    /// Advances the time by one millisecond.
    pub(crate) fn advance(&mut self) {
        self.now += 1;
        if let Some(recording) = &mut self.recording {
            recording.set_time(Duration::from_millis(self.now));
        }
        test_support::watchdog::feed();
        while let Some(next) = self.in_flight.first_entry().filter(|next| next.key().0 <= self.now)
        {
            let (from, to, message) = next.remove();
            let receiver = &self.servers[&to];
            let is_unreachable =
                receiver.node.is_none() || receiver.side != self.servers[&from].side;
            let is_lost = is_unreachable || (self.is_unreliable && self.rng.chance(1, 10));
            match self.delayed.get_mut(&(from, to)) {
                Some(delayed) if !is_lost => delayed.push(message),
                Some(_) | None => self.deliver(from, to, &message, is_lost),
            }
        }
        // The nodes do not tick at the same instant.
        let id = self.now % TICK;
        if self.servers.contains_key(&id) {
            self.tick(id);
        }
    }

    /// Lets this number of ticks pass.
    pub fn run_for(&mut self, ticks: u64) {
        (0..ticks * TICK).for_each(|_| self.advance());
    }

    /// Lets time pass until `look` returns a value, at most for this number of ticks.
    pub fn wait<T>(&mut self, ticks: u64, look: impl Fn(&Self) -> Option<T>) -> Option<T> {
        (0..ticks * TICK).find_map(|_| {
            self.advance();
            look(self)
        })
    }

    /// Waits until one of these nodes leads, and the others follow in its term.
    #[track_caller]
    pub fn leader_of(&mut self, ids: &[NodeId]) -> NodeId {
        let look = |cluster: &Self| {
            let all: Vec<Status> =
                ids.iter().map(|id| cluster.status(*id)).collect::<Option<_>>()?;
            let leader = all.iter().position(|it| it.role == Role::Leader)?;
            let is_settled =
                |it: &Status| it.term == all[leader].term && it.role != Role::Candidate;
            all.iter().all(is_settled).then_some(ids[leader])
        };
        let Some(leader) = self.wait(TICKS_MAX, look) else {
            panic!(
                "A majority elects a leader, but after {TICKS_MAX} ticks the nodes {ids:?} do not follow one of them."
            )
        };
        leader
    }

    /// Proposes commands to the leader of these nodes, until all of them have applied one.
    #[track_caller]
    pub fn commit_on(&mut self, ids: &[NodeId]) -> Command {
        // A message from before a repair may still depose the leader.
        for _ in 0..3 {
            let leader = self.leader_of(ids);
            let Some(command) = self.propose(leader) else {
                panic!("A leader accepts a proposal, but node {leader} rejects one.")
            };
            let is_applied =
                |it: &Self| ids.iter().all(|id| it.has_applied(*id, command)).then_some(());
            if self.wait(TICKS_MAX, is_applied).is_some() {
                return command;
            }
        }
        let behind: Vec<_> =
            ids.iter().filter(|id| !self.has_applied(**id, self.last_command)).collect();
        panic!(
            "Connected nodes apply what their leader accepts, but after {TICKS_MAX} ticks the nodes {behind:?} have not applied command {}.",
            self.last_command
        );
    }
}
