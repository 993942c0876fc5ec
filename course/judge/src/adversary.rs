//! Chooses the events of a short run, without regard to time.
//!
//! Raft's rules matter when a term ends with its work half done. So a schedule is a few terms, in each of which some of
//! the nodes exchange some of their messages. No message is ever lost for good: it may arrive in any later term.

use std::collections::BTreeMap;

use util_core::Rng;

use crate::clock::RATES;
use crate::cluster::TICK_MILLIS;
use crate::group::Group;
use crate::history::{Event, Setup, Stage};
use crate::network::Address;
use crate::node::{ELECTION_TICKS, Node, NodeId, Role};
use crate::service::{Key, Operation, Service};
use crate::simulation::{AnySetup as _, Simulation as _};

/// The number of keys that the clients of a service use.
pub(crate) const KEYS: u64 = 2;

/// An exchange ends after this many deliveries, even if the nodes are not quiet.
const DELIVERIES_MAX: u64 = 150;

/// With more messages on their way, a candidate stops repeating its requests.
const IN_FLIGHT_MAX: usize = 30;

/// The most commands that are proposed at the same instant.
const BURST_MAX: u64 = 24;

/// For how long a candidate tries to get the votes of nodes that respect a lease.
const LEASE_MILLIS_MAX: u64 = 2 * ELECTION_TICKS as u64 * TICK_MILLIS;

/// The chances of a fault after an event, in [`Odds::OF`]. Each schedule has its own, because faults mask each other.
struct Odds {
    reorder: u64,
    duplicate: u64,
    old_messages: u64,
    restart: u64,
    busy: u64,
    lag: u64,
    read: u64,
    /// One for each node, so that a follower may compact more than its leader.
    compact: BTreeMap<NodeId, u64>,
}

impl Odds {
    const OF: u64 = 32;

    fn draw(rng: &mut Rng, setup: Setup) -> Self {
        let mut draw = |from: Stage, choices: &[u64]| {
            if setup.stage >= from { *rng.pick(choices).expect("there are choices") } else { 0 }
        };
        Odds {
            reorder: draw(Stage::Elections, &[2, 4, 8, 32]),
            duplicate: draw(Stage::Elections, &[0, 0, 1, 4]),
            old_messages: draw(Stage::Elections, &[0, 1, 3, 8]),
            restart: draw(Stage::Persistence, &[0, 2, 8, 32]),
            busy: draw(Stage::Reads, &[0, 0, 8, 24]),
            lag: draw(Stage::Reads, if setup.clients > 0 { &[0, 4, 16] } else { &[0] }),
            read: draw(Stage::Reads, if setup.clients > 0 { &[0] } else { &[0, 4, 16] }),
            compact: setup.nodes().map(|id| (id, draw(Stage::Snapshots, &[0, 2, 8, 32]))).collect(),
        }
    }
}

pub(crate) struct Adversary<'a, N: Node, S: Service> {
    group: &'a mut Group<N, S>,
    rng: Rng,
    odds: Odds,
    /// The messages that are on their way. All others are old.
    in_flight: Vec<Address>,
    /// The number of messages that have been in flight.
    collected: usize,
    /// The nodes that have led.
    leaders: Vec<NodeId>,
}

impl<'a, N: Node, S: Service> Adversary<'a, N, S> {
    pub(crate) fn new(group: &'a mut Group<N, S>) -> Self {
        let mut rng = Rng::new(group.setup.seed).fork("adversary");
        let odds = Odds::draw(&mut rng, group.setup);
        Adversary { group, rng, odds, in_flight: Vec::new(), collected: 0, leaders: Vec::new() }
    }

    pub(crate) fn attack(mut self) {
        for _ in 0..self.rng.range(2..7) {
            // A snapshot only gets old if its node stops compacting for a while.
            self.odds.compact = Odds::draw(&mut self.rng, self.group.setup).compact;
            let candidate = self.choose_candidate();
            if self.group.setup.has_clocks() {
                self.prepare_race(candidate);
            }
            self.elect(candidate);
            if self.group.setup.stage >= Stage::Reads && self.rng.chance(1, 2) {
                self.commit_at_once(candidate);
            }
            for _ in 0..self.rng.below(4) {
                // A deposed leader goes on until it hears of the new term.
                let leader = if self.rng.chance(1, 6) { self.any(Role::Leader) } else { None };
                self.lead(leader.unwrap_or(candidate));
                self.read_at_leaders();
            }
        }
    }

    fn role(&self, id: NodeId) -> Role {
        self.group.servers[&id].memory.status.role
    }

    fn term(&self, id: NodeId) -> u64 {
        self.group.servers[&id].memory.status.term
    }

    /// Returns `None` for a client.
    fn first_index(&self, id: u64) -> Option<u64> {
        self.group.servers.get(&id).map(|server| server.memory.status.first_index)
    }

    fn any_node(&mut self) -> NodeId {
        self.rng.range(self.group.setup.nodes())
    }

    fn any(&mut self, role: Role) -> Option<NodeId> {
        let ids: Vec<_> = self.group.setup.nodes().filter(|id| self.role(*id) == role).collect();
        self.rng.pick(&ids).copied()
    }

    /// Returns this many random nodes, among them `id`.
    fn partition(&mut self, id: NodeId, size: u64) -> Vec<NodeId> {
        let mut partition: Vec<_> = self.group.setup.nodes().filter(|other| *other != id).collect();
        self.rng.shuffle(&mut partition);
        partition.truncate(usize::try_from(size - 1).expect("a group is small"));
        partition.push(id);
        partition
    }

    /// Prefers a node that has led before, because it may trust what it knew then.
    fn choose_candidate(&mut self) -> NodeId {
        let earlier =
            self.leaders.split_last().and_then(|(_, earlier)| self.rng.pick(earlier)).copied();
        let other = self.any_node();
        earlier.filter(|_| self.rng.chance(1, 2)).unwrap_or(other)
    }

    /// Lets the last leader renew its lease at the moment at which the timer of a candidate is about to expire.
    fn prepare_race(&mut self, candidate: NodeId) {
        let leader = self.leaders.last().copied();
        // A lease is most likely to last too long if the clock of its leader is slow, and all others are fast.
        let is_worst_case = self.rng.chance(2, 3);
        for id in self.group.setup.nodes() {
            let is_slow = if is_worst_case { Some(id) == leader } else { self.rng.chance(1, 2) };
            self.group.play(Event::Drift(id, if is_slow { *RATES.start() } else { *RATES.end() }));
        }
        // The candidate misses its ticks in this time, so that it can get them all at once.
        self.group.play(Event::Time(self.group.now + 2 * LEASE_MILLIS_MAX));
        let Some(leader) = leader.filter(|it| *it != candidate) else { return };
        let others: Vec<_> = self.group.setup.nodes().filter(|id| *id != candidate).collect();
        for _ in 0..self.rng.range(1..3) {
            self.play(leader, Event::Timeout(leader));
            let deliveries = self.rng.range(1..8 * self.group.setup.size);
            self.exchange(&others, deliveries, |_| false);
        }
    }

    /// Lets a node campaign until it has won, and no longer.
    fn elect(&mut self, candidate: NodeId) {
        let size = self.group.setup.size;
        let voters = if self.rng.chance(2, 3) { size / 2 + 1 } else { size };
        let partition = self.partition(candidate, voters);
        if self.rng.chance(1, 4) {
            self.start_contest();
        }
        // The first attempts of a node that lags only teach it the term.
        for _ in 0..3 {
            let sent_before = self.group.network.all().len();
            self.play(candidate, Event::Timeout(candidate));
            let is_elected = |it: &Self| {
                let is_latest = partition.iter().all(|id| it.term(*id) <= it.term(candidate));
                it.role(candidate) == Role::Leader && is_latest
            };
            let deliveries =
                if self.rng.chance(1, 5) { self.rng.below(size) } else { DELIVERIES_MAX };
            self.exchange(&partition, deliveries, is_elected);
            if self.group.setup.has_clocks() && deliveries == DELIVERIES_MAX {
                self.insist(candidate, &partition, sent_before, is_elected);
            }
            if is_elected(self) {
                return self.leaders.push(candidate);
            }
        }
    }

    /// Repeats what a candidate has sent since the message `first`, while the time passes. The candidate so wins as
    /// soon as its voters allow it, which is when a lease that is too long does harm.
    fn insist(
        &mut self,
        candidate: NodeId,
        partition: &[NodeId],
        first: usize,
        is_elected: impl Fn(&Self) -> bool,
    ) {
        let sent = self.group.network.all()[first..].iter().map(|envelope| envelope.address);
        let requests: Vec<_> = sent.filter(|address| address.from == candidate).collect();
        let voters: Vec<_> = partition.iter().copied().filter(|id| *id != candidate).collect();
        let step = *self.rng.pick(&[3, TICK_MILLIS, TICK_MILLIS]).expect("there are choices");
        if self.rng.chance(1, 4) {
            for id in &voters {
                self.group.play(Event::Crash(*id));
                self.group.play(Event::Start(*id));
            }
        }
        for _ in 0..LEASE_MILLIS_MAX / step {
            // Some voter knows a later term, or the candidate has won.
            if voters.iter().any(|id| self.term(*id) > self.term(candidate)) || is_elected(self) {
                return;
            }
            self.group.play(Event::Time(self.group.now + step));
            for id in &voters {
                if self.group.servers[id].timer.millis_until_tick() == 0 {
                    self.group.play(Event::Tick(*id));
                }
            }
            // Each of the adversary's reads may cause a broadcast, so an exchange need not end by itself.
            if self.in_flight.len() > IN_FLIGHT_MAX {
                return;
            }
            self.in_flight.extend(&requests);
            self.exchange(partition, DELIVERIES_MAX, &is_elected);
        }
    }

    /// Lets the timers of most nodes expire, so that several of them campaign in one term while the leader still sends.
    fn start_contest(&mut self) {
        let term = self.group.setup.nodes().map(|id| self.term(id)).max().unwrap_or_default() + 1;
        for id in self.group.setup.nodes() {
            let timeouts = if self.role(id) == Role::Leader { 1 } else { term - self.term(id) };
            if self.rng.chance(2, 3) {
                (0..timeouts.min(3)).for_each(|_| self.play(id, Event::Timeout(id)));
            }
        }
        let all: Vec<_> = self.group.setup.nodes().collect();
        let deliveries = self.rng.below(8 * self.group.setup.size);
        self.exchange(&all, deliveries, |_| false);
    }

    /// Gives a leader work, and lets some followers take part in some of it.
    fn lead(&mut self, leader: NodeId) {
        let has_work = self.rng.chance(2, 3);
        if has_work {
            self.give_work(leader);
        }
        if !has_work || self.rng.chance(1, 2) {
            self.play(leader, Event::Timeout(leader));
        }
        let size = self.rng.range(self.group.setup.nodes());
        let partition = self.partition(leader, size);
        let deliveries =
            if self.rng.chance(1, 2) { self.rng.below(4 * size) } else { DELIVERIES_MAX };
        self.exchange(&partition, deliveries, |_| false);
        // A node may reject candidates for as long as it trusts its leader.
        if self.rng.chance(1, 8) {
            let id = self.any_node();
            for _ in 0..ELECTION_TICKS {
                self.group.play(Event::Tick(id));
            }
        }
    }

    fn give_work(&mut self, leader: NodeId) {
        if self.group.setup.clients > 0 {
            for client in self.group.setup.clients() {
                let operation = random_operation(&mut self.rng);
                if self.rng.chance(2, 3) && !self.group.play(Event::Invoke(client, operation)) {
                    self.group.play(Event::Timeout(client));
                }
            }
        } else if self.group.setup.stage >= Stage::Replication {
            let most = if self.rng.chance(1, 16) { BURST_MAX } else { 3 };
            (0..=self.rng.below(most)).for_each(|_| self.play(leader, Event::Propose(leader)));
        }
    }

    /// Lets a new leader commit before any time passes, and out of sight of the other leaders, which then get reads.
    fn commit_at_once(&mut self, leader: NodeId) {
        let nodes = self.group.setup.nodes();
        let partition: Vec<_> =
            nodes.filter(|id| *id == leader || self.role(*id) != Role::Leader).collect();
        self.give_work(leader);
        self.exchange(&partition, DELIVERIES_MAX, |_| false);
        self.read_at_leaders();
    }

    /// Begins reads at each node that believes that it leads, before and after it gets old acknowledgements.
    fn read_at_leaders(&mut self) {
        if self.group.setup.stage < Stage::Reads || self.group.setup.clients > 0 {
            return;
        }
        for id in self.group.setup.nodes() {
            if self.role(id) == Role::Leader {
                self.play(id, Event::Read(id));
                if self.rng.chance(1, 3) {
                    self.deliver_old_messages(id);
                    self.play(id, Event::Read(id));
                }
                self.group.play(Event::Ready(id));
            }
        }
    }

    /// Returns whether a fault with these odds strikes now. One that cannot strike draws no number, so that it does not
    /// change the schedules of the stages without it.
    fn strikes(&mut self, odds: u64) -> bool {
        odds > 0 && self.rng.chance(odds, Odds::OF)
    }

    /// Puts the new messages in flight, and keeps only those for which `is_connected` holds.
    fn collect(&mut self, is_connected: impl Fn(&Address) -> bool) {
        let sent = self.group.network.all();
        self.in_flight.extend(sent[self.collected..].iter().map(|envelope| envelope.address));
        self.collected = sent.len();
        self.in_flight.retain(is_connected);
    }

    /// Delivers messages within a partition, mostly in their order. A client reaches every node.
    fn exchange(&mut self, partition: &[NodeId], deliveries: u64, is_done: impl Fn(&Self) -> bool) {
        let clients = self.group.setup.clients();
        let is_connected = |Address { from, to, .. }: &Address| {
            clients.contains(from)
                || clients.contains(to)
                || (partition.contains(from) && partition.contains(to))
        };
        for _ in 0..deliveries {
            self.collect(is_connected);
            if self.in_flight.is_empty() {
                // A busy node may have messages that nobody has seen yet.
                for id in partition {
                    self.group.play(Event::Ready(*id));
                }
                self.collect(is_connected);
            }
            if self.in_flight.is_empty() || is_done(self) {
                return;
            }
            if self.rng.chance(self.odds.reorder, Odds::OF) {
                self.rng.shuffle(&mut self.in_flight);
            }
            let address = self.in_flight.remove(0);
            if clients.contains(&address.to) && self.rng.chance(1, 4) {
                continue;
            }
            self.play(address.to, Event::Deliver(address));
            if self.rng.chance(self.odds.duplicate, Odds::OF) {
                self.group.play(Event::Deliver(address));
            }
        }
    }

    /// Plays an event of a node or a client, and perhaps a fault right after it.
    fn play(&mut self, id: u64, event: Event) {
        let first_index = self.first_index(id);
        let is_node = self.group.servers.contains_key(&id);
        let stays_busy = is_node && self.strikes(self.odds.busy);
        if stays_busy {
            self.group.play(Event::Busy(id));
        }
        self.group.play(event);
        if is_node {
            if !stays_busy {
                self.group.play(Event::Ready(id));
            }
            if self.role(id) == Role::Leader && self.strikes(self.odds.read) {
                self.group.play(Event::Read(id));
            }
            let is_lagging = self.group.servers[&id].backlog.is_some();
            if self.strikes(self.odds.lag) {
                self.group.play(if is_lagging { Event::Apply(id) } else { Event::Lag(id) });
            }
            if self.rng.chance(self.odds.compact[&id], Odds::OF) {
                self.group.play(Event::Compact(id));
            }
            // The restart of a candidate or a leader ends what the schedule has built up.
            let rarity = if self.role(id) == Role::Follower { 1 } else { 8 };
            if self.rng.chance(self.odds.restart, rarity * Odds::OF) {
                self.group.play(Event::Crash(id));
                self.group.play(Event::Start(id));
            }
        }
        // Right after a snapshot, most old messages refer to entries that the node no longer has.
        let boost = if self.first_index(id) > first_index { 4 } else { 1 };
        if self.rng.chance(boost * self.odds.old_messages, Odds::OF) {
            self.deliver_old_messages(id);
        }
    }

    fn deliver_old_messages(&mut self, id: u64) {
        let takes_duplicates = self.rng.chance(1, 2);
        let all = self.group.network.all()[..self.collected].iter();
        let mut old: Vec<Address> = all
            .filter(|it| it.address.to == id && (takes_duplicates || !it.is_delivered))
            .map(|envelope| envelope.address)
            .collect();
        self.rng.shuffle(&mut old);
        for (_, address) in (0..self.rng.range(1..6)).zip(old) {
            self.group.play(Event::Deliver(address));
        }
    }
}

/// Returns an operation whose effect shows in later results, so that a lost or repeated one does too.
pub(crate) fn random_operation(rng: &mut Rng) -> Operation {
    let key = u8::try_from(rng.below(KEYS)).expect("there are few keys");
    random_operation_on(key, rng)
}

pub(crate) fn random_operation_on(key: Key, rng: &mut Rng) -> Operation {
    let number = u16::try_from(rng.range(1..10)).expect("it is small");
    match rng.below(5) {
        0 | 1 => Operation::Get(key),
        2 => Operation::Put(key, 100 * number),
        _ => Operation::Add(key, number),
    }
}
