//! Chooses the events of a short run, without regard to time.
//!
//! A move or a commit takes many messages, so most of them arrive in their order. The trouble comes from one slow machine
//! at a time, whose messages arrive when the others have long gone on.

use util_core::Rng;

use super::event::{CLIENTS, CONTROLLERS, Event, Keys};
use super::judge::Stage;
use super::service::{Change, GroupId, Id, Service};
use super::system::System;
use crate::adversary::random_operation_on;
use crate::network::Address;
use crate::node::Node;
use crate::service::Key;
use crate::simulation::Simulation as _;

/// The number of clients that work. The others stay alive for the recovery.
const ACTIVE_CLIENTS: u64 = 4;

/// The recovery needs further transactions, and further controllers.
const TRANSACTIONS_MAX: u64 = 40;
const CONTROLLERS_MAX: u64 = 6;

/// A client may wait for a dead one for long, so a run has few of them.
const DEAD_CLIENTS_MAX: usize = 2;

/// The chances of something in each step, in [`Odds::OF`]. Each schedule has its own, because faults mask each other.
struct Odds {
    work: u64,
    change: u64,
    timeout: u64,
    reorder: u64,
    loss: u64,
    old_message: u64,
    slowness: u64,
    stall: u64,
    group_fault: u64,
    crash: u64,
}

impl Odds {
    const OF: u64 = 128;

    fn draw(rng: &mut Rng) -> Self {
        let mut draw = |choices: &[u64]| *rng.pick(choices).expect("there are choices");
        Odds {
            work: draw(&[4, 16]),
            change: draw(&[4, 16]),
            timeout: draw(&[2, 8, 24]),
            reorder: draw(&[8, 32, 128]),
            loss: draw(&[0, 2, 12]),
            old_message: draw(&[0, 4, 24]),
            slowness: draw(&[0, 2, 6]),
            stall: draw(&[0, 16, 64]),
            group_fault: draw(&[0, 4, 16]),
            crash: draw(&[0, 1, 3]),
        }
    }
}

pub(super) struct Adversary<'a, S: Service, N> {
    system: &'a mut System<S, N>,
    stage: Stage,
    rng: Rng,
    odds: Odds,
    /// The keys of this schedule. They are few, so that the clients collide.
    keys: Vec<Key>,
    /// The messages that are on their way. All others are old.
    in_flight: Vec<Address>,
    /// The number of messages that have been in flight.
    collected: usize,
    /// The machine whose messages wait.
    slow: Option<Id>,
}

impl<'a, S: Service, N: Node + 'static> Adversary<'a, S, N> {
    pub(super) fn new(system: &'a mut System<S, N>, stage: Stage) -> Self {
        let mut rng = Rng::new(system.setup.seed).fork("adversary");
        let odds = Odds::draw(&mut rng);
        let mut keys: Vec<Key> = (0..8).collect();
        rng.shuffle(&mut keys);
        keys.truncate(*rng.pick(&[2, 3, 4]).expect("there are choices"));
        Adversary {
            system,
            stage,
            rng,
            odds,
            keys,
            in_flight: Vec::new(),
            collected: 0,
            slow: None,
        }
    }

    pub(super) fn attack(mut self) {
        for _ in 0..self.rng.range(40..400) {
            if self.strikes(self.odds.work) {
                self.give_work();
            }
            if self.stage != Stage::Transactions && self.strikes(self.odds.change) {
                self.change();
            }
            self.disturb();
            if !self.deliver() {
                self.wake();
            }
        }
    }

    fn strikes(&mut self, odds: u64) -> bool {
        self.rng.chance(odds, Odds::OF)
    }

    fn any_group(&mut self) -> GroupId {
        self.rng.range(self.system.setup.groups())
    }

    fn any_machine(&mut self) -> Id {
        *self.rng.pick(&self.system.running()).expect("some group runs")
    }

    fn any_client(&mut self) -> Id {
        CLIENTS.start + self.rng.below(ACTIVE_CLIENTS)
    }

    /// Returns one of the two oldest controllers that are not dead, which need not have started.
    fn any_controller(&mut self) -> Option<Id> {
        let ids = CONTROLLERS.start..CONTROLLERS.start + CONTROLLERS_MAX;
        let rivals = if self.stage == Stage::Moves { 1 } else { 2 };
        let living: Vec<_> = ids.filter(|id| !self.system.dead.contains(id)).take(rivals).collect();
        self.rng.pick(&living).copied()
    }

    fn give_work(&mut self) {
        let client = self.any_client();
        self.rng.shuffle(&mut self.keys);
        if self.stage < Stage::Transactions {
            let operation = random_operation_on(self.keys[0], &mut self.rng);
            self.system.play(Event::Invoke(client, operation));
        } else if self.system.transactions.count() < TRANSACTIONS_MAX {
            let count = *self.rng.pick(&[1, 2, 2, 2, 3]).expect("there are choices");
            let keys = &self.keys[..self.keys.len().min(count)];
            let writes: Vec<_> = keys.iter().copied().filter(|_| self.rng.chance(3, 5)).collect();
            self.system.play(Event::Transact(client, Keys::new(keys, &writes)));
        }
    }

    fn change(&mut self) {
        let Some(controller) = self.any_controller() else { return };
        let group = self.any_group();
        if self.system.play(Event::Change(controller, Change::Join(group))) {
            self.system.play(Event::Start(group));
        } else {
            self.system.play(Event::Change(controller, Change::Leave(group)));
        }
    }

    fn disturb(&mut self) {
        if self.strikes(self.odds.slowness) {
            self.slow = self.rng.chance(3, 4).then(|| self.any_machine());
        }
        if self.strikes(self.odds.timeout) {
            self.wake();
        }
        if self.strikes(self.odds.old_message) && self.collected > 0 {
            let old = self.rng.pick(&self.system.network.all()[..self.collected]);
            self.system.play(Event::Deliver(old.expect("there is one").address));
        }
        if self.strikes(self.odds.group_fault) {
            self.disturb_group();
        }
        if self.strikes(self.odds.crash) {
            self.kill();
        }
    }

    fn disturb_group(&mut self) {
        let group = self.any_group();
        match self.rng.below(4) {
            0 => _ = self.system.play(Event::Compact(group)),
            1 => {
                self.system.play(Event::Compact(group));
                // A group that has left stays off.
                if self.system.play(Event::Crash(group)) && !self.system.members.is_outside(group) {
                    self.system.play(Event::Start(group));
                }
            }
            _ => {
                // A stalled leader does not catch up, so it acts on an old state.
                if self.rng.chance(2, 3) {
                    self.system.play(Event::Stall(group));
                }
                self.system.play(Event::Elect(group, self.rng.below(3)));
            }
        }
    }

    fn kill(&mut self) {
        let dead_clients = self.system.dead.iter().filter(|id| CLIENTS.contains(id)).count();
        if self.stage >= Stage::Transactions
            && dead_clients < DEAD_CLIENTS_MAX
            && self.rng.chance(1, 2)
        {
            let client = self.any_client();
            self.system.play(Event::Crash(client));
        } else if self.stage > Stage::Moves
            && let Some(controller) = self.any_controller()
            && self.system.play(Event::Crash(controller))
            && let Some(successor) = self.any_controller()
        {
            self.system.play(Event::Start(successor));
        }
    }

    /// Lets something happen that no message causes.
    fn wake(&mut self) {
        let id = self.any_machine();
        if self.system.groups.contains_key(&id) && self.system.play(Event::Commit(id)) {
            return;
        }
        if self.rng.chance(1, 16) {
            // A timer that runs fast may decide that another machine is dead. What it repeats until then is lost, because
            // that would bury all other messages.
            self.collect();
            for _ in 0..self.rng.range(5..40) {
                self.system.play(Event::Timeout(id));
            }
            self.collected = self.system.network.all().len();
        }
        self.system.play(Event::Timeout(id));
    }

    fn collect(&mut self) {
        let sent = self.system.network.all();
        self.in_flight.extend(sent[self.collected..].iter().map(|envelope| envelope.address));
        self.collected = sent.len();
    }

    /// Delivers or loses a message, and returns whether there was one.
    fn deliver(&mut self) -> bool {
        self.collect();
        let is_due = |position: &usize| {
            let Address { from, to, .. } = self.in_flight[*position];
            self.slow.is_none_or(|slow| slow != from && slow != to)
        };
        let due: Vec<_> = (0..self.in_flight.len()).filter(is_due).collect();
        let position =
            if self.strikes(self.odds.reorder) { self.rng.pick(&due) } else { due.first() };
        let Some(&position) = position else { return false };
        let address = self.in_flight.remove(position);
        if self.strikes(self.odds.loss) {
            return true;
        }
        let is_for_group = self.system.groups.contains_key(&address.to);
        if is_for_group && self.strikes(self.odds.stall) {
            self.system.play(Event::Stall(address.to));
        }
        self.system.play(Event::Deliver(address));
        if is_for_group && self.rng.chance(1, 2) {
            self.system.play(Event::Commit(address.to));
        }
        true
    }
}
