//! Chooses the events of a run in simulated time. The time advances in *hops*, and each message takes one of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use test_support::trace::{Kind, mix};
use util_core::Rng;

use super::event::{CLIENTS, CONTROLLERS, Event, Keys, Setup};
use super::members::holders;
use super::service::{Change, GroupId, Id, Service, Shard};
use super::system::System;
use super::trace::name;
use crate::clock::TICK;
use crate::network::Address;
use crate::node::Node;
use crate::service::{Key, Operation};
use crate::simulation::Simulation as _;

const HOPS_PER_TICK: u32 = 5;

/// Within so many ticks after the last fault, everything that must finish has to.
const TICKS_MAX: u64 = 600;

/// With more messages on their way at once, they multiply without end.
const IN_FLIGHT_MAX: usize = 5000;

/// The number of old messages that [`Cluster::redeliver`] chooses.
const REDELIVERIES_MAX: usize = 400;

/// What the network does to one group, controller or client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trouble {
    /// Its messages are lost in both directions.
    CutOff,
    /// The messages to it are lost.
    Deaf,
    /// Its messages wait in both directions.
    Slow,
}

/// The groups, the controllers, the clients, and the network between them.
pub struct Cluster<'a, S: Service, N: Node + 'static> {
    system: &'a mut System<S, N>,
    rng: Rng,
    /// The number of hops so far.
    hops: u32,
    /// The messages that arrive in this hop.
    arriving: VecDeque<Address>,
    /// The number of messages that have been on their way. The others arrive in the next hop.
    collected: usize,
    troubles: BTreeMap<Id, Trouble>,
    /// The messages that wait for [`Cluster::heal`].
    waiting: Vec<Address>,
    /// The groups that have no majority.
    stalled: BTreeSet<GroupId>,
}

impl<'a, S: Service, N: Node + 'static> Cluster<'a, S, N> {
    /// Takes over a system. The messages that it has sent so far are lost.
    pub(super) fn new(system: &'a mut System<S, N>) -> Self {
        Cluster {
            rng: Rng::new(system.setup.seed).fork("cluster"),
            // A replay has given each event a millisecond on the page.
            hops: u32::try_from(system.events.len()).expect("a run is short"),
            arriving: VecDeque::new(),
            collected: system.network.all().len(),
            troubles: BTreeMap::new(),
            waiting: Vec::new(),
            stalled: BTreeSet::new(),
            system,
        }
    }

    /// Returns all groups, also those that are no members.
    pub fn groups(&self) -> Vec<GroupId> {
        self.system.setup.groups().collect()
    }

    /// Returns the clients that have not crashed.
    pub fn clients(&self) -> Vec<Id> {
        CLIENTS.filter(|id| !self.system.dead.contains(id)).collect()
    }

    /// Returns the first controller that runs, and starts one if there is none.
    pub fn controller(&mut self) -> Id {
        CONTROLLERS
            .into_iter()
            .find(|id| self.system.runs(*id))
            .unwrap_or_else(|| self.start_controller())
    }

    /// Starts a further controller.
    pub fn start_controller(&mut self) -> Id {
        let mut ids = CONTROLLERS;
        ids.find(|id| self.system.play(Event::Start(*id))).expect("a run has few controllers")
    }

    /// Returns the shards that a group reports.
    pub fn shards(&self, group: GroupId) -> Vec<Shard> {
        self.system.groups[&group].shards.clone()
    }

    /// Returns the group that reports a shard.
    pub fn holder(&self, shard: Shard) -> Option<GroupId> {
        holders(&self.system.holdings(), shard).first().copied()
    }

    /// Returns the size of a group's snapshot, as text.
    pub fn snapshot_size(&self, group: GroupId) -> usize {
        format!("{:?}", self.system.groups[&group].witness.snapshot()).len()
    }

    /// Returns whether a client or a controller has begun something that has not returned.
    pub fn is_pending(&self, id: Id) -> bool {
        self.system.is_pending(id)
    }

    /// Returns the number of messages that were sent.
    pub fn sent(&self) -> usize {
        self.system.network.all().len()
    }

    /// Returns the number of ticks since some earlier time.
    pub fn ticks(&self) -> u64 {
        (self.hops / HOPS_PER_TICK).into()
    }

    /// Returns the random numbers that the seed chooses.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Lets a client begin an operation, unless it has one in progress.
    pub fn begin(&mut self, client: Id, operation: Operation) {
        self.system.play(Event::Invoke(client, operation));
    }

    /// Lets a client begin a transaction, unless it has one in progress.
    pub fn transact(&mut self, client: Id, keys: &[Key], writes: &[Key]) {
        self.system.play(Event::Transact(client, Keys::new(keys, writes)));
    }

    /// Lets a controller begin a change, unless another one has already made it.
    pub fn change(&mut self, controller: Id, change: Change) {
        assert!(
            self.system.members.has_made(change)
                || self.system.play(Event::Change(controller, change)),
            "a test asks only for sensible changes"
        );
    }

    /// Carries out a change without a fault, and switches a group off as soon as it has left.
    #[track_caller]
    pub fn complete(&mut self, controller: Id, change: Change) {
        if let Change::Join(group) = change {
            self.start(group);
        }
        self.change(controller, change);
        self.finish_of(&[controller]);
        if let Change::Leave(group) = change
            && self.system.members.is_outside(group)
        {
            self.crash(group);
        }
    }

    /// Switches a group off, or kills a controller or a client for good. What it has sent still arrives.
    pub fn crash(&mut self, id: Id) {
        self.system.play(Event::Crash(id));
    }

    /// Switches a group on, unless it runs.
    pub fn start(&mut self, group: GroupId) {
        self.system.play(Event::Start(group));
    }

    /// Takes the majority from a group, until [`Cluster::heal`]. Its leader still gets ticks and messages.
    pub fn stall(&mut self, group: GroupId) {
        self.record_fault(format!("group {group} has no majority"));
        self.stalled.insert(group);
        self.system.play(Event::Stall(group));
    }

    /// Lets another replica lead a group. It may lack commands that are not committed.
    pub fn elect(&mut self, group: GroupId) {
        let kept = self.rng.below(2);
        self.system.play(Event::Elect(group, kept));
    }

    /// Lets a group replace its log by a snapshot.
    pub fn compact(&mut self, group: GroupId) {
        self.system.play(Event::Compact(group));
    }

    /// Loses all messages from and to a group, a controller or a client, until [`Cluster::heal`].
    pub fn cut_off(&mut self, id: Id) {
        self.record_fault(format!("{} is cut off", name(id)));
        self.troubles.insert(id, Trouble::CutOff);
    }

    /// Loses only the messages to it.
    pub fn deafen(&mut self, id: Id) {
        self.record_fault(format!("the messages to {} are lost", name(id)));
        self.troubles.insert(id, Trouble::Deaf);
    }

    /// Lets the messages from and to it wait.
    pub fn delay(&mut self, id: Id) {
        self.record_fault(format!("the messages of {} are delayed", name(id)));
        self.troubles.insert(id, Trouble::Slow);
    }

    /// Ends the faults of the network, and gives each group its majority. The messages that have waited arrive next.
    pub fn heal(&mut self) {
        if !self.troubles.is_empty() || !self.stalled.is_empty() {
            self.record_fault("the network is healthy again".to_owned());
        }
        self.troubles.clear();
        self.stalled.clear();
        self.arriving.extend(self.waiting.drain(..));
    }

    /// Lets old messages arrive again, in a random order. `sent` is a range between two results of [`Cluster::sent`].
    pub fn redeliver(&mut self, sent: Range<usize>) {
        let mut old: Vec<_> = self.system.network.all()[sent].iter().map(|it| it.address).collect();
        self.rng.shuffle(&mut old);
        old.truncate(REDELIVERIES_MAX);
        self.arriving.extend(old);
    }

    /// Runs a test on a second cluster, which has nothing to do with this one.
    pub fn beside(&mut self, test: impl FnOnce(&mut Cluster<'_, S, N>)) {
        let setup = Setup { seed: mix(self.system.setup.seed, 1), ..self.system.setup };
        let mut other = System::new(setup, None);
        other.play(Event::Begin);
        test(&mut Cluster::new(&mut other));
    }

    fn record_fault(&mut self, text: String) {
        self.system.record(|trace| trace.recording.text(Kind::Fault, text));
    }

    /// Lets the next message of this hop arrive, and returns `true`. If there is none, begins the next hop.
    fn advance(&mut self) -> bool {
        let Some(address) = self.arriving.pop_front() else {
            self.next_hop();
            return false;
        };
        let [sender, receiver] =
            [address.from, address.to].map(|id| self.troubles.get(&id).copied());
        if sender == Some(Trouble::CutOff)
            || matches!(receiver, Some(Trouble::CutOff | Trouble::Deaf))
        {
            self.system.record_loss(address);
        } else if [sender, receiver].contains(&Some(Trouble::Slow)) {
            self.waiting.push(address);
        } else {
            // A commit takes no time or one hop, so a leader often gets a message before it has applied the previous one.
            if self.system.groups.contains_key(&address.to) && self.rng.chance(1, 2) {
                self.system.play(Event::Stall(address.to));
            }
            self.system.play(Event::Deliver(address));
        }
        true
    }

    fn next_hop(&mut self) {
        self.hops += 1;
        let now = self.time();
        self.system.record(|trace| trace.recording.set_time(now));
        let mut sent: Vec<_> =
            self.system.network.all()[self.collected..].iter().map(|it| it.address).collect();
        self.collected += sent.len();
        assert!(
            sent.len() <= IN_FLIGHT_MAX,
            "A message causes a few others at most, but {} are on their way at once.",
            sent.len()
        );
        self.rng.shuffle(&mut sent);
        self.arriving.extend(sent);
        for group in self.system.setup.groups().filter(|it| !self.stalled.contains(it)) {
            self.system.play(Event::Commit(group));
        }
        if self.hops.is_multiple_of(HOPS_PER_TICK) {
            test_support::watchdog::feed();
            for id in self.system.running() {
                self.system.play(Event::Tick(id));
            }
        }
    }

    fn time(&self) -> Duration {
        TICK * self.hops / HOPS_PER_TICK
    }

    /// Lets this many messages arrive, or as many as there are within 20 ticks.
    pub fn deliver(&mut self, mut count: u64) {
        let end = self.ticks() + 20;
        while count > 0 && self.ticks() < end {
            count -= u64::from(self.advance());
        }
    }

    /// Lets this number of ticks pass.
    pub fn run_for(&mut self, ticks: u64) {
        self.wait(ticks, |_| false);
    }

    /// Lets time pass until a condition holds, at most for this number of ticks. Returns whether it holds.
    pub fn wait(&mut self, ticks: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.ticks() + ticks;
        while !holds(self) {
            if self.ticks() >= end {
                return false;
            }
            self.advance();
        }
        true
    }

    /// Waits until `problem` finds none, and panics with its text if that takes too long.
    #[track_caller]
    fn expect_soon(&mut self, rule: &str, problem: impl Fn(&Self) -> Option<String>) {
        let since = self.time();
        // A text for each message would take most of the time.
        for _ in 0..TICKS_MAX * u64::from(HOPS_PER_TICK) {
            if problem(self).is_none() {
                return;
            }
            while self.advance() {}
        }
        if let Some(problem) = problem(self) {
            self.system.record(|trace| trace.stall(since, &[]));
            panic!("{rule}, but after {TICKS_MAX} ticks {problem}.");
        }
    }

    /// Waits until these clients and controllers have returned.
    #[track_caller]
    pub fn finish_of(&mut self, ids: &[Id]) {
        self.expect_soon("Everything returns while the groups that it needs are healthy", |it| {
            let System { members, operations, transactions, .. } = &*it.system;
            let id = *ids.iter().find(|id| it.is_pending(**id))?;
            let change = members.pending(id).map(|change| format!("{change:?}"));
            let operation = || operations.pending(id).map(|operation| format!("{operation:?}"));
            let transaction = || {
                transactions.pending(id).map(|it| format!("T{} on the keys {:?}", it.id, it.keys))
            };
            Some(format!(
                "{} of {} has not",
                change.or_else(operation).or_else(transaction)?,
                name(id)
            ))
        });
    }

    /// Waits until all clients and controllers have returned.
    #[track_caller]
    pub fn finish(&mut self) {
        self.finish_of(&self.system.running());
    }

    /// Waits until the members hold all shards in equal parts.
    #[track_caller]
    pub fn settle(&mut self) {
        self.expect_soon(
            "All moves end, and leave the members with equal numbers of shards, give or take one",
            |it| it.system.members.imbalance(&it.system.holdings()),
        );
    }

    /// Ends all faults, and expects the service to work, although the groups that have left are switched off.
    #[track_caller]
    pub fn recover(&mut self) {
        self.record_fault("all faults end".to_owned());
        self.heal();
        self.controller();
        self.switch_groups();
        self.finish();
        self.switch_groups();
        self.settle();
        self.read_all();
        // A successor may have found an abandoned change only now.
        self.settle();
    }

    fn switch_groups(&mut self) {
        for group in self.groups() {
            if self.system.members.is_outside(group) {
                self.crash(group);
            } else {
                self.start(group);
            }
        }
    }

    /// Reads each key that some client has named.
    #[track_caller]
    fn read_all(&mut self) {
        let keys: Vec<_> = self.system.keys.iter().copied().collect();
        let clients = self.clients();
        if self.system.transactions.count() == 0 {
            for keys in keys.chunks(clients.len()) {
                for (client, key) in clients.iter().zip(keys) {
                    self.begin(*client, Operation::Get(*key));
                }
                self.finish();
            }
            return;
        }
        // A lock may stop only writers, so the keys are written too.
        for keys in keys.chunks(Keys::MAX / 2) {
            for writes in [&[], keys] {
                let event = Event::Transact(clients[clients.len() - 1], Keys::new(keys, writes));
                assert!(
                    self.system.play(event),
                    "a test leaves some transactions for its recovery"
                );
                self.finish();
            }
        }
    }
}
