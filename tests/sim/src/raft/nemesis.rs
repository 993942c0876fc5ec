//! The nemesis: injects and heals network faults.

use std::collections::VecDeque;

use super::machine::MACHINES_MAX;
use super::simulation::Simulation;

/// A network fault, or its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NetworkFault {
    /// Repairs all links.
    Heal,
    /// Partitions the machines into two groups of any size that cannot exchange messages. If
    /// `is_one_way` is set, only one direction is cut.
    Split { is_one_way: bool },
    /// Isolates a machine, or only prevents it from sending or from receiving.
    Isolate { cuts_out: bool, cuts_in: bool },
    /// Cuts the link between a leader and one other machine. Both can still reach all others.
    SeparateTwo,
    /// Cuts single links in one direction. Two machines that cannot reach each other may both reach
    /// a third one.
    CutLinks,
    /// Blocks the links of this machine. Their messages wait.
    Clog { machine: usize },
    /// Opens the links of this machine again.
    Unclog { machine: usize },
}

/// The scheduled network faults.
#[derive(Default)]
pub(crate) struct Nemesis {
    plan: VecDeque<NetworkFault>,
}

impl Simulation {
    /// Injects the next scheduled fault, or schedules new ones if there is none.
    pub(crate) fn disturb(&mut self) {
        self.drop_leaderless_reads();
        if self.nemesis.plan.is_empty() {
            self.plan();
        }
        let Some(next) = self.nemesis.plan.pop_front() else { return };
        self.counts.disturbances += 1;
        self.trace.fault(10, || format!("the network: {next:?}"));
        match next {
            NetworkFault::Heal => self.network.heal(),
            NetworkFault::Split { is_one_way } => self.split(is_one_way),
            NetworkFault::Isolate { cuts_out, cuts_in } => self.isolate(cuts_out, cuts_in),
            NetworkFault::SeparateTwo => self.separate_two(),
            NetworkFault::CutLinks => self.cut_links(),
            NetworkFault::Clog { machine } => self.network.set_clogged(machine, true),
            NetworkFault::Unclog { machine } => self.network.set_clogged(machine, false),
        }
    }

    fn plan(&mut self) {
        let plan = match self.rng.below(8) {
            0 => vec![NetworkFault::Split { is_one_way: false }, NetworkFault::Heal],
            1 => vec![NetworkFault::Split { is_one_way: true }, NetworkFault::Heal],
            2 => vec![NetworkFault::Isolate { cuts_out: true, cuts_in: true }, NetworkFault::Heal],
            3 => {
                let cuts_out = self.rng.chance(1, 2);
                let cut = NetworkFault::Isolate { cuts_out, cuts_in: !cuts_out };
                vec![cut, NetworkFault::Heal]
            }
            4 => vec![NetworkFault::CutLinks, NetworkFault::Heal],
            // The separated follower campaigns, and the machines that can reach both must
            // decide.
            5 | 6 => vec![NetworkFault::SeparateTwo, NetworkFault::Heal],
            // The links of one machine after the other are blocked, and then opened in another
            // order. The messages in between arrive late and together.
            _ => {
                let count = 1 + self.below(MACHINES_MAX);
                let mut machines: Vec<usize> = (0..MACHINES_MAX).collect();
                self.rng.shuffle(&mut machines);
                machines.truncate(count);
                let clog = machines.clone();
                self.rng.shuffle(&mut machines);
                let clog = clog.into_iter().map(|machine| NetworkFault::Clog { machine });
                let unclog = machines.into_iter().map(|machine| NetworkFault::Unclog { machine });
                clog.chain(unclog).collect()
            }
        };
        self.nemesis.plan.extend(plan);
    }

    fn split(&mut self, is_one_way: bool) {
        let sides: Vec<bool> = (0..MACHINES_MAX).map(|_| self.rng.chance(1, 2)).collect();
        for from in 0..MACHINES_MAX {
            for to in 0..MACHINES_MAX {
                let crosses = sides[from] != sides[to];
                self.network.set_cut(from, to, crosses && !(is_one_way && sides[from]));
            }
        }
    }

    fn separate_two(&mut self) {
        let Some(leader) = self.some_machine(super::machine::Machine::leads) else { return };
        let other = self.some_machine(|machine| machine.is_up() && !machine.leads());
        if let Some(other) = other {
            self.network.set_cut(leader, other, true);
            self.network.set_cut(other, leader, true);
        }
    }

    fn cut_links(&mut self) {
        let share = 1 + self.rng.below(4);
        for from in 0..MACHINES_MAX {
            for to in 0..MACHINES_MAX {
                let is_cut = self.rng.chance(share, 8);
                self.network.set_cut(from, to, is_cut);
            }
        }
    }

    fn isolate(&mut self, cuts_out: bool, cuts_in: bool) {
        // Usually the nemesis isolates a leader, because this has the largest effect.
        let wants_leader = self.rng.chance(3, 4);
        let leader = self.some_machine(|machine| wants_leader && machine.leads());
        let Some(victim) = leader.or_else(|| self.some_machine(super::machine::Machine::is_up))
        else {
            return;
        };
        for other in (0..MACHINES_MAX).filter(|other| *other != victim) {
            self.network.set_cut(victim, other, cuts_out);
            self.network.set_cut(other, victim, cuts_in);
        }
    }
}
