//! The simulated environment of a group: machines, network, clock and random numbers.

use std::time::Duration;

use raft::{Body, Message, NodeId, RawNode, Result, Storage};
use slog::Logger;
use test_support::trace::{Recording, Trace};
use util::Rng;

use super::FIRST_INDEX;
use super::check::{Checks, Verdict, durable, expect_normal, leader_longest, lease};
use super::counts::Counts;
use super::disk::Disk;
use super::machine::{MACHINES_MAX, Machine, MachineState, Observed, slot};
use super::nemesis::Nemesis;
use super::network::{Fate, Network};
use super::params::{Action, Params, Reads};
use super::state::{Members, State};

/// The simulated environment; see the [module](self).
pub(crate) struct Simulation {
    pub(crate) params: Params,
    pub(crate) rng: Rng,
    /// The current time, in thousandths of a tick of a perfect clock.
    pub(crate) now: u64,
    pub(crate) network: Network,
    pub(crate) machines: Vec<Machine>,
    pub(crate) nemesis: Nemesis,
    pub(crate) checks: Checks,
    pub(crate) trace: Trace,
    pub(crate) counts: Counts,
    /// The next id of a command or a read.
    pub(crate) next_id: u64,
    pub(crate) logger: Logger,
}

impl Simulation {
    /// Creates the environment of a seed.
    pub(crate) fn new(seed: u64, steps: u64, lines: usize) -> Verdict<Self> {
        let rng = Rng::new(seed);
        let params = Params::draw(&mut rng.fork("params"), steps);
        let mut simulation = Simulation {
            rng: rng.fork("world"),
            now: 0,
            network: Network::new(),
            machines: (1..=MACHINES_MAX as NodeId).map(Machine::new).collect(),
            nemesis: Nemesis::default(),
            checks: Checks::default(),
            trace: Trace::new(lines > 0),
            counts: Counts { seeds: 1, ..Counts::default() },
            next_id: 1,
            logger: Logger::root(slog::Discard, slog::o!()),
            params,
        };
        simulation.trace.event(seed, || format!("seed {seed}: {:?}", simulation.params));
        let first = State {
            index: FIRST_INDEX,
            members: Members::of(1..=simulation.params.nodes),
            ..State::default()
        };
        simulation.checks.applied.start(first);
        for machine in 0..first.members.len() {
            simulation.machines[machine].disk = Disk::first(&first);
            simulation.machines[machine].saved = first;
            simulation.start(machine)?;
        }
        Ok(simulation)
    }

    /// Performs one step of the safety phase.
    pub(crate) fn step(&mut self) -> Verdict {
        self.counts.steps += 1;
        match self.params.draw_action(&mut self.rng) {
            Action::Deliver => self.deliver(),
            Action::PassTime => self.pass_time(),
            Action::Write => self.write_on_some_machine(),
            Action::Apply => self.apply_on_some_machine(),
            Action::Propose => self.propose(),
            Action::ReadIndex => self.read_index(),
            Action::ReadUnderLease => self.read_under_lease(),
            Action::Save => self.save(),
            Action::ChangeMembers => self.change_members(),
            Action::Transfer => self.transfer(),
            Action::Crash => self.crash_some_machine(),
            Action::Restart => self.restart_some_machine(),
            Action::Disturb => {
                self.disturb();
                Ok(())
            }
            Action::Replay => self.replay(),
            Action::Report => self.report(),
        }
    }

    /// Returns the index of a random machine for which `fits` returns true.
    pub(crate) fn some_machine(&mut self, fits: impl Fn(&Machine) -> bool) -> Option<usize> {
        let first = self.below(MACHINES_MAX);
        let places = (first..MACHINES_MAX).chain(0..first);
        places.into_iter().find(|idx| fits(&self.machines[*idx]))
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).expect("below a usize")
    }

    pub(crate) fn deliver(&mut self) -> Verdict {
        match self.network.take(&mut self.rng, &self.params) {
            Some(fate) => self.arrive(fate),
            None => self.pass_time(),
        }
    }

    pub(crate) fn arrive(&mut self, fate: Fate) -> Verdict {
        match fate {
            Fate::Arrives(message) => self.receive(message),
            Fate::Lost(message) => {
                self.trace.add(1, |recording| record_message(recording, &message, true));
                Ok(())
            }
        }
    }

    fn replay(&mut self) -> Verdict {
        match self.network.take_old(&mut self.rng) {
            Some(message) => self.receive(message),
            None => Ok(()),
        }
    }

    fn receive(&mut self, message: Message) -> Verdict {
        let idx = slot(message.to);
        self.finish_if_busy(idx)?;
        let Some(node) = &mut self.machines[idx].node else { return Ok(()) };
        self.counts.messages += 1;
        let word = message.term << 8 | message.from << 4 | message.to;
        self.trace.add(word, |recording| record_message(recording, &message, false));
        if self.counts.steps.is_multiple_of(32) {
            super::drive::check_wire(&message)?;
        }
        let last = expect_normal(node.raft().log().last().map_err(Into::into))?;
        self.checks.vote_requests.arrives(&message, last.unwrap_or_default());
        let result = node.step(message);
        expect_normal(result)?;
        self.after_input(idx)
    }

    /// Advances the time. Machines whose tick is due receive it now or later.
    pub(crate) fn pass_time(&mut self) -> Verdict {
        self.now += 1 + self.rng.below(self.params.pace);
        self.trace.set_time(Duration::from_micros(self.now));
        for idx in 0..MACHINES_MAX {
            let machine = &self.machines[idx];
            if machine.is_up() && machine.next_tick <= self.now && self.rng.chance(7, 8) {
                self.tick(idx)?;
            }
        }
        Ok(())
    }

    /// Performs one tick. Missed ticks are skipped.
    pub(crate) fn tick(&mut self, idx: usize) -> Verdict {
        self.finish_if_busy(idx)?;
        let now = self.now;
        let machine = &mut self.machines[idx];
        machine.next_tick = (now / machine.period + 1) * machine.period;
        self.trace.work(2, || format!("node {} ticks at {now}", idx + 1));
        self.call(idx, RawNode::tick)?;
        self.take_ready(idx)
    }

    /// Calls a node that runs, and checks what the call has changed.
    pub(crate) fn call<T>(
        &mut self,
        idx: usize,
        call: impl FnOnce(&mut RawNode<Disk>) -> Result<T>,
    ) -> Verdict<Option<T>> {
        let Some(node) = &mut self.machines[idx].node else { return Ok(None) };
        let value = expect_normal(call(node))?;
        self.observe(idx)?;
        Ok(value)
    }

    /// Counts a call, after which the driver may take a `Ready`.
    pub(crate) fn after_input(&mut self, idx: usize) -> Verdict {
        self.observe(idx)?;
        let machine = &mut self.machines[idx];
        machine.inputs += 1;
        if machine.inputs >= machine.batch { self.take_ready(idx) } else { Ok(()) }
    }

    /// Compares a node with its last observed state, and checks the changes.
    pub(crate) fn observe(&mut self, idx: usize) -> Verdict {
        let machine = &mut self.machines[idx];
        let Some(node) = &machine.node else { return Ok(()) };
        node.check_invariants();
        let raft = node.raft();
        let before = machine.observed;
        let log = raft.log();
        // If the driver writes before its next call, no other part can observe a term or a commit
        // index that is not on disk. A group of one that crashes in between has done nothing.
        let disk = node.storage();
        let is_visible = self.params.async_persist || disk.hard_state().term == raft.term();
        let visible = if self.params.async_persist { u64::MAX } else { disk.last_index() };
        let now = Observed {
            commit: log.committed().min(visible),
            term: raft.term(),
            is_leader: raft.is_leader() && is_visible,
            last: expect_normal(log.last().map_err(Into::into))?.unwrap_or_default(),
            round: node.round(),
        };
        if now == before {
            return Ok(());
        }
        machine.observed = now;
        self.trace.add(now.commit << 32 | now.term << 16 | now.last.index, |recording| {
            let term = |index| log.term(index).ok();
            recording.peer(1, machine.id, node.status().to_string(), now.last.index, term);
        });
        if now.round != before.round || now.term != before.term {
            if now.term != before.term || now.round < before.round {
                machine.rounds.clear();
            }
            machine.rounds.push_back((now.round, self.now));
            if machine.rounds.len() > 64 {
                machine.rounds.pop_front();
            }
        }
        if before.is_leader && !now.is_leader && self.params.reads == Reads::AtLeaders {
            // The response to a pending read could violate the lease of the next leader.
            machine.pending_reads.clear();
            machine.confirmed.clear();
        }
        let is_elected = now.is_leader && !(before.is_leader && before.term == now.term);
        self.checks.history.add(raft, before.commit, now.commit, is_elected)?;
        if is_elected {
            self.counts.elections += 1;
            self.check_leases()?;
        } else if now.is_leader {
            leader_longest::check_growth(before.last, now.last)?;
        }
        if now.last == before.last { Ok(()) } else { self.check_longest(now) }
    }

    fn check_longest(&self, now: Observed) -> Verdict {
        let Some(leader) = self.checks.history.leaders.of(now.last.term) else { return Ok(()) };
        let leader = self.machines[slot(leader)].node.as_ref().map(RawNode::raft);
        match leader {
            Some(raft) if raft.is_leader() && raft.term() == now.last.term => {
                leader_longest::check(now.last, raft.log().last_index())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that no lease is valid while a later term has, or had, a leader.
    pub(crate) fn check_leases(&self) -> Verdict {
        let last_term = self.checks.history.leaders.last_term();
        for machine in &self.machines {
            if let Some(current) = self.running_lease(machine) {
                lease::check(machine.id, &current, last_term)?;
            }
        }
        Ok(())
    }

    pub(crate) fn running_lease(&self, machine: &Machine) -> Option<lease::DriverLease> {
        let ticks = self.params.election_ticks;
        machine.lease.filter(|current| current.is_running(self.now, machine.period, ticks))
    }

    /// Starts a machine from its disk and from the last saved state of its state machine.
    pub(crate) fn start(&mut self, idx: usize) -> Verdict {
        let machine = &mut self.machines[idx];
        let mut disk = std::mem::take(&mut machine.disk);
        // The machine first installs a snapshot that was written and not installed.
        if let Some(state) = disk.snapshot_state().filter(|s| s.index > machine.saved.index) {
            machine.saved = state;
        }
        machine.state = machine.saved;
        disk.start(&machine.state);
        let seed = self.rng.next_u64();
        let mut config = self.params.config(machine.id, seed, machine.starts == 0);
        config.applied = machine.state.index;
        machine.starts += 1;
        // If leases depend on the clocks, the drift is small. Otherwise it may be large.
        let (slowest, fastest) = if self.params.check_quorum { (1050, 950) } else { (3000, 500) };
        machine.period = self.rng.range(fastest..slowest + 1);
        machine.next_tick = self.now + 1 + self.rng.below(machine.period);
        let node = RawNode::new(config, disk, self.logger.clone());
        machine.node = expect_normal(node)?;
        machine.phase = MachineState::Up;
        let node = machine.node.as_ref().expect("the node has just started");
        // The disk may contain a commit index that no other node knows, because the crash came
        // immediately after the write.
        machine.observed.commit = machine.state.index;
        self.trace.event(3, || format!("node {} starts: {}", idx + 1, node.status()));
        self.observe(idx)
    }

    /// Sends a message of a node, after some checks.
    pub(crate) fn send(&mut self, message: Message) -> Verdict {
        durable::check_message(&message, self.machines[slot(message.from)].disk())?;
        self.checks.vote_requests.leaves(&message)?;
        if let Some(candidate) = durable::vote_in(&message) {
            self.checks.votes[slot(message.from)].add(message.from, message.term, candidate)?;
        } else if matches!(message.body, Body::TimeoutNow) {
            self.counts.transfers += 1;
        }
        self.network.send(message);
        Ok(())
    }
}

fn record_message(recording: &mut Recording, message: &Message, is_lost: bool) {
    recording.message(1, (message.from, message.to), message.to_string(), is_lost);
}
