//! The clients of the simulated group. They write commands, read the register by `ReadIndex` or under a lease, and
//! record the results.

use raft::RawNode;

use super::check::{Verdict, durable};
use super::disk::command;
use super::machine::{ConfirmedRead, Machine, PendingRead, slot};
use super::params::Reads;
use super::simulation::Simulation;

/// The maximum number of pending reads of one machine.
const READS_MAX: usize = 16;

impl Simulation {
    pub(crate) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Proposes a command, usually at a machine that is the leader.
    pub(crate) fn propose(&mut self) -> Verdict {
        let anywhere = self.rng.chance(1, 16);
        let wanted = |machine: &Machine| machine.is_up() && (anywhere || machine.leads());
        let Some(idx) = self.some_machine(wanted) else { return self.deliver() };
        self.propose_at(idx).map(|_| ())
    }

    /// Proposes a command at a machine, and returns whether the node has accepted it.
    pub(crate) fn propose_at(&mut self, idx: usize) -> Verdict<bool> {
        self.finish_if_busy(idx)?;
        let name = self.new_id();
        let weight = self.below(64);
        let position = self.call(idx, |node| node.propose(command(name, weight)))?;
        self.trace.event(name, || format!("node {}: propose {name} at {position:?}", idx + 1));
        self.machines[idx].proposals.extend(position);
        self.after_input(idx)?;
        Ok(position.is_some())
    }

    /// Requests a read that a round of heartbeats must confirm.
    pub(crate) fn read_index(&mut self) -> Verdict {
        let anywhere = self.params.reads == Reads::Anywhere;
        let wanted = |machine: &Machine| {
            machine.is_up()
                && machine.pending_reads.len() < READS_MAX
                && (anywhere || machine.leads())
        };
        let Some(idx) = self.some_machine(wanted) else { return self.deliver() };
        self.finish_if_busy(idx)?;
        let name = self.new_id();
        let floor = self.checks.client.begin();
        let context = name.to_be_bytes().to_vec();
        let taken = self.call(idx, |node| node.read_index(context))?;
        self.trace.event(name, || format!("node {}: read {name} from {floor}", idx + 1));
        if taken.is_some() {
            self.machines[idx].pending_reads.push(PendingRead { name, floor });
        }
        self.after_input(idx)
    }

    /// Reads under a lease. Like a thread that reads without the driver, the machine checks only
    /// its lease, and does not ask the node.
    pub(crate) fn read_under_lease(&mut self) -> Verdict {
        let holders = self.machines.iter();
        let holder = holders
            .map(|machine| machine.id)
            .find(|id| self.running_lease(&self.machines[slot(*id)]).is_some());
        let Some(id) = holder else { return self.deliver() };
        self.counts.lease_reads += 1;
        let floor = self.checks.client.begin();
        let machine = &mut self.machines[slot(id)];
        let index = match self.params.reads {
            Reads::AtLeaders => machine.state.index,
            Reads::Anywhere => machine.observed.commit,
        };
        self.trace.event(7, || format!("node {id} reads {index} under its lease"));
        machine.confirmed.push(ConfirmedRead { index, floor });
        self.respond(slot(id))
    }

    /// Acknowledges writes and serves reads after the state machine has applied entries.
    pub(crate) fn respond(&mut self, idx: usize) -> Verdict {
        let machine = &mut self.machines[idx];
        let index = machine.state.index;
        while let Some(position) = machine.proposals.pop_front_if(|p| p.index <= index) {
            if self.checks.history.committed_at(position.index) == Some(position) {
                self.checks.client.wrote(position.index);
            }
        }
        let id = machine.id;
        if machine.confirmed.is_empty() {
            return Ok(());
        }
        let ripe = machine.confirmed.extract_if(.., |read| read.index <= index);
        for read in ripe.collect::<Vec<_>>() {
            self.counts.reads += 1;
            self.checks.client.read(id, read.floor, index)?;
        }
        durable::check_applied(id, self.machines[idx].disk(), index)
    }

    /// Removes pending reads of nodes without a leader, because they never receive a response.
    /// Clients would send such reads again with another id.
    pub(crate) fn drop_leaderless_reads(&mut self) {
        for machine in &mut self.machines {
            let is_leaderless = |node: &RawNode<_>| node.raft().leader().is_none();
            if machine.node.as_ref().is_some_and(is_leaderless) {
                machine.pending_reads.clear();
            }
        }
    }
}
