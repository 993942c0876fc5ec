//! The nodes and the clients of a run. A group plays one event after the other, and checks the rules after each.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use test_support::property::enforce;
use test_support::trace::mix;

use crate::clock::RATES;
use crate::cluster::Cluster;
use crate::history::{Event, Setup, Stage};
use crate::linearizable::Linearizable;
use crate::network::{Address, Network};
use crate::node::{Apply, Command, Config, ELECTION_TICKS, Node, NodeId, Read, ReadId, Status};
use crate::reads::Reads;
use crate::served::Served;
use crate::server::Server;
use crate::service::{Action, Client, ClientId, LocalNode, Service};
use crate::simulation::{AnySetup as _, Simulation};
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

/// A node, with the checks that must learn of its proposals and its reads.
struct Local<'a, N> {
    id: NodeId,
    node: &'a mut N,
    rules: &'a mut Rules,
    reads: &'a mut Reads,
}

impl<N: Node> LocalNode for Local<'_, N> {
    fn propose(&mut self, command: Command) -> bool {
        let is_accepted = self.node.propose(command);
        if is_accepted {
            self.rules.accepted(command);
        }
        is_accepted
    }

    fn status(&self) -> Status {
        self.node.status()
    }

    fn read(&mut self) -> Option<ReadId> {
        self.reads.begin(self.id, self.rules.newest(), |read| self.node.read(read))
    }
}

pub(crate) struct Group<N: Node, S: Service> {
    pub(crate) setup: Setup,
    /// The events that were played.
    pub(crate) events: Vec<Event>,
    /// The positions of those that have changed the status or the log of a node, or at which a client has acted.
    pub(crate) changes: Vec<usize>,
    /// The true time in milliseconds, if the nodes have clocks.
    pub(crate) now: u64,
    pub(crate) servers: BTreeMap<NodeId, Server<N, S>>,
    clients: BTreeMap<ClientId, S::Client>,
    pub(crate) network: Network<Content<N, S>>,
    pub(crate) rules: Rules,
    pub(crate) reads: Reads,
    pub(crate) operations: Linearizable,
    served: Served,
    next_command: Command,
    /// The command of the last proposal or the id of the last read, if the node has accepted it.
    pub(crate) accepted: Option<u64>,
    pub(crate) trace: Option<Trace>,
}

impl<N: Node, S: Service> Simulation for Group<N, S> {
    type Setup = Setup;
    type Event = Event;
    type Content = Content<N, S>;

    const MEMBER: &'static str = "node";
    const PLAYED_MAX: usize = 800_000;

    fn new(setup: Setup, trace: Option<Trace>) -> Self {
        Group {
            setup,
            events: Vec::new(),
            changes: Vec::new(),
            now: 0,
            servers: setup.nodes().map(|id| (id, Server::new())).collect(),
            clients: BTreeMap::new(),
            network: Network::new(),
            rules: Rules::default(),
            reads: Reads::default(),
            operations: Linearizable::default(),
            served: Served::default(),
            next_command: FIRST_COMMAND,
            accepted: None,
            trace,
        }
    }

    fn play(&mut self, event: Event) -> bool {
        if !self.is_possible(event) {
            return false;
        }
        if let Event::Time(_) = event {
            // Of two steps in time, the second does the work of both.
            self.events.pop_if(|last| matches!(last, Event::Time(_)));
        }
        self.events.push(event);
        self.record_event(event);
        match event {
            Event::Begin => self.begin(),
            Event::Tick(id) => self.tick_once(id),
            Event::Timeout(id) => self.time_out(id),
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
            Event::Read(id) => {
                self.accepted = self.call(id).0.read();
                self.handle_ready(id);
            }
            Event::Time(millis) => self.advance(millis - self.now),
            Event::Drift(id, rate) => self.server(id).timer.rate = rate,
            Event::Busy(id) => self.server(id).is_busy = true,
            Event::Ready(id) => {
                self.server(id).is_busy = false;
                self.handle_ready(id);
            }
            Event::Lag(id) => self.server(id).backlog = Some(VecDeque::new()),
            Event::Apply(id) => self.catch_up(id),
        }
        true
    }

    fn recover(&mut self) {
        Cluster::new(self).recover();
    }

    fn events(&self) -> &[Event] {
        &self.events
    }

    fn changes(&self) -> &[usize] {
        &self.changes
    }

    fn network(&self) -> &Network<Content<N, S>> {
        &self.network
    }

    fn trace(&mut self) -> Option<&mut Trace> {
        self.trace.as_mut()
    }

    fn describe(&self) -> Vec<String> {
        let state = |(id, Server { memory, .. }): (_, &Server<N, S>)| {
            format!("Node {id} is now: {}, log {}", memory.role(), memory.log())
        };
        self.servers.iter().map(state).collect()
    }
}

impl<N: Node, S: Service> Group<N, S> {
    fn is_possible(&self, event: Event) -> bool {
        let runs = |id| self.servers.get(&id).is_none_or(|server| server.node.is_some());
        match event {
            Event::Begin => self.events.is_empty(),
            Event::Tick(id)
            | Event::Timeout(id)
            | Event::Propose(id)
            | Event::Read(id)
            | Event::Crash(id) => runs(id),
            Event::Deliver(address) => runs(address.to) && self.network.get(address).is_some(),
            Event::Start(id) => !runs(id),
            Event::Compact(id) => {
                let server = &self.servers[&id];
                server.uncompacted() > 0 && server.is_settled()
            }
            Event::Invoke(id, _) => self.operations.pending(id).is_none(),
            Event::Time(millis) => self.setup.has_clocks() && millis > self.now,
            Event::Drift(id, rate) => RATES.contains(&rate) && rate != self.servers[&id].timer.rate,
            Event::Busy(id) => runs(id) && !self.servers[&id].is_busy,
            Event::Ready(id) => self.servers[&id].is_busy,
            Event::Lag(id) => runs(id) && self.servers[&id].backlog.is_none(),
            Event::Apply(id) => self.servers[&id].backlog.is_some(),
        }
    }

    fn server(&mut self, id: NodeId) -> &mut Server<N, S> {
        self.servers.get_mut(&id).expect("it is a member")
    }

    /// Returns a node and its service, for a call other than a tick.
    fn call(&mut self, id: NodeId) -> (Local<'_, N>, &mut S) {
        let Server { node, service, timer, .. } =
            self.servers.get_mut(&id).expect("it is a member");
        timer.drop_missed_ticks();
        let node = node.as_mut().expect("the node runs");
        (Local { id, node, rules: &mut self.rules, reads: &mut self.reads }, service)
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

    /// Lets the true time pass, if the nodes have clocks.
    fn advance(&mut self, millis: u64) {
        if self.setup.has_clocks() {
            self.now += millis;
            self.servers.values_mut().for_each(|server| server.timer.advance(millis));
            self.record_time();
        }
    }

    fn time_out(&mut self, id: u64) {
        // The effect of a tick shows only in a `Ready`.
        if let Some(server) = self.servers.get_mut(&id) {
            server.is_busy = false;
        }
        _ = (0..TIMEOUT_TICKS_MAX).any(|_| self.tick(id));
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
        // The tick waits until it is due, so no list of events can make it early.
        self.advance(self.servers[&id].timer.millis_until_tick());
        let server = self.server(id);
        server.timer.count_tick();
        server.node().tick();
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
                self.call(to).0.node.step(from, message);
                self.handle_ready(to);
            }
            Content::Request(request) => {
                let request = request.clone();
                let (mut node, service) = self.call(to);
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
        self.accepted = self.call(id).0.propose(command).then_some(command);
        self.handle_ready(id);
    }

    fn crash(&mut self, id: NodeId) {
        self.server(id).crash();
        self.record(|trace| trace.stop(id));
    }

    fn start(&mut self, id: NodeId) {
        let config = self.config(id);
        let has_clocks = self.setup.has_clocks();
        let server = self.server(id);
        server.starts += 1;
        server.memory = View::default();
        let disk = server.disk.clone();
        server.node = Some(if has_clocks {
            // A node can learn nothing from the origin, not even that it has just started.
            let origin = Duration::from_secs(1 + config.seed % 99);
            N::start_with_clock(config, disk, server.timer.restart(origin))
        } else {
            N::start(config, disk)
        });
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
        if server.is_busy {
            return false;
        }
        let ready = server.node().ready();
        let confirmed = server.node().confirmed_reads();
        let status = server.node().status();
        let sends = !ready.messages.is_empty();
        let hands_out = !ready.apply.is_empty() || !confirmed.is_empty();
        let has_effect = sends || hands_out || status != server.memory.status;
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
        for read in &confirmed {
            self.confirm(id, *read);
        }
        self.serve_reads(id, confirmed);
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
        let server = self.server(id);
        server.disk = disk;
        server.saves += 1;
    }

    fn apply(&mut self, id: NodeId, input: &Apply) {
        self.record(|trace| trace.apply(id, input));
        let known_commands = self.rules.applied_count();
        let machine = enforce(self.rules.apply(id, self.servers[&id].machine, input));
        if machine.count > known_commands {
            self.served.applied_new_command();
        }
        let has_reads = self.setup.stage >= Stage::Reads;
        let server = self.server(id);
        server.machine = machine;
        match *input {
            Apply::Command { index, .. } => assert!(
                !has_reads || index > server.applied,
                "A Ready has all commands up to the commit index, but node {id} hands out entry {index} after it has reported {}.",
                server.applied
            ),
            Apply::Snapshot { .. } => server.compacted = machine.count,
        }
        match &mut server.backlog {
            Some(backlog) => backlog.push_back(input.clone()),
            None => self.execute(id, input.clone()),
        }
    }

    fn execute(&mut self, id: NodeId, input: Apply) {
        if let Some((client, response)) = self.server(id).execute(input) {
            self.respond(id, client, response);
        }
    }

    /// Gives the next input to a service that lags.
    fn catch_up(&mut self, id: NodeId) {
        let server = self.server(id);
        let next = server.backlog.as_mut().and_then(VecDeque::pop_front);
        server.backlog.take_if(|backlog| backlog.is_empty());
        if let Some(input) = next {
            self.record(|trace| trace.effect(id, format!("reaches index {}", input.index())));
            self.execute(id, input);
            self.serve_reads(id, Vec::new());
        }
    }

    fn confirm(&mut self, id: NodeId, read: Read) {
        let Read { id: number, index } = read;
        self.record(|trace| trace.effect(id, format!("confirms read {number} with index {index}")));
        enforce(self.reads.confirm(id, read));
        self.changes.push(self.events.len() - 1);
    }

    fn serve_reads(&mut self, id: NodeId, confirmed: Vec<Read>) {
        let server = self.server(id);
        server.skip_empty_entries(server.memory.status.commit);
        let applied = server.applied;
        if confirmed.iter().any(|read| read.index > applied) {
            self.record(|trace| trace.effect(id, format!("has a service at index {applied}")));
        }
        for (client, response) in self.server(id).service.serve_reads(confirmed, applied) {
            self.respond(id, client, response);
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

    fn record_event(&mut self, event: Event) {
        let Some(trace) = &mut self.trace else { return };
        let envelope =
            if let Event::Deliver(address) = event { self.network.get(address) } else { None };
        let number =
            if let Event::Read(_) = event { self.reads.next_id() } else { self.next_command };
        let detail = envelope.map_or_else(|| number.to_string(), |it| it.content.text());
        let is_duplicate = envelope.is_some_and(|it| it.is_delivered);
        trace.begin(self.events.len() - 1, event, &detail, is_duplicate);
        self.record_time();
    }

    fn record_time(&mut self) {
        if let Some(trace) = self.trace.as_mut().filter(|_| self.setup.has_clocks()) {
            trace.set_time(self.events.len() - 1, self.now);
        }
    }

    fn draw(&mut self, id: NodeId) {
        let Some(trace) = &mut self.trace else { return };
        let Server { node: Some(node), machine, .. } = &self.servers[&id] else { return };
        trace.draw(id, View::of(node, machine.index));
    }
}
