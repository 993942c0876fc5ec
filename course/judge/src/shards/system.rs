//! The groups, the controllers, the clients and the registry of a run. A system plays one event after the other, and checks
//! the rules after each.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use test_support::property::enforce;
use test_support::trace::mix;

use super::cluster::Cluster;
use super::event::{CLIENTS, CONTROLLERS, Event, Keys, Setup};
use super::group::Group;
use super::io::{Content, Input, Io, REGISTRY, Return, Tag};
use super::log::{Log, Model, Raft};
use super::members::{Holdings, Members};
use super::serializable::Serializable;
use super::service::{Client as _, Controller as _, GroupId, Id, Service, Transaction};
use super::trace::name;
use crate::linearizable::{Linearizable, key_of};
use crate::network::{Address, Network};
use crate::node::Node;
use crate::service::Key;
use crate::simulation::Simulation;
use crate::trace::{Trace, shortened};

/// The number of ticks after which [`Event::Timeout`] gives up.
const TIMEOUT_TICKS_MAX: u32 = 100;

/// A store for one value, like etcd. It never fails.
pub(super) struct Registry<S: Service> {
    pub(super) version: u64,
    pub(super) metadata: S::Metadata,
    last_timestamp: u64,
}

pub(super) struct System<S: Service, N> {
    pub(super) setup: Setup,
    pub(super) events: Vec<Event>,
    /// The positions of the events in which a group has committed, or a client or a controller has reacted to a message.
    changes: Vec<usize>,
    pub(super) groups: BTreeMap<GroupId, Group<S>>,
    controllers: BTreeMap<Id, S::Controller>,
    clients: BTreeMap<Id, S::Client>,
    /// The controllers and clients that have crashed.
    pub(super) dead: BTreeSet<Id>,
    pub(super) registry: Registry<S>,
    last_tag: Tag,
    pub(super) network: Network<Content<S>>,
    pub(super) members: Members,
    pub(super) operations: Linearizable,
    pub(super) transactions: Serializable,
    /// The keys that some client has named.
    pub(super) keys: BTreeSet<Key>,
    pub(super) trace: Option<Trace>,
    raft: PhantomData<N>,
}

impl<S: Service, N: Node + 'static> Simulation for System<S, N> {
    type Setup = Setup;
    type Event = Event;
    type Content = Content<S>;

    const MEMBER: &'static str = "group";

    // Most events here are ticks that do nothing.
    const PLAYED_MAX: usize = 2_000_000;

    fn new(setup: Setup, trace: Option<Trace>) -> Self {
        System {
            setup,
            events: Vec::new(),
            changes: Vec::new(),
            groups: BTreeMap::new(),
            controllers: BTreeMap::new(),
            clients: BTreeMap::new(),
            dead: BTreeSet::new(),
            registry: Registry { version: 0, metadata: setup.layout.into(), last_timestamp: 0 },
            last_tag: 0,
            network: Network::new(),
            members: Members::new(setup),
            operations: Linearizable::default(),
            transactions: Serializable::default(),
            keys: BTreeSet::new(),
            trace,
            raft: PhantomData,
        }
    }

    fn play(&mut self, event: Event) -> bool {
        if !self.is_possible(event) {
            return false;
        }
        self.events.push(event);
        self.record_event(event);
        match event {
            Event::Begin => self.begin(),
            Event::Tick(id) => self.tick_once(id),
            Event::Timeout(id) => _ = (0..TIMEOUT_TICKS_MAX).any(|_| self.step(id, Input::Tick)),
            Event::Deliver(address) => self.deliver(address),
            Event::Invoke(id, operation) => {
                self.keys.insert(key_of(operation));
                self.operations.begin(id, operation);
                self.call(id, |system, io| system.client(id).begin(io, operation));
            }
            Event::Transact(id, keys) => {
                let transaction = self.next_transaction(keys);
                self.keys.extend(&transaction.keys);
                self.transactions.begin(id, transaction.clone(), self.events.len());
                self.call(id, |system, io| system.client(id).transact(io, transaction));
            }
            Event::Change(id, change) => {
                self.members.begin(id, change);
                self.call(id, |system, io| system.controller(id).begin(io, change));
            }
            Event::Start(id) => self.start(id),
            Event::Crash(id) => self.crash(id),
            Event::Stall(id) => self.group(id).is_stalled = true,
            Event::Commit(id) => {
                self.group(id).is_stalled = false;
                self.commit(id);
            }
            Event::Elect(id, kept) => {
                self.group(id).elect(kept);
                self.commit(id);
            }
            Event::Compact(id) => {
                enforce(self.group(id).compact());
                enforce(self.members.check(&self.holdings()));
            }
        }
        self.draw();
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

    fn network(&self) -> &Network<Content<S>> {
        &self.network
    }

    fn trace(&mut self) -> Option<&mut Trace> {
        self.trace.as_mut()
    }

    fn describe(&self) -> Vec<String> {
        let Registry { version, metadata, .. } = &self.registry;
        let groups = self.groups.iter().map(|(id, group)| {
            let state = if group.is_up { "" } else { ", and is switched off" };
            format!("Group {id} serves the shards {:?}{state}.", group.shards)
        });
        let registry = format!("The registry has version {version}: {metadata:?}");
        groups.chain([shortened(&registry)]).collect()
    }
}

impl<S: Service, N: Node + 'static> System<S, N> {
    fn is_possible(&self, event: Event) -> bool {
        let is_idle = |id| !self.dead.contains(&id) && !self.is_pending(id);
        match event {
            Event::Begin => self.events.is_empty(),
            Event::Tick(id) | Event::Timeout(id) | Event::Crash(id) | Event::Elect(id, _) => {
                self.runs(id)
            }
            Event::Deliver(address) => {
                (address.to == REGISTRY || self.runs(address.to))
                    && self.network.get(address).is_some()
            }
            Event::Invoke(id, _) => is_idle(id),
            Event::Transact(id, _) => {
                is_idle(id) && self.transactions.count() + 1 < Transaction::BASE
            }
            Event::Change(id, change) => is_idle(id) && self.members.allows(change),
            Event::Start(id) => !self.runs(id) && !self.dead.contains(&id),
            Event::Stall(id) => !self.groups[&id].is_stalled,
            Event::Commit(id) => self.groups[&id].is_stalled,
            Event::Compact(id) => self.runs(id) && self.groups[&id].can_compact(),
        }
    }

    /// Returns whether a group, a controller or a client gets ticks and messages.
    pub(super) fn runs(&self, id: Id) -> bool {
        self.groups.get(&id).is_some_and(|group| group.is_up)
            || self.controllers.contains_key(&id)
            || self.clients.contains_key(&id)
    }

    pub(super) fn running(&self) -> Vec<Id> {
        let groups = self.groups.iter().filter(|(_, group)| group.is_up).map(|(id, _)| id);
        groups.chain(self.controllers.keys()).chain(self.clients.keys()).copied().collect()
    }

    /// Returns whether a living controller or client has begun something that has not returned.
    pub(super) fn is_pending(&self, id: Id) -> bool {
        self.runs(id)
            && (self.members.pending(id).is_some()
                || self.operations.pending(id).is_some()
                || self.transactions.pending(id).is_some())
    }

    pub(super) fn holdings(&self) -> Holdings<'_> {
        holdings_of(&self.groups)
    }

    pub(super) fn next_transaction(&self, keys: Keys) -> Transaction {
        Transaction { id: self.transactions.count() + 1, keys: keys.all(), writes: keys.written() }
    }

    fn group(&mut self, id: GroupId) -> &mut Group<S> {
        self.groups.get_mut(&id).expect("it is a group")
    }

    fn controller(&mut self, id: Id) -> &mut S::Controller {
        self.controllers.entry(id).or_insert_with(|| S::Controller::new(id))
    }

    fn client(&mut self, id: Id) -> &mut S::Client {
        self.clients.entry(id).or_insert_with(|| S::Client::new(id, self.setup.layout))
    }

    fn begin(&mut self) {
        for id in self.setup.groups() {
            let log: Box<dyn Log> = if self.setup.uses_raft {
                Box::new(Raft::<N>::new(mix(self.setup.seed, id)))
            } else {
                Box::new(Model::default())
            };
            self.groups.insert(id, Group::new(id, self.setup.layout, log));
            self.draw_state(id);
        }
        self.draw_state(REGISTRY);
        enforce(self.members.check(&self.holdings()));
    }

    fn start(&mut self, id: Id) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.is_up = true;
            self.commit(id);
        } else {
            self.controller(id);
        }
    }

    fn crash(&mut self, id: Id) {
        if let Some(group) = self.groups.get_mut(&id) {
            return group.crash();
        }
        self.controllers.remove(&id);
        self.clients.remove(&id);
        self.dead.insert(id);
        self.members.abandon(id);
    }

    /// A tick with an effect becomes a timeout, which has the same effect after the ticks before it have been removed.
    fn tick_once(&mut self, id: Id) {
        let position = self.events.len() - 1;
        self.events[position] = Event::Timeout(id);
        if !self.step(id, Input::Tick) {
            self.events[position] = Event::Tick(id);
            self.record(Trace::retract_timeout);
        }
    }

    fn deliver(&mut self, address: Address) {
        let Address { from, to, .. } = address;
        let envelope = self.network.get_mut(address).expect("it was sent");
        envelope.is_delivered = true;
        let input = match envelope.content {
            Content::Message(ref message) => Input::Message { from, message: message.clone() },
            Content::Metadata { tag, version, ref metadata } => {
                Input::Metadata { tag, version, metadata: metadata.clone() }
            }
            Content::Timestamp { tag, timestamp } => Input::Timestamp { tag, timestamp },
            Content::ReadMetadata(tag) => return self.send_metadata(from, tag),
            Content::WriteMetadata { tag, version, ref metadata } => {
                if version == self.registry.version {
                    self.registry.metadata = metadata.clone();
                    self.registry.version += 1;
                    self.changes.push(self.events.len() - 1);
                    self.record_effect(|| format!("has version {}", version + 1));
                    self.draw_state(REGISTRY);
                }
                return self.send_metadata(from, tag);
            }
            Content::RequestTimestamp(tag) => {
                self.registry.last_timestamp += 1;
                let timestamp = self.registry.last_timestamp;
                return self.send(REGISTRY, from, Content::Timestamp { tag, timestamp });
            }
        };
        if self.step(to, input) && !self.groups.contains_key(&to) {
            self.changes.push(self.events.len() - 1);
        }
    }

    fn send_metadata(&mut self, to: Id, tag: Tag) {
        let version = self.registry.version;
        let metadata = self.registry.metadata.clone();
        self.send(REGISTRY, to, Content::Metadata { tag, version, metadata });
    }

    fn send(&mut self, from: Id, to: Id, content: Content<S>) {
        self.network.send((from, to), self.events.len() - 1, 0, content);
    }

    /// Gives an input to a group, a controller or a client, and returns whether it has had a visible effect.
    fn step(&mut self, id: Id, input: Input<S>) -> bool {
        if CONTROLLERS.contains(&id) {
            return self.call(id, |system, io| system.controller(id).step(io, input));
        }
        if CLIENTS.contains(&id) {
            return self.call(id, |system, io| system.client(id).step(io, input));
        }
        let mut proposes = false;
        let has_effect = self.call(id, |system, io| {
            system.group(id).step(io, input);
            proposes = !io.proposals.is_empty();
        });
        if proposes {
            self.commit(id);
        }
        has_effect
    }

    /// Lets a group commit and apply what it has proposed, if it can.
    fn commit(&mut self, id: GroupId) {
        if !self.runs(id) || self.groups[&id].is_stalled {
            return;
        }
        let shards_before = self.groups[&id].shards.clone();
        self.call(id, |system, io| {
            let group = system.groups.get_mut(&id).expect("it is a group");
            let commands = enforce(group.commit(io));
            if let Some(trace) = &mut system.trace {
                super::trace::record_commit(trace, id, commands);
            }
            // Otherwise a service that proposes in each `apply` would never let this event end.
            group.is_stalled = !io.proposals.is_empty();
        });
        self.changes.push(self.events.len() - 1);
        self.draw_state(id);
        let shards = self.groups[&id].shards.clone();
        if shards != shards_before {
            self.record_effect(|| format!("serves {shards:?}"));
            self.draw();
            enforce(self.members.check(&self.holdings()));
        }
    }

    /// Makes a call, and carries out its effects. Returns whether there are any.
    fn call(&mut self, id: Id, call: impl FnOnce(&mut Self, &mut Io<S>)) -> bool {
        let mut io = Io::new(self.last_tag);
        call(self, &mut io);
        let Io { messages, proposals, returns, last_tag } = io;
        self.last_tag = last_tag;
        let has_effect = !(messages.is_empty() && proposals.is_empty() && returns.is_empty());
        for (to, content) in messages {
            self.check_message(id, to, &content);
            self.send(id, to, content);
        }
        for command in proposals {
            let group = self.groups.get_mut(&id);
            let group = group
                .unwrap_or_else(|| panic!("Only a service proposes, but so does {}.", name(id)));
            group.propose(command);
        }
        for result in returns {
            self.finish(id, &result);
        }
        has_effect
    }

    fn check_message(&self, from: Id, to: Id, content: &Content<S>) {
        let exists =
            self.groups.contains_key(&to) || CONTROLLERS.contains(&to) || CLIENTS.contains(&to);
        assert!(
            exists || !matches!(content, Content::Message(_)),
            "A message goes to a group, a controller or a client, but {} sends one to {to}.",
            name(from)
        );
        assert!(
            CONTROLLERS.contains(&from) || !matches!(content, Content::WriteMetadata { .. }),
            "Only a controller writes the metadata, but so does {}.",
            name(from)
        );
    }

    fn finish(&mut self, id: Id, result: &Return) {
        match *result {
            Return::Value(value) if self.operations.pending(id).is_some() => {
                self.record_return(id, || format!("returns {value}"));
                enforce(self.operations.end(id, value));
            }
            Return::Reads(ref values) if let Some(transaction) = self.transactions.pending(id) => {
                let number = transaction.id;
                self.record_return(id, || format!("returns {values:?} from T{number}"));
                enforce(self.transactions.end(id, values, self.events.len()));
            }
            Return::Change if self.members.pending(id).is_some() => {
                self.record_return(id, || "returns".to_owned());
                enforce(self.members.end(id, &holdings_of(&self.groups)));
            }
            Return::Value(_) | Return::Reads(_) | Return::Change => {
                panic!(
                    "Each call returns once, but {} returns {result:?}, and has nothing of that kind in progress.",
                    name(id)
                );
            }
        }
    }
}

fn holdings_of<S: Service>(groups: &BTreeMap<GroupId, Group<S>>) -> Holdings<'_> {
    groups.iter().map(|(id, group)| (*id, &group.shards[..])).collect()
}
