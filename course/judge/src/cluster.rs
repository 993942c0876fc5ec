//! Chooses the events of a run in simulated time, which advances in steps of one millisecond.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use test_support::trace::Kind;
use util_core::Rng;

use crate::adversary::{KEYS, random_operation};
use crate::clock::{RATES, TICK};
use crate::group::Group;
use crate::history::{Event, Setup, Stage, is_client};
use crate::network::Address;
use crate::node::{Command, ELECTION_TICKS, Node, NodeId, ReadId, Role, Status};
use crate::service::{ClientId, Key, NoService, Operation, Service};
use crate::simulation::{AnySetup as _, Simulation as _};

#[expect(clippy::cast_possible_truncation, reason = "a tick is short")]
pub(crate) const TICK_MILLIS: u64 = TICK.as_millis() as u64;

/// The milliseconds that a message takes on a healthy network.
const LATENCY: Range<u64> = 1..4;

/// How many ticks a majority may take to elect a leader, and a follower to catch up.
const TICKS_MAX: u64 = 20 * ELECTION_TICKS as u64;

/// With more messages during one wait, the nodes respond to each other without end.
const MESSAGES_MAX: usize = 30_000;

/// The number of old messages that [`Cluster::redeliver`] chooses.
const REDELIVERIES_MAX: usize = 40;

/// The nodes, their clocks, and the network between them.
pub struct Cluster<'a, N: Node, S: Service = NoService> {
    group: &'a mut Group<N, S>,
    rng: Rng,
    now: u64,
    /// The messages by their time of arrival.
    in_flight: BTreeMap<u64, VecDeque<Address>>,
    /// The number of messages that have been in flight.
    collected: usize,
    /// The messages that wait for [`Cluster::release`], by their sender and their receiver.
    delayed: BTreeMap<(u64, u64), Vec<Address>>,
    /// The last message that has arrived on each link.
    last_arrived: BTreeMap<(u64, u64), Address>,
    /// Only nodes on the same side of a partition reach each other. A client reaches all.
    sides: BTreeMap<NodeId, u64>,
    /// The nodes that are paused, each with the messages that wait for it.
    paused: BTreeMap<NodeId, Vec<Address>>,
    /// When the save of each busy node ends.
    saving_until: BTreeMap<NodeId, u64>,
    /// The milliseconds that a message takes between two nodes.
    pub latency: Range<u64>,
    /// The milliseconds that a save takes. The node gets calls meanwhile, but its messages and its next `Ready` wait.
    pub save_millis: u64,
    /// Whether the network loses, duplicates and delays messages.
    pub is_unreliable: bool,
    /// Whether all nodes tick at the same instant.
    pub is_in_lockstep: bool,
    /// After how many commands a state machine makes a snapshot.
    pub compacts_every: Option<usize>,
}

impl<'a, N: Node, S: Service> Cluster<'a, N, S> {
    /// Takes over a group. The messages that it has sent so far are lost.
    pub(crate) fn new(group: &'a mut Group<N, S>) -> Self {
        Cluster {
            rng: Rng::new(group.setup.seed).fork("cluster"),
            now: if group.setup.has_clocks() { group.now } else { group.events.len() as u64 },
            in_flight: BTreeMap::new(),
            collected: group.network.all().len(),
            delayed: BTreeMap::new(),
            last_arrived: BTreeMap::new(),
            sides: BTreeMap::new(),
            paused: BTreeMap::new(),
            saving_until: BTreeMap::new(),
            latency: LATENCY,
            save_millis: 0,
            is_unreliable: false,
            is_in_lockstep: false,
            compacts_every: None,
            group,
        }
    }

    /// Returns all nodes.
    pub fn ids(&self) -> Vec<NodeId> {
        self.group.setup.nodes().collect()
    }

    /// Returns all nodes except these.
    pub fn except(&self, ids: &[NodeId]) -> Vec<NodeId> {
        self.group.setup.nodes().filter(|id| !ids.contains(id)).collect()
    }

    /// Returns all clients.
    pub fn clients(&self) -> Vec<ClientId> {
        self.group.setup.clients().collect()
    }

    /// Returns the status of a node that runs.
    pub fn status(&self, id: NodeId) -> Status {
        self.group.servers[&id].status().expect("the node runs")
    }

    /// Returns the term of the last entry in a node's log, if the node reports it.
    pub fn last_term(&self, id: NodeId) -> Option<u64> {
        let view = &self.group.servers[&id].memory;
        view.term_at(view.status.last_index)
    }

    /// Returns the number of messages that were sent.
    pub fn sent(&self) -> usize {
        self.group.network.all().len()
    }

    /// Returns the number of saves of all nodes.
    pub fn saves(&self) -> usize {
        self.group.servers.values().map(|server| server.saves).sum()
    }

    /// Returns a number that the seed chooses.
    pub fn random(&mut self, range: Range<u64>) -> u64 {
        self.rng.range(range)
    }

    /// Calls `test`, and returns the size of each message that is sent meanwhile, as text.
    pub fn message_sizes(&mut self, test: impl FnOnce(&mut Self)) -> Vec<usize> {
        let before = self.sent();
        test(self);
        self.group.network.all()[before..].iter().map(|it| it.content.text().len()).collect()
    }

    /// Returns the size of a node's disk, as text.
    pub fn disk_size(&self, id: NodeId) -> usize {
        format!("{:?}", self.group.servers[&id].disk).len()
    }

    /// Returns the size of a snapshot of the service on a node.
    pub fn snapshot_size(&self, id: NodeId) -> usize {
        self.group.servers[&id].service.snapshot().len()
    }

    /// Returns whether a node has applied a command, perhaps as part of a snapshot.
    pub fn has_applied(&self, id: NodeId, command: Command) -> bool {
        self.group.rules.has_applied(self.group.servers[&id].machine, command)
    }

    /// Returns whether a client has begun an operation that has not returned.
    pub fn is_pending(&self, client: ClientId) -> bool {
        self.group.operations.pending(client).is_some()
    }

    /// Returns whether a node has confirmed a read that it has accepted.
    pub fn is_confirmed(&self, read: ReadId) -> bool {
        !self.group.reads.is_pending(read)
    }

    fn record_fault(&mut self, text: impl FnOnce() -> String) {
        self.group.record(|trace| trace.recording.text(Kind::Fault, text()));
    }

    fn record_stall(&mut self, since: u64, stuck: &[NodeId]) {
        self.group.record(|trace| trace.stall(Duration::from_millis(since), stuck));
    }

    /// Lets these nodes reach only each other.
    pub fn isolate(&mut self, ids: &[NodeId]) {
        self.record_fault(|| format!("the nodes {ids:?} are cut off"));
        let side = self.rng.next_u64();
        self.sides.extend(ids.iter().map(|id| (*id, side)));
    }

    /// Ends all partitions and delays. The messages that are still delayed are lost.
    pub fn heal(&mut self) {
        self.delayed.clear();
        if !std::mem::take(&mut self.sides).is_empty() {
            self.record_fault(|| "the partitions end".to_owned());
        }
    }

    /// Delays the messages on a link, until [`Cluster::release`].
    pub fn delay(&mut self, from: u64, to: u64) {
        self.record_fault(|| format!("the messages from {from} to {to} are delayed"));
        self.delayed.insert((from, to), Vec::new());
    }

    /// Ends the delay on a link. Its delayed messages are lost.
    pub fn heal_link(&mut self, from: u64, to: u64) {
        self.delayed.remove(&(from, to));
    }

    /// Delivers the delayed messages in their order. They have passed before any later partition began.
    pub fn release(&mut self, from: u64, to: u64) {
        self.record_fault(|| format!("the delayed messages from {from} reach {to}"));
        for address in self.delayed.remove(&(from, to)).expect("they were delayed") {
            self.play(Event::Deliver(address));
        }
    }

    /// Delivers old messages again, in a random order, and calls `check` after each, before the next can undo its harm.
    /// `sent` is a range between two results of [`Cluster::sent`].
    pub fn redeliver(&mut self, sent: Range<usize>, check: impl Fn(&mut Self)) {
        let mut old: Vec<_> = self.group.network.all()[sent].iter().map(|it| it.address).collect();
        self.rng.shuffle(&mut old);
        // Any current acknowledgement would repair most harm, so each old message gets a quiet network.
        let is_quiet = |it: &Self| it.in_flight.is_empty().then_some(());
        for address in old.into_iter().take(REDELIVERIES_MAX) {
            self.wait(ELECTION_TICKS.into(), is_quiet);
            self.play(Event::Deliver(address));
            self.wait(ELECTION_TICKS.into(), is_quiet);
            check(self);
        }
    }

    /// Delivers the last `count` messages of a link again, at once and whatever the partitions are. `sent` is a result of
    /// [`Cluster::sent`], and later messages are left out.
    pub fn repeat(&mut self, from: NodeId, to: NodeId, count: usize, sent: usize) {
        let all = self.group.network.all()[..sent].iter().map(|it| it.address);
        let on_link = all.filter(|it| it.from == from && it.to == to);
        let last: Vec<_> = on_link.rev().take(count).collect();
        last.into_iter().rev().for_each(|address| self.play(Event::Deliver(address)));
    }

    /// Ends all partitions, makes the network reliable, and lets all nodes and services run.
    pub fn repair(&mut self) {
        self.heal();
        self.is_unreliable = false;
        self.latency = LATENCY;
        for id in self.ids() {
            self.start(id);
            self.resume(id);
            self.play(Event::Ready(id));
            while self.catch_up(id) {}
        }
    }

    /// Gives a node neither ticks nor messages, until [`Cluster::resume`]. Its clock runs on.
    pub fn pause(&mut self, id: NodeId) {
        self.record_fault(|| format!("node {id} is paused"));
        self.paused.entry(id).or_default();
    }

    /// Ends the pause of a node, which then gets the messages that have waited.
    pub fn resume(&mut self, id: NodeId) {
        let Some(waiting) = self.paused.remove(&id) else { return };
        self.record_fault(|| format!("node {id} goes on"));
        for address in waiting {
            self.play(Event::Deliver(address));
        }
    }

    /// Lets the clock of a node run at this percentage of the true time.
    pub fn drift(&mut self, id: NodeId, rate: u32) {
        assert!(RATES.contains(&rate), "a test must keep to the bound of the clocks");
        self.play(Event::Drift(id, rate));
    }

    /// Lets the inputs of a service queue up, while its node goes on.
    pub fn lag(&mut self, id: NodeId) {
        self.play(Event::Lag(id));
    }

    /// Gives the next input to a service that lags, and returns whether it still lags.
    pub fn catch_up(&mut self, id: NodeId) -> bool {
        self.play(Event::Apply(id));
        self.group.servers[&id].backlog.is_some()
    }

    /// Stops a node. Only its disk survives.
    pub fn crash(&mut self, id: NodeId) {
        self.play(Event::Crash(id));
    }

    /// Starts a node from its disk, unless it runs.
    pub fn start(&mut self, id: NodeId) {
        self.play(Event::Start(id));
    }

    /// Lets a node compact its log, as far as it has applied it.
    pub fn compact(&mut self, id: NodeId) {
        self.play(Event::Compact(id));
    }

    /// Proposes a new command to a node, and returns it if the node has accepted it.
    pub fn propose(&mut self, id: NodeId) -> Option<Command> {
        self.play(Event::Propose(id));
        self.group.accepted.take()
    }

    /// Begins a read at a node, and returns its id if the node has accepted it. It also reaches a paused node, as the first
    /// thing that the node sees after its pause.
    pub fn read(&mut self, id: NodeId) -> Option<ReadId> {
        self.play(Event::Read(id));
        self.group.accepted.take()
    }

    /// Proposes several commands at the same instant, and returns those that the node has accepted.
    pub fn propose_many(&mut self, id: NodeId, count: u64) -> Vec<Command> {
        (0..count).filter_map(|_| self.propose(id)).collect()
    }

    /// Advances the clock of one node by this number of ticks.
    pub fn tick(&mut self, id: NodeId, ticks: u32) {
        (0..ticks).for_each(|_| self.play(Event::Tick(id)));
    }

    /// Advances the clock of one node until the node does something.
    pub fn time_out(&mut self, id: NodeId) {
        self.play(Event::Timeout(id));
    }

    /// Lets a client begin an operation, unless it has one in progress.
    pub fn begin(&mut self, client: ClientId, operation: Operation) {
        self.play(Event::Invoke(client, operation));
    }

    /// Lets each client that has no operation in progress begin a random one.
    pub fn begin_random(&mut self) {
        for client in self.clients() {
            let operation = random_operation(&mut self.rng);
            self.begin(client, operation);
        }
    }

    /// Plays an event and the compactions that are then due, and sends their messages.
    fn play(&mut self, event: Event) {
        let saves_before: Vec<_> = self.group.servers.values().map(|it| it.saves).collect();
        self.group.play(Event::Time(self.now));
        self.group.play(event);
        if let Some(every) = self.compacts_every {
            for id in self.group.setup.nodes() {
                if self.group.servers[&id].uncompacted() >= every {
                    self.group.play(Event::Compact(id));
                }
            }
        }
        for (id, saves) in self.group.setup.nodes().zip(saves_before) {
            if self.save_millis > 0 && self.group.servers[&id].saves > saves {
                self.group.play(Event::Busy(id));
                self.saving_until.insert(id, self.now + self.save_millis);
            }
        }
        while let Some(envelope) = self.group.network.all().get(self.collected) {
            self.collected += 1;
            self.send(envelope.address);
        }
    }

    fn send(&mut self, address: Address) {
        let is_slow = self.is_unreliable && self.rng.chance(1, 10);
        let latency = if is_slow {
            1..40 * TICK_MILLIS
        } else if is_client(address.from) || is_client(address.to) {
            LATENCY
        } else {
            self.latency.clone()
        };
        let departure = self.saving_until.get(&address.from).copied().unwrap_or(self.now);
        let arrival = departure + self.rng.range(latency);
        self.in_flight.entry(arrival).or_default().push_back(address);
    }

    fn arrive(&mut self, address: Address) {
        let Address { from, to, .. } = address;
        let is_between_nodes = [from, to].iter().all(|id| self.group.servers.contains_key(id));
        let is_cut = is_between_nodes && self.sides.get(&from) != self.sides.get(&to);
        let is_down = self.group.servers.get(&to).is_some_and(|it| it.status().is_none());
        if is_cut || is_down || (self.is_unreliable && self.rng.chance(1, 10)) {
            let Group { trace: Some(trace), network, .. } = self.group else { return };
            trace.message(address, network.get(address).expect("it was sent").content.text(), true);
        } else if let Some(delayed) = self.delayed.get_mut(&(from, to)) {
            delayed.push(address);
        } else if let Some(waiting) = self.paused.get_mut(&to) {
            waiting.push(address);
        } else {
            self.play(Event::Deliver(address));
            // A duplicate does most harm right after the message that has superseded it.
            let previous = self.last_arrived.insert((from, to), address);
            if let Some(previous) = previous.filter(|_| self.is_unreliable && self.rng.chance(1, 8))
            {
                self.play(Event::Deliver(previous));
            }
        }
    }

    /// Advances the time by one millisecond.
    fn advance(&mut self) {
        self.now += 1;
        let now = Duration::from_millis(self.now);
        self.group.record(|trace| trace.recording.set_time(now));
        for address in self.in_flight.remove(&self.now).unwrap_or_default() {
            self.arrive(address);
        }
        if self.now.is_multiple_of(TICK_MILLIS) {
            test_support::watchdog::feed();
            self.group.setup.clients().for_each(|id| self.play(Event::Tick(id)));
        }
        for id in self.group.setup.nodes() {
            if self.is_tick_due(id) && !self.paused.contains_key(&id) {
                self.play(Event::Tick(id));
            }
            if self.saving_until.get(&id) == Some(&self.now) {
                self.saving_until.remove(&id);
                self.play(Event::Ready(id));
            }
        }
    }

    fn is_tick_due(&self, id: NodeId) -> bool {
        if self.group.setup.has_clocks() {
            // The group learns of the time only with its next event.
            self.group.now + self.group.servers[&id].timer.millis_until_tick() <= self.now
        } else {
            self.now % TICK_MILLIS == if self.is_in_lockstep { 0 } else { id }
        }
    }

    /// Lets this number of milliseconds pass.
    pub fn run_for_millis(&mut self, millis: u64) {
        (0..millis).for_each(|_| self.advance());
    }

    /// Lets this number of ticks pass.
    pub fn run_for(&mut self, ticks: u64) {
        self.wait(ticks, |_| None::<()>);
    }

    /// Lets time pass until `look` returns a value, at most for this number of ticks.
    pub fn wait<T>(&mut self, ticks: u64, look: impl Fn(&Self) -> Option<T>) -> Option<T> {
        let since = self.now;
        let before = self.sent();
        (0..ticks * TICK_MILLIS).find_map(|_| {
            self.advance();
            if self.sent() - before > MESSAGES_MAX {
                self.record_stall(since, &[]);
                let ticks = (self.now - since) / TICK_MILLIS;
                panic!(
                    "A group sends a few messages per tick and per command, \
                     but this one has sent {MESSAGES_MAX} in {ticks} ticks."
                );
            }
            look(self)
        })
    }

    /// Waits until one of these nodes leads, and the others follow in its term.
    #[track_caller]
    pub fn leader_of(&mut self, ids: &[NodeId]) -> NodeId {
        let look = |cluster: &Self| {
            let leader = *ids.iter().find(|id| cluster.status(**id).role == Role::Leader)?;
            let term = cluster.status(leader).term;
            let mut all = ids.iter().map(|id| cluster.status(*id));
            all.all(|it| it.term == term && it.role != Role::Candidate).then_some(leader)
        };
        let since = self.now;
        let Some(leader) = self.wait(TICKS_MAX, look) else {
            self.record_stall(since, &[]);
            panic!(
                "A majority elects a leader, but after {TICKS_MAX} ticks the nodes {ids:?} do not follow one of them."
            )
        };
        leader
    }

    /// Deposes one leader of these nodes after the other, until `wanted` leads. Returns the leader, which is another node if
    /// `wanted` loses fifty elections.
    #[track_caller]
    pub fn elect(&mut self, wanted: NodeId, ids: &[NodeId]) -> NodeId {
        let mut leader = self.leader_of(ids);
        for _ in 0..50 {
            if leader == wanted {
                break;
            }
            self.isolate(&[leader]);
            let others: Vec<_> = ids.iter().copied().filter(|id| *id != leader).collect();
            leader = self.leader_of(&others);
            self.isolate(ids);
            self.run_for(5);
        }
        leader
    }

    /// Proposes commands to the leader of these nodes, until all of them have applied one.
    #[track_caller]
    pub fn commit_on(&mut self, ids: &[NodeId]) -> Command {
        let since = self.now;
        let mut behind = Vec::new();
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
            behind = ids.iter().copied().filter(|id| !self.has_applied(*id, command)).collect();
        }
        self.record_stall(since, &behind);
        panic!(
            "Connected nodes apply what their leader accepts, but after {TICKS_MAX} ticks the nodes {behind:?} have not applied the last command."
        );
    }

    /// Begins a read at the leader of these nodes in every second tick, until one is confirmed. Returns that leader.
    #[track_caller]
    pub fn read_on(&mut self, ids: &[NodeId]) -> NodeId {
        let since = self.now;
        for _ in 0..TICKS_MAX / 2 {
            let leader = self.leader_of(ids);
            let read = self.read(leader);
            if self.wait(2, |it| read.filter(|read| it.is_confirmed(*read))).is_some() {
                return leader;
            }
        }
        self.record_stall(since, &[]);
        panic!(
            "A connected leader confirms a read within two ticks, but the leader of {ids:?} has confirmed none in {TICKS_MAX} ticks."
        );
    }

    /// Waits until all operations have returned.
    #[track_caller]
    pub fn finish(&mut self) {
        let pending = |it: &Self| {
            it.group.setup.clients().find_map(|id| Some((id, it.group.operations.pending(id)?)))
        };
        let ticks = 3 * TICKS_MAX;
        let since = self.now;
        self.wait(ticks, |it| pending(it).is_none().then_some(()));
        if let Some((client, operation)) = pending(self) {
            self.record_stall(since, &[]);
            panic!(
                "An operation returns while a majority is connected, but after {ticks} ticks {operation:?} of client {client} has not."
            );
        }
    }

    /// Ends all faults, and expects the group to work.
    #[track_caller]
    pub fn recover(&mut self) {
        self.record_fault(|| "all faults end".to_owned());
        self.repair();
        let ids = self.ids();
        let Setup { stage, clients, .. } = self.group.setup;
        if clients > 0 {
            self.finish();
            for (client, key) in self.clients().into_iter().zip(0..KEYS) {
                self.begin(client, Operation::Get(Key::try_from(key).expect("there are few keys")));
            }
            self.finish();
        } else if stage == Stage::Elections {
            self.leader_of(&ids);
        } else {
            if stage >= Stage::Reads {
                self.read_on(&ids);
            }
            self.commit_on(&ids);
        }
    }
}
