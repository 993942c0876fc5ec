//! The nodes and the clients of a run. A group plays one event after the other, and checks the rules after each.

use std::collections::BTreeMap;

use test_support::property::enforce;
use test_support::trace::mix;

use crate::history::{Event, Setup, Stage};
use crate::linearizable::Linearizable;
use crate::network::{Address, Network};
use crate::node::{Apply, Command, Config, ELECTION_TICKS, Node, NodeId, Status};
use crate::served::Served;
use crate::service::{Action, Client, ClientId, LocalNode, Service};
use crate::trace::Trace;
use crate::verdict::{Machine, Rules};
use crate::view::View;

/// The number of ticks after which [`Event::Timeout`] gives up.
const TIMEOUT_TICKS_MAX: u32 = 4 * ELECTION_TICKS;

/// The first command. It differs from the first indexes and terms, so that a trace does not confuse them.
const FIRST_COMMAND: Command = 101;

pub(crate) enum Content<N: Node, S: Service> {
    Raft(N::Message),
    Request(S::Request),
    Response(S::Response),
}

impl<N: Node, S: Service> Content<N, S> {
    pub(crate) fn text(&self) -> String {
        match self {
            Content::Raft(message) => format!("{message:?}"),
            Content::Request(request) => format!("{request:?}"),
            Content::Response(response) => format!("{response:?}"),
        }
    }
}

/// A machine, whether its node runs or not.
pub(crate) struct Server<N: Node, S> {
    node: Option<N>,
    starts: u64,
    pub(crate) service: S,
    pub(crate) machine: Machine,
    /// The number of commands in the last snapshot that this machine has made or installed.
    compacted: usize,
    pub(crate) disk: N::Disk,
    /// The node after its last event. While it is down, this is its disk.
    pub(crate) memory: View,
    saved: View,
}

impl<N: Node, S: Service> Server<N, S> {
    fn new() -> Self {
        Server {
            node: None,
            starts: 0,
            service: S::default(),
            machine: Machine::default(),
            compacted: 0,
            disk: N::Disk::default(),
            memory: View::default(),
            saved: View::default(),
        }
    }

    /// Returns the status of the node, unless it is down.
    pub(crate) fn status(&self) -> Option<Status> {
        self.node.is_some().then_some(self.memory.status)
    }

    /// Returns the number of commands that are applied, and in no snapshot.
    pub(crate) fn uncompacted(&self) -> usize {
        self.machine.count - self.compacted
    }

    fn node(&mut self) -> &mut N {
        self.node.as_mut().expect("the node runs")
    }
}

/// A node, with the rules that must learn of its proposals.
struct Proposer<'a, N>(&'a mut N, &'a mut Rules);

impl<N: Node> LocalNode for Proposer<'_, N> {
    fn propose(&mut self, command: Command) -> bool {
        let is_accepted = self.0.propose(command);
        if is_accepted {
            self.1.accepted(command);
        }
        is_accepted
    }

    fn status(&self) -> Status {
        self.0.status()
    }
}

pub(crate) struct Group<N: Node, S: Service> {
    pub(crate) setup: Setup,
    /// The events that were played.
    pub(crate) events: Vec<Event>,
    /// The positions of those that have changed the status or the log of a node, or at which a client has acted.
    pub(crate) changes: Vec<usize>,
    pub(crate) servers: BTreeMap<NodeId, Server<N, S>>,
    clients: BTreeMap<ClientId, S::Client>,
    pub(crate) network: Network<Content<N, S>>,
    pub(crate) rules: Rules,
    pub(crate) operations: Linearizable,
    served: Served,
    next_command: Command,
    /// The command of the last proposal, if the node has accepted it.
    pub(crate) accepted: Option<Command>,
    /// Recording is slow, so only a run that is shown has a trace.
    pub(crate) trace: Option<Trace>,
}

impl<N: Node, S: Service> Group<N, S> {
    /// Creates a group that waits for [`Event::Begin`].
    pub(crate) fn new(setup: Setup, trace: Option<Trace>) -> Self {
        Group {
            setup,
            events: Vec::new(),
            changes: Vec::new(),
            servers: setup.nodes().map(|id| (id, Server::new())).collect(),
            clients: BTreeMap::new(),
            network: Network::new(),
            rules: Rules::default(),
            operations: Linearizable::new(),
            served: Served::default(),
            next_command: FIRST_COMMAND,
            accepted: None,
            trace,
        }
    }

    /// Plays an event, unless it is impossible now. Returns whether it has done so. A violation of a rule is a panic.
    pub(crate) fn play(&mut self, event: Event) -> bool {
        if !self.is_possible(event) {
            return false;
        }
        self.events.push(event);
        self.record_event(event);
        match event {
            Event::Begin => self.begin(),
            Event::Tick(id) => self.tick_once(id),
            Event::Timeout(id) => _ = (0..TIMEOUT_TICKS_MAX).any(|_| self.tick(id)),
            Event::Deliver(address) => self.deliver(address),
            Event::Propose(id) => self.propose(id),
            Event::Crash(id) => self.crash(id),
            Event::Start(id) => self.start(id),
            Event::Compact(id) => self.compact(id),
            Event::Invoke(id, operation) => {
                self.operations.begin(id, operation);
                self.served.begin(id, operation, self.events.len() - 1);
                let action = self.client(id).begin(operation);
                self.act(id, action);
            }
        }
        true
    }

    fn is_possible(&self, event: Event) -> bool {
        let runs = |id| self.servers.get(&id).is_none_or(|server| server.node.is_some());
        match event {
            Event::Begin => self.events.is_empty(),
            Event::Tick(id) | Event::Timeout(id) | Event::Propose(id) | Event::Crash(id) => {
                runs(id)
            }
            Event::Deliver(address) => runs(address.to) && self.network.get(address).is_some(),
            Event::Start(id) => !runs(id),
            Event::Compact(id) => self.servers[&id].uncompacted() > 0,
            Event::Invoke(id, _) => self.operations.pending(id).is_none(),
        }
    }

    fn server(&mut self, id: NodeId) -> &mut Server<N, S> {
        self.servers.get_mut(&id).expect("it is a member")
    }

    fn client(&mut self, id: ClientId) -> &mut S::Client {
        self.clients.get_mut(&id).expect("it is a client")
    }

    fn config(&self, id: NodeId) -> Config {
        let seed = mix(mix(self.setup.seed, id), self.servers[&id].starts);
        Config { id, voters: self.setup.nodes().collect(), seed }
    }

    fn begin(&mut self) {
        for id in self.setup.clients() {
            self.clients.insert(id, S::Client::new(id, self.setup.nodes().collect()));
        }
        self.setup.nodes().for_each(|id| self.start(id));
    }

    /// A tick with an effect becomes a timeout, which has the same effect after the ticks before it have been removed.
    fn tick_once(&mut self, id: u64) {
        let position = self.events.len() - 1;
        self.events[position] = Event::Timeout(id);
        if !self.tick(id) {
            self.events[position] = Event::Tick(id);
            self.record(Trace::retract_timeout);
        }
    }

    /// Returns whether the tick has had a visible effect.
    fn tick(&mut self, id: u64) -> bool {
        if let Some(client) = self.clients.get_mut(&id) {
            let action = client.tick();
            return self.act(id, action);
        }
        self.server(id).node().tick();
        self.handle_ready(id)
    }

    fn deliver(&mut self, address: Address) {
        let Address { from, to, .. } = address;
        let envelope = self.network.get_mut(address).expect("it was sent");
        envelope.is_delivered = true;
        match &envelope.content {
            Content::Raft(message) => {
                let message = message.clone();
                self.rules.delivered(from, to, envelope.term);
                self.server(to).node().step(from, message);
                self.handle_ready(to);
            }
            Content::Request(request) => {
                let request = request.clone();
                let Server { node, service, .. } =
                    self.servers.get_mut(&to).expect("it is a member");
                let mut node = Proposer(node.as_mut().expect("the node runs"), &mut self.rules);
                if let Some(response) = service.request(&mut node, from, request) {
                    self.respond(to, from, response);
                }
                self.handle_ready(to);
            }
            Content::Response(response) => {
                let response = response.clone();
                self.served.responded(to, address.cause);
                let action = self.client(to).step(from, response);
                self.act(to, action);
            }
        }
    }

    fn propose(&mut self, id: NodeId) {
        let command = self.next_command;
        self.next_command += 1;
        let node = self.servers.get_mut(&id).expect("it is a member").node();
        self.accepted = Proposer(node, &mut self.rules).propose(command).then_some(command);
        self.handle_ready(id);
    }

    fn crash(&mut self, id: NodeId) {
        let server = self.server(id);
        server.node = None;
        server.service = S::default();
        server.machine = Machine::default();
        server.compacted = 0;
        server.memory = server.saved.clone();
        self.record(|trace| trace.stop(id));
    }

    fn start(&mut self, id: NodeId) {
        let config = self.config(id);
        let server = self.server(id);
        server.starts += 1;
        server.memory = View::default();
        server.node = Some(N::start(config, server.disk.clone()));
        self.handle_ready(id);
        self.observe(id);
    }

    fn compact(&mut self, id: NodeId) {
        let server = self.server(id);
        let Machine { count, index } = server.machine;
        let state = [server.machine.header(), server.service.snapshot()].concat();
        server.compacted = count;
        server.node().compact(index, state);
        self.handle_ready(id);
    }

    /// Carries out what a client wants, and returns whether that is anything.
    fn act(&mut self, id: ClientId, action: Action<S::Request>) -> bool {
        match action {
            Action::Wait => return false,
            Action::Send(to, request) => {
                assert!(
                    self.servers.contains_key(&to),
                    "A request goes to a node, but client {id} sends one to {to}."
                );
                self.send((id, to), 0, Content::Request(request));
            }
            Action::Return(value) => {
                self.record(|trace| trace.effect(id, format!("returns {value}")));
                // A wrong result comes first, because it tells the student more.
                enforce(self.operations.end(id, value));
                enforce(self.served.end(id));
            }
        }
        self.changes.push(self.events.len() - 1);
        true
    }

    fn respond(&mut self, id: NodeId, to: ClientId, response: S::Response) {
        assert!(
            self.clients.contains_key(&to),
            "A response goes to a client, but node {id} sends one to {to}."
        );
        self.send((id, to), 0, Content::Response(response));
    }

    fn send(&mut self, link: (u64, u64), term: u64, content: Content<N, S>) {
        self.network.send(link, self.events.len() - 1, term, content);
    }

    /// Carries out the `Ready` of a node, and returns whether the last call has had a visible effect.
    fn handle_ready(&mut self, id: NodeId) -> bool {
        let server = self.server(id);
        let ready = server.node().ready();
        let status = server.node().status();
        let sends = !ready.messages.is_empty();
        let has_effect = sends || !ready.apply.is_empty() || status != server.memory.status;
        let is_saved = ready.save.is_some();
        if let Some(disk) = ready.save {
            self.save(id, disk);
        }
        for (to, message) in ready.messages {
            assert!(
                to != id && self.servers.contains_key(&to),
                "A message goes to another member, but node {id} sends one to {to}."
            );
            self.send((id, to), status.term, Content::Raft(message));
        }
        // A rule may fail before `observe`, and the page must show the node as it is then.
        self.draw(id);
        enforce(self.rules.check_term(id, status.term, sends));
        for input in &ready.apply {
            self.apply(id, input);
            if let (Apply::Snapshot { index, .. }, true) = (input, sends) {
                enforce(self.rules.check_install(id, *index, &self.servers[&id].saved));
            }
        }
        if has_effect || is_saved {
            self.observe(id);
        }
        has_effect
    }

    /// Keeps a disk, and starts a copy of the node from it to learn what it holds.
    fn save(&mut self, id: NodeId, disk: N::Disk) {
        if self.setup.stage >= Stage::Persistence {
            let mut copy = N::start(self.config(id), disk.clone());
            let snapshot = copy.ready().apply.into_iter().find_map(|input| match input {
                Apply::Snapshot { index, .. } => Some(index),
                Apply::Command { .. } => None,
            });
            let saved = View::of(&copy, snapshot.unwrap_or_default());
            self.record(|trace| trace.save(id, &saved, format!("{disk:?}")));
            self.server(id).saved = saved;
        }
        self.server(id).disk = disk;
    }

    fn apply(&mut self, id: NodeId, input: &Apply) {
        self.record(|trace| trace.apply(id, input));
        let known_commands = self.rules.applied_count();
        let machine = enforce(self.rules.apply(id, self.servers[&id].machine, input));
        if machine.count > known_commands {
            self.served.applied_new_command();
        }
        let server = self.server(id);
        server.machine = machine;
        match input {
            Apply::Command { command, .. } => {
                if let Some((client, response)) = server.service.apply(*command) {
                    self.respond(id, client, response);
                }
            }
            Apply::Snapshot { state, .. } => {
                server.compacted = machine.count;
                server.service.restore(&state[machine.header().len()..]);
            }
        }
    }

    /// Checks the state of a node, and the logs and disks of all.
    fn observe(&mut self, id: NodeId) {
        self.draw(id);
        let server = self.servers.get_mut(&id).expect("it is a member");
        let applied = server.machine.index;
        let view = View::of(server.node(), applied);
        if view != server.memory {
            enforce(self.rules.check_node(id, &server.memory, &view, self.setup.size));
            server.memory = view;
            self.changes.push(self.events.len() - 1);
            let logs: Vec<_> = self.servers.values().map(|server| &server.memory).collect();
            enforce(self.rules.check_logs(&logs));
        }
        if self.setup.stage >= Stage::Persistence {
            let disks: Vec<_> = self.servers.values().map(|server| &server.saved).collect();
            enforce(self.rules.check_disks(&disks));
        }
    }

    pub(crate) fn record(&mut self, record: impl FnOnce(&mut Trace)) {
        if let Some(trace) = &mut self.trace {
            record(trace);
        }
    }

    fn record_event(&mut self, event: Event) {
        let Some(trace) = &mut self.trace else { return };
        let envelope =
            if let Event::Deliver(address) = event { self.network.get(address) } else { None };
        let detail = envelope.map_or_else(|| self.next_command.to_string(), |it| it.content.text());
        let is_duplicate = envelope.is_some_and(|it| it.is_delivered);
        trace.begin(self.events.len() - 1, event, &detail, is_duplicate);
    }

    fn draw(&mut self, id: NodeId) {
        let Some(trace) = &mut self.trace else { return };
        let Server { node: Some(node), machine, .. } = &self.servers[&id] else { return };
        trace.draw(id, View::of(node, machine.index));
    }
}
