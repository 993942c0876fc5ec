//! The liveness phase: all faults are repaired, and the group must work again.

use raft::{Position, RawNode};

use super::check::Verdict;
use super::check::liveness::PROPERTY;
use super::machine::{Machine, MachineState, slot};
use super::simulation::Simulation;

/// The maximum number of election timeouts until the group has a leader, and again until all logs
/// are equal.
const TIMEOUTS_MAX: u32 = 20;

/// The maximum for a group in which a member does not know all members. Such a member requests the
/// votes of former members, and not those of the newest ones. Its term may stay ahead of the others
/// until one of them happens to overtake it.
const STALE_TIMEOUTS_MAX: u32 = 2000;

/// The number of proposals that must be committed.
const PROPOSALS: usize = 10;

/// The maximum number of messages after one tick.
const MESSAGES_MAX: usize = 100_000;

impl Simulation {
    /// Repairs all faults. Then waits for a leader, for new commands, and for equal logs, each with
    /// a limit.
    pub(crate) fn recover(&mut self) -> Verdict {
        self.network.heal();
        self.params.loss_percent = 0;
        self.params.duplicate_percent = 0;
        self.params.reorder_window = 1;
        for idx in 0..self.machines.len() {
            if self.machines[idx].phase == MachineState::Down {
                self.start(idx)?;
            }
        }
        self.trace.fault(11, || "all faults are repaired".into());
        self.wait_until("a leader that all members follow", |simulation| {
            simulation.common_leader().is_some()
        })?;
        let mut wanted = Vec::new();
        self.wait_until("new commands on all members, and equal logs", |simulation| {
            if wanted.is_empty() || !simulation.may_still_come(&wanted) {
                wanted.clear();
            }
            wanted.len() == PROPOSALS
                && simulation.have_applied(&wanted)
                && simulation.logs_are_equal()
                || simulation.propose_some(&mut wanted)
        })
    }

    /// Lets time pass until `is_done` returns true, at most for the allowed number of election
    /// timeouts.
    fn wait_until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) -> Verdict {
        let timeouts = if self.is_stale() { STALE_TIMEOUTS_MAX } else { TIMEOUTS_MAX };
        // A node draws its election timeout from one to two times `election_ticks`.
        let limit = timeouts * 2 * self.params.election_ticks;
        for _ in 0..limit {
            self.run_until_idle()?;
            if is_done(self) {
                return Ok(());
            }
            for idx in 0..self.machines.len() {
                if self.machines[idx].is_up() {
                    self.save_at(idx)?;
                }
            }
            self.stop_removed_members();
            self.now += 2000;
            for idx in 0..self.machines.len() {
                if self.machines[idx].is_up() {
                    self.tick(idx)?;
                }
            }
        }
        let up = self.machines.iter().filter_map(|machine| machine.node.as_ref());
        let tell = |node: &RawNode<_>| format!("{} in {:?}", node.status(), node.raft().voters());
        let status: Vec<String> = up.map(tell).collect();
        Err(PROPERTY.violated(format!(
            "after {limit} ticks there is still no {what}:\n  {}",
            status.join("\n  ")
        )))
    }

    /// Delivers all messages, and completes all writes and applies.
    fn run_until_idle(&mut self) -> Verdict {
        for _ in 0..MESSAGES_MAX {
            for idx in 0..self.machines.len() {
                self.take_ready(idx)?;
                while !self.machines[idx].writing.is_empty() {
                    self.finish_writes(idx, usize::MAX)?;
                }
                while !self.machines[idx].applying.is_empty() {
                    self.apply(idx, u64::MAX)?;
                }
                self.take_ready(idx)?;
            }
            let is_quiet = |machine: &Machine| {
                machine.writing.is_empty()
                    && machine.applying.is_empty()
                    && !machine.node.as_ref().is_some_and(RawNode::has_ready)
            };
            match self.network.take(&mut self.rng, &self.params) {
                Some(fate) => self.arrive(fate)?,
                None if self.machines.iter().all(is_quiet) => return Ok(()),
                None => {}
            }
        }
        Err(PROPERTY.violated(format!("{MESSAGES_MAX} messages were sent without a tick")))
    }

    /// Returns the machine that all members consider the leader.
    fn common_leader(&self) -> Option<usize> {
        let idx = self.members().find(|machine| machine.leads()).map(|machine| slot(machine.id))?;
        let term = self.machines[idx].observed.term;
        let agrees = |machine: &Machine| {
            machine.node.as_ref().is_some_and(|node| {
                let leader = node.raft().leader();
                node.raft().term() == term && leader == Some(self.machines[idx].id)
            })
        };
        self.members().all(agrees).then_some(idx)
    }

    /// Returns whether a member does not know all members.
    fn is_stale(&self) -> bool {
        let members = self.checks.applied.newest().members;
        self.members().any(|machine| machine.state.members != members)
    }

    fn members(&self) -> impl Iterator<Item = &Machine> {
        let members = self.checks.applied.newest().group();
        self.machines.iter().filter(move |machine| members.contains(machine.id))
    }

    /// Proposes commands at the leader, until there are enough. Returns `false`, because the wait
    /// for the proposals is not over.
    fn propose_some(&mut self, wanted: &mut Vec<Position>) -> bool {
        let Some(idx) = self.common_leader() else { return false };
        while wanted.len() < PROPOSALS {
            let name = self.new_id();
            let node = self.machines[idx].node.as_mut();
            let position = node.and_then(|node| node.propose(name.to_be_bytes().to_vec()).ok());
            match position {
                Some(position) => wanted.push(position),
                None => break,
            }
        }
        false
    }

    /// Returns whether the proposals can still be committed at their positions.
    fn may_still_come(&self, wanted: &[Position]) -> bool {
        wanted.iter().all(|position| {
            self.checks.history.committed_at(position.index).is_none_or(|found| found == *position)
                && self.checks.history.leaders.last_term() == position.term
        })
    }

    fn have_applied(&self, wanted: &[Position]) -> bool {
        let last = wanted.iter().map(|position| position.index).max().unwrap_or_default();
        self.members().all(|machine| machine.state.index >= last)
    }

    fn logs_are_equal(&self) -> bool {
        let newest = self.checks.applied.newest();
        self.members().all(|machine| {
            machine.state == newest
                && machine.observed.commit == newest.index
                && machine.observed.last.index == newest.index
        })
    }
}
