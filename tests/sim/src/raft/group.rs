//! Changes of the group: membership changes, leader transfers, crashes, restarts and snapshots.

use proto::eraftpb::{ConfChange, ConfChangeType};
use raft::{Index, NodeId, Storage};

use super::check::Verdict;
use super::drive::{without_entries, write};
use super::machine::{Machine, MachineState, slot};
use super::simulation::Simulation;
use super::state::Members;

/// The maximum number of members.
const MEMBERS_MAX: usize = 7;

impl Simulation {
    /// Asks a leader to add, promote, replace or remove a node.
    pub(crate) fn change_members(&mut self) -> Verdict {
        self.stop_removed_members();
        let Some(idx) = self.some_machine(Machine::leads) else { return self.deliver() };
        self.finish_if_busy(idx)?;
        let id = self.machines[idx].id;
        let members = self.machines[idx].state.members;
        let fresh = self.machines.iter().find(|machine| machine.phase == MachineState::Absent);
        let fresh = fresh.map(|machine| machine.id).filter(|_| members.len() < MEMBERS_MAX);
        let learner = self.machines[idx].state.learners.iter().next();
        let joint = self.machines[idx].state.joint.filter(|_| self.rng.chance(3, 4));
        let (change_type, node_id) = match (learner, fresh) {
            _ if let Some(joint) = joint => (ConfChangeType::AddLearnerNode, joint.outgoing),
            (Some(learner), _) if self.rng.chance(1, 2) => (ConfChangeType::AddNode, learner),
            (Some(learner), _) if self.rng.chance(1, 4) => (ConfChangeType::RemoveNode, learner),
            (_, Some(fresh)) if self.rng.chance(1, 3) => (ConfChangeType::AddLearnerNode, fresh),
            (_, Some(fresh)) if self.rng.chance(1, 3) => (ConfChangeType::AddNode, fresh),
            _ => {
                let member_ids = members.to_vec();
                let gone = *self.rng.pick(&member_ids).unwrap_or(&id);
                // A group of two removes no member. The member that is to be removed could become
                // leader, commit and apply its removal, and never inform the other member. That
                // member would wait forever for the vote of a removed node.
                if member_ids.len() <= 2 {
                    return Ok(());
                }
                (ConfChangeType::RemoveNode, gone)
            }
        };
        let mut change = ConfChange::new(change_type, node_id);
        if change_type == ConfChangeType::AddNode && self.rng.chance(1, 2) {
            change.replaces = *self.rng.pick(&members.to_vec()).unwrap_or(&id);
        }
        let position = self.call(idx, |node| node.propose_conf_change(&change))?;
        self.trace.event(node_id, || format!("node {id}: {change:?}: {position:?}"));
        self.after_input(idx)
    }

    /// Starts the machines of new members.
    pub(crate) fn start_new_members(&mut self, members: Members) -> Verdict {
        for id in members.iter() {
            if self.machines[slot(id)].phase == MachineState::Absent {
                self.start(slot(id))?;
            }
        }
        Ok(())
    }

    /// Stops the machines of removed members, but only when every member has applied the removal
    /// durably. Before that, their votes may still be needed.
    pub(crate) fn stop_removed_members(&mut self) {
        let members = self.checks.applied.newest().group();
        let knows = |id: NodeId| {
            let machine = &self.machines[slot(id)];
            machine.phase != MachineState::Absent && machine.saved.group() == members
        };
        if !members.iter().all(knows) {
            return;
        }
        for idx in 0..self.machines.len() {
            let machine = &mut self.machines[idx];
            let is_left = machine.phase == MachineState::Up && !members.contains(machine.id);
            // A machine that does not know its group yet has not been removed.
            if is_left && machine.state.index > 0 {
                machine.disk = std::mem::take(machine.disk_mut());
                machine.node = None;
                machine.phase = MachineState::Gone;
                machine.forget();
                self.network.forget(self.machines[idx].id);
                self.trace.event(8, || format!("node {} is removed and stops", idx + 1));
                self.trace.record(|recording| recording.stop_peers(idx as u64 + 1));
            }
        }
    }

    /// Asks a leader to transfer its leadership, or a node to campaign immediately.
    pub(crate) fn transfer(&mut self) -> Verdict {
        let Some(idx) = self.some_machine(Machine::is_up) else { return Ok(()) };
        self.finish_if_busy(idx)?;
        let transferee = 1 + self.rng.below(self.machines.len() as u64);
        if self.rng.chance(1, 4) {
            self.trace.event(9, || format!("node {} campaigns on request", idx + 1));
            self.call(idx, raft::RawNode::campaign)?;
        } else {
            self.trace
                .event(transferee, || format!("node {}: leader transfer to {transferee}", idx + 1));
            self.call(idx, |node| node.transfer_leader(transferee))?;
        }
        self.after_input(idx)
    }

    pub(crate) fn crash_some_machine(&mut self) -> Verdict {
        let Some(idx) = self.some_machine(Machine::is_up) else { return Ok(()) };
        self.crash(idx)?;
        // Some machines restart before any other node notices the crash.
        if self.rng.chance(1, 2) { self.start(idx) } else { Ok(()) }
    }

    /// Simulates a power failure. The first writes in progress may survive. Data that was not
    /// synced may be lost.
    fn crash(&mut self, idx: usize) -> Verdict {
        self.counts.crashes += 1;
        let kept = self.below(self.machines[idx].writing.len() + 1);
        let loses_commit = self.rng.chance(1, 2);
        let loses_state = self.rng.chance(1, 2);
        let is_lazy = self.params.is_lazy;
        let is_divided = is_lazy && self.rng.chance(1, 2);
        let machine = &mut self.machines[idx];
        let id = machine.id;
        if let Some(mut node) = machine.node.take() {
            for ready in machine.writing.drain(..kept) {
                if ready.must_sync || !is_lazy {
                    write(&mut node, &ready, &mut self.checks.entries)?;
                }
            }
            let next = machine.writing.front().filter(|_| is_divided);
            if let Some(half) = next.and_then(without_entries) {
                write(&mut node, &half, &mut self.checks.entries)?;
            }
            machine.disk = std::mem::take(node.storage_mut());
        }
        machine.disk.lose_power(loses_commit);
        machine.phase = MachineState::Down;
        if !loses_state && machine.state.index > machine.saved.index {
            machine.saved = machine.state;
        }
        machine.forget();
        self.checks.vote_requests.forget(id);
        self.trace.fault(id, || format!("node {id} crashes; {kept} unfinished writes survive"));
        self.trace.record(|recording| recording.stop_peers(id));
        Ok(())
    }

    pub(crate) fn restart_some_machine(&mut self) -> Verdict {
        match self.some_machine(|machine| machine.phase == MachineState::Down) {
            Some(idx) => self.start(idx),
            None => self.deliver(),
        }
    }

    /// Persists a state machine, and compacts its log if the log is long.
    pub(crate) fn save(&mut self) -> Verdict {
        match self.some_machine(Machine::is_up) {
            Some(idx) => self.save_at(idx),
            None => Ok(()),
        }
    }

    pub(crate) fn save_at(&mut self, idx: usize) -> Verdict {
        self.finish_if_busy(idx)?;
        let machine = &mut self.machines[idx];
        machine.saved = machine.state;
        let state = machine.state;
        let first = machine.disk().first_index();
        let is_long = state.index >= first && state.index - first >= self.params.compact_every;
        if !is_long {
            return Ok(());
        }
        let index: Index = self.rng.range(first..state.index + 1);
        self.counts.compactions += 1;
        self.trace.event(index, || format!("node {} compacts to {index}", idx + 1));
        let delays = u32::from(self.rng.chance(1, 4)) * 3;
        let disk = self.machines[idx].disk_mut();
        disk.delay_snapshots(delays);
        let result = disk.compact(index);
        super::check::expect_normal(result.map_err(Into::into)).map(|_| ())
    }

    /// Calls `report_unreachable` or `report_snapshot` on a leader, as the transport would. The
    /// report may be wrong.
    pub(crate) fn report(&mut self) -> Verdict {
        let Some(idx) = self.some_machine(Machine::leads) else { return self.deliver() };
        self.finish_if_busy(idx)?;
        let peer = 1 + self.rng.below(self.machines.len() as u64);
        let kind = self.rng.below(3);
        self.trace.event(kind, || format!("node {}: report {kind} about {peer}", idx + 1));
        self.call(idx, |node| {
            match kind {
                0 => node.report_unreachable(peer),
                _ => node.report_snapshot(peer, kind == 1),
            }
            Ok(())
        })?;
        self.after_input(idx)
    }
}
